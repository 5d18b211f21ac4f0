//! The messages about device plugins between the kubelet and the runtime.

use std::collections::{BTreeMap, BTreeSet};

/// IDs of devices of one resource. A plugin may use any text.
pub type DeviceIds = BTreeSet<String>;

/// The devices of a container, by resource name.
pub type Assignment = BTreeMap<String, DeviceIds>;

/// A report about the plugin of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PluginEvent {
    /// The plugin has sent its complete list of devices.
    Listed {
        /// Whether each device is healthy, by ID.
        health: BTreeMap<String, bool>,
        /// Whether the plugin answers a [`PreferenceQuery`].
        has_preferences: bool,
    },
    /// The plugin is not connected. Before its first listing of pods, a runtime reports this for every resource that
    /// ever had a plugin on this node.
    Disconnected,
    /// The devices that the plugin prefers, or the reason that it named none.
    Preferred(PreferenceQuery, Result<Vec<String>, String>),
}

/// The arguments of `GetPreferredAllocation` for one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreferenceQuery {
    /// The devices to choose from, including the required ones.
    pub available: DeviceIds,
    /// The devices that the container gets in any case.
    pub required: DeviceIds,
    /// The number of devices that the container gets.
    pub count: usize,
}
