//! The warning that data which is swapped back may not fit the rest of its app.

use std::collections::BTreeMap;

use skein_app::kept::{Form, Kept, names};

/// Names the other replaced volumes and host paths of the app of `kept`, if there are any.
///
/// Volumes record the command that has replaced them. Host paths and the volumes of released builds do not, so for
/// each such place this names the piece that was set aside nearest in time, and gives the times.
pub fn warning_of_mix(kept: &Kept, all: &[Kept]) -> Option<String> {
    let own = place(kept)?;
    // A host path is known only by its namespace.
    let is_of_app = |other: &&Kept| {
        other.namespace == kept.namespace
            && (other.release == kept.release || other.release.is_none() || kept.release.is_none())
    };
    let may_belong = |other: &&Kept| {
        let commands = other.replaced_by.as_ref().zip(kept.replaced_by.as_ref());
        commands.is_none_or(|(theirs, ours)| theirs == ours)
    };
    let distance = |other: &Kept| other.since.zip(kept.since).map(|(a, b)| a.max(b).since(a.min(b)));
    let mut nearest = BTreeMap::new();
    for other in all.iter().filter(is_of_app).filter(may_belong) {
        let Some(place) = place(other).filter(|it| *it != own) else { continue };
        let best = nearest.entry(place).or_insert(other);
        if distance(other) < distance(best) {
            *best = other;
        }
    }
    let others = Vec::from_iter(nearest.into_values().map(describe)).join(", ");
    (!others.is_empty()).then(|| {
        format!(
            "only {} goes back. The app gets a mix of old and new data if the same restore or undelete also replaced \
             {others}. Keep it stopped until `agent volume undelete HANDLE` has brought back all that belong together",
            describe(kept)
        )
    })
}

/// Returns the claim, or the path with its node, to which a piece would go back.
fn place(kept: &Kept) -> Option<(&str, &str)> {
    match kept.form {
        Form::ReplacedClaim => Some((names::read_replaced_claim(&kept.claim)?, "")),
        form if form.is_host_path() => Some((&kept.title, &kept.node)),
        _ => None,
    }
}

fn describe(kept: &Kept) -> String {
    let since = kept.since.map(|since| format!(", set aside at {since}")).unwrap_or_default();
    format!("{} (handle {}{since})", kept.title, kept.handle())
}
