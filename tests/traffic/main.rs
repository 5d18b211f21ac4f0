//! Tests with real traffic: the proxy and the DNS server in their own network namespaces, with pods on a bridge.
//!
//! Requires root. Nothing outside the namespaces is touched, and they disappear with the threads that created them.

#![allow(clippy::disallowed_methods, reason = "a test of real sockets waits in real time, on real threads")]

mod dns;
mod firewall;
mod lab;
mod nodes;
mod speed;
mod tcp;
mod tunnels;
mod udp;
