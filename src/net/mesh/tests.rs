//! Mesh tests over loopback: members, unknown peers, restarts and dead links.

mod calls;
mod dialer;
mod faults;
mod fixtures;
mod frames;
mod older;
mod relays;
mod unknown_peers;
