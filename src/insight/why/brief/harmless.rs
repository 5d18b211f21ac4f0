//! The findings that are true, and yet need no action.

use skein_app::Scope;
use skein_object::kinds::NODE;
use skein_object::typed::Node;
use skein_state::storage::Claim;
use skein_state::store::Entry;

use super::entry;
use crate::addresses;
use crate::finding::Finding;
use crate::why::storage::kept::ROLLBACK_DATA_KEPT;
use crate::why::workloads;

/// Returns whether the user can leave a finding alone.
pub fn is_harmless(scope: &Scope<'_>, finding: &Finding) -> bool {
    // It never expires, and the rollback's own entry names it.
    if finding.cause == ROLLBACK_DATA_KEPT {
        return true;
    }
    entry(scope, finding).is_some_and(|entry| match finding.cause.as_str() {
        "VolumeResizeFailed" => has_no_size(scope, entry),
        "IngressPortTaken" => has_own_address(scope, entry),
        _ => workloads::is_finished_run(entry),
    })
}

/// Returns whether a claim's size is only a placeholder, so that its file system is as large as a disk already.
fn has_no_size(scope: &Scope<'_>, claim: &Entry) -> bool {
    Claim::by_uid(scope.snapshot, claim.uid).is_some_and(|claim| {
        let is_waiting = claim.volume(scope.snapshot).is_some_and(|volume| volume.size() < claim.size());
        !claim.is_size_enforced(scope.snapshot) && !is_waiting
    })
}

/// Returns whether an Ingress is served at an address of the LAN range, whoever has the nodes' ports.
fn has_own_address(scope: &Scope<'_>, ingress: &Entry) -> bool {
    let object = ingress.value();
    let address = addresses::of_balancer(&object);
    let has_it = |node: &Entry| Node::of(&node.value()).status().addresses().any(|it| it.address() == address);
    let is_of_node = scope.snapshot.list(&NODE, None).any(|node| has_it(node));
    !address.is_empty() && !is_of_node
}
