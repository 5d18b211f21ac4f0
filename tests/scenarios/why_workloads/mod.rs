//! `why` for pods and workloads. The real scheduler, controllers and kubelet bring each cause about.

mod causes;
mod containers;
mod controllers;
mod endings;
mod listing;
mod locks;
mod scheduling;
mod seeds;
mod support;
