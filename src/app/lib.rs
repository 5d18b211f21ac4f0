//! Apps: Compose projects, Helm releases and namespaces, as a view over the objects that exist. No I/O.
//!
//! An [`App`] is found within a user's [`Scope`], and a [`Plan`] says what an [`Action`] on it would do.

pub mod at_stake;
pub mod border;
pub mod candidates;
pub mod displaced_image;
pub mod files;
pub mod kept;
pub mod levels;
pub mod loss;
pub mod members;
pub mod parts;
pub mod place;
pub mod project;
pub mod published;
pub mod quorum;
pub mod replica_volumes;
pub mod scaling;
pub mod sources;
pub mod space;
pub mod symptoms;
pub mod template;
pub mod tie_breaker;
pub mod unidentified_image;
pub mod update;

mod action;
mod app;
mod lifecycle;
mod names;
mod owner;
mod plan;
mod protect;
mod relocate;
mod saved;
mod scope;

pub use action::Action;
pub use app::{App, Source, UnknownApp, containing, find, list, of_namespace, pods_of, release_name, release_of};
pub use lifecycle::{resume_patch, stop_patch};
pub use names::{join_names, service_name, service_name_of, volume_name, volume_name_of};
pub use owner::{Owner, Resource};
pub use plan::{Patch, Plan, api_path};
pub use protect::Copies;
pub use relocate::{Departure, Outcome, explain_pin};
pub use saved::Saved;
pub use scope::{Lookup, Rights, Scope};
