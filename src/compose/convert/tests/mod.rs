//! Tests that load Compose files and look at their objects.

mod containers;
mod fixture;
mod storage;
mod updates;
mod values;
mod workloads;
