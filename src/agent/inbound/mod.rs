//! Dispatches what arrives over the mesh: frames to the event loop, and calls to the components that serve them.

pub mod call_server;
pub mod frame_reader;
