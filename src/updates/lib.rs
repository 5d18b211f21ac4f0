//! The sans-IO policies and records of updates, rollbacks, the volume trash and scheduled backups.

pub mod annotation;
pub mod backups;
pub mod images;
pub mod reload;
pub mod rollback;
pub mod trash;

mod edit;
mod views;

pub use annotation::{Invalid, mentions, parse_duration};

pub mod checkpoint;
pub mod restore;

/// Checks the annotations of all modules on an object. Returns the first error of each.
pub fn validate(kind: &skein_object::Kind, object: &serde_json::Value) -> Vec<Invalid> {
    let modules = [rollback::validate, images::validate, reload::validate, trash::validate, backups::validate];
    modules.iter().filter(|_| !kind.is_custom()).filter_map(|validate| validate(kind, object).err()).collect()
}
