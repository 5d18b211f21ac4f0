//! The device manager: tracks the devices that plugins report, and assigns them to containers.
//!
//! Invariants:
//! - no device is assigned to two pods, or to two containers that run at the same time;
//! - a container starts only with all the devices that it requests, each of them reported healthy by a connected plugin.
//!
//! An assignment is a label of its container, so a crash cannot separate the two and no checkpoint file is needed.

mod assign;
mod claim;
mod messages;

use std::collections::BTreeMap;
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::order::IntoMap as _;
use skein_base::time::Mono;
use skein_object::NoteType::{self, Normal, Warning};
use skein_object::{Key, Note, kinds};

use super::Output;
use super::pod::{Context, Worker};

pub(super) use claim::DeviceClaim;
pub use messages::{Assignment, DeviceIds, PluginEvent, PreferenceQuery};

/// Waiting reason of a container that lacks a device, and the reason of its Event.
pub(super) const WAITING: &str = "WaitingForDevice";

/// Time for which the devices of a disconnected plugin stay in the node's capacity, as upstream.
const CAPACITY_GRACE: Duration = Duration::from_secs(300);

/// The resources that have or had a plugin on this node.
#[derive(Debug, Default)]
pub(super) struct DevicePlugins {
    resources: BTreeMap<String, Resource>,
}

/// The number of a resource's devices in `Node.status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeviceCount {
    pub capacity: usize,
    pub allocatable: usize,
}

#[derive(Debug, Default)]
struct Resource {
    /// Whether each device was healthy in the plugin's last list.
    health: BTreeMap<String, bool>,
    is_connected: bool,
    /// The time at which a disconnected plugin's list is forgotten.
    expires: Option<Mono>,
    has_preferences: bool,
    preference: Preference,
}

/// The state of `GetPreferredAllocation`. There is one call at a time, so that a plugin that balances the load of its
/// devices sees every earlier assignment.
#[derive(Debug, Default)]
enum Preference {
    #[default]
    Idle,
    Asked,
    Answered(PreferenceQuery, Vec<String>),
}

impl DevicePlugins {
    /// Handles a report about the plugin of the resource `name`.
    pub fn observe(&mut self, cx: &mut Context<'_>, workers: &BTreeMap<Uid, Worker>, name: &str, event: PluginEvent) {
        if is_configured(cx, name) {
            if matches!(event, PluginEvent::Listed { .. }) {
                let message = format!("The device plugin for {name} is ignored, because --devices lists that resource");
                note_on_node(cx, Warning, "DevicePluginIgnored", message);
            }
            return;
        }
        let resource = self.resources.entry(name.to_owned()).or_default();
        match event {
            PluginEvent::Listed { health, has_preferences } => {
                if !resource.is_connected {
                    let message = format!("The device plugin for {name} has registered");
                    note_on_node(cx, Normal, "DevicePluginRegistered", message);
                }
                let failed = resource.healthy().filter(|id| health.get(*id) != Some(&true));
                report_failed(cx, workers, name, &failed.cloned().collect());
                let preference = std::mem::take(&mut resource.preference);
                *resource = Resource { health, is_connected: true, expires: None, has_preferences, preference };
            }
            PluginEvent::Disconnected => {
                if std::mem::take(&mut resource.is_connected) {
                    resource.expires = Some(cx.now.mono + CAPACITY_GRACE);
                    let message =
                        format!("The device plugin for {name} has disconnected; running containers keep their devices");
                    note_on_node(cx, Warning, "DevicePluginLost", message);
                }
            }
            PluginEvent::Preferred(query, answer) => {
                if let Err(why) = &answer {
                    note_on_node(cx, Warning, "DevicePreferenceFailed", format!("Assigning any free device: {why}"));
                }
                resource.preference = Preference::Answered(query, answer.unwrap_or_default());
            }
        }
    }

    /// Counts the devices of each resource.
    pub fn counts(&self, now: Mono) -> BTreeMap<String, DeviceCount> {
        let count = |resource: &Resource| DeviceCount {
            capacity: if resource.expires.is_some_and(|at| at <= now) { 0 } else { resource.health.len() },
            allocatable: resource.healthy().count(),
        };
        self.resources.iter().map(|(name, resource)| (name.clone(), count(resource))).into_map()
    }

    /// Returns whether the resource `name` has a plugin that is not connected.
    pub fn is_disconnected(&self, name: &str) -> bool {
        self.resources.get(name).is_some_and(|resource| !resource.is_connected)
    }
}

impl Resource {
    fn healthy(&self) -> impl Iterator<Item = &String> {
        self.health.iter().filter(|(_, is_healthy)| self.is_connected && **is_healthy).map(|(id, _)| id)
    }
}

/// Returns whether the node's own list of devices has the resource `name`.
fn is_configured(cx: &Context<'_>, name: &str) -> bool {
    cx.config.options.devices.iter().any(|device| device.resource == name)
}

/// Emits Events about devices that are no longer healthy, on the Node and on the containers that have them.
fn report_failed(cx: &mut Context<'_>, workers: &BTreeMap<Uid, Worker>, name: &str, failed: &DeviceIds) {
    let Some(first) = failed.first() else { return };
    let message = |id: &str| format!("Device {id:?} of {name} is unhealthy or gone");
    let more = if failed.len() > 1 { format!(", and {} more", failed.len() - 1) } else { String::new() };
    note_on_node(cx, Warning, "DeviceUnhealthy", format!("{}{more}", message(first)));
    for worker in workers.values() {
        for slot in &worker.slots {
            if let Some(id) = slot.claim.ids(name).find(|id| failed.contains(*id)) {
                worker.note_on(cx, slot.name(), Warning, "DeviceUnhealthy", message(id));
            }
        }
    }
}

fn note_on_node(cx: &mut Context<'_>, kind: NoteType, reason: &'static str, message: String) {
    let regarding = Key::cluster(&kinds::NODE, &cx.config.node);
    let Some(uid) = cx.view.get(&regarding).map(|node| node.uid) else { return };
    let field_path = String::new();
    cx.out.push(Output::Note(Note {
        regarding,
        uid,
        field_path,
        kind,
        reason,
        message,
        component: "kubelet",
        cause: None,
    }));
}
