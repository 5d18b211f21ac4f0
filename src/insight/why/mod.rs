//! Explains the state of one object, or lists everything that is wrong.
//!
//! Each area has `explain`, for an object of one of its kinds, and `problems`. An area may use those before it:
//! `storage`, `workloads`, `traffic`, `cluster`.

pub(crate) mod advice;
mod brief;
mod cluster;
mod edit;
mod image_updates;
pub mod left_behind;
mod locks;
mod notes;
pub(crate) mod one_shot;
mod other;
mod other_writers;
mod outage;
mod shared_cause;
pub mod sources;
mod storage;
pub(crate) mod support;
pub(crate) mod traffic;
mod workloads;

use skein_app::{App, Lookup, Scope};
use skein_backup_policy::drill;
use skein_base::order::Order as _;
use skein_object::routes::{LEGACY_TRAEFIK_GROUP, TRAEFIK_GROUP};
use skein_object::{Key, kinds};
use skein_state::store::Entry;

use crate::finding::{Finding, Report, Severity};

pub use brief::{Topic, brief};
pub(crate) use image_updates::held as held_update;
pub use sources::is_of_source;
pub(crate) use workloads::{failed_update, has_problem, missing_data, open_question};

/// The cause of a pod that waits for the data of a host path.
pub const HOST_PATH_EMPTY: &str = "HostPathEmpty";
/// The cause of a claim whose node is up, but lacks its data or cannot use it.
pub(crate) const VOLUME_DAMAGED: &str = "VolumeDamaged";

/// Maximum number of findings in a report.
pub const MAX_FINDINGS: usize = 200;
/// Maximum number of lines of evidence in a finding.
const MAX_EVIDENCE_LINES: usize = 20;

/// Explains an object's state, or its absence. Returns `None` if the user may not read it.
pub fn explain(scope: &Scope<'_>, key: &Key) -> Option<Report> {
    let mut findings = match scope.get(key) {
        Lookup::Hidden => return None,
        Lookup::Absent => match legacy_namesake(scope, key) {
            Some(legacy) => return explain(scope, &legacy),
            None => traffic::absent(scope, key).unwrap_or_else(|| other::absent(scope, key)),
        },
        Lookup::Found(entry) => storage::explain(scope, entry)
            .or_else(|| workloads::explain(scope, entry))
            .or_else(|| {
                let findings = traffic::explain(scope, entry).or_else(|| cluster::explain(scope, entry))?;
                Some(with_deletion(scope, entry, findings))
            })
            .unwrap_or_else(|| other::explain(scope, entry)),
    };
    findings.extend(scope.get(key).found().into_iter().flat_map(|entry| image_updates::explain(scope, entry)));
    let unseeded = scope.get(key).found().and_then(|entry| workloads::seeds::explain(scope, entry));
    let locks = scope.get(key).found().into_iter().flat_map(|entry| locks::explain(scope, entry));
    let writers = scope.get(key).found().into_iter().flat_map(|entry| other_writers::explain(scope, entry));
    let left = scope.get(key).found().into_iter().flat_map(|entry| left_behind::explain(scope, entry));
    // For a claim, `Healthy` says only where the volume and its replicas are, which these findings do not contradict.
    let is_claim = *key.kind == kinds::PERSISTENT_VOLUME_CLAIM;
    for found in locks.chain(writers).chain(left).chain(unseeded).chain(storage::kept::explain(scope, key)) {
        let is_contradicted = |it: &Finding| !is_claim && it.cause == "Healthy" && it.object == found.object;
        findings.retain(|finding| *finding != found && !is_contradicted(finding));
        findings.push(found);
    }
    advice::adapt(scope, &mut findings);
    if *key.kind == kinds::NAMESPACE {
        sum_up(scope, &mut findings);
    }
    let notes = if *key.kind == kinds::NAMESPACE { notes::list(scope, Some(&key.name)) } else { Vec::new() };
    Some(Report { notes, ..report(findings) })
}

/// Returns the object of that name in Traefik's former API group. Findings name both kinds alike.
fn legacy_namesake(scope: &Scope<'_>, key: &Key) -> Option<Key> {
    let version = (key.kind.group == TRAEFIK_GROUP).then(|| format!("{LEGACY_TRAEFIK_GROUP}/{}", key.kind.version))?;
    let legacy = Key { kind: scope.kind_of(&version, key.kind.kind)?.stored(), ..key.clone() };
    scope.get(&legacy).found().is_some().then_some(legacy)
}

/// Puts a pending deletion before the findings about an object's function. A namespace explains its own.
fn with_deletion(scope: &Scope<'_>, entry: &Entry, mut findings: Vec<Finding>) -> Vec<Finding> {
    if entry.terminating && *entry.key.kind != kinds::NAMESPACE {
        findings.retain(|finding| finding.cause != "Healthy");
        findings.splice(..0, workloads::deletion::explain(scope, entry, &entry.value()));
    }
    findings
}

/// Lists what is wrong now in one namespace, or (with `None`) in the whole cluster, as far as the user may see.
pub fn problems(scope: &Scope<'_>, namespace: Option<&str>) -> Report {
    let mut findings = all_problems(scope, namespace);
    sum_up(scope, &mut findings);
    report(findings)
}

/// Lists what is wrong with one app, and with its namespace as a whole.
pub fn of_app(scope: &Scope<'_>, app: &App) -> Report {
    let (mut findings, claims) = (all_problems(scope, Some(&app.namespace)), app.claims(scope));
    findings.retain(|finding| match advice::subject(scope, finding) {
        Some(entry) if *entry.key.kind == kinds::PERSISTENT_VOLUME_CLAIM => claims.iter().any(|it| it.uid == entry.uid),
        Some(entry) if entry.key.kind.namespaced && *entry.key.kind != kinds::RESOURCE_QUOTA => app.owns(entry),
        _ => true,
    });
    sum_up(scope, &mut findings);
    Report { notes: notes::list(scope, Some(&app.namespace)), ..report(findings) }
}

/// Like [`problems`], with [`Report::notes`].
pub fn overview(scope: &Scope<'_>, namespace: Option<&str>) -> Report {
    Report { notes: notes::list(scope, namespace), ..problems(scope, namespace) }
}

/// Like [`problems`], but without a limit on their number or length.
pub fn all_problems(scope: &Scope<'_>, namespace: Option<&str>) -> Vec<Finding> {
    let areas = [
        cluster::problems,
        storage::problems,
        workloads::problems,
        workloads::seeds::problems,
        traffic::problems,
        image_updates::problems,
        locks::problems,
        other_writers::problems,
        left_behind::problems,
        sources::problems,
        other::problems,
    ];
    let findings = areas.iter().flat_map(|problems| problems(scope, namespace));
    // The verdict of a drill stands for the troubles of its copy.
    let is_of_copy = |it: &Finding| namespace.is_none() && drill::is_scratch_name(scope.snapshot, &it.object.namespace);
    let mut findings = Vec::from_iter(findings.filter(|it| it.severity != Severity::Info && !is_of_copy(it)));
    advice::adapt(scope, &mut findings);
    findings
}

/// Lists what notifications are about: all problems, and recent rollbacks that another update has followed.
pub fn to_announce(scope: &Scope<'_>) -> Vec<Finding> {
    let mut findings = all_problems(scope, None);
    // `down -v` and `up` is also the usual way to start afresh.
    let is_quiet = |it: &Finding| [sources::NOT_DEPLOYED, left_behind::IN_TRASH].contains(&it.cause.as_str());
    findings.retain(|it| storage::kept::is_announced(it) && !is_quiet(it));
    findings.extend(workloads::superseded_rollbacks(scope));
    findings.iter_mut().for_each(Finding::remove_logs);
    findings
}

/// Marks the findings that another one stands for.
fn sum_up(scope: &Scope<'_>, findings: &mut Vec<Finding>) {
    outage::attribute(scope, findings);
    shared_cause::fold(findings);
}

fn report(mut findings: Vec<Finding>) -> Report {
    findings.order_by_key(|finding| finding.severity);
    let omitted = findings.len().saturating_sub(MAX_FINDINGS);
    findings.truncate(MAX_FINDINGS);
    for finding in &mut findings {
        finding.reveal_output(MAX_EVIDENCE_LINES);
        finding.shorten(MAX_EVIDENCE_LINES);
    }
    Report { findings, omitted, notes: Vec::new() }
}
