//! Deploying from git: the [`Source`], the record of each of its [`App`]s, and the [`job`]s that deploy them.

mod app;
pub mod defaults;
pub mod diff;
pub mod drift;
pub mod job;
mod source;
pub mod stored;
pub mod summary;

pub use app::{App, Attempt, Baseline, Preview, State, Verdict};
pub use source::{Commit, Credentials, Owner, Question, Reference, Remote, Requests, Source, Status};
