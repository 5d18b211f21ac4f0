//! Messages about one key of a service.

use super::context::{Context, Service};
use crate::diagnostic::Error;

/// Warns that the service's `key`, a path with dots, behaves differently than under Compose.
pub fn warn(cx: &mut Context<'_>, service: &Service<'_>, key: &str, message: &str) {
    cx.warn(&path(service, key), format!("service {:?}: {message}", service.name));
}

/// Adds a note on the service's `key`, a path with dots.
pub fn note(cx: &mut Context<'_>, service: &Service<'_>, key: &str, message: &str) {
    cx.note(&path(service, key), format!("service {:?}: {message}", service.name));
}

/// Returns an error about the service's `key`, a path with dots.
pub fn error(cx: &Context<'_>, service: &Service<'_>, key: &str, message: &str) -> Error {
    cx.error(&path(service, key), format!("service {:?}: {message}", service.name))
}

fn path<'a>(service: &Service<'a>, key: &'a str) -> Vec<&'a str> {
    ["services", service.name].into_iter().chain(key.split('.')).collect()
}
