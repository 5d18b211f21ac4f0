//! Simulated disk writes. A crash loses whatever was not synced.

use std::time::Duration;

use rand::RngExt;

use skein_base::ids::PersistId;
use skein_consensus::election::SaveId;
use skein_node::Input;
use skein_state::store::Slot;
use skein_state::store::record::{Draft, RecordWriter};

use crate::ledger::RecordEffect;
use crate::world::{Bug, SimEvent, World};

impl World {
    pub fn persist(&mut self, index: usize, id: PersistId, records: Vec<Vec<u8>>, urgent: bool) {
        let me = self.hosts[index].id();
        for record in &records {
            match self.ledger.written(me, record) {
                RecordEffect::Binding(uid, stamp) => {
                    self.trace.count("bindings");
                    if self.config.bug == Some(Bug::SecondScheduler) {
                        let host = &mut self.hosts[index];
                        let record_writer = RecordWriter::new(me, host.incarnation, host.key.clone());
                        let draft = Draft::Register(uid, Slot::Binding, (stamp.0, stamp.1 + 1), br#"{"node":"n0"}"#);
                        host.disk.durable.push(record_writer.write_as(u64::MAX / 2, draft).to_vec());
                    }
                }
                RecordEffect::CaretakerBinding => {
                    self.trace.count("bindings by caretakers");
                    self.note_caretaker(index);
                }
                RecordEffect::Displaced => self.trace.count("displaced"),
                RecordEffect::Merged => self.trace.count("merges"),
                RecordEffect::Nothing => {}
            }
        }
        self.trace.count("disk writes");
        let delay = self.disk_delay(index, urgent);
        let host = &mut self.hosts[index];
        if host.disk.full {
            return host.disk.pending.push_back((id, records));
        }
        let done = self.now + delay;
        let done = if urgent { done } else { done.max(host.disk.busy_until) };
        host.disk.busy_until = host.disk.busy_until.max(done);
        host.disk.pending.push_back((id, records));
        let incarnation = host.incarnation;
        self.schedule(done - self.now, SimEvent::Disk(index, incarnation, id));
    }

    fn disk_delay(&mut self, index: usize, urgent: bool) -> Duration {
        let base = if urgent { 200..3_000 } else { 100_000..2_000_000 };
        let slow = if self.hosts[index].disk.slow { self.random.random_range(0..3_000_000) } else { 0 };
        Duration::from_micros(self.random.random_range(base) + slow)
    }

    /// Makes a host's WAL reject writes, or accept them again.
    ///
    /// # Errors
    /// Returns the name of the violated invariant and the details.
    pub fn fill_disk(&mut self, index: usize, full: bool) -> Result<(), String> {
        self.hosts[index].disk.full = full;
        if let (false, Some((id, _))) = (full, self.hosts[index].disk.pending.back()) {
            self.disk_done(index, self.hosts[index].incarnation, *id)?;
        }
        self.deliver(index, Input::Disk { error: full.then(|| "it is full".to_owned()) })
    }

    pub fn disk_done(&mut self, index: usize, incarnation: u64, id: PersistId) -> Result<(), String> {
        let host = &mut self.hosts[index];
        if host.incarnation != incarnation || !host.disk.pending.iter().any(|(pending, _)| *pending == id) {
            return Ok(());
        }
        while host.disk.pending.front().is_some_and(|(pending, _)| *pending <= id) {
            let Some((_, records)) = host.disk.pending.pop_front() else { break };
            self.ledger.durable(index, records.iter());
            if self.config.bug != Some(Bug::LyingDisk) || self.random.random_bool(0.9) {
                host.disk.durable.extend(records.into_iter().filter(|r| !self.config.loses(r)));
            }
        }
        self.deliver(index, Input::Persisted(id))
    }

    pub fn save(
        &mut self,
        index: usize,
        id: SaveId,
        ballot: Option<skein_consensus::election::Ballot>,
        registers: Option<skein_consensus::election::Registers>,
    ) {
        self.trace.count("disk writes");
        let delay = self.disk_delay(index, true);
        let host = &mut self.hosts[index];
        let done = (self.now + delay).max(host.disk.saving_until);
        host.disk.saving_until = done;
        host.disk.saving.push_back((id, ballot, registers));
        let incarnation = host.incarnation;
        self.schedule(done - self.now, SimEvent::Saved(index, incarnation, id));
    }

    pub fn saved(&mut self, index: usize, incarnation: u64, id: SaveId) -> Result<(), String> {
        let host = &mut self.hosts[index];
        if host.incarnation != incarnation {
            return Ok(());
        }
        while host.disk.saving.front().is_some_and(|(saving, _, _)| *saving <= id) {
            let Some((_, ballot, registers)) = host.disk.saving.pop_front() else { break };
            let ballot = ballot.filter(|_| self.config.bug != Some(Bug::ForgottenBallots));
            host.disk.store(ballot, registers);
        }
        self.deliver(index, Input::Saved(id))
    }
}
