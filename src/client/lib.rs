//! A client of the API, and its kubeconfig.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod client;
mod client_config;
mod servers;

pub use client::{
    APPLY_PATCH, Blocking, Body, Client, JSON, Refusal, WebSocket, full, refused_with, streamed, wait, wait_for_write,
};
pub use client_config::{ClientConfig, Endpoint};
pub use servers::{Connect, Servers};
