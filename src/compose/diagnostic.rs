//! Errors and warnings, with the place in a file that they concern.

use std::fmt;
use std::sync::Arc;

/// A line of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The file's path, as it is shown to the user. Empty if the subject is not in a file.
    pub file: Arc<str>,
    /// The line, counted from 1. It is 0 for the file as a whole.
    pub line: u32,
}

/// A reason why a project cannot be loaded or converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}{message}")]
pub struct Error {
    /// The place of the fault.
    pub at: Position,
    /// One sentence that names the key and the value.
    pub message: String,
}

/// Something that the user should know about a project that is still usable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    /// The place that it concerns.
    pub at: Position,
    /// One sentence that names the key and the consequence.
    pub message: String,
    /// Whether the project behaves differently than under Compose. Otherwise this is only a note.
    pub loses_meaning: bool,
}

impl Error {
    /// Creates an error.
    pub fn new(at: Position, message: impl Into<String>) -> Self {
        Self { at, message: message.into() }
    }
}

/// Writes the prefix of a message: `FILE:LINE: `, `FILE: ` or nothing.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&*self.file, self.line) {
            ("", _) => Ok(()),
            (file, 0) => write!(f, "{file}: "),
            (file, line) => write!(f, "{file}:{line}: "),
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.at, self.message)
    }
}
