//! Volumes: each claim with its node, its replicas and their age.

use std::sync::Arc;

use maud::{Markup, Render as _, html};
use serde_json::Value;

use skein_insight::text::{self, string};
use skein_object::Key;
use skein_object::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM};
use skein_state::storage::replicas::{self, ReplicaStatus};
use skein_state::storage::{PRIMARY, damage};
use skein_state::store::Entry;

use super::context::{Content, Context};
use super::parts::{Badge, Tone, ago, empty, heading, link, name_cell, node_reference, none, scalar};
use super::table::{Row, filters, nothing, paged};
use crate::backend::Failure;

/// Maximum number of pods named as the users of a claim.
const MAX_USERS: usize = 3;

/// Renders the page of all claims.
///
/// # Errors
/// 403 if the user may not list claims.
pub fn page(context: &Context<'_>) -> Result<Content, Failure> {
    let mut claims = context.list_any(&[&PERSISTENT_VOLUME_CLAIM])?;
    claims.retain(|claim| context.matches(&[&claim.key.name, &claim.key.namespace]));
    let columns = ["Claim", "Status", "Size", "Node", "Replicas", "Used by"];
    let row = |entry: &Arc<Entry>| {
        let claim = entry.value();
        let start = [name_cell(&entry.key, false), badge(entry, &claim).render()];
        Row::new(
            &entry.uid,
            start.into_iter().chain(facts(context, entry, &claim).into_iter().map(|it| it.1)).collect(),
        )
    };
    let advice =
        "A PersistentVolumeClaim gets a directory on its pod's node. The annotation skein.dev/copies adds replicas.";
    let body = html! {
        (heading("Volumes", text::count(claims.len(), "claim")))
        (filters(context, ""))
        @if claims.is_empty() { (nothing(context, empty("No volumes yet", advice, None))) }
        @else { (paged(context, "Volumes", &columns, &claims, &row)) }
    };
    Ok(Content::new("Volumes", body))
}

/// Returns a claim's state.
pub fn badge(entry: &Entry, claim: &Value) -> Badge {
    match entry.phase.as_deref().unwrap_or("Pending") {
        _ if entry.terminating => Badge::new(Tone::Warn, "Terminating"),
        _ if text::condition(claim, damage::DAMAGED).is_some_and(|it| it["status"] == "True") => {
            Badge::new(Tone::Bad, "Damaged")
        }
        "Bound" => Badge::new(Tone::Ok, "Bound"),
        "Pending" => Badge::new(Tone::Warn, "Pending"),
        phase => Badge::new(Tone::Bad, phase),
    }
}

/// Returns a claim's size, node, replicas and users.
pub fn facts(context: &Context<'_>, entry: &Entry, claim: &Value) -> Vec<(&'static str, Markup)> {
    let size = claim.pointer("/status/capacity/storage").unwrap_or(&claim["spec"]["resources"]["requests"]["storage"]);
    let (primary, users) = context.viewer.with_scope(|scope| {
        let volume = scope.get(&Key::cluster(&PERSISTENT_VOLUME, string(&claim["spec"]["volumeName"]))).found();
        let users = scope.pods_with_claim(&entry.key);
        let primary = volume.and_then(|volume| volume.labels.get(PRIMARY).cloned());
        (primary, users.into_iter().cloned().collect::<Vec<_>>())
    });
    let copies = replicas::from_json(claim);
    let users = html! {
        @for pod in users.iter().take(MAX_USERS) { div { (link(&pod.key)) } }
        @if users.len() > MAX_USERS { small { "and " (users.len() - MAX_USERS) " more" } }
        @if users.is_empty() { (none()) }
    };
    vec![
        ("Size", html! { (scalar(size)) small { (scalar(&claim["spec"]["storageClassName"])) } }),
        ("Node", node_reference(context, primary.as_deref())),
        (
            "Replicas",
            html! { @for copy in &copies { (replica(copy)) } @if copies.is_empty() { span.muted { "None" } } },
        ),
        ("Used by", users),
    ]
}

fn replica(replica: &ReplicaStatus) -> Markup {
    let (tone, state) = match replica {
        ReplicaStatus { is_missing: true, .. } => (Tone::Bad, "missing"),
        ReplicaStatus { is_synchronous: true, is_healthy: true, .. } => (Tone::Ok, "in sync"),
        ReplicaStatus { is_synchronous: true, is_failing: true, .. } => (Tone::Bad, "failing"),
        ReplicaStatus { is_synchronous: true, as_of: None, .. } => (Tone::Warn, "catching up"),
        ReplicaStatus { is_synchronous: true, .. } => (Tone::Warn, "stale"),
        ReplicaStatus { is_healthy: true, as_of: Some(_), .. } => (Tone::Ok, "synced"),
        ReplicaStatus { as_of: None, is_failing: false, .. } => (Tone::Warn, "first sync"),
        _ => (Tone::Warn, "behind"),
    };
    let as_of = replica.as_of.filter(|_| !(replica.is_synchronous && replica.is_healthy));
    html! {
        div.replica {
            (Badge::new(tone, format!("{}: {state}", replica.node)))
            @if as_of.is_some() { " " span.muted { "as of " (ago(as_of)) } }
        }
    }
}
