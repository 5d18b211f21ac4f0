//! The data path as a process of its own: proxy, gateway, DNS, tunnel and firewall go on while the agent is dead.
//!
//! ```text
//!   agent ── routes, members, trunks that were dialled ──> data path ══ trunks ══ other members' data paths
//!         <─ what is in force, log, calls without a trunk ──
//! ```
//!
//! While its agent is away it dials reverse trunks, so that the others still reach its pods. With or without an agent it asks
//! the trusted members whether a volume of its pods was promoted elsewhere (`fencer`).
//!
//! An agent that finds one of its own build and settings goes on with it. Else it starts another, which is handed all sockets
//! (`estate`); the old one accepts nothing more and ends with its last connection. One whose node's data folder is gone takes
//! away what it has put on the host, and ends.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod door;
mod estate;
mod fencer;
mod process;
mod session;
mod ways;
mod wire;

pub use door::{COMMAND, Door};
pub use estate::listen;
pub use process::run;
pub use session::{HEARTBEAT_INTERVAL, Voice};
pub use wire::{Order, Report, Setup, receive, send};
