//! Notes: what the owner of a cluster should know although nothing is wrong. Notifications and metrics ignore them.

mod bindings;
mod grants;
mod root;

use skein_app::Scope;
use skein_object::kinds::{NAMESPACE, RESOURCE_QUOTA};
use skein_object::text;

use crate::finding::{Finding, ObjectRef};

use super::{MAX_EVIDENCE_LINES, MAX_FINDINGS, advice, cluster, storage};

/// Lists the notes about one namespace, or (with `None`) about all that the user may read.
pub fn list(scope: &Scope<'_>, namespace: Option<&str>) -> Vec<Finding> {
    let all = scope.snapshot.list(&NAMESPACE, None).filter(|it| namespace.is_none_or(|name| name == it.key.name));
    let namespaces: Vec<_> = all.filter(|it| !it.terminating && scope.may_get(&it.key)).collect();
    let cluster_wide = bindings::read(scope, None);
    let mut notes = Vec::from_iter(grants::all_granted(scope));
    notes.extend(namespaces.iter().flat_map(|it| root::notes(scope, it, &cluster_wide)));
    notes.extend(scope.list(&RESOURCE_QUOTA, namespace).into_iter().filter_map(|it| cluster::kept_data(scope, it)));
    notes.extend(storage::kept::notes(scope, namespace));
    notes.extend(storage::staged::notes(scope, namespace));
    notes.extend(namespaces.iter().filter_map(|it| grants::of_namespace(scope, &it.key)));
    if notes.len() > MAX_FINDINGS {
        let more = text::count(notes.drain(MAX_FINDINGS..).count(), "more note");
        let summary = format!("And {more}. Narrow the question with -n.");
        notes.push(Finding::info("NotesOmitted", ObjectRef::cluster(), summary));
    }
    advice::adapt(scope, &mut notes);
    notes.iter_mut().for_each(|note| note.shorten(MAX_EVIDENCE_LINES));
    notes
}
