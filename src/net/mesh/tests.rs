//! Mesh tests over loopback: members, unknown peers, restarts and dead links.

mod calls;
mod faults;
mod fixtures;
mod frames;
mod older;
mod unknown_peers;
