//! Invariant: a host does not serve an object whose tombstone is on its disk, and after a heal no host does.
//!
//! Leases are exempt because their document is replaced by a register with the same uid. Events are exempt because
//! their authors choose their uids.

use skein_object::kinds::{EVENT, LEASE};
use skein_state::store::Entry;

use crate::host::Host;
use crate::ledger::Ledger;

pub const NAME: &str = "no uid lives after its tombstone";

/// Checks the host with index `index`.
pub fn check(ledger: &Ledger, index: usize, host: &Host) -> Result<(), String> {
    let tombstoned = |entry: &&std::sync::Arc<Entry>| {
        !is_exempt(entry) && ledger.tombstones.get(&entry.uid).is_some_and(|hosts| hosts.contains(&index))
    };
    match host.view.all().find(tombstoned) {
        Some(entry) => Err(format!("{NAME}: {} shows {} of uid {}", host.name(), entry.key, entry.uid)),
        None => Ok(()),
    }
}

/// Checks all hosts after a heal.
pub fn at_rest(ledger: &Ledger, hosts: &[Host]) -> Result<(), String> {
    for host in hosts {
        let mut tombstoned =
            host.view.all().filter(|entry| !is_exempt(entry) && ledger.tombstones.contains_key(&entry.uid));
        if let Some(entry) = tombstoned.next() {
            return Err(format!("{NAME}: {} still shows {} of uid {}", host.name(), entry.key, entry.uid));
        }
    }
    Ok(())
}

fn is_exempt(entry: &Entry) -> bool {
    [&LEASE, &EVENT].contains(&entry.key.kind)
}
