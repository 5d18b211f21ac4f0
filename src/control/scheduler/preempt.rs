//! Which pods make room for a more important one that fits nowhere: upstream's rules.
//!
//! On each node all less important pods are thought away. If the pod fits then, as many of them stay as can: first those whose
//! disruption budget would be broken, then the others, in either group the most important first. Of the nodes that one is taken where
//! the fewest budgets are broken, then where the most important victim matters least, then all of them together, then where they are
//! fewest, then where they started last.
//!
//! *Nobody goes in vain.* Where pods that are on their way out already leave enough room, that is waited for. Else the room is kept for
//! the pod that asked ([`View::nominate`]), so that no other makes it its own, or has others go for it. While a node
//! does not answer and is not lost yet, nobody has to go: it may be back in a moment, with its room.
//!
//! In a large cluster the first nodes that would do are enough, each pod beginning elsewhere, as upstream has it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use skein_base::time::Wall;
use skein_object::fit::Wish;
use skein_object::{Key, Selector, disruption};
use skein_state::store::Entry;

use super::affinity::NOT_BESIDE;
use super::filter::{Filter, is_hopeless};
use super::spread::NO_DOMAIN;
use super::view::{Lifted, View, priority};
use super::{Unschedulable, first_of};

const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
const NO_HELP: &str = "Preemption is not helpful for scheduling";

/// How many nodes where others could make room are compared: a tenth of all, and at least so many.
const ENOUGH: usize = 100;

/// Who makes room for a pod, and where.
#[derive(Clone, Debug)]
pub struct Preemption {
    /// The node's name.
    pub node: String,
    /// The pods that have to go, at least one.
    pub victims: Vec<Arc<Entry>>,
}

/// Why nobody makes room for a pod, in upstream's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// It does not want that.
    #[error("not eligible due to preemptionPolicy=Never.")]
    Never,
    /// Those that have to go for it are still there.
    #[error("not eligible due to a terminating pod on the nominated node.")]
    Awaited,
    /// Pods that go anyway leave enough room.
    #[error("not eligible due to terminating pods that leave enough room.")]
    Leaving,
    /// A node does not answer, and may be back in a moment.
    #[error("not eligible while it is not known whether a node is lost.")]
    InDoubt,
    /// It would not help on any node.
    #[error("{0}")]
    Useless(Unschedulable),
}

impl Refusal {
    /// Tells whether room that is kept for the pod stays so.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Awaited | Self::Leaving | Self::InDoubt)
    }
}

/// Chooses who makes room for `pod`, which fits on no node. The view is as before afterwards.
///
/// # Errors
/// Why nobody does.
pub fn preempt(view: &mut View, pod: &Pod) -> Result<Preemption, Refusal> {
    if pod.spec.as_ref().and_then(|spec| spec.preemption_policy.as_deref()) == Some("Never") {
        return Err(Refusal::Never);
    }
    if view.is_in_doubt() {
        return Err(Refusal::InDoubt);
    }
    if is_awaited(view, pod) {
        return Err(Refusal::Awaited);
    }
    let all = view.nodes().len();
    let (nodes, mut reasons) = candidates(view, pod);
    let (mut best, mut found): (Option<Room>, usize) = (None, 0);
    for node in &nodes {
        match make_room(view, pod, node) {
            Ok(room) => {
                found += 1;
                if best.as_ref().is_none_or(|best| room.cost < best.cost) {
                    best = Some(room);
                }
            }
            Err(why) => why.into_iter().for_each(|reason| *reasons.entry(reason).or_default() += 1),
        }
        if found >= ENOUGH.max(all / 10) && best.as_ref().is_some_and(|best| best.cost.broken_budgets == 0) {
            break;
        }
    }
    let none = || Refusal::Useless(Unschedulable { nodes: all, reasons, preemption: None });
    let Room { node, victims, .. } = best.ok_or_else(none)?;
    if victims.is_empty() { Err(Refusal::Leaving) } else { Ok(Preemption { node, victims }) }
}

/// Finds the nodes where others may make room, and why the rest will not do.
fn candidates(view: &View, pod: &Pod) -> (Vec<String>, BTreeMap<String, usize>) {
    let (wish, priority) = (Wish::of(pod), priority(pod));
    // Else pods that go anyway would be thought away in vain, at each rollout.
    let helps = view.nodes().any(|node| node.has_victims(priority));
    let (mut nodes, mut hopeless, mut spared) = (Vec::new(), 0, 0);
    for node in view.nodes() {
        if is_hopeless(node, &wish) {
            hopeless += 1;
        } else if helps && (node.has_victims(priority) || node.has_leaving()) {
            nodes.push(node.name.clone());
        } else {
            spared += 1;
        }
    }
    let from = first_of(nodes.len(), pod);
    nodes.rotate_left(from);
    let reasons = [(NO_HELP, hopeless), (NO_VICTIMS, spared)].into_iter().filter(|(_, count)| *count > 0);
    (nodes, reasons.map(|(reason, count)| (reason.to_owned(), count)).collect())
}

/// Tells whether pods that had to go for this one are still there.
fn is_awaited(view: &View, pod: &Pod) -> bool {
    let nominated = pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
    let Some(node) = nominated.and_then(|name| view.node(name)).filter(|node| !is_hopeless(node, &Wish::of(pod)))
    else {
        return false;
    };
    view.makes_room(&node.name, priority(pod))
        .any(|other| other.terminating && disruption::is_preempted(&other.value()))
}

/// Who would have to go from a node.
struct Room {
    node: String,
    victims: Vec<Arc<Entry>>,
    cost: Cost,
}

/// What a choice is compared by; the least is taken.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    broken_budgets: usize,
    highest: Option<i32>,
    sum: i64,
    count: usize,
    /// When the first of the most important ones started.
    started: Reverse<Wall>,
}

/// A pod that is thought away.
struct Absent {
    entry: Arc<Entry>,
    lifted: Lifted,
    breaks_budget: bool,
}

impl Absent {
    /// Whether it is on its way out, whatever is decided here.
    fn leaves(&self) -> bool {
        self.lifted.1.leaves
    }

    /// The most important pods come first.
    fn importance(&self) -> impl Ord + use<> {
        (Reverse(self.lifted.1.priority), self.lifted.1.started, self.entry.uid)
    }
}

/// Finds the fewest pods that have to go from a node. Returns the reasons if that would not help.
fn make_room(view: &mut View, pod: &Pod, node: &str) -> Result<Room, Vec<String>> {
    let others: Vec<Arc<Entry>> = view.makes_room(node, priority(pod)).cloned().collect();
    let absent = others.into_iter().filter_map(|entry| {
        let lifted = view.lift(entry.uid)?;
        Some(Absent { entry, lifted, breaks_budget: false })
    });
    let mut absent: Vec<Absent> = absent.collect();
    absent.sort_by_cached_key(Absent::importance);
    let why = misfits(view, pod, node);
    if !why.is_empty() {
        absent.into_iter().for_each(|absent| view.put(absent.entry.uid, absent.lifted));
        return Err(why.into_iter().map(helpless).collect());
    }
    charge_budgets(view, &mut absent);
    absent.sort_by_key(|absent| (absent.leaves(), !absent.breaks_budget));
    let mut gone = Vec::new();
    for absent in absent {
        let Absent { entry, lifted, .. } = &absent;
        view.put(entry.uid, lifted.clone());
        if !misfits(view, pod, node).is_empty() {
            view.lift(entry.uid);
            gone.push(absent);
        }
    }
    gone.iter().for_each(|absent| view.put(absent.entry.uid, absent.lifted.clone()));
    gone.retain(|absent| !absent.leaves());
    gone.sort_by_cached_key(Absent::importance);
    let cost = cost(&gone);
    Ok(Room { node: node.to_owned(), victims: gone.into_iter().map(|absent| absent.entry).collect(), cost })
}

fn misfits(view: &View, pod: &Pod, node: &str) -> Vec<String> {
    view.node(node).map(|node| Filter::of(view, pod).misfits(node)).unwrap_or_default()
}

/// What no pod's going can mend has one name.
fn helpless(reason: String) -> String {
    if [NOT_BESIDE, NO_DOMAIN].contains(&&*reason) { NO_HELP.into() } else { reason }
}

/// Marks the pods for which a disruption budget has nothing left, once those before them are gone.
fn charge_budgets(view: &View, absent: &mut [Absent]) {
    let mut left: BTreeMap<Key, i32> = BTreeMap::new();
    for pod in absent.iter_mut().filter(|pod| !pod.leaves()) {
        for budget in view.budgets_of(&pod.entry) {
            let Some(PodDisruptionBudget { spec, status, .. }) = budget.typed() else { continue };
            let selector = spec.and_then(|spec| Selector::of_typed(&spec.selector?).ok());
            let status = status.unwrap_or_default();
            let is_counted = status.disrupted_pods.iter().flatten().any(|(name, _)| *name == pod.entry.key.name);
            if is_counted || !selector.is_some_and(|s| !s.is_everything() && s.matches(&pod.entry.labels)) {
                continue;
            }
            let left = left.entry(budget.key.clone()).or_insert(status.disruptions_allowed);
            *left -= 1;
            pod.breaks_budget |= *left < 0;
        }
    }
}

/// `victims`: the most important first.
fn cost(victims: &[Absent]) -> Cost {
    let highest = victims.first().map(|victim| victim.lifted.1.priority);
    // Priorities may be negative: raised, more victims always cost more.
    let sum = victims.iter().map(|victim| i64::from(victim.lifted.1.priority) + (1 << 31)).sum();
    Cost {
        broken_budgets: victims.iter().filter(|victim| victim.breaks_budget).count(),
        highest,
        sum,
        count: victims.len(),
        started: Reverse(victims.first().map(|victim| victim.lifted.1.started).unwrap_or_default()),
    }
}
