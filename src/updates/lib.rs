//! The sans-IO policies and records of updates, rollbacks, the volume trash and scheduled backups.

pub mod annotation;
pub mod reload;

pub use annotation::{Invalid, mentions, parse_duration};

pub mod checkpoint;
