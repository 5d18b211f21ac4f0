//! Checks a plan with the API server, prints it, and asks the user.

use hyper::{Method, StatusCode};
use serde_json::Value;

use skein_insight::text::printable;
use skein_object::typed::Pod;
use skein_object::{Key, Kind, classes, kinds};
use skein_updates::restore::{Action, Item, Objects, Plan, Step, as_update, release_addresses};

use crate::prompt;

use super::cluster::{Cluster, collection, invalid_field, path, status_of};
use super::source::Source;

/// Sends the writes as dry runs, so that nothing is deleted for an object that the server would refuse. An update of an
/// immutable field becomes a replacement.
pub fn check(cluster: &Cluster, plan: &mut Plan, live: &Objects) -> anyhow::Result<()> {
    // In an empty namespace nothing is at stake, and the webhooks that would judge the objects may be among them.
    let is_at_stake = plan.steps.iter().any(changes_existing);
    for Step { item: Item { key, manifest, .. }, action, .. } in plan.steps.iter_mut().filter(|_| is_at_stake) {
        let refused =
            |error: anyhow::Error| error.context(format!("nothing was changed, since {key} would be refused"));
        let is_reassigned = |error: &anyhow::Error| {
            invalid_field(error).is_some_and(|field| release_addresses(key, &mut manifest.clone(), field).is_some())
        };
        if let Some(live) = live.get(key).filter(|_| *action == Action::Update) {
            let update = as_update(key, manifest, live);
            if let Err(error) = cluster.send(Method::PUT, &format!("{}?dryRun=All", path(key, manifest)), &update) {
                match status_of(&error) {
                    Some(StatusCode::CONFLICT) => {}
                    Some(_) if is_reassigned(&error) => {}
                    // Deleting a custom resource could make its operator delete data.
                    Some(StatusCode::UNPROCESSABLE_ENTITY) if key.kind.namespaced && !key.kind.is_custom() => {
                        *action = Action::Replace;
                    }
                    _ => return Err(refused(error)),
                }
            }
        }
        if (*action == Action::Replace || *action == Action::Create && !key.kind.is_custom())
            && let Err(error) =
                cluster.send(Method::POST, &format!("{}?dryRun=All", collection(key, manifest)), manifest)
        {
            // Earlier steps create what is not found, and free the name and the quota of a replaced object.
            let is_resolved = match status_of(&error) {
                Some(StatusCode::CONFLICT | StatusCode::NOT_FOUND) => true,
                // Only the wording tells a full quota from a policy, which would refuse the replacement too.
                Some(StatusCode::FORBIDDEN) => {
                    *action == Action::Replace && error.to_string().contains("exceeded quota")
                        || *key.kind == kinds::POD && lacks_prerequisite(cluster, key, manifest)?
                }
                _ => is_reassigned(&error),
            };
            if !is_resolved {
                return Err(refused(error));
            }
        }
    }
    Ok(())
}

/// Returns whether a pod was forbidden for lack of its class or service account. The refusal has no cause for that.
fn lacks_prerequisite(cluster: &Cluster, key: &Key, pod: &Value) -> anyhow::Result<bool> {
    let spec = Pod::of(pod).spec();
    let is_missing = |kind: &'static Kind, name: Option<&str>| match name {
        None | Some("") => Ok(false),
        Some(name) => {
            let namespace = if kind.namespaced { key.namespace.as_str() } else { "" };
            cluster.get(&Key::new(kind, namespace, name)).map(|found| found.is_none())
        }
    };
    // The server accepts the filtered names without an object.
    let priority = spec.priority_class_name().filter(|name| classes::built_in(name).is_none());
    let runtime = spec.runtime_class_name().filter(|name| !classes::IMPLICIT_RUNTIMES.contains(name));
    if is_missing(&kinds::PRIORITY_CLASS, priority)? || is_missing(&kinds::RUNTIME_CLASS, runtime)? {
        return Ok(true);
    }
    if !is_missing(&kinds::SERVICE_ACCOUNT, spec.service_account_name().filter(|name| *name != "default"))? {
        return Ok(false);
    }
    // It looks up the classes before it applies the policies, but the account after them.
    let mut pod = pod.clone();
    pod["spec"]["serviceAccountName"] = "default".into();
    let refusal = cluster.send(Method::POST, &format!("{}?dryRun=All", collection(key, &pod)), &pod).err();
    Ok(refusal.is_none_or(|error| status_of(&error).is_some_and(|status| status != StatusCode::FORBIDDEN)))
}

/// Prints one line for each change.
pub fn print(plan: &Plan, source: &Source) {
    println!("From {}:", printable(&source.name));
    let line = |verb: &str, key: &Key, note: &str| {
        let note = if note.is_empty() { String::new() } else { format!(" ({note})") };
        println!("  {verb:<9} {}", printable(&format!("{key}{note}")));
    };
    for Step { item, action, .. } in &plan.steps {
        let verb = match action {
            Action::Create => "create",
            Action::Keep => "keep",
            Action::Update => "update",
            Action::Replace => "replace",
            Action::Delete => "delete",
        };
        line(verb, &item.key, &item.note);
    }
    plan.stopped.iter().for_each(|pod| line("stop", pod, ""));
    source.selection.left_out.iter().for_each(|(key, reason)| line("leave out", key, reason));
}

/// Asks before a plan changes anything that exists.
pub fn confirm(plan: &Plan) -> anyhow::Result<()> {
    if !plan.steps.iter().any(changes_existing) {
        return Ok(());
    }
    prompt::confirm("Change the existing objects?", "this would change existing objects: pass --yes to do so")
}

fn changes_existing(step: &Step) -> bool {
    !matches!(step.action, Action::Create | Action::Keep)
}
