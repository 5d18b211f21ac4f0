//! The kind of a service's workload, its restarts, and the dependencies that it waits for.

use serde_json::{Value, json};

use crate::convert::context::{Context, Service};
use crate::convert::conversion::{Condition, WorkloadKind};
use crate::convert::dialect::Dialect;
use crate::convert::report::{error, warn};
use crate::convert::services::{dependencies, is_legacy, members, replicas};
use crate::convert::settings::is_global;
use crate::convert::stack::lacks_restart_policy;
use crate::convert::value::{integer, is_set, push, scalar};
use crate::diagnostic::Error;

/// The condition under which a container that has exited is started again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// Never.
    No,
    /// After a failure, at most this many times.
    OnFailure(Option<i32>),
    /// Always.
    Always,
}

/// Returns a service's restart policy. As in Compose, `deploy.restart_policy` wins over `restart`.
pub fn restart(cx: &Context<'_>, service: &Service<'_>) -> Result<Restart, Error> {
    let (policy, short) = (service.spec.deploy().restart_policy(), scalar(service.spec.restart()));
    let (condition, attempts) = match (policy.condition(), short.split_once(':')) {
        (None, _) if is_set(policy.json()) && short.is_empty() => ("any", None),
        (Some(condition), _) => (condition, integer(policy.max_attempts())),
        (None, Some((condition, attempts))) => (condition, attempts.parse().ok()),
        (None, None) => (short.as_str(), None),
    };
    match condition {
        "" | "no" | "none" | "false" => Ok(Restart::No),
        "always" | "any" | "unless-stopped" => Ok(Restart::Always),
        "on-failure" => Ok(Restart::OnFailure(attempts.and_then(|n| i32::try_from(n).ok()).filter(|n| *n > 0))),
        other => {
            let message = format!("the restart policy {other:?} is not no, always, on-failure or unless-stopped");
            Err(error(cx, service, "restart", &message))
        }
    }
}

/// Returns the kind of the workload of the service at index `owner`.
pub fn kind(cx: &Context<'_>, owner: usize) -> WorkloadKind {
    let service = &cx.services[owner];
    let spec = service.spec;
    // Disabled services count, so that the kind does not depend on which services a command names.
    let awaiting = || cx.all_specs().filter_map(|other| other.depends_on().get(service.name));
    let is_awaited = |condition: &str| awaiting().any(|dependency| dependency.condition() == condition);
    let has_ports = !spec.ports().is_empty() || !spec.expose().is_empty();
    let serves = has_ports || is_set(spec.healthcheck().json()) || is_awaited("service_healthy");
    let runs_once = is_awaited("service_completed_successfully")
        || spec.deploy().mode().ends_with("-job")
        || spec.restart() == "no" && !serves;
    if is_global(service) {
        WorkloadKind::DaemonSet
    } else if runs_once && replicas(cx, service) > 0 && members(cx, owner).len() == 1 {
        WorkloadKind::Job
    } else {
        WorkloadKind::Deployment
    }
}

/// Sets the container options for restarts and `depends_on`. `kinds` is indexed like the services.
pub fn apply<'a>(
    cx: &mut Context<'a>,
    service: &Service<'a>,
    kinds: &[WorkloadKind],
    options: &mut Value,
) -> Result<(), Error> {
    match restart(cx, service)? {
        _ if kinds[service.owner] == WorkloadKind::Job => {}
        Restart::Always => {}
        Restart::No
            if cx.dialect == Dialect::Swarm && lacks_restart_policy(service.spec) && !is_legacy(cx, service) => {}
        Restart::No => options["restart"] = "no".into(),
        Restart::OnFailure(None) => options["restart"] = "on-failure".into(),
        Restart::OnFailure(Some(attempts)) => options["restart"] = format!("on-failure:{attempts}").into(),
    }
    wait_for(cx, service, kinds, options);
    Ok(())
}

fn wait_for<'a>(cx: &mut Context<'a>, service: &Service<'a>, kinds: &[WorkloadKind], options: &mut Value) {
    for dependency in dependencies(cx, service) {
        let (other, owner) = (dependency.service, cx.owner(dependency.service));
        let (kind, is_in_pod) = (kinds[other.owner], other.owner == service.owner);
        if !is_in_pod && replicas(cx, owner) == 0 {
            continue;
        }
        let condition = match dependency.condition {
            Condition::Started => "started",
            Condition::Healthy => "ready",
            Condition::Completed if is_in_pod || kind == WorkloadKind::Job => "completed",
            Condition::Completed => {
                let message =
                    format!("it waits only for the start of {:?}, which is global or shares a pod", other.name);
                warn(cx, service, "depends_on", &message);
                "started"
            }
        };
        let mut entry = json!({ "container": other.label, "condition": condition });
        if !is_in_pod {
            entry["kind"] = kind.as_str().into();
            entry["name"] = owner.label.as_str().into();
        }
        if dependency.spec.required() == Some(false) {
            entry["optional"] = true.into();
        }
        push(&mut options["waitFor"], entry);
    }
}
