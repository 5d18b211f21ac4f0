//! The words in which a command speaks to a person: Compose's, for a Compose project.
//!
//! Scripts read a command's output, so nothing is reworded until the command [`enable`]s that for a stream.

use std::io::Write as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;

use skein_insight::words::Glossary;

use crate::board;

static SPEECH: Mutex<Option<Speech>> = Mutex::new(None);

/// An output of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Out,
    /// Standard error.
    Err,
}

struct Speech {
    streams: Vec<Stream>,
    glossary: Glossary,
    /// The namespace that the command is about. Empty for the whole cluster.
    namespace: String,
}

fn lock() -> MutexGuard<'static, Option<Speech>> {
    SPEECH.lock().unwrap_or_else(PoisonError::into_inner)
}

fn change(edit: impl FnOnce(&mut Speech)) {
    if let Some(speech) = lock().as_mut() {
        edit(speech);
    }
}

/// Has the text on `streams` reworded from now on, and on no others.
pub fn enable(streams: Vec<Stream>) {
    *lock() =
        (!streams.is_empty()).then(|| Speech { streams, glossary: Glossary::default(), namespace: String::new() });
}

/// Returns whether any stream is reworded.
pub fn is_enabled() -> bool {
    lock().is_some()
}

/// Sets the names of the projects that the cluster has.
pub fn set_glossary(glossary: Glossary) {
    change(|speech| speech.glossary = glossary);
}

/// Says which namespace the further text is about.
pub fn focus(namespace: &str) {
    change(|speech| namespace.clone_into(&mut speech.namespace));
}

/// Like [`focus`], for a project that the cluster may not have yet.
pub fn enter(namespace: &str, project: &str) {
    change(|speech| speech.glossary.add_project(namespace, project));
    focus(namespace);
}

/// Adds the names of objects that the cluster may not have.
pub fn learn(objects: &[Value]) {
    change(|speech| objects.iter().for_each(|object| speech.glossary.add_object(object)));
}

/// Calls `read` with the glossary and the namespace in focus, unless `stream` keeps Kubernetes' words.
pub fn with_glossary<T>(stream: Stream, read: impl FnOnce(&Glossary, &str) -> T) -> Option<T> {
    let speech = lock();
    speech.as_ref().filter(|it| it.streams.contains(&stream)).map(|it| read(&it.glossary, &it.namespace))
}

/// Returns whether the further text on `stream` gets Compose's words.
pub fn is_compose(stream: Stream) -> bool {
    with_glossary(stream, Glossary::is_compose).unwrap_or_default()
}

/// Returns `text` as `stream` shows it.
pub fn reword(stream: Stream, text: &str) -> String {
    with_glossary(stream, |glossary, namespace| glossary.text(namespace, text)).unwrap_or_else(|| text.to_owned())
}

/// Prints a line on standard error, even if the terminal is gone and a rollback has to go on.
pub fn say(line: &str) {
    let line = reword(Stream::Err, line);
    board::hide();
    writeln!(std::io::stderr(), "{line}").ok();
}
