//! Chooses the devices of the containers that are yet to start, or to start again.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;

use skein_base::ids::Uid;
use skein_base::time::Mono;
use skein_object::NoteType::Warning;
use skein_object::{Key, fit, kinds};

use crate::Output;
use crate::gauges::HostAction;
use crate::pod::{Context, PendingStep, Worker};
use crate::slot::{ContainerSlot, NextStart, Role};

use super::claim::Obstacle;
use super::{DeviceIds, DevicePlugins, Preference, PreferenceQuery, Resource, WAITING, is_configured};

/// The holders of a resource's devices, as one container sees them.
#[derive(Default)]
struct Holdings {
    own: DeviceIds,
    /// Held by containers of the same pod that never run at the same time as this one.
    reusable: DeviceIds,
    /// Held by any other container.
    taken: DeviceIds,
}

impl DevicePlugins {
    /// Updates every claim, and wakes the pods for which that changes something. Must run before the workers do.
    pub fn assign(&mut self, cx: &mut Context<'_>, workers: &mut BTreeMap<Uid, Worker>) {
        let mut open = Vec::new();
        for (uid, worker) in workers.iter_mut() {
            for i in 0..worker.slots.len() {
                let slot = &worker.slots[i];
                if slot.claim.is_empty() || may_be_running(worker, slot) {
                    continue;
                }
                if will_start(worker, slot, cx.now.mono) {
                    open.push((*uid, i));
                } else if !worker.is_inactive() || !worker.sandboxed {
                    // A start that timed out may have succeeded, so a failed pod holds on until it is cleaned up.
                    worker.slots[i].claim.release();
                }
            }
        }
        for (uid, i) in open {
            self.update_claim(cx, workers, uid, i);
        }
    }

    fn update_claim(&mut self, cx: &mut Context<'_>, workers: &mut BTreeMap<Uid, Worker>, uid: Uid, i: usize) {
        let slot = &workers[&uid].slots[i];
        let (mut assigned, mut obstacle) = (BTreeMap::new(), None);
        for (name, count) in &slot.claim.requests {
            let Some(resource) = self.resources.get_mut(name) else {
                // Admission cannot check a pod that is there before the Node has a status.
                if slot.run.is_none() && !is_configured(cx, name) && !is_advertised(cx, name) {
                    obstacle = Some(no_plugin(name));
                }
                continue;
            };
            let holdings = Holdings::of(workers, uid, i, name);
            let ids = resource.choose(cx, name, *count, &holdings).unwrap_or_else(|why| {
                obstacle = Some(why);
                &holdings.own - &holdings.taken
            });
            assigned.insert(name.clone(), ids);
        }
        let Some(worker) = workers.get_mut(&uid) else { return };
        let slot = &mut worker.slots[i];
        slot.claim.assigned = assigned;
        if slot.claim.obstacle != obstacle {
            slot.claim.obstacle = obstacle;
            // The last start may have failed because the plugin was going away.
            slot.retry.retry_now();
            worker.dirty = true;
            if let Some(message) = worker.slots[i].claim.shortage() {
                worker.note_on(cx, worker.slots[i].name(), Warning, WAITING, message);
            }
        }
    }
}

impl Resource {
    /// Chooses `count` healthy devices: first the container's own, then its pod's, then those that the plugin prefers.
    fn choose(
        &mut self,
        cx: &mut Context<'_>,
        name: &str,
        count: usize,
        held: &Holdings,
    ) -> Result<DeviceIds, Obstacle> {
        if !self.is_connected {
            return Err(no_plugin(name));
        }
        let available: DeviceIds = self.healthy().filter(|id| !held.taken.contains(*id)).cloned().collect();
        if available.len() < count {
            let (healthy, free) = (self.healthy().count(), available.len());
            return Err(Obstacle::Shortage(format!(
                "waiting for {count} of {name}: {free} free, {} in use, {} unhealthy",
                healthy - free,
                self.health.len() - healthy
            )));
        }
        let mut query = PreferenceQuery { available, required: DeviceIds::new(), count };
        query.required = fill(&query, held.own.iter().chain(&held.reusable));
        let has_choice = self.has_preferences && query.required.len() < count;
        let preferred = if has_choice { self.preferred(cx, name, &query)? } else { Vec::new() };
        Ok(fill(&query, preferred.iter().chain(&query.available)))
    }

    /// Takes the plugin's answer to `query`, or asks for it.
    fn preferred(
        &mut self,
        cx: &mut Context<'_>,
        name: &str,
        query: &PreferenceQuery,
    ) -> Result<Vec<String>, Obstacle> {
        match std::mem::take(&mut self.preference) {
            Preference::Answered(asked, ids) if asked == *query => return Ok(ids),
            Preference::Asked => {}
            _ => cx.out.push(Output::Host(HostAction::PreferDevices(name.to_owned(), query.clone()))),
        }
        self.preference = Preference::Asked;
        Err(Obstacle::Undecided)
    }
}

impl Holdings {
    fn of(workers: &BTreeMap<Uid, Worker>, pod: Uid, container: usize, resource: &str) -> Self {
        let mut holdings = Self::default();
        for (uid, worker) in workers {
            let orphaned = worker.orphaned_devices.iter().filter_map(|assignment| assignment.get(resource));
            holdings.taken.extend(orphaned.flatten().cloned());
            for (i, slot) in worker.slots.iter().enumerate() {
                let set = match *uid == pod {
                    true if i == container => &mut holdings.own,
                    // Of two containers, only an earlier init container exits before the other starts.
                    true if worker.slots[i.min(container)].role == Role::Init => &mut holdings.reusable,
                    _ => &mut holdings.taken,
                };
                set.extend(slot.claim.ids(resource).cloned());
            }
        }
        holdings
    }
}

/// Adds available `candidates` to the required devices until there are enough.
fn fill<'a>(query: &PreferenceQuery, candidates: impl Iterator<Item = &'a String>) -> DeviceIds {
    let mut chosen = query.required.clone();
    for id in candidates {
        if chosen.len() < query.count && query.available.contains(id) {
            chosen.insert(id.clone());
        }
    }
    chosen
}

/// Returns whether a container runs or is being started. Docker may still complete a start of an agent that has died.
fn may_be_running(worker: &Worker, slot: &ContainerSlot) -> bool {
    let pending = worker.in_flight.as_ref().map(|step| &step.pending);
    slot.running().is_some()
        || !slot.blockers.is_empty()
        || matches!(pending, Some(PendingStep::Start { container, .. }) if container == slot.name())
}

fn will_start(worker: &Worker, slot: &ContainerSlot, now: Mono) -> bool {
    let is_passed = slot.role == Role::Init && worker.initialized();
    !worker.is_inactive() && !is_passed && slot.next(worker.policy(), now) != NextStart::Never
}

/// Returns whether the Node has the resource `name`. Without a plugin, it is one that a client added to be counted.
fn is_advertised(cx: &Context<'_>, name: &str) -> bool {
    let node = cx.view.get(&Key::cluster(&kinds::NODE, &cx.config.node)).and_then(|entry| entry.typed::<Node>());
    node.is_some_and(|node| fit::allocatable(&node).contains_key(name))
}

fn no_plugin(name: &str) -> Obstacle {
    Obstacle::Shortage(format!("waiting for the device plugin for {name} to register"))
}
