//! Voting: the pre-vote, the campaign, and granting votes.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::ids::{NodeId, Term};

use super::machine::{Election, Follower, PRE_VOTE_HOLDOFF, RESEND_INTERVAL, RoleState};
use super::message::Message;
use super::register::Stamp;
use super::rule::Rule;
use super::voters::Voters;

impl Election {
    /// Starts a pre-vote. The term is incremented only once a majority would vote for this node.
    pub(super) fn start_pre_vote(&mut self) {
        if self.is_sole() {
            return self.campaign();
        }
        let retry_at = self.now + RESEND_INTERVAL + self.jitter();
        self.state = RoleState::PreCandidate { granted: BTreeSet::from([self.me]), retry_at };
        let request = Message::PreVote { term: self.ballot.term.next(), voters: self.ballot.voters.clone() };
        self.send_to_voters(&request);
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: Term, voters: &Voters) {
        if term == self.ballot.term {
            // That term has already started.
            self.send(from, Message::Newer { term });
        } else if self.may_vote(&from, voters) && !self.has_live_leader() {
            self.defer_campaign();
            self.send(from, Message::PreVoted { term });
        }
    }

    /// Delays this node's own campaign after granting a pre-vote, to avoid a split vote.
    fn defer_campaign(&mut self) {
        let later = self.now + PRE_VOTE_HOLDOFF;
        match &mut self.state {
            RoleState::PreCandidate { retry_at, .. } => *retry_at = later.max(*retry_at),
            RoleState::Follower(Follower { deadline: Some(deadline), .. }) => *deadline = later.max(*deadline),
            _ => {}
        }
    }

    pub(super) fn on_pre_voted(&mut self, from: NodeId, term: Term) {
        let RoleState::PreCandidate { granted, .. } = &mut self.state else { return };
        if term != self.ballot.term.next() {
            return;
        }
        granted.insert(from);
        if self.ballot.voters.has_majority(|voter| granted.contains(voter)) {
            self.campaign();
        }
    }

    /// Starts a new term and votes for itself. The vote requests are sent once that is durable.
    pub(super) fn campaign(&mut self) {
        self.ballot.term = self.ballot.term.next();
        self.ballot.voted_for = Some(self.me);
        self.saver.ballot_changed();
        let deadline = self.now + self.follower_timeout(None).max(self.election_timeout());
        self.state = RoleState::Candidate { granted: BTreeMap::new(), retry_at: self.now, deadline };
        self.request_votes();
    }

    /// Steps down and campaigns in the next term, as a follower does after [`Message::HandOver`].
    pub(super) fn campaign_again(&mut self) {
        if matches!(&self.state, RoleState::Leader(leader) if leader.established) && self.votes() {
            self.step_down();
            self.campaign();
        }
    }

    /// Requests votes from the voters that have not responded.
    pub(super) fn request_votes(&mut self) {
        let RoleState::Candidate { granted, retry_at, .. } = &mut self.state else { return };
        *retry_at = self.now + RESEND_INTERVAL;
        let pending: Vec<NodeId> =
            self.ballot.voters.members.iter().filter(|v| **v != self.me && !granted.contains_key(v)).copied().collect();
        for voter in pending {
            let request = Message::Vote { term: self.ballot.term, voters: self.ballot.voters.clone() };
            self.send(voter, request);
        }
    }

    /// Handles a vote request. `before` is this node's term before the request arrived.
    ///
    /// A vote is granted only in a new term. A vote already granted is confirmed again, because the response may have
    /// been lost.
    pub(super) fn on_vote(&mut self, from: NodeId, term: Term, voters: &Voters, before: Term) {
        let again = self.ballot.voted_for == Some(from);
        if term == before {
            self.on_rival();
        }
        let is_new_term = term > before || !self.obeys(Rule::VoteOnce);
        if term != self.ballot.term || !(again || is_new_term) || !self.may_vote(&from, voters) {
            return;
        }
        let RoleState::Follower(Follower { .. }) = &self.state else { return };
        if !again {
            self.ballot.voted_for = Some(from);
            self.saver.ballot_changed();
            self.step_down();
        }
        self.send(from, Message::Voted { term, held: self.registers.stamp(), seat: self.ballot.seat });
    }

    /// Shortens the election deadline when another candidate runs in the same term: a split vote is not worth a full
    /// timeout.
    fn on_rival(&mut self) {
        let soon = self.now + self.split_vote_timeout();
        if let RoleState::Candidate { deadline, .. } = &mut self.state {
            *deadline = soon.min(*deadline);
        }
    }

    /// Returns whether this node may vote for a candidate: both are voters in the candidate's configuration, which is
    /// not older than this node's.
    ///
    /// The candidate's configuration is the one that counts. A newly added voter may not know of it yet, and with two
    /// voters the other could not lead without it. A node that knows no configuration is either new or has lost its
    /// hard state, and must not vote twice.
    fn may_vote(&self, candidate: &NodeId, voters: &Voters) -> bool {
        !self.ballot.voters.members.is_empty()
            && (voters.id() >= self.ballot.voters.id() || !self.obeys(Rule::NewerVoters))
            && voters.members.contains(candidate)
            && self.is_voter_in(voters)
            && self.has_recalled()
    }

    pub(super) fn on_voted(&mut self, from: NodeId, term: Term, held: Stamp, seat: u64) {
        let is_same_incarnation = seat == self.ballot.voters.seat(&from) || !self.obeys(Rule::OwnSeat);
        if term != self.ballot.term || held.term >= term || !is_same_incarnation {
            return;
        }
        match &mut self.state {
            RoleState::Candidate { granted, .. } => {
                granted.insert(from, held);
                self.tally();
            }
            // A late vote reports its voter's state, which the takeover may be waiting for.
            RoleState::Leader(_) => self.record_voter_state(from, held),
            _ => {}
        }
    }

    /// Becomes the leader if a majority has voted for this node, counting its own vote once that is durable.
    pub(super) fn tally(&mut self) {
        let RoleState::Candidate { granted, .. } = &self.state else { return };
        let own = self.saver.durable().term == self.ballot.term || !self.obeys(Rule::SaveFirst);
        let has = |voter: &NodeId| granted.contains_key(voter) || (own && *voter == self.me);
        if self.ballot.voters.has_majority(has) || (own && !self.obeys(Rule::VoteMajority)) {
            let granted = granted.clone();
            self.become_leader(&granted);
        }
    }

    /// Handles a leadership transfer. Skips the pre-vote, which would fail because the other voters still hear the
    /// leader.
    pub(super) fn on_hand_over(&mut self, from: NodeId, term: Term) {
        let is_from_leader = matches!(&self.state, RoleState::Follower(follower) if follower.leader == Some(from));
        if is_from_leader && self.eligible && term == self.ballot.term && self.votes() && self.has_recalled() {
            self.campaign();
        }
    }
}
