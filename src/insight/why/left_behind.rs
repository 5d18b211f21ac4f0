//! Data that an `up` has left behind. Only the `up` knows that a service had it before, so it keeps a record.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use skein_app::parts::Service;
use skein_app::project::RECORD;
use skein_app::{App, Scope, join_names, volume_name};
use skein_object::kinds::{CONFIG_MAP, NAMESPACE, PERSISTENT_VOLUME_CLAIM, SECRET};
use skein_object::text::{operand, printable};
use skein_object::typed::Data;
use skein_object::{Key, keys};
use skein_state::store::Entry;

use crate::finding::Finding;
use crate::origin;

/// The entry of a project's record with its [`LeftBehind`].
pub const ENTRY: &str = "left-behind";
/// The cause of a project that runs on new volumes while the trash has their predecessors.
pub(super) const IN_TRASH: &str = "DataInTrash";

/// The claims that an `up` has warned of, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeftBehind {
    /// Those whose services have got another place.
    pub unused: BTreeMap<String, Noted>,
    /// Those that have started empty beside their deleted data.
    pub emptied: BTreeMap<String, Noted>,
}

/// One claim of a [`LeftBehind`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Noted {
    /// Its uid, since a restore or an undelete creates another of that name. That of an image's `VOLUME` comes later.
    pub uid: Option<String>,
    /// The clause that says what a service has got instead, if any.
    pub clause: String,
}

/// Reports what is left behind of a namespace, or in a claim.
pub(super) fn explain(scope: &Scope<'_>, entry: &Entry) -> Vec<Finding> {
    if *entry.key.kind == NAMESPACE {
        return problems(scope, Some(&entry.key.name));
    }
    if *entry.key.kind != PERSISTENT_VOLUME_CLAIM {
        return Vec::new();
    }
    let mut findings = problems(scope, Some(&entry.key.namespace));
    findings.retain(|it| it.object.key().as_ref() == Some(&entry.key));
    findings
}

/// Lists the recorded data that is still left behind.
pub(super) fn problems(scope: &Scope<'_>, namespace: Option<&str>) -> Vec<Finding> {
    let all = scope.snapshot.list(&NAMESPACE, None).map(|it| it.key.name.as_str());
    let asked = all.filter(|name| namespace.is_none_or(|it| it == *name));
    asked.filter_map(|name| of_project(scope, name)).flatten().collect()
}

fn of_project(scope: &Scope<'_>, namespace: &str) -> Option<Vec<Finding>> {
    let record = scope.get(&Key::new(&CONFIG_MAP, namespace, RECORD)).found().filter(|it| it.mentions(ENTRY))?.value();
    let left: LeftBehind = serde_json::from_str(Data::of(&record).data().get(ENTRY)?).ok()?;
    let app = origin::project(scope, namespace)?;
    let services = Service::all(scope, &app);
    let mut findings = Vec::new();
    for (name, noted) in &left.unused {
        let is_mounted = services.iter().any(|it| it.mounts(name));
        findings.extend(claim(scope, &app, name, noted).filter(|_| !is_mounted).map(|it| unused(&app, it, noted)));
    }
    findings.extend(in_trash(scope, &app, &left));
    Some(findings)
}

fn claim<'a>(scope: &Scope<'a>, app: &App, name: &str, noted: &Noted) -> Option<&'a Entry> {
    let entry = scope.get(&Key::new(&PERSISTENT_VOLUME_CLAIM, app.namespace.as_str(), name)).found()?;
    let is_same = match &noted.uid {
        Some(uid) => *uid == entry.uid.to_string(),
        None => !entry.mentions(keys::UNDELETED),
    };
    (is_same && !entry.terminating).then_some(&**entry)
}

fn unused(app: &App, claim: &Entry, noted: &Noted) -> Finding {
    let summary = format!(
        "Project {} no longer uses its data in the volume {}, because an `up` gave its service another place.",
        app.name,
        volume_name(claim)
    );
    Finding::warning("DataLeftBehind", &claim.key, printable(&summary))
        .evidence(format!("Since then, {}.", printable(&noted.clause)))
        .evidence("Nothing was copied. To use that data again, mount it as before and run `agent compose up -d`.")
        .evidence(acknowledgement(app))
}

fn in_trash(scope: &Scope<'_>, app: &App, left: &LeftBehind) -> Option<Finding> {
    let claims = left.emptied.iter().filter_map(|(name, noted)| claim(scope, app, name, noted));
    let names = Vec::from_iter(claims.map(volume_name));
    if names.is_empty() || !has_deleted_volumes(scope, &app.namespace) {
        return None;
    }
    let volumes = format!("{} {}", if names.len() == 1 { "volume" } else { "volumes" }, join_names(&names));
    let summary =
        format!("Project {} has started without the deleted data of its {volumes}, which is in the trash.", app.name);
    let finding = Finding::warning(IN_TRASH, &Key::cluster(&NAMESPACE, app.namespace.as_str()), printable(&summary))
        .evidence("The trash is emptied after a while. Until then the command brings the data back, and keeps the new.")
        .evidence(acknowledgement(app));
    Some(finding.command(format!("agent volume undelete {}", operand(&app.name))))
}

/// Returns whether a Secret that `down -v` has left is still there. The leader deletes it after its volumes.
fn has_deleted_volumes(scope: &Scope<'_>, namespace: &str) -> bool {
    let prefix = format!("deleted.{namespace}.");
    let mut secrets = ["kube-system", namespace].into_iter().flat_map(|it| scope.snapshot.list(&SECRET, Some(it)));
    secrets.any(|it| it.key.name.starts_with(&prefix))
}

fn acknowledgement(app: &App) -> String {
    format!("If you meant it, `agent compose -p {} acknowledge` ends this finding.", operand(&app.name))
}
