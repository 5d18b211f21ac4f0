//! The API server as a simulation sees it.

use std::path::Path;

use serde_json::Value;

use skein_object::Key;
use skein_object::cause::{Cause, Failure};
use skein_object::custom::Catalog;
use skein_state::store::{Change, Snapshot};

use super::sandbox::Sandbox;

/// An API server that works on a [`Sandbox`], on behalf of the user who asks. It calls no webhook.
pub trait ApiServer {
    /// Validates and admits a client's write, and commits it to `sandbox`. Returns the warnings for the client.
    ///
    /// # Errors
    /// The answer that the client would get.
    fn write(&mut self, sandbox: &mut Sandbox, key: &Key, write: Write) -> Result<Vec<String>, Refusal>;

    /// Admits an object that the controller with the ServiceAccount `by` creates. Returns it with any mutations.
    ///
    /// # Errors
    /// The denial.
    fn review(&mut self, view: &Snapshot, by: &'static str, change: Change) -> Result<Change, Failure>;

    /// Returns the custom kinds that are served in `view`.
    fn catalog(&mut self, view: &Snapshot) -> &Catalog;

    /// Returns the names of the admission webhooks that would have been called so far.
    fn skipped_webhooks(&self) -> Vec<String>;

    /// Returns the agent's data directory, which pods must not access.
    fn data_dir(&self) -> &Path;

    /// Returns whether the simulation has used up its time, or nobody waits for it any more.
    fn is_out_of_time(&self) -> bool;
}

/// A client's request.
#[derive(Clone, Debug)]
pub enum Write {
    /// Creates this object.
    Create(Value),
    /// Applies a strategic merge patch or, to a custom object, a JSON merge patch.
    Patch(Value),
    /// Sets the replica count.
    Scale(u64),
    /// Evicts a pod.
    Evict,
}

/// The API server's refusal of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The HTTP code.
    pub code: u16,
    /// The message.
    pub message: String,
    /// The typed cause.
    pub cause: Option<Box<Cause>>,
}
