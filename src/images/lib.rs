//! Moves images between the nodes of a cluster, without a registry.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
