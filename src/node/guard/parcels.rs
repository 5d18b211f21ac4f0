//! Hands keys out: the ring to every trusted member, and to each worker those of its pods' Secrets.

use std::collections::{BTreeMap, BTreeSet};

use crate::election;
use crate::ids::{NodeId, Revision, Uid};
use crate::kubelet::secrets_of;
use crate::node::Node;
use crate::object::{Selector, kinds};
use crate::store::{Keys, Snapshot};
use crate::time::Now;
use crate::trust::ring::{self, Parcel, digest, json};
use crate::trust::{Member, Ring, Role};

use super::{Writes, beginning};

/// The label of a Secret that every worker may open, such as a certificate for their gateways.
const FOR_WORKERS: &str = "skein.dev/for-workers";
/// Is written after the summary is in effect. Members save what they have learnt to be in effect only with the next write, and
/// until then their disks hold the parcels before.
const ECHO: &str = "keys-echo";

/// The Secrets that pods on workers name, so that a pod is read once.
#[derive(Default)]
pub(super) struct Needs {
    of_pods: BTreeMap<Uid, (Revision, BTreeSet<String>)>,
    /// The last change that was looked at.
    seen: Revision,
}

fn last_change(view: &Snapshot) -> Revision {
    let kinds = [&kinds::POD, &kinds::SECRET, &kinds::PERSISTENT_VOLUME_CLAIM];
    kinds.into_iter().map(|kind| view.last_change(kind)).max().unwrap_or_default()
}

impl Needs {
    /// Lists what each worker needs.
    fn of<'a>(
        &mut self,
        view: &Snapshot,
        workers: impl Iterator<Item = &'a Member>,
    ) -> BTreeMap<NodeId, BTreeSet<String>> {
        let (mut known, mut all) = (std::mem::take(&mut self.of_pods), BTreeMap::new());
        let shared = view.selected(&kinds::SECRET, None, &Selector::of_labels([(FOR_WORKERS, "true")]));
        let claims = view.last_change(&kinds::PERSISTENT_VOLUME_CLAIM);
        for worker in workers {
            let mut names: BTreeSet<String> = shared.iter().map(|secret| Keys::name_of(&secret.key)).collect();
            for pod in view.on_node(&worker.name) {
                let version = if pod.ties.is_empty() { pod.revision } else { pod.revision.max(claims) };
                let read = || (version, secrets_of(view, pod).iter().map(Keys::name_of).collect());
                let needs = known.remove(&pod.uid).filter(|(read, _)| *read == version).unwrap_or_else(read);
                names.extend(needs.1.iter().cloned());
                self.of_pods.insert(pod.uid, needs);
            }
            all.insert(worker.id, names);
        }
        self.seen = last_change(view);
        all
    }
}

impl Node {
    pub(super) fn needs_may_differ(&self) -> bool {
        self.guard.roll.members.workers().next().is_some()
            && last_change(self.ledger.store.snapshot()) != self.guard.needs.seen
    }

    /// Returns what makes a changed ring the cluster's. One member may be left `without`.
    pub(super) fn hand_out(&mut self, mut ring: Ring, without: Option<NodeId>) -> Writes {
        ring.serial += 1;
        let writes = self.parcels(&ring, without);
        self.guard.ring = Some(ring);
        self.guard.turning.changed();
        writes
    }

    /// Returns the registers that are not as a ring wants them; the summary last.
    pub(super) fn parcels(&mut self, ring: &Ring, without: Option<NodeId>) -> Writes {
        if ring.serial == 0 {
            return Writes::new();
        }
        let (registers, members, key) =
            (self.cluster.leading.registers(), &self.cluster.peers.members, &self.guard.key);
        let mut given: BTreeMap<_, _> =
            beginning(registers, ring::REGISTERS).map(|(name, value)| (name, Parcel::read(value))).collect();
        let needs = self.guard.needs.of(self.ledger.store.snapshot(), members.workers());
        let (summary, whole, mut writes) = (ring.summary(), digest(ring), Writes::new());
        for member in members.iter().filter(|member| Some(member.id) != without) {
            let name = Parcel::register(&member.id);
            let had = given.remove(&name).flatten();
            let parcel = match needs.get(&member.id) {
                None if had.as_ref().is_some_and(|had| had.digest == whole) => continue,
                None => Parcel::close(ring, whole.clone(), key, &member.id),
                Some(needed) => {
                    // What it was given under a key that is still in use it may have kept: so it stays on record.
                    let oldest = summary.seals.first().cloned().unwrap_or_default();
                    let kept = had.iter().filter(|had| had.digest.starts_with(&oldest)).flat_map(|had| &had.secrets);
                    let secrets: BTreeSet<String> = needed.iter().chain(kept).cloned().collect();
                    let sum = format!("{oldest}{}", digest(&(&summary.seals, &secrets)));
                    if had.as_ref().map_or(secrets.is_empty(), |had| had.digest == sum) {
                        continue;
                    }
                    let parcel = Parcel::close(&ring.grant(&secrets), sum, key, &member.id);
                    parcel.filter(|_| !secrets.is_empty()).map(|parcel| parcel.naming(secrets))
                }
            };
            writes.push((name, parcel.map(|parcel| json(&parcel)).unwrap_or_default()));
        }
        writes.extend(given.into_keys().map(|name| (name.clone(), Vec::new())));
        let says = |name: &str, value: &[u8]| registers.get(name).is_some_and(|register| register.value == value);
        let (echo, summary) = (summary.serial.to_string().into_bytes(), json(&summary));
        if !says(ring::SUMMARY, &summary) {
            writes.push((ring::SUMMARY.into(), summary));
        } else if !says(ECHO, &echo) {
            writes.push((ECHO.into(), echo));
        }
        writes
    }

    /// Gives the ring to one whose record is about to be proposed.
    pub(in crate::node) fn give_keys_ahead(&mut self, now: Now, record: &[u8]) {
        let (Ok(member), Some(ring)) = (Member::read(record), &self.guard.ring) else { return };
        let parcel = Parcel::close(ring, digest(ring), &self.guard.key, &member.id);
        if let Some(parcel) = parcel.filter(|_| member.role != Role::Worker) {
            let (id, key) = (self.cluster.leading.number(), Parcel::register(&member.id));
            self.elect(now, election::Input::Propose { id, key, value: json(&parcel) });
        }
    }
}
