//! Path validation and file errors, shared by the code that writes and mounts a pod's files.

use std::io;
use std::path::{Component, Path};

use super::error::{Error, reason};

/// Returns whether a path is relative, non-empty and free of `..`.
pub fn is_plain(path: &Path) -> bool {
    let goes_down = |part: Component| matches!(part, Component::Normal(_) | Component::CurDir);
    path.components().next().is_some() && path.components().all(goes_down)
}

/// Returns a closure that converts an I/O error into an [`Error`] naming the operation and path.
pub fn failed<'a>(what: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Error + 'a {
    move |error| Error::Files(format!("failed to {what} {}: {}", path.display(), reason(&error)))
}
