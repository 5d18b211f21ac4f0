//! A model of `MongoLoglessDynamicRaft` (Schultz, Dardik, Tripakis), Raft's election with logless reconfiguration.
//!
//! Each server has a term and a configuration, which is versioned by (term, version). Four actions are explored in
//! every order: a server is elected by a quorum, a leader changes the configuration, a server adopts a newer
//! configuration, and a server adopts a newer term. A leader may reconfigure only when a majority holds its
//! configuration in its term, and only to a set whose quorums overlap the old ones. That keeps each term to one leader.

use stateright::{Model, Property};

use super::state::{Server, State};

/// A rule to disable, to verify that the checker catches its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    Nothing,
    /// A vote is granted only in a new term.
    VoteInNewTerm,
    /// A vote is granted only to a candidate whose configuration is not older.
    VoteForNewerConfig,
    /// A candidate needs the votes of a majority of its voters.
    VotesOfMajority,
    /// A leader that votes for another server steps down.
    VoterStepsDown,
    /// A leader that learns of a newer term steps down.
    NewTermStepsDown,
    /// Only a newer configuration is adopted.
    OnlyNewer,
    /// The configuration changes only when a majority holds exactly the current one.
    ConfigOnMajority,
    /// The configuration changes only when a majority is in the leader's term.
    TermOnMajority,
    /// Every majority of the old configuration intersects every majority of the new one.
    Overlap,
}

/// The model and its bounds.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub servers: usize,
    /// The maximum term and version that are explored.
    pub terms: u8,
    pub versions: u8,
    /// Whether to use an earlier form of the rules. It allowed one majority to hold the configuration and another the
    /// term, and did not require the configuration to be of the leader's term.
    pub earlier: bool,
    pub broken: Broken,
}

/// The model's actions. Servers are numbered by their position in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A leader changes the voters.
    Reconfig { leader: usize, config: u8 },
    /// A server adopts another's configuration.
    SendConfig { from: usize, to: usize },
    /// A server is elected by `quorum`.
    BecomeLeader { leader: usize, quorum: u8 },
    /// A server adopts another's term.
    UpdateTerms { from: usize, to: usize },
}

impl Rules {
    fn obeys(&self, rule: Broken) -> bool {
        self.broken != rule
    }

    fn sets(&self) -> impl Iterator<Item = u8> {
        0..1 << self.servers
    }

    fn may_vote(&self, servers: &[Server], voter: usize, candidate: usize) -> bool {
        let (voter, candidate) = (&servers[voter], &servers[candidate]);
        // Without the first rule, a server may vote again in a term in which it has voted.
        let again = !self.obeys(Broken::VoteInNewTerm) && voter.term == candidate.term + 1;
        (voter.term <= candidate.term || again)
            && (candidate.config_id() >= voter.config_id() || !self.obeys(Broken::VoteForNewerConfig))
    }

    fn may_lead(&self, servers: &[Server], leader: usize, quorum: u8) -> bool {
        let config = servers[leader].config;
        let majority =
            if self.obeys(Broken::VotesOfMajority) { is_quorum(quorum, config) } else { quorum & !config == 0 };
        majority
            && has(config, leader)
            && has(quorum, leader)
            && each(quorum).all(|voter| self.may_vote(servers, voter, leader))
    }

    /// Returns whether a majority of the leader's voters holds its configuration and is in its term.
    fn is_settled(&self, servers: &[Server], leader: usize) -> bool {
        let own = servers[leader];
        let same_config =
            |server: &Server| server.config_id() == own.config_id() || !self.obeys(Broken::ConfigOnMajority);
        let same_term = |server: &Server| server.term == own.term || !self.obeys(Broken::TermOnMajority);
        let has_majority = |has: &dyn Fn(&Server) -> bool| {
            let holders = (0..servers.len()).filter(|n| has(&servers[*n])).fold(0, |set, n| set | 1 << n);
            is_quorum(holders & own.config, own.config)
        };
        if self.earlier {
            return has_majority(&same_config) && has_majority(&same_term);
        }
        own.config_term == own.term && has_majority(&|server| same_config(server) && same_term(server))
    }

    fn may_change(&self, servers: &[Server], leader: usize, config: u8) -> bool {
        servers[leader].primary
            && has(config, leader)
            && (overlap(servers[leader].config, config) || !self.obeys(Broken::Overlap))
            && self.is_settled(servers, leader)
    }

    fn may_adopt(&self, servers: &[Server], from: usize, to: usize) -> bool {
        let (from, to) = (&servers[from], &servers[to]);
        let newer = from.config_id() > to.config_id();
        let other = from.config_id() != to.config_id() && !self.obeys(Broken::OnlyNewer);
        !to.primary && (newer || other)
    }

    fn elect(&self, servers: &mut [Server], leader: usize, quorum: u8) {
        let term = servers[leader].term + 1;
        for voter in each(quorum) {
            servers[voter].term = term;
            if self.obeys(Broken::VoterStepsDown) {
                servers[voter].primary = false;
            }
        }
        servers[leader].term = term;
        servers[leader].primary = true;
        servers[leader].config_term = term;
    }
}

impl Model for Rules {
    type State = State;
    type Action = Action;

    /// All servers start as followers in term 0, sharing any non-empty configuration.
    fn init_states(&self) -> Vec<State> {
        let start = |config| vec![Server { version: 1, config, ..Server::default() }; self.servers];
        self.sets().skip(1).map(|config| State::of(&start(config))).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let servers = state.servers(self.servers);
        for one in 0..self.servers {
            let change = self.sets().filter(|config| self.may_change(&servers, one, *config));
            actions.extend(change.map(|config| Action::Reconfig { leader: one, config }));
            let quorums = self.sets().filter(|quorum| self.may_lead(&servers, one, *quorum));
            actions.extend(quorums.map(|quorum| Action::BecomeLeader { leader: one, quorum }));
            for to in (0..self.servers).filter(|to| *to != one) {
                if self.may_adopt(&servers, one, to) {
                    actions.push(Action::SendConfig { from: one, to });
                }
                if servers[one].term > servers[to].term {
                    actions.push(Action::UpdateTerms { from: one, to });
                }
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut servers = state.servers(self.servers);
        match action {
            Action::Reconfig { leader, config } => {
                let server = &mut servers[leader];
                (server.config, server.config_term) = (config, server.term);
                server.version += 1;
            }
            Action::SendConfig { from, to } => {
                let Server { version, config_term, config, .. } = servers[from];
                servers[to] = Server { version, config_term, config, ..servers[to] };
            }
            Action::BecomeLeader { leader, quorum } => self.elect(&mut servers, leader, quorum),
            Action::UpdateTerms { from, to } => {
                servers[to].term = servers[from].term;
                if self.obeys(Broken::NewTermStepsDown) {
                    servers[to].primary = false;
                }
            }
        }
        let within = servers.iter().all(|server| server.term <= self.terms && server.version <= self.versions);
        within.then(|| State::of(&servers))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one leader per term", |rules: &Self, state: &State| {
                let servers = state.servers(rules.servers);
                pairs(&servers).all(|(a, b)| !(a.primary && b.primary && a.term == b.term))
            }),
            Property::always("one voter set per configuration ID", |rules: &Self, state: &State| {
                let servers = state.servers(rules.servers);
                pairs(&servers).all(|(a, b)| a.config_id() != b.config_id() || a.config == b.config)
            }),
            Property::sometimes("two leaders of different terms coexist", |rules: &Self, state: &State| {
                let servers = state.servers(rules.servers);
                pairs(&servers).any(|(a, b)| a.primary && b.primary)
            }),
        ]
    }
}

fn has(set: u8, server: usize) -> bool {
    set >> server & 1 == 1
}

fn each(set: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |server| has(set, *server))
}

fn is_quorum(set: u8, of: u8) -> bool {
    set & !of == 0 && set.count_ones() * 2 > of.count_ones()
}

/// Returns whether every majority of one configuration intersects every majority of the other.
fn overlap(a: u8, b: u8) -> bool {
    let quorums = |of: u8| (0..16_u8).filter(move |set| is_quorum(*set, of));
    quorums(a).all(|one| quorums(b).all(|other| one & other != 0))
}

fn pairs(servers: &[Server]) -> impl Iterator<Item = (&Server, &Server)> {
    servers.iter().enumerate().flat_map(|(n, a)| servers[n + 1..].iter().map(move |b| (a, b)))
}
