//! Devices of the machine, handed out as extended resources: a container that asks for one has it until its pod has ended.
//!
//! Who has which is on the containers themselves, so it outlives the agent.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use skein_base::ids::Uid;
use skein_object::validation::names;

use super::admission::Refusal;
use super::pod::Worker;
use super::resources::request;
use super::slot::{Role, Slot};

/// One piece of an extended resource, written `example.com/zigbee=/dev/ttyUSB0`. Given twice it serves two containers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Device {
    /// What pods ask for.
    pub resource: String,
    /// What they get; written with `+` between them.
    pub parts: Vec<Part>,
}

/// What a container gets of a device.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A device file, or a folder of such.
    Path(String),
    /// What Docker's `--gpus device=ID` gives, written `gpu:ID`.
    Gpu(String),
}

impl FromStr for Device {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (resource, parts) = text.trim().split_once('=').ok_or("a device is written RESOURCE=PATH")?;
        if !resource.contains('/') || resource.contains("kubernetes.io/") || !names::qualified_name(resource).is_empty()
        {
            return Err("a resource is named like example.com/zigbee");
        }
        let part = |part: &str| match part.strip_prefix("gpu:") {
            _ if part.contains(',') => Err("several parts of one device have + between them"),
            Some(id) if !id.is_empty() => Ok(Part::Gpu(id.into())),
            _ if part.starts_with("/dev/") => Ok(Part::Path(part.into())),
            _ => Err("a device is a path below /dev, or gpu:ID"),
        };
        Ok(Self { resource: resource.into(), parts: parts.split('+').map(part).collect::<Result<_, _>>()? })
    }
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.parts.iter().map(|part| match part {
            Part::Path(path) => path.clone(),
            Part::Gpu(id) => format!("gpu:{id}"),
        });
        write!(f, "{}={}", self.resource, parts.collect::<Vec<_>>().join("+"))
    }
}

/// Counts the devices of each resource.
pub(super) fn counted(devices: &[Device]) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    devices.iter().for_each(|device| *counts.entry(&*device.resource).or_default() += 1);
    counts
}

/// Gives each container of a pod what it asks for and does not have yet, of `all` that the machine has. Returns why not, if there are
/// too few.
pub(super) fn hand_out(all: &[Device], workers: &mut BTreeMap<Uid, Worker>, pod: Uid) -> Option<Refusal> {
    let mut free = all.to_vec();
    for worker in workers.values().filter(|worker| worker.pod.uid != pod && !worker.has_left_room()) {
        free = without(free, &held(&worker.slots));
    }
    let slots = &mut workers.get_mut(&pod)?.slots;
    // From the last one on: an init container has ended before those behind it start, so it takes theirs first.
    for i in (0..slots.len()).rev() {
        let own = held(slots);
        let mut offered = without(free.clone(), &own);
        if slots[i].role == Role::Init {
            offered.splice(..0, without(held(&slots[i + 1..]), &slots[i].devices));
        } else {
            offered.extend(without(own, &lasting(slots)));
        }
        if let Some(refusal) = counted(all).keys().find_map(|resource| take(&mut slots[i], resource, &offered)) {
            return Some(refusal);
        }
    }
    None
}

fn take(slot: &mut Slot, resource: &str, offered: &[Device]) -> Option<Refusal> {
    let wanted = usize::try_from(request(&slot.container, resource)?.value()).ok()?;
    let lacks = wanted.saturating_sub(slot.devices.iter().filter(|device| device.resource == resource).count());
    let found: Vec<Device> = offered.iter().filter(|device| device.resource == resource).take(lacks).cloned().collect();
    let available = found.len();
    slot.devices.extend(found);
    let why =
        format!("requested number of devices unavailable for {resource}. Requested: {lacks}, Available: {available}");
    (available < lacks).then_some(("UnexpectedAdmissionError", why))
}

/// The devices of the containers that run side by side.
fn lasting(slots: &[Slot]) -> Vec<Device> {
    slots.iter().filter(|slot| slot.role != Role::Init).flat_map(|slot| slot.devices.clone()).collect()
}

/// The devices of all containers, those counted once that init containers use before others.
fn held(slots: &[Slot]) -> Vec<Device> {
    let mut held = lasting(slots);
    for slot in slots.iter().filter(|slot| slot.role == Role::Init) {
        held.extend(without(slot.devices.clone(), &held));
    }
    held
}

/// Takes one away for each that is `taken`.
fn without(mut devices: Vec<Device>, taken: &[Device]) -> Vec<Device> {
    for device in taken {
        if let Some(at) = devices.iter().position(|one| one == device) {
            devices.remove(at);
        }
    }
    devices
}
