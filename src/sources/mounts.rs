//! Keeps an old version from starting with the mounted files of a commit that has failed.
//!
//! The rollback controller restores templates and volumes, but only the return to the last good commit restores files.

use skein_control::controllers::FILES_CHANGED;
use skein_object::typed::Metadata;
use skein_state::storage;
use skein_state::store::{Change, Entry, Snapshot};
use skein_updates::edit::remove_annotations;

use crate::job::{Plan, Verb};
use crate::{App, State};

/// Whether `plan` changes files that running pods may mount.
pub(crate) fn are_changed_by(plan: &Plan) -> bool {
    let mut changed = plan.changes.iter().filter(|it| it.verb != Verb::Create);
    changed.any(|it| matches!(it.item.id(), ["", "ConfigMap" | "Secret" | "PersistentVolumeClaim", ..]))
}

/// Returns the changes that give the app's workloads [`FILES_CHANGED`] for as long as its attempt may have to return.
pub fn marks(view: &Snapshot, app: &App) -> Vec<Change> {
    let attempt = app.attempt.as_ref().filter(|it| it.has_new_files() && app.good.is_some());
    let mark = |entry: &Entry| {
        let mut object = (attempt.is_some() || entry.mentions(FILES_CHANGED)).then(|| entry.value())?;
        let present = Metadata::of_object(&object).annotation(FILES_CHANGED).map(str::to_owned);
        // A failure of the attempt before counts until this one has written its files.
        let kept = |state| present.clone().filter(|_| matches!(state, State::Applying | State::Returning));
        match attempt.map(|it| kept(it.state).unwrap_or_else(|| (it.began.millis() / 1_000).to_string())) {
            wanted if wanted == present => return None,
            Some(time) => object["metadata"]["annotations"][FILES_CHANGED] = time.into(),
            None => remove_annotations(&mut object, &[FILES_CHANGED]),
        }
        Some(storage::update(entry, object))
    };
    app.inventory.iter().filter(|it| it.is_workload()).filter_map(|it| mark(it.find(view)?)).collect()
}
