//! What the Pod Security Standards say of clients' writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skein_object::Key;
use skein_object::kinds::{NAMESPACE, POD};
use skein_object::pod_security::{self, DEFAULT, MAX_PODS, Rules, SYSTEM, Survey, Verdict};
use skein_object::write::Part;
use skein_state::store::Entry;

use super::admission::{Objects, Proposed};
use super::audit::Notes;
use super::state::Api;
use super::status::{Cause, Details, Status};

/// How long the pods of a namespace are looked at when its level changes.
const LOOKING: Duration = Duration::from_secs(1);

impl Api {
    /// Judges what a client wants to write, as it is to be stored; returns what the client is to be warned of.
    ///
    /// # Errors
    /// 403 for a pod that its namespace does not let in, 422 for a namespace with labels that say nothing.
    pub(super) fn secure(
        &self,
        asked: &Proposed<'_>,
        objects: Objects<'_>,
        notes: Option<&Notes>,
    ) -> Result<Vec<String>, Status> {
        let kind = asked.key.kind.stored();
        let verdict = match asked.part {
            Part::Spec if *kind == NAMESPACE => return self.secure_namespace(&asked.key.name, objects),
            Part::Spec | Part::EphemeralContainers if *kind == POD => {
                self.rules_of(&asked.key.namespace)?.on_pod(objects.new, objects.old, &self.folder)
            }
            Part::Spec => match pod_security::template(kind, objects.new) {
                Some(template) => self.rules_of(&asked.key.namespace)?.on_template(template, &self.folder),
                None => return Ok(Vec::new()),
            },
            _ => return Ok(Vec::new()),
        };
        let Verdict { refused, warnings, notes: told } = verdict;
        if let Some(notes) = notes {
            notes.add(told);
        }
        refused.map_or(Ok(warnings), |why| Err(Status::forbidden(asked.key, &why)))
    }

    fn rules_of(&self, namespace: &str) -> Result<Rules, Status> {
        let view = self.handle.snapshot();
        let labels = |name: &str| Some(Arc::clone(&view.get(&Key::cluster(&NAMESPACE, name))?.labels));
        // One that comes into being meanwhile may have labels that were not looked at.
        let missing = || Status::not_found(&Key::cluster(&NAMESPACE, namespace));
        labels(namespace).ok_or_else(missing).map(|_| Rules::of(namespace, labels))
    }

    fn secure_namespace(&self, name: &str, objects: Objects<'_>) -> Result<Vec<String>, Status> {
        let view = self.handle.snapshot();
        let system = view.get(&Key::cluster(&NAMESPACE, SYSTEM)).map(|entry| Arc::clone(&entry.labels));
        let default = system.as_ref().and_then(|labels| labels.get(DEFAULT)).map(String::as_str);
        let [new, old] = [objects.new, objects.old].map(|object| {
            let label = |label: &str| object["metadata"]["labels"][label].as_str();
            let rules = Rules::read(name, label, default);
            let default = if name == SYSTEM { pod_security::bad_default(label(DEFAULT)) } else { None };
            let bad: Vec<_> = rules.bad().iter().cloned().chain(default).collect();
            (rules, bad)
        });
        // What was let in once does not keep others from changing the rest.
        if !new.1.is_empty() && new.1 != old.1 {
            let cause = |bad: &pod_security::BadLabel| Cause {
                reason: "FieldValueInvalid".into(),
                message: bad.message(),
                field: bad.field(),
            };
            let causes = new.1.iter().map(cause).collect();
            return Err(Status::invalid(Details { causes, ..Details::of_kind(&NAMESPACE, name) }));
        }
        let survey = if objects.old.is_null() { None } else { Survey::of(&old.0, &new.0) };
        let Some(mut survey) = survey else { return Ok(Vec::new()) };
        let pods: Vec<_> = one_of_each_first(view.list(&POD, Some(name)));
        let until = Instant::now() + LOOKING;
        for pod in pods.iter().take(MAX_PODS).take_while(|_| Instant::now() < until) {
            survey.look(&pod.key.name, &pod.value());
        }
        Ok(survey.warnings(name, pods.len()))
    }
}

/// Lists pods so that of each controller's, which are alike, one comes before all others.
fn one_of_each_first<'a>(pods: impl Iterator<Item = &'a Arc<Entry>>) -> Vec<&'a Arc<Entry>> {
    let mut seen = BTreeSet::new();
    let (mut first, others): (Vec<_>, Vec<_>) = pods.partition(|pod| pod.controller.is_none_or(|uid| seen.insert(uid)));
    first.extend(others);
    first
}
