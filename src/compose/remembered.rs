//! The files that a project was last deployed from.
//!
//! They are in a Secret in its namespace, since a Compose file may have a password written out.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_object::typed::Data;

use crate::convert::names::{MANAGED_BY, MANAGER};

/// The Secret's name.
pub const NAME: &str = "files.compose.skein.dev";
const KEY: &str = "files.json";

/// The contents of the Secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remembered {
    /// The path and the text of each Compose file. No env file is among them.
    pub files: Vec<(String, String)>,
    /// The variables. Their values are empty unless they come from the browser, and so exist nowhere else.
    pub variables: BTreeMap<String, String>,
    /// The kind of value that each used variable had.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub supplies: BTreeMap<String, Supply>,
    /// The reason why the first file and the variables alone would give another app, as a clause.
    pub obstacle: Option<String>,
    /// The sender of the files.
    pub origin: Origin,
}

/// The kinds of a variable's value, the weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Supply {
    /// It is empty or not set.
    Empty,
    /// It is a default, or comes from a service's `env_file`.
    Other,
    /// It is set for the project.
    Set,
}

/// The sender of a project's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// `agent compose up`.
    #[default]
    Cli,
    /// The web page.
    Browser,
    /// The source of this name.
    Source(String),
}

/// Reads the Secret.
pub fn read(secret: &Value) -> Option<Remembered> {
    serde_json::from_slice(&STANDARD.decode(Data::of(secret).data().get(KEY)?).ok()?).ok()
}

impl Remembered {
    /// Returns the Secret. Its label has an earlier release, whose `up` would leave it stale, delete it.
    pub fn secret(&self, namespace: &str) -> Value {
        let metadata = json!({"name": NAME, "namespace": namespace, "labels": {MANAGED_BY: MANAGER}});
        let data = json!({KEY: STANDARD.encode(json!(self).to_string())});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})
    }
}
