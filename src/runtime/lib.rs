//! Runs pods: one worker task a pod carries out actions and reports observations.
//!
//! A runtime does what the kubelet says and tells it what it sees; it decides nothing about what should run. Whatever
//! a daemon does (stop, hang, lie, come back with everything dead) is normal input and becomes an observation.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::BoxFuture;

use skein_base::ids::Uid;
use skein_kubelet::action::Action;
use skein_kubelet::gauges::Chore;
use skein_kubelet::lasting::Lasting;

pub mod docker;
mod nothing;

pub use docker::Docker;
pub use nothing::Nothing;

/// Returns where the cgroup of a pod is that must never run twice, below the root of a hierarchy: with Docker's cgroupfs
/// driver, and with its systemd driver (in whose names a dash is a step down).
pub fn cgroup_parents(pod: Uid) -> [String; 2] {
    let plain = pod.to_string();
    [format!("skein/{plain}"), format!("skein.slice/skein-{}.slice", plain.replace('-', "_"))]
}

/// Something that runs pods. Observations come by the channel given at its construction.
pub trait Runtime: Send + Sync {
    /// Queues an action and returns at once. Steps of one pod are carried out in the order given, except probes, which
    /// run beside.
    fn act(&self, action: Action);

    /// Begins a chore and returns at once. A runtime that reports no gauges gets none.
    fn see_to(&self, _chore: Chore) {}
}

/// What leads traffic to pods and keeps it from them.
pub trait Traffic: Send + Sync {
    /// Returns when all is in force that the node knows now, or when that takes too long. So a container that starts finds its
    /// policies in place, and one that is stopped gets no more clients.
    fn settled(&self) -> BoxFuture<'_, ()>;
}

/// Brings pods the data that outlives them. Errors are one sentence for the user.
pub trait Mounts: Send + Sync {
    /// Mounts it at `place`, or makes that a link to it. May be called again.
    fn mount<'a>(&'a self, pod: Uid, data: &'a Lasting, place: &'a Path) -> BoxFuture<'a, Result<(), String>>;

    /// Undoes what was done elsewhere for the places in `folder`.
    fn unmount<'a>(&'a self, folder: &'a Path) -> BoxFuture<'a, Result<(), String>>;
}

/// Lets what was frozen go on, when it is awaited or dropped. Tells for how long that stood still, or why it has not all the time.
pub type Frozen = BoxFuture<'static, Result<Duration, String>>;

/// The pods that were given a folder by a link. Errors: the runtime does not answer, so anything may run.
pub trait Writers: Send + Sync {
    /// Tells whether anything of them runs.
    fn run_on(&self, folder: PathBuf) -> BoxFuture<'_, Result<bool, String>>;

    /// Stops their processes, for a few seconds at most, and lets no container start meanwhile.
    fn freeze(&self, folder: PathBuf) -> BoxFuture<'_, Result<Frozen, String>>;
}
