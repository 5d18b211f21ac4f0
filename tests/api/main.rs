//! API tests against the real node, with an in-memory disk that loses unsynced data, a fake Docker and no network.
//!
//! Time is virtual and runs fifty times as fast as the wall clock, so rollouts are quick to test.

#![allow(clippy::disallowed_methods, reason = "the API is I/O code: its tests use tasks and a clock")]

mod autoscaling;
mod bad_input;
mod cluster;
mod conformance;
mod conversion;
mod custom;
mod custom_definitions;
mod durability;
#[path = "../harness/mod.rs"]
mod harness;
mod history;
mod jobs;
mod kinds;
mod pod_security;
mod policies;
mod priorities;
mod quotas;
mod refused;
#[path = "../harness/sample.rs"]
mod sample;
mod secrets;
mod stateful;
mod statuses;
#[path = "../harness/watchers/mod.rs"]
mod watchers;
mod watching;
mod webhooks;
mod what_if;
mod workloads;
