//! New members join through the leader, one after the other, each a unique decision: two members may not get one name or pod
//! range. (Admission is something else: what the API does before it takes an object.)

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ed25519_dalek::SigningKey;

use skein_auth::trust::{Admission, ClusterSettings, Declined, JoinRequest, Member, Recovery, Role};
use skein_base::features::{self, Feature};
use skein_base::ids::{NodeId, RequestId};
use skein_base::time::{Mono, Now};
use skein_consensus::election::{self, ProposalId, Undecided};

use crate::Effect;
use crate::ledger::{Ledger, Outbox};
use crate::message::{Ask, Message};

use super::{Cluster, former_names};

/// How long the leader may take to answer.
const PATIENCE: Duration = Duration::from_secs(8);
/// How many may wait to be admitted.
const QUEUE: usize = 64;

/// Who asks for a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// One that is connected to this node.
    Here(RequestId),
    /// Another member, for one that is connected to it.
    There(NodeId, u64),
}

/// What is said to one that wants to join.
type Answer = Result<Admission, Declined>;

/// New members on their way in.
pub(super) struct Joining {
    key: SigningKey,
    settings: ClusterSettings,
    /// The leader's: who waits, and in front whose record is being decided.
    queue: VecDeque<(Asker, JoinRequest)>,
    deciding: Option<ProposalId>,
    /// What the leader was asked by this node, until when.
    asked: BTreeMap<u64, (RequestId, Mono)>,
    asks: u64,
}

impl Joining {
    pub fn new(key: SigningKey, settings: ClusterSettings) -> Self {
        Self { key, settings, queue: VecDeque::new(), deciding: None, asked: BTreeMap::new(), asks: 0 }
    }

    /// Tells whether a proposal is the one of who joins.
    pub fn is_deciding(&self, id: ProposalId) -> bool {
        self.deciding == Some(id)
    }

    /// The leader answers this node.
    pub fn answered(&mut self, out: &mut Outbox, id: u64, result: Answer) {
        if let Some((request, _)) = self.asked.remove(&id) {
            answer(out, Asker::Here(request), result);
        }
    }

    /// Ends the wait for answers that have not come.
    pub fn give_up(&mut self, now: Mono, out: &mut Outbox) {
        let late: Vec<u64> = self.asked.iter().filter(|(_, (_, until))| *until <= now).map(|(id, _)| *id).collect();
        for id in late {
            self.answered(out, id, Err(Declined::for_now("the leader does not answer: try again")));
        }
    }

    /// This node leads no more: whoever waits has to ask the next leader.
    pub fn end(&mut self, out: &mut Outbox) {
        self.deciding = None;
        for (asker, _) in std::mem::take(&mut self.queue) {
            answer(out, asker, Err(no_leader()));
        }
    }

    /// Signs as this node.
    pub fn sign(&self, recovery: &Recovery) -> Vec<u8> {
        recovery.sign(&self.key)
    }

    /// Tells whether this node, should it lead, has nobody to admit just now.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }
}

impl Cluster {
    /// Somebody asks to join: the leader has it decided, any other node asks the leader. Returns whether one more waits for
    /// [`Cluster::next_to_join`].
    pub fn asked_to_join(&mut self, now: Now, ledger: &mut Ledger, asker: Asker, request: JoinRequest) -> bool {
        let me = ledger.store.node_id();
        match (asker, self.leading.leader(me)) {
            (_, Some(leader)) if leader == me => {
                let least = self.levels.least(self.leading.level());
                if request.level < least {
                    let sentence = features::too_old(request.level, least);
                    let refused = Declined::for_good(format!("this machine cannot join: {sentence}"));
                    answer(&mut ledger.out, asker, Err(refused));
                    return false;
                }
                if self.joining.queue.len() >= QUEUE {
                    let refused = Declined::for_now("too many machines are joining at once: try again");
                    answer(&mut ledger.out, asker, Err(refused));
                    return false;
                }
                self.joining.queue.push_back((asker, request));
                return true;
            }
            (Asker::Here(id), Some(leader)) => {
                self.joining.asks += 1;
                let ask = self.joining.asks;
                self.joining.asked.insert(ask, (id, now.mono + PATIENCE));
                ledger.out.say(leader, Message::Ask { id: ask, ask: Ask::Join(request) });
            }
            _ => answer(&mut ledger.out, asker, Err(no_leader())),
        }
        false
    }

    /// Another member asks this node as the leader. Returns whether one more waits for [`Cluster::next_to_join`].
    pub(super) fn asked_as_leader(&mut self, now: Now, ledger: &mut Ledger, from: NodeId, id: u64, ask: Ask) -> bool {
        let Ask::Join(request) = ask;
        if self.leading.is_leader() {
            return self.asked_to_join(now, ledger, Asker::There(from, id), request);
        }
        answer(&mut ledger.out, Asker::There(from, id), Err(no_leader()));
        false
    }

    /// Proposes the first that waits as a member, if none is being decided. Who cannot join is told so.
    pub(super) fn next_to_join(&mut self, now: Now, ledger: &mut Ledger) -> Option<election::Input> {
        while self.joining.deciding.is_none() {
            let (asker, request) = self.joining.queue.front().cloned()?;
            let me = ledger.store.node_id();
            let members = &self.peers.members;
            let admitted = members.admit(&self.joining.settings, &request, me, now.wall).map_err(Declined::from);
            let check =
                |member| former_names::check(ledger.store.snapshot(), members, &request, &member).map(|()| member);
            match admitted.and_then(check) {
                Err(declined) => {
                    self.joining.queue.pop_front();
                    answer(&mut ledger.out, asker, Err(declined));
                }
                Ok(member) if self.peers.members.get(&member.id) == Some(&member) => {
                    self.joining.queue.pop_front();
                    answer(&mut ledger.out, asker, self.admission(&member.id));
                }
                Ok(member) if member.role != Role::Voter && !self.leading.may_use(Feature::Guard) => {
                    self.joining.queue.pop_front();
                    let why = format!(
                        "a token with a role takes feature level {}: upgrade all members first",
                        Feature::Guard.level()
                    );
                    answer(&mut ledger.out, asker, Err(Declined::for_now(why)));
                }
                Ok(member) => {
                    let value = member.sign(&self.joining.key);
                    let id = self.leading.number();
                    self.joining.deciding = Some(id);
                    return Some(election::Input::Propose { id, key: Member::register(&member.id), value });
                }
            }
        }
        None
    }

    /// The election says what became of the proposal of who joins. Returns who asked, and what it is to be told.
    pub(super) fn join_decided(&mut self, result: Result<(), Undecided>) -> Option<(Asker, Answer)> {
        self.joining.deciding = None;
        let (asker, request) = self.joining.queue.pop_front()?;
        self.read_members();
        let answer = match result {
            Ok(()) => self.admission(&request.id),
            Err(why) => Err(Declined::for_now(format!("not decided: {why}; try again"))),
        };
        if answer.is_ok() {
            tracing::info!(node = self.peers.name_of(&request.id), "admitted");
        }
        Some((asker, answer))
    }

    fn admission(&self, id: &NodeId) -> Answer {
        let own = self.leading.registers().get(&Member::register(id));
        let own = own.ok_or_else(|| Declined::for_now("the membership record is not in effect yet: try again"))?;
        Ok(Admission {
            member: own.value.clone(),
            members: self.leading.member_records().cloned().collect(),
            settings: self.joining.settings.clone(),
        })
    }
}

/// Tells who asked what became of it.
pub(super) fn answer(out: &mut Outbox, asker: Asker, result: Answer) {
    match asker {
        Asker::Here(id) => out.push(Effect::Admit { id, result }),
        Asker::There(to, id) => out.say(to, Message::Answer { id, answer: result }),
    }
}

fn no_leader() -> Declined {
    Declined::for_now(
        "the cluster has no leader just now (a majority of its voters does not answer), so nobody can join: try again",
    )
}
