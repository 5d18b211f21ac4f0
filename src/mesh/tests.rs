//! Mesh tests over loopback: members, unknown peers, restarts and dead links.

mod calls;
mod dialer;
mod faults;
mod fixtures;
mod frames;
mod health;
mod older;
mod pacing;
mod punching;
mod relays;
mod seeds;
mod unknown_peers;
