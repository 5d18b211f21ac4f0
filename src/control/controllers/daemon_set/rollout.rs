//! The strategy RollingUpdate: pods of an older template give way, a few nodes at a time.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::DaemonSetSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::controllers::deployment::share;
use crate::controllers::pod;

use super::{Daemon, Site, Step};

/// Returns on how many of so many nodes there may be a second pod, and on how many none that is available. Both are rounded up.
/// Should both come to 0 then one node may be without, for else nothing could ever move.
pub fn limits(spec: &DaemonSetSpec, nodes: i32) -> (usize, usize) {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let number = |value: Option<&IntOrString>| value.map(|v| usize::try_from(share(v, nodes, 99)).unwrap_or(0));
    let surge = number(rolling.and_then(|r| r.max_surge.as_ref())).unwrap_or(0);
    let unavailable = number(rolling.and_then(|r| r.max_unavailable.as_ref())).unwrap_or(1);
    if surge == 0 && unavailable == 0 { (0, 1) } else { (surge, unavailable) }
}

/// Takes one step on the nodes that answer.
pub fn roll(step: &mut Step<'_>, sites: &BTreeMap<String, Site>) {
    let strategy = step.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    if strategy == Some("OnDelete") {
        return;
    }
    let nodes = sites.values().filter(|site| site.place.runs).count();
    let (surge, unavailable) = limits(step.spec, i32::try_from(nodes).unwrap_or(i32::MAX));
    let most = if step.surges { surge } else { unavailable };
    // Nodes on which something is under way take one of the places each, those whose old pod does not work anyway none.
    let (mut busy, mut broken, mut sound) = (0, Vec::new(), Vec::new());
    for (name, site) in sites.iter().filter(|(_, site)| site.place.is_settled && site.place.stays) {
        match stage(step, site) {
            Stage::Done => {}
            Stage::Busy => busy += 1,
            Stage::Broken(old) => broken.push((name, site, old)),
            Stage::Sound(old) => sound.push((name, site, old)),
        }
    }
    let room = most.saturating_sub(busy);
    for (name, site, old) in broken.into_iter().chain(sound.into_iter().take(room)) {
        if step.surges && site.place.runs {
            step.make(name, 0);
        } else {
            step.end(old);
        }
    }
}

/// How far a node has come.
enum Stage<'a> {
    /// Its pod is of the current template and available, or it needs none.
    Done,
    /// It has no pod that is available, or too many: what can be done about that is done already.
    Busy,
    /// Its pod is of an older template, and not available.
    Broken(&'a Daemon),
    /// Its pod is of an older template, and available.
    Sound(&'a Daemon),
}

fn stage<'a>(step: &Step<'_>, site: &'a Site) -> Stage<'a> {
    let live: Vec<&Daemon> = site.pods.iter().filter(|daemon| !daemon.entry.terminating).collect();
    match live[..] {
        [only] if pod::finished(&only.entry) => Stage::Busy,
        [only] if !step.is_current(only) && step.is_available(only) => Stage::Sound(only),
        [only] if !step.is_current(only) => Stage::Broken(only),
        [only] if step.is_available(only) => Stage::Done,
        // No old pod waits for one that starts alone.
        [_] | [] if step.surges => Stage::Done,
        [] if site.pods.is_empty() && !site.place.runs => Stage::Done,
        _ => Stage::Busy,
    }
}
