//! Has less important pods make room for one that fits nowhere, as the scheduler chooses them.
//!
//! Only a leader does, and only while nobody is coming back: a side of a cut does not know what room there is on the other, and whoever
//! comes back may bring a size of a ReplicaSet that makes room by itself. A victim is told why it has to go, and has its grace period.

use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use skein_base::time::Now;
use skein_control::scheduler::{self, Preemption, Unschedulable};
use skein_object::NoteType;
use skein_object::disruption::Disruption;
use skein_state::store::{Author, Change, DeleteOptions, Entry, Precondition};

use crate::cluster::Office;
use crate::ledger::{Ledger, Waiter};

use super::Desk;
use super::placement::{Turn, note};

/// Returns the node where others make room for a pod.
pub(super) fn nominated(pod: &Pod) -> Option<String> {
    pod.status.as_ref()?.nominated_node_name.clone().filter(|node| !node.is_empty())
}

impl Desk {
    /// Looks for others that make room for `pod`. Returns where it is kept; else `why` says also why nobody does.
    pub(super) fn make_room(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        turn: &mut Turn,
        pod: &Pod,
        why: &mut Unschedulable,
    ) -> Option<String> {
        let before = nominated(pod);
        let found = if turn.preempts && why.nodes > 0 { Some(scheduler::preempt(&mut turn.view, pod)) } else { None };
        let node = match found {
            None => before,
            Some(Ok(Preemption { node, victims })) => {
                for victim in victims {
                    turn.view.doom(victim.uid);
                    self.preempt(now, ledger, &victim, pod, &node);
                }
                Some(node)
            }
            Some(Err(refusal)) => {
                why.preemption = Some(refusal.to_string());
                before.filter(|_| refusal.is_temporary())
            }
        };
        match &node {
            Some(node) => turn.view.nominate(pod, node),
            None => turn.view.withdraw(pod),
        }
        node
    }

    fn preempt(&mut self, now: Now, ledger: &mut Ledger, victim: &Entry, pod: &Pod, node: &str) {
        let (key, when) = (victim.key.clone(), Precondition::same(victim));
        if let Some(status) = Disruption::Preemption.told(&victim.value(), now.wall)
            && let Err(rejected) = ledger.write(now, Author::Leader, Change::Status { key: key.clone(), status, when })
        {
            tracing::debug!(%key, %rejected, "status refused");
        }
        let change = Change::Delete { key: key.clone(), options: DeleteOptions { when, ..DeleteOptions::default() } };
        // Until it is shown, the view has a pod that is to stay.
        self.placement.begin_binding();
        match ledger.commit(now, Author::Leader, None, change, Waiter::Binding) {
            Ok(shown) => {
                if shown.is_some() {
                    self.binding_shown();
                }
                let uid = pod.metadata.uid.as_deref().unwrap_or_default();
                let message = format!("Preempted by pod {uid} on node {node}");
                ledger.note(now, &note(victim, NoteType::Normal, "Preempted", message));
                tracing::info!(%key, node, "preempted for a more important pod");
            }
            Err(rejected) => {
                self.placement.binding_shown();
                tracing::debug!(%key, %rejected, "preemption refused");
            }
        }
    }
}

/// Takes back that others make room for a pod, which is bound now. With that, whoever is in office has nothing more to say of its
/// status: the binding says that it is scheduled.
pub(super) fn end_nomination(now: Now, ledger: &mut Ledger, office: Office, pod: &Entry) {
    let change = Change::Status { key: pod.key.clone(), status: json!({}), when: Precondition::same(pod) };
    if let Err(rejected) = ledger.write(now, office.author(), change) {
        tracing::debug!(key = %pod.key, %rejected, "status refused");
    }
}
