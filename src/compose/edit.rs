//! The part of a project that was changed in the browser, and whether a folder has it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::convert::names;
use crate::project::Project;
use crate::remembered::{Origin, Remembered};

/// The changes since the last `up`. The new texts and values are in the [`Remembered`] around it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Edit {
    /// The names of the changed files.
    files: BTreeSet<String>,
    /// The variables that were set or removed.
    variables: BTreeSet<String>,
    /// The digests of the texts and the values that were replaced. A file with such a text has no changes of its own.
    former: BTreeSet<String>,
    /// The directory into which `agent compose save` has written all of it.
    pub saved_in: Option<PathBuf>,
}

impl Edit {
    /// Whether nothing is noted.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the browser has replaced this very text.
    pub fn has_replaced(&self, text: &str) -> bool {
        self.former.contains(&digest(text))
    }
}

impl Remembered {
    /// Notes how these files from the browser differ from the `last` ones, in addition to the earlier edits.
    pub fn note_edit(&mut self, last: &Self) {
        let mut edit = last.edit.clone();
        for (index, (name, text)) in self.files.iter().enumerate() {
            let before = last.files.get(index).map(|it| &it.1);
            if before != Some(text) {
                edit.files.insert(name.clone());
                edit.former.extend(before.map(|it| digest(it)));
                edit.saved_in = None;
            }
        }
        let before = last.values();
        let now = self.values();
        for name in before.keys().chain(now.keys()).filter(|name| before.get(*name) != now.get(*name)) {
            edit.variables.insert(name.clone());
            edit.former.insert(digest(&setting(name, before.get(name))));
            edit.saved_in = None;
        }
        self.edit = edit;
    }

    /// Lists the names and the texts of the files that come from the browser. Without a folder, all do.
    pub fn edited_files(&self) -> impl Iterator<Item = &(String, String)> {
        let is_edited = |name: &String| self.folder.is_none() || self.edit.files.contains(name);
        self.files.iter().filter(move |it| self.origin == Origin::Browser && is_edited(&it.0))
    }

    /// Returns the variables that come from the browser, with `None` for those that were removed there.
    pub fn edited_variables(&self) -> BTreeMap<String, Option<String>> {
        let all = self.variables.keys().filter(|_| self.folder.is_none());
        let edited = all.chain(&self.edit.variables).filter(|_| self.origin == Origin::Browser);
        edited.map(|name| (name.clone(), self.variables.get(name).cloned())).collect()
    }

    /// Whether something of it may exist nowhere else.
    pub fn has_unsaved_edit(&self) -> bool {
        let is_edited = self.folder.is_none() || !self.edit.is_empty();
        self.origin == Origin::Browser && is_edited && self.edit.saved_in.is_none()
    }

    /// Names the edited files and variables that `project` lacks, whose Compose files have the `texts`.
    ///
    /// A folder into which the edit was saved may have changed since. It lacks only what has gone back or is overruled.
    pub fn lacking(&self, project: &Project, texts: &[(String, String)]) -> Vec<String> {
        let has = |text: &str| texts.iter().any(|it| digest(&it.1) == digest(text));
        let is_current = |text: &str| self.files.iter().any(|it| digest(&it.1) == digest(text));
        let has_gone_back = texts.iter().any(|it| self.edit.has_replaced(&it.1) && !is_current(&it.1));
        let is_saved = self.edit.saved_in.as_ref() == Some(&project.dir) && !has_gone_back;
        let files = self.edited_files().filter(|it| !is_saved && !has(&it.1));
        let mut lacking = Vec::from_iter(files.map(|it| it.0.clone()));
        for (name, value) in self.edited_variables() {
            let written = project.inputs.variable_files.iter().rev().find_map(|it| it.1.get(&name));
            let effective = project.environment.get(&name);
            let is_later = is_saved && written != value.as_ref() && !self.edit.has_replaced(&setting(&name, effective));
            if effective != value.as_ref() && !is_later {
                lacking.push(format!("the variable {name}"));
            }
        }
        lacking
    }
}

/// Returns a text that stands for a variable with this value, or with none.
fn setting(name: &str, value: Option<&String>) -> String {
    serde_json::json!([name, value]).to_string()
}

/// Returns a digest of `text` that does not depend on how an editor marks it and ends its lines.
fn digest(text: &str) -> String {
    names::digest(text.trim_start_matches('\u{feff}').trim_end().replace("\r\n", "\n").as_bytes(), 16)
}
