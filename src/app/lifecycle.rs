//! Stops and starts an app, with the same marks as `agent compose stop` and `start`.

use serde_json::{Value, json};

use skein_object::keys;
use skein_object::kinds;
use skein_object::typed::Workload;

use super::parts::Service;
use super::{App, Owner, Plan};
use crate::Scope;
use crate::at_stake;
use crate::replica_volumes::Fate;

/// Returns the merge patch that stops a workload.
pub fn stop_patch(workload: Workload<'_>) -> Value {
    let spec = match workload.kind() {
        "Job" | "CronJob" => json!({"suspend": true}),
        "DaemonSet" => json!({"template": {"spec": {"nodeSelector": {keys::COMPOSE_STOPPED: "true"}}}}),
        _ => json!({"replicas": 0}),
    };
    let metadata = workload.metadata();
    let awake = metadata.annotation(keys::REPLICAS_AWAKE).filter(|_| workload.is_asleep());
    let replicas = awake.map_or_else(|| workload.spec().replicas().unwrap_or(1).to_string(), str::to_owned);
    let mut annotations = json!({keys::COMPOSE_STOPPED: replicas});
    if metadata.annotation(keys::COMPOSE_SLEEP).is_some() {
        // A start then begins a whole idle period.
        annotations[keys::REPLICAS_AWAKE] = Value::Null;
        annotations[keys::AWAKE_UNTIL] = Value::Null;
    }
    json!({"metadata": {"annotations": annotations}, "spec": spec})
}

/// Returns the merge patch that undoes [`stop_patch`]. Without `replicas`, their number stays as it is.
pub fn resume_patch(workload: Workload<'_>, replicas: Option<u32>) -> Value {
    let mut patch = json!({"metadata": {"annotations": {keys::COMPOSE_STOPPED: null}}});
    match (workload.kind(), replicas) {
        ("Job" | "CronJob", _) => patch["spec"]["suspend"] = false.into(),
        ("DaemonSet", _) => patch["spec"]["template"]["spec"]["nodeSelector"][keys::COMPOSE_STOPPED] = Value::Null,
        (_, Some(replicas)) => patch["spec"]["replicas"] = replicas.into(),
        (_, None) => {}
    }
    patch
}

pub(super) fn stop(scope: &Scope<'_>, app: &App) -> Plan {
    let (mut plan, mut names) = (Plan::default(), Vec::new());
    let is_on = |it: &Service<'_>| !it.is_stopped() || it.workload().is_asleep();
    for service in Service::all(scope, app).into_iter().filter(|it| is_on(it) && !it.is_finished()) {
        if service.entry.controller.is_some() {
            plan.warnings.push(format!("{} keeps running, since its operator would start it again.", service.name));
        } else if *service.entry.key.kind == kinds::POD {
            plan.warnings.push(format!("The pod {} keeps running, since nothing could start it again.", service.name));
        } else {
            plan.patch(service.entry, stop_patch(service.workload()));
            warn_of_owner(scope, &service, &mut plan);
            at_stake::scaling(service.entry, 0).into_iter().for_each(|loss| plan.give_up(loss));
            service.replica_losses(Fate::Stopped).into_iter().for_each(|loss| plan.give_up(loss));
            names.push(service.name);
        }
    }
    if names.is_empty() {
        plan.effects.push(format!("{} has nothing to stop.", app.name));
    } else {
        let volumes = if plan.losses.is_empty() { "The volumes" } else { "Any other volumes" };
        plan.effects.push(format!("Stops {} at once. {volumes} stay.", names.join(", ")));
        plan.warnings.push("Files that the containers wrote outside volumes are lost.".into());
    }
    plan
}

pub(super) fn start(scope: &Scope<'_>, app: &App) -> Plan {
    let (mut plan, mut names) = (Plan::default(), Vec::new());
    for service in Service::all(scope, app).into_iter().filter(|it| it.is_stopped() && !it.workload().is_asleep()) {
        let Some(replicas) = service.workload().metadata().annotation(keys::COMPOSE_STOPPED) else {
            plan.warnings.push(format!("{} stays off, since its own spec says so.", service.name));
            continue;
        };
        plan.patch(service.entry, resume_patch(service.workload(), Some(replicas.parse().unwrap_or(1))));
        names.push(service.name);
    }
    plan.effects.push(match names.is_empty() {
        true => format!("{} has nothing to start.", app.name),
        false => format!("Starts {}.", names.join(", ")),
    });
    plan
}

fn warn_of_owner(scope: &Scope<'_>, service: &Service<'_>, plan: &mut Plan) {
    let warning = Owner::of(scope, service.entry).map(|owner| owner.warning());
    if let Some(warning) = warning.filter(|it| !plan.warnings.contains(it)) {
        plan.warnings.push(warning);
    }
}
