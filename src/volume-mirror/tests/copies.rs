//! The copies that an agent makes beside the link: seeds and checkpoints.

use super::disk::{BYTES, Choose, Memory, ROTTEN, Values};
use super::world::{Binding, Event, Flaw, Violation, World};
use crate::{Header, supervise};

/// A copy of a primary's disk that is being made.
#[derive(Clone, Debug, Hash)]
pub struct Copying {
    id: u64,
    bytes: [u8; BYTES],
    /// The offsets that are left in this round.
    pending: Vec<u64>,
}

impl Copying {
    fn disk(&self, header: Header) -> Box<Memory> {
        let durable = Values(self.bytes.map(|byte| 1 << byte));
        Box::new(Memory { bytes: self.bytes, durable, ..Memory::new(Header { pair: self.id, ..header }) })
    }
}

impl World {
    pub fn allows_copying(&self, at: usize, event: Event) -> bool {
        let node = &self.nodes[at];
        if event == Event::Rollback {
            let can_write = self.binding.primary == at && node.is_view_current && !self.binding.is_forced;
            return can_write && node.checkpoint.is_some();
        }
        let Some(helper) = &node.helper else { return false };
        let Some(copying) = &helper.copying else { return event == Event::Track };
        match event {
            Event::Fill => !copying.pending.is_empty(),
            _ if !copying.pending.is_empty() => false,
            Event::Switch => supervise::may_switch(&helper.primary.status(), self.record_of(at), self.target_of(at)),
            Event::Checkpoint => helper.is_mounted,
            event => event == Event::Round,
        }
    }

    pub fn copy(&mut self, at: usize, event: Event, choose: Choose<'_>) -> Result<(), Violation> {
        if event == Event::Rollback {
            self.roll_back(at, choose);
            return Ok(());
        }
        let node = &mut self.nodes[at];
        let helper = node.helper.as_mut().unwrap();
        let Header { length, .. } = node.disk.header;
        let Some(mut copying) = helper.copying.take() else {
            // The pairs of links are one of the first three numbers after a multiple of four.
            self.last_pair = (self.last_pair / 4 + 1) * 4 + 3;
            helper.primary.track(self.last_pair);
            helper.copying = Some(Copying { id: self.last_pair, bytes: [0; _], pending: Vec::from_iter(0..length) });
            return Ok(());
        };
        match event {
            Event::Fill => {
                let offset = copying.pending.remove(0) as usize;
                copying.bytes[offset] = node.disk.bytes[offset];
            }
            Event::Switch => return self.switch(at, &copying, length),
            _ => {
                let changes = helper.primary.take_changes(copying.id).unwrap();
                if event == Event::Checkpoint && changes.is_empty() {
                    helper.primary.untrack(Some(copying.id));
                    return self.take_checkpoint(at, &copying, length, choose);
                }
                copying.pending = changes.ranges::<Memory>().flatten().collect();
            }
        }
        helper.copying = Some(copying);
        Ok(())
    }

    fn switch(&mut self, at: usize, copying: &Copying, length: u64) -> Result<(), Violation> {
        let flaw = self.flaw;
        self.nodes[self.target].seed = Some(copying.disk(Header { length, is_torn: true, ..Header::default() }));
        // The old replica needs a full comparison from here on.
        self.partners = None;
        self.run(at, |primary, disk, _| {
            if flaw == Some(Flaw::ForgetsChanges) {
                primary.take_changes(copying.id);
            }
            primary.switch(disk, copying.id)?;
            if flaw == Some(Flaw::ConfirmsEarly) {
                primary.confirm(disk)?;
            }
            Ok(())
        })
    }

    fn take_checkpoint(
        &mut self,
        at: usize,
        copying: &Copying,
        length: u64,
        choose: Choose<'_>,
    ) -> Result<(), Violation> {
        let mut bytes = self.nodes[at].disk.bytes.into_iter().zip(copying.bytes);
        if bytes.any(|(own, copied)| own != copied && own != ROTTEN) {
            return Err(Violation::Diverged);
        }
        for (other, node) in self.nodes.iter_mut().enumerate() {
            let has_it = other == at || choose(2) == 0;
            node.checkpoint = has_it.then(|| copying.disk(Header { length, is_checkpoint: true, ..Header::default() }));
        }
        Ok(())
    }

    fn roll_back(&mut self, at: usize, choose: Choose<'_>) {
        self.kill(at);
        self.forget(at);
        if self.flaw != Some(Flaw::RollsBackOnRecord) {
            self.store(Binding { in_sync: None, is_before_recovery: false, ..self.binding });
            self.refresh(at);
        }
        let mut disk = *self.nodes[at].checkpoint.take().unwrap();
        // No other node is known to have the checkpoint.
        if choose(2) == 1 {
            disk.header.pair = 0;
        }
        self.promise(at, Values::of(&disk.bytes));
        self.partners = None;
        self.nodes[at].disk = disk;
        self.nodes[at].is_permitted = false;
    }

    /// Replaces the replica of a node by its seed or checkpoint of the pair that a link offers.
    pub fn use_copy(&mut self, at: usize, pair: u64) {
        let node = &mut self.nodes[at];
        let seed = node.seed.take().filter(|it| it.header.pair == pair);
        if let Some(copy) = seed.or_else(|| node.checkpoint.take_if(|it| it.header.pair == pair)) {
            let was_restored = node.is_restored;
            self.replace(at, *copy);
            self.nodes[at].is_restored = was_restored;
        }
    }
}
