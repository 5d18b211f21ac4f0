//! The kubelet and a simulated runtime on virtual time.

mod chaos;
mod devices;
mod drive;
mod ending;
mod finished;
mod holding;
mod images;
mod lifecycle;
mod looking;
mod outages;
mod pressure;
mod probing;
mod resizing;
mod shutdown;
mod tokens;
mod volumes;
pub mod world;
