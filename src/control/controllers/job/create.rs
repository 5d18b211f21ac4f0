//! Creates missing Job pods and selects surplus ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use skein_base::order::Order as _;
use skein_object::{Key, kinds};
use skein_state::store::{Change, Entry};

use crate::controllers::dependent_note;
use crate::controllers::{MAX_DEPENDENTS_PER_PLAN, is_namespace_active, names, pod as pods};

use super::attempts::{Attempt, INDEX, State, free_indexes};
use super::limits::{self, Failures};
use super::{Sync, TRACKING, backoff, number};

/// Maximum length of a pod name, since its hostname must fit in a DNS label. `SUFFIX_LEN` of that is the generated
/// suffix.
const MAX_NAME_LEN: usize = 63;
const SUFFIX_LEN: usize = 5;
/// Environment variable with an indexed pod's completion index.
const INDEX_ENV: &str = "JOB_COMPLETION_INDEX";

/// Deletes surplus pods or creates missing ones.
pub fn manage(sync: &mut Sync<'_>) {
    let surplus = surplus(sync);
    if !surplus.is_empty() {
        surplus.iter().take(MAX_DEPENDENTS_PER_PLAN).for_each(|pod| sync.stop(pod));
        return;
    }
    let active = sync.attempts.iter().filter(|a| a.state == State::Active).count();
    // With `podReplacementPolicy: Failed`, a terminating pod is replaced only once it has stopped.
    let ending = sync.attempts.iter().filter(|a| a.state == State::Terminating).count();
    let missing = desired_active(sync, active).saturating_sub(active + ending).min(MAX_DEPENDENTS_PER_PLAN);
    if missing == 0 || !is_namespace_active(sync.view, &sync.entry.key.namespace) {
        return;
    }
    let named_node = sync.spec.template.spec.as_ref().and_then(|it| it.node_name.as_ref());
    if sync.attempts.iter().any(|a| a.state == State::Lost && a.entry.node.as_ref() == named_node) {
        // A replacement would be lost at once too, and so on without end.
        return;
    }
    let free: Vec<(Option<i32>, Option<Failures>)> = if limits::is_per_index(sync) {
        limits::due_indexes(sync)
            .into_iter()
            .take(missing)
            .map(|(index, failures)| (Some(index), Some(failures)))
            .collect()
    } else if let Some(wait) = backoff::remaining(&sync.attempts, sync.now.wall) {
        return sync.plan.requeue_after(wait);
    } else if sync.is_indexed() {
        free_indexes(sync).take(missing).map(|index| (Some(index), None)).collect()
    } else {
        vec![(None, None); missing]
    };
    let object = sync.entry.value();
    let mut named = BTreeSet::new();
    for (index, failures) in free {
        let key = free_key(sync, index, &named);
        let message = format!("Created pod: {}", key.name);
        sync.plan.notes.push(dependent_note(sync.entry, super::COMPONENT, "SuccessfulCreate", &key, message));
        let mut pod = pod(&object["spec"]["template"], sync.entry, &key, index);
        if let Some(failures) = failures {
            failures.annotate(&mut pod["metadata"]["annotations"]);
        }
        sync.plan.changes.push(Change::Create { key: key.clone(), object: pod });
        named.insert(key);
    }
}

/// Returns the desired number of active pods.
fn desired_active(sync: &Sync<'_>, active: usize) -> usize {
    let parallelism = usize::try_from(sync.spec.parallelism.unwrap_or(1)).unwrap_or(0);
    let succeeded = sync.succeeded();
    match sync.spec.completions {
        Some(completions) => {
            let given_up = number(sync.failed_indexes.len());
            usize::try_from(completions - succeeded - given_up).unwrap_or(0).min(parallelism)
        }
        // A work queue Job creates no more pods once one has succeeded.
        None if succeeded > 0 => active.min(parallelism),
        None => parallelism,
    }
}

/// Returns the surplus active pods: those with a finished or duplicate index, and the least advanced ones.
fn surplus(sync: &Sync<'_>) -> Vec<Arc<Entry>> {
    let mut order: Vec<&Attempt> = sync.attempts.iter().filter(|a| a.state == State::Active).collect();
    let age = |a: &Attempt| (a.pod.metadata.creation_timestamp.clone().map(|t| t.0), a.entry.uid);
    order.order_by_key(|a| (!a.is_ready(), a.entry.node.is_none(), age(a)));
    let (mut retained, mut surplus, mut used_indexes) = (0, Vec::new(), BTreeSet::new());
    let wanted = desired_active(sync, order.len());
    for attempt in order {
        let index = attempt.index_of(sync.spec);
        let fits = !sync.is_indexed() || index.is_some_and(|index| !sync.is_done(index) && used_indexes.insert(index));
        if fits && retained < wanted {
            retained += 1;
        } else {
            surplus.push(Arc::clone(&attempt.entry));
        }
    }
    surplus
}

fn pod(template: &Value, job: &Entry, key: &Key, index: Option<i32>) -> Value {
    let mut metadata = pods::metadata(template, job, key);
    metadata["generateName"] = prefix(job, index).into();
    metadata["finalizers"] = json!([TRACKING]);
    for finalizer in template["metadata"]["finalizers"].as_array().into_iter().flatten() {
        metadata["finalizers"].as_array_mut().expect("finalizers was set to an array").push(finalizer.clone());
    }
    let mut spec = template["spec"].clone();
    if let Some(index) = index {
        let text = index.to_string();
        (metadata["annotations"][INDEX], metadata["labels"][INDEX]) = (text.clone().into(), text.into());
        if spec["hostname"].as_str().unwrap_or_default().is_empty() {
            spec["hostname"] = prefix(job, Some(index)).trim_end_matches('-').into();
        }
        for list in ["initContainers", "containers"] {
            spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().for_each(add_index_env);
        }
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

/// Adds `JOB_COMPLETION_INDEX` to a container, unless it defines that variable.
fn add_index_env(container: &mut Value) {
    let source = json!({"fieldRef": {"apiVersion": "v1", "fieldPath": format!("metadata.labels['{INDEX}']")}});
    let variable = json!({"name": INDEX_ENV, "valueFrom": source});
    match container["env"].as_array_mut() {
        Some(env) if env.iter().any(|v| v["name"] == INDEX_ENV) => {}
        Some(env) => env.push(variable),
        None => container["env"] = json!([variable]),
    }
}

fn prefix(job: &Entry, index: Option<i32>) -> String {
    let name = &job.key.name;
    index.map_or_else(|| format!("{name}-"), |index| format!("{name}-{index}-"))
}

/// Returns a pod key that is unused in the snapshot and in this plan. See `names::free_pod` for the choice of hash
/// inputs.
fn free_key(sync: &Sync<'_>, index: Option<i32>, named: &BTreeSet<Key>) -> Key {
    let base: String = prefix(sync.entry, index).chars().take(MAX_NAME_LEN - SUFFIX_LEN).collect();
    let draw = |attempt: u64| {
        let mut hash = Sha256::new();
        hash.update(sync.entry.uid.0);
        hash.update(sync.view.revision().0.to_be_bytes());
        hash.update((named.len() as u64).to_be_bytes());
        hash.update(attempt.to_be_bytes());
        names::letters(&hash.finalize(), SUFFIX_LEN)
    };
    (0_u64..)
        .map(|attempt| Key::new(&kinds::POD, sync.entry.key.namespace.clone(), format!("{base}{}", draw(attempt))))
        .find(|key| sync.view.get(key).is_none() && !named.contains(key))
        .expect("there are more names than pods")
}
