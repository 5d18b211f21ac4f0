//! The words between kubelet and runtime about the machine as a whole: what it has left, who takes how much, and its images.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::ids::Uid;
use skein_base::time::Wall;

use super::action::PodRef;

/// What a machine has left. A runtime reports it every few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Bytes of memory that can be had without swapping.
    pub memory: Option<u64>,
    /// Where pods' volumes are.
    pub volumes: Option<Space>,
    /// Where images are, and what containers write and log. Mostly the same disk.
    pub containers: Option<Space>,
    /// All images.
    pub images: Vec<Image>,
}

/// A file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// What it holds.
    pub capacity: u64,
    /// What can still be written; nothing once it is out of inodes.
    pub available: u64,
}

/// An image on the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The runtime's id.
    pub id: String,
    /// Its references.
    pub names: Vec<String>,
    /// Bytes.
    pub size: u64,
    /// When a pod last wanted it, if it was pulled for pods and no container is made of it. Others may be the owner's, and nowhere else.
    pub unused_since: Option<Wall>,
}

/// Something to do for the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chore {
    /// Find out how much memory these pods use. Answer: `Weighed`.
    WeighMemory(Vec<PodRef>),
    /// Find out how much they have written, which takes a look at each of their files. Answer: `Weighed`.
    WeighFiles(Vec<PodRef>),
    /// Remove images by their ids, but for those that are in use by now. The next gauges show it.
    RemoveImages(Vec<String>),
    /// Kill the processes of a pod's containers, given by id, without the runtime's daemon. Answer: the pod event `Killed`.
    Kill(PodRef, BTreeSet<String>),
}

/// What pods take, as far as that could be measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Weights {
    /// Bytes of memory.
    Memory(BTreeMap<Uid, u64>),
    /// What they have written.
    Files(BTreeMap<Uid, Files>),
}

/// Bytes that a pod has on disks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// By container: what it has written to its own file system, and its log.
    pub containers: BTreeMap<String, u64>,
    /// By volume.
    pub volumes: BTreeMap<String, u64>,
}
