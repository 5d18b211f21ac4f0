//! Records the data that an `up` has warned of, so that `agent why` can name it for as long as it is left behind.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skein_insight::why::left_behind::{ENTRY, LeftBehind, Noted};

use super::changes::Wanted;
use super::namespace::Namespace;
use super::objects::{self, CLAIM};
use super::up::Run;
use super::{data, record, report};

/// The claims that one `up` warns of.
pub(super) struct Warned {
    /// Those whose services get another place, each with the clause that says so.
    pub unused: BTreeMap<String, String>,
    /// Those that start empty beside their deleted data.
    pub emptied: Vec<String>,
}

/// Updates the record once a run is applied. The data is safe either way, so a failure is a warning.
pub(super) async fn note(run: &Run<'_>, wanted: &Wanted<'_>, warned: Warned) {
    if let Err(error) = update(run, wanted, warned).await {
        report::warn(&format!("`agent why` will not know of the data that is left behind: {error:#}"));
    }
}

async fn update(run: &Run<'_>, wanted: &Wanted<'_>, warned: Warned) -> anyhow::Result<()> {
    let before = read(&run.survey.contents);
    if before == LeftBehind::default() && warned.unused.is_empty() && warned.emptied.is_empty() {
        return Ok(());
    }
    let claims = run.namespace.list(&[CLAIM]).await?;
    let uid = |name: &str| claims.iter().find(|it| objects::name(it) == name).map(|it| objects::uid(it).to_owned());
    let idle = data::unused(&claims, &wanted.after());
    let mut left = before.clone();
    left.unused.retain(|name, _| idle.iter().any(|it| objects::name(it) == name));
    left.emptied.retain(|name, noted| noted.uid.is_none() || noted.uid == uid(name));
    for (name, clause) in warned.unused {
        let noted = Noted { uid: uid(&name), clause };
        left.unused.insert(name, noted);
    }
    for name in warned.emptied {
        let noted = Noted { uid: uid(&name), ..Noted::default() };
        left.emptied.insert(name, noted);
    }
    if left == before { Ok(()) } else { record::write(&run.namespace, ENTRY, &json!(left)).await }
}

/// Ends a project's findings about data that is left behind. The data stays where it is.
///
/// # Errors
/// Fails if the server refuses.
pub async fn acknowledge(namespace: &Namespace<'_>) -> anyhow::Result<()> {
    let stored = namespace.list(&[("v1", "ConfigMap", "configmaps")]).await?;
    let left = read(&stored);
    let names = Vec::from_iter(left.unused.keys().chain(left.emptied.keys()));
    if !names.is_empty() {
        record::write(namespace, ENTRY, &json!({})).await?;
    }
    for name in names {
        report::progress(&format!("acknowledged that the project goes on without the earlier data of claim {name}"));
    }
    Ok(())
}

fn read(contents: &[Value]) -> LeftBehind {
    serde_json::from_value(record::read(contents, ENTRY)).unwrap_or_default()
}
