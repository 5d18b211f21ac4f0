//! Streams to and from pods: exec, attach, logs, port forwarding and proxies.

pub mod containers;
pub mod exec;
pub mod forward;
pub mod logs;
pub mod proxied;
pub mod spdy;
pub mod websocket;
