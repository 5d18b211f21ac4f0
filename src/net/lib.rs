//! The data path: a process with the proxy, its tunnels to other nodes, the DNS server and the firewall.

mod buffer_pool;
pub mod datapath;
pub mod dns;
pub mod firewall;
mod h2_stream;
pub mod proxy;
pub mod tunnel;
