//! Host devices exposed as extended resources. A container keeps its devices until its pod has finished.
//!
//! Assignments are stored in container labels, so they survive an agent restart.

use std::collections::BTreeMap;

use skein_base::ids::Uid;
use skein_object::cause::kubelet::Rejection;

use super::pod::{Refusal, Worker};
use super::resources::request;
use super::slot::{ContainerSlot, Role};

pub use super::host_device::{Device, DevicePart};

/// Counts the devices of each resource.
pub(super) fn count_by_resource(devices: &[Device]) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    devices.iter().for_each(|device| *counts.entry(&*device.resource).or_default() += 1);
    counts
}

/// Assigns each container of `pod` the devices it still needs, out of `all` host devices. Returns a rejection if too
/// few are free.
pub(super) fn assign(all: &[Device], workers: &mut BTreeMap<Uid, Worker>, pod: Uid) -> Option<Refusal> {
    let mut free = all.to_vec();
    for worker in workers.values().filter(|worker| worker.pod.uid != pod && !worker.is_inactive()) {
        free = without(free, &held(&worker.slots));
    }
    let slots = &mut workers.get_mut(&pod)?.slots;
    // Assign in reverse order: an init container exits before later containers start, so it reuses their devices first.
    for i in (0..slots.len()).rev() {
        let own = held(slots);
        let mut candidates = without(free.clone(), &own);
        if slots[i].role == Role::Init {
            candidates.splice(..0, without(held(&slots[i + 1..]), &slots[i].devices));
        } else {
            candidates.extend(without(own, &concurrent(slots)));
        }
        if let Some(refusal) =
            count_by_resource(all).keys().find_map(|resource| take(&mut slots[i], resource, &candidates))
        {
            return Some(refusal);
        }
    }
    None
}

/// Keeps those of a container's adopted devices that are among `all` host devices and that it requests. The label of a
/// container from an earlier build may be its image's.
pub(super) fn retain_requested(all: &[Device], slot: &mut ContainerSlot) {
    for device in std::mem::take(&mut slot.devices) {
        if all.contains(&device) && missing(slot, &device.resource) > 0 {
            slot.devices.push(device);
        }
    }
}

/// Counts the devices of `resource` that a container requests and does not have.
fn missing(slot: &ContainerSlot, resource: &str) -> usize {
    let wanted = request(&slot.container, resource).and_then(|amount| usize::try_from(amount.value()).ok());
    wanted.unwrap_or(0).saturating_sub(slot.devices.iter().filter(|device| device.resource == resource).count())
}

fn take(slot: &mut ContainerSlot, resource: &str, candidates: &[Device]) -> Option<Refusal> {
    let missing = missing(slot, resource);
    let found: Vec<Device> =
        candidates.iter().filter(|device| device.resource == resource).take(missing).cloned().collect();
    let available = found.len();
    slot.devices.extend(found);
    let why =
        format!("requested number of devices unavailable for {resource}. Requested: {missing}, Available: {available}");
    (available < missing).then_some((Rejection::OtherResource.reason(), why))
}

/// Returns the devices of the containers that run concurrently.
fn concurrent(slots: &[ContainerSlot]) -> Vec<Device> {
    slots.iter().filter(|slot| slot.role != Role::Init).flat_map(|slot| slot.devices.clone()).collect()
}

/// Returns the devices of all containers. A device that an init container shares with later ones counts once.
fn held(slots: &[ContainerSlot]) -> Vec<Device> {
    let mut held = concurrent(slots);
    for slot in slots.iter().filter(|slot| slot.role == Role::Init) {
        held.extend(without(slot.devices.clone(), &held));
    }
    held
}

/// Removes one occurrence from `devices` for each entry in `taken`.
fn without(mut devices: Vec<Device>, taken: &[Device]) -> Vec<Device> {
    for device in taken {
        if let Some(at) = devices.iter().position(|one| one == device) {
            devices.remove(at);
        }
    }
    devices
}
