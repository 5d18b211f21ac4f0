//! `why` for Services, routes, certificates, claims, nodes and namespaces. Each test brings its causes about.

#![allow(clippy::unwrap_used, reason = "a test fails if its setup does")]

mod brief;
mod cluster;
mod kept;
mod notes;
mod routes;
mod scale;
mod services;
mod storage;
mod support;
