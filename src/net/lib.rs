//! Network I/O: the mesh between agents, and the data path process with its proxy, DNS server and firewall.

mod buffer_pool;
pub mod datapath;
pub mod dns;
pub mod firewall;
mod h2_stream;
pub mod mesh;
pub mod proxy;
