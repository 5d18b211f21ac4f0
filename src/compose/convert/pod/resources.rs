//! A container's limits and reservations.

use serde_json::{Value, json};

use crate::convert::context::Context;
use crate::convert::settings::quantity;
use crate::convert::value::{integer, number};
use crate::model::Service;

/// The default of `cpu_period`, in microseconds.
const DEFAULT_CPU_PERIOD: f64 = 100_000.0;

/// Sets the container's resources, and the container options for the limits that have no field.
pub fn apply(spec: Service<'_>, container: &mut Value, options: &mut Value) {
    let (limits, reserved) = (spec.deploy().resources().limits(), spec.deploy().resources().reservations());
    let quota =
        positive(spec.cpu_quota()).map(|quota| quota / positive(spec.cpu_period()).unwrap_or(DEFAULT_CPU_PERIOD));
    let cpus = positive(limits.cpus()).or(positive(spec.cpus())).or(quota);
    set(container, "cpu", cpus, positive(reserved.cpus()), millicores);
    let memory = positive(limits.memory()).or(positive(spec.mem_limit()));
    set(container, "memory", memory, positive(reserved.memory()), |bytes| quantity(&(bytes as u64).into()).into());
    // Of two values for one option, the later one wins.
    for (value, option) in [
        (spec.blkio_config().weight(), "blkioWeight"),
        (spec.cpu_shares(), "cpuShares"),
        (spec.mem_reservation(), "memoryReservation"),
        (spec.mem_swappiness(), "memorySwappiness"),
        (spec.memswap_limit(), "memorySwap"),
        (spec.oom_score_adj(), "oomScoreAdj"),
        (spec.pids_limit(), "pidsLimit"),
        (limits.pids(), "pidsLimit"),
    ] {
        if let Some(value) = integer(value).filter(|value| *value != 0) {
            options[option] = value.into();
        }
    }
    for (name, limit) in spec.ulimits().iter() {
        let bound = |own| integer(limit.json()).or(integer(own)).unwrap_or_default();
        options["ulimits"][name] = json!({ "soft": bound(limit.soft()), "hard": bound(limit.hard()) });
    }
}

/// Gives a container Docker's default for each relative weight that another service sets. Against the defaults of a
/// pod, a service with `cpu_shares: 512` would get more than the others instead of less.
pub fn keep_ranking(cx: &Context<'_>, options: &mut Value) {
    let has_shares = cx.all_specs().any(|spec| positive(spec.cpu_shares()).is_some());
    let has_score = cx.all_specs().any(|spec| positive(spec.oom_score_adj()).is_some());
    for (is_used, option, default) in [(has_shares, "cpuShares", 1024), (has_score, "oomScoreAdj", 0)] {
        if is_used && options.get(option).is_none() {
            options[option] = default.into();
        }
    }
}

fn positive(value: &Value) -> Option<f64> {
    number(value).filter(|number| *number > 0.0)
}

/// A limit reserves nothing in Docker, so it gets a request of zero, which would otherwise default to the limit.
fn set(container: &mut Value, resource: &str, limit: Option<f64>, request: Option<f64>, format: fn(f64) -> Value) {
    if let Some(limit) = limit {
        container["resources"]["limits"][resource] = format(limit);
        container["resources"]["requests"][resource] = "0".into();
    }
    if let Some(request) = request {
        container["resources"]["requests"][resource] = format(request.min(limit.unwrap_or(request)));
    }
}

fn millicores(cpus: f64) -> Value {
    match ((cpus * 1000.0).round() as u64).max(1) {
        millis if millis % 1000 == 0 => (millis / 1000).to_string().into(),
        millis => format!("{millis}m").into(),
    }
}
