//! The record of one app of a source.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use skein_base::time::Wall;

use crate::job::{Format, Item};
use crate::source::{Commit, Question};

/// An app of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct App {
    /// Its name, which it keeps when its directory is renamed.
    pub name: String,
    /// Its directory.
    pub dir: String,
    /// A digest of the files in that directory, by which a rename is recognized.
    pub contents: String,
    /// Its main namespace, once it has been applied.
    pub namespace: String,
    /// The name of its Compose project.
    pub project: Option<String>,
    /// The verdict on `commit`.
    pub state: State,
    /// The last commit that changed it.
    pub commit: Commit,
    /// The cause of the state.
    pub message: String,
    /// The question of [`State::Waiting`].
    pub question: Option<Question>,
    /// The last attempt that wrote to the cluster.
    pub attempt: Option<Attempt>,
    /// The last attempt that succeeded.
    pub good: Option<Attempt>,
    /// Its objects.
    pub inventory: Vec<Item>,
    /// Its former objects that hold data.
    pub kept: Vec<Item>,
    /// The fingerprints of its objects as they were applied, by their [`Item::id`] joined with `/`.
    pub fingerprints: BTreeMap<String, String>,
    /// The warnings of the last attempt.
    pub warnings: Vec<String>,
    /// The last request for a retry that was served.
    pub retried: u64,
}

/// The verdict on a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Its objects are being written.
    #[default]
    Applying,
    /// It runs, and has no verdict yet.
    Watching,
    /// It has passed.
    Synced,
    /// It has failed, and the last good commit is being applied.
    Returning,
    /// It has failed, and the last good commit is back.
    RolledBack,
    /// It has failed, and there is no way back.
    Failed,
    /// Its files are invalid. Nothing was changed.
    Invalid,
    /// The cluster refuses it, and it is tried again.
    Refused,
    /// It needs consent.
    Waiting,
    /// It has removed the app, whose data stays.
    Removed,
}

/// The deployment of one commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Attempt {
    /// The commit.
    pub commit: Commit,
    /// The app's directory in it.
    pub dir: String,
    /// The app's format in it.
    pub format: Format,
    /// The digest of its plan.
    pub digest: String,
    /// Its progress, which goes on while a newer commit is invalid or waits.
    pub state: State,
    /// The cause of that state.
    pub message: String,
    /// The time at which it began.
    pub began: Wall,
    /// The workloads before it, by their uids.
    pub before: BTreeMap<String, Baseline>,
}

/// The state of a workload before an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Baseline {
    /// The version of its template.
    pub version: String,
    /// The time of its last failed update.
    pub failed_at: Option<i64>,
    /// The hash of the images that it had at the last good commit.
    pub images: String,
}

impl App {
    /// Returns the commit whose objects the cluster has.
    pub fn running(&self) -> Option<&Commit> {
        let attempt = self.attempt.as_ref().filter(|it| it.state != State::Removed)?;
        Some(&self.good.as_ref().filter(|_| attempt.state == State::RolledBack).unwrap_or(attempt).commit)
    }
}
