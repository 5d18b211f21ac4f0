//! The sans-IO cluster state: a CRDT store, the gossip that replicates it, and the volume model derived from it.

pub mod gossip;
pub mod locks;
pub mod reader;
pub mod storage;
pub mod store;
