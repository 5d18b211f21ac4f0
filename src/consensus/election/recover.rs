//! Recovery from a permanent loss of quorum: an operator makes one member the only voter of a new *generation* of the
//! cluster (`agent recover`).
//!
//! To the protocol each generation is a separate cluster: the caller passes in only messages from members of the same
//! generation. A member that learns of a newer generation leaves its own. It does not vote until a leader of the new
//! one adds it, and its registers do not count as a state of the new generation. The safety proofs therefore hold
//! within a generation, and a decision of a former one survives if the first voter of the new one knows it.

use skein_base::ids::{NodeId, Term};

use super::machine::Election;
use super::message::MAX_NUMBER;
use super::recall::Recall;
use super::voters::Voters;

/// The quorum register that holds the proof of the generation.
pub const RECOVERY: &str = "recovery";

/// Minimum gap between the terms of two generations. Terms in which the lost voters may have campaigned or committed
/// must not be reused.
const TERM_GAP: u64 = 1 << 20;

/// A generation of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    /// The generation number. The first is 0, and a newer one is greater.
    pub number: u64,
    /// A term below all terms of this generation.
    pub term: Term,
    /// The generation's first voter.
    pub first: NodeId,
    /// The proof shown to other members. Opaque to the election.
    pub proof: Vec<u8>,
}

impl Election {
    /// Returns this node's generation of the cluster.
    pub fn generation(&self) -> u64 {
        self.ballot.voters.generation
    }

    /// Returns the term with which to start a generation. `entropy` is an arbitrary number that keeps two concurrent
    /// recoveries from leading in the same terms.
    pub fn next_generation_term(&self, entropy: u64) -> Term {
        Term(self.ballot.term.0 + TERM_GAP + entropy % TERM_GAP)
    }

    /// Switches to a newer generation.
    pub(super) fn begin_generation(&mut self, Generation { number, term, first, proof }: Generation) {
        if number <= self.generation() || term.0 > MAX_NUMBER {
            return;
        }
        // Queued messages and acknowledgments of the former generation no longer apply.
        self.saver.clear_waiting();
        self.peer_acks.clear();
        self.recall = Recall::default();
        if first != self.me {
            self.registers.reset_stamps();
        }
        self.registers.insert_local(RECOVERY, proof);
        self.saver.registers_changed();
        let mut voters = Voters { generation: number, term, version: 1, ..Voters::default() };
        voters.add(first, if first == self.me { self.ballot.seat } else { 0 });
        self.ballot.voters = voters;
        self.ballot.term = self.ballot.term.max(term);
        self.ballot.voted_for = None;
        self.saver.ballot_changed();
        self.step_down();
        self.timeout.reset_leader();
    }
}
