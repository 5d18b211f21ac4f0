//! I/O types and helpers that the network, runtime, volume and API crates share.

#![allow(clippy::disallowed_methods)]

pub mod alarm;
pub mod cgroup;
pub mod conn_limits;
pub mod iptables;
pub mod json_codec;
pub mod metrics;
pub mod poll;
pub mod readiness;
pub mod safe_fs;
pub mod shares;
pub mod stats;
pub mod task;
pub mod tls;

mod call;
mod framing;
mod logs;
mod session;
mod usage;
mod wake_flag;
mod when_woken;

pub use call::{Call, Calls, Duplex, LINK_FIRST_BYTE, Stream, VolumeOp};
pub use framing::Framing;
pub use logs::{EndedLog, EndedLogs, EndedLogsRequest, LogOptions, LogStream, Logs};
pub use session::{
    Frame, MAX_CHUNK_BYTES, Session, SessionChannel, SessionEnd, Sessions, Streams, channel, session_pair,
};
pub use usage::{ContainerUsage, Meters, PodFilter, PodHistory, ResourceUsage, Usage, UsagePoint};
pub use wake_flag::WakeFlag;
pub use when_woken::when_woken;

/// Access to the logs, sessions and resource usage of containers on any node.
pub trait Containers: Logs + Sessions + Meters {}

impl<T: Logs + Sessions + Meters> Containers for T {}
