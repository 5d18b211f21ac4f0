//! Mesh tests over loopback: members, unknown peers, restarts and dead links.

mod calls;
mod faults;
mod frames;
mod older;
mod strangers;
mod world;
