//! A container's claim on the devices of plugins, and its recovery from the runtime's listing.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;

use skein_base::order::IntoMap as _;
use skein_object::validation::names;

use crate::action::{ContainerState, ListedContainer};
use crate::resources::request;

use super::messages::Assignment;

/// The devices that a container requests and holds.
#[derive(Clone, Debug)]
pub struct DeviceClaim {
    /// The amount of each extended resource, whether or not a plugin provides it.
    pub(super) requests: BTreeMap<String, usize>,
    pub assigned: Assignment,
    /// The reason why the container cannot start.
    pub(super) obstacle: Option<Obstacle>,
}

/// The reason that a claim is not satisfied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The devices are still being chosen.
    Undecided,
    /// There are too few devices, with a message for the user.
    Shortage(String),
}

impl DeviceClaim {
    pub fn of(container: &Container) -> Self {
        let amounts = container.resources.iter().flat_map(|all| all.limits.iter().chain(&all.requests)).flatten();
        let requests: BTreeMap<_, _> = amounts
            .filter(|(name, _)| names::is_extended_resource(name))
            .filter_map(|(name, _)| {
                let amount = request(container, name)?.value();
                (amount > 0).then(|| (name.clone(), usize::try_from(amount).unwrap_or(usize::MAX)))
            })
            .into_map();
        Self { obstacle: (!requests.is_empty()).then_some(Obstacle::Undecided), requests, assigned: Assignment::new() }
    }

    /// Returns whether the container requests no extended resource.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns whether the container may start with the assigned devices.
    pub fn is_satisfied(&self) -> bool {
        self.obstacle.is_none()
    }

    /// Returns the message of a container that waits for a device.
    pub fn shortage(&self) -> Option<&str> {
        match &self.obstacle {
            Some(Obstacle::Shortage(message)) => Some(message),
            _ => None,
        }
    }

    /// Takes over the devices of the container's newest run. Those of an exited run count too, so that a container
    /// gets the same ones after a reboot. An init container borrows from the later containers instead.
    pub fn adopt(&mut self, listed: &[&ListedContainer], is_init: bool) {
        let Some(newest) = listed.iter().max_by_key(|container| container.attempt) else { return };
        if matches!(newest.state, ContainerState::Exited(_)) && (is_init || !self.assigned.is_empty()) {
            return;
        }
        // The label of a container from an earlier build may be its image's.
        let requested = self.requests.iter().filter_map(|(name, count)| {
            Some((name.clone(), newest.plugin_devices.get(name)?.iter().take(*count).cloned().collect()))
        });
        self.assigned = requested.into_map();
    }

    pub(super) fn ids<'a>(&'a self, resource: &str) -> impl Iterator<Item = &'a String> + use<'a> {
        self.assigned.get(resource).into_iter().flatten()
    }

    pub(super) fn release(&mut self) {
        self.assigned.clear();
        self.obstacle = (!self.is_empty()).then_some(Obstacle::Undecided);
    }
}
