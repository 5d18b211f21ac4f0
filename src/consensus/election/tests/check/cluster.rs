//! The cluster model: three nodes and every message that they have ever sent.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use stateright::{Model, Property};

use skein_base::ids::NodeId;

use crate::election::Message;
use crate::election::rule::Rule;
use crate::election::tests::world::node;

use super::local::{Event, Local};

/// Number of nodes.
const NODES: u8 = 3;

/// The bounds of the search, and the faults that it includes.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Initial number of voters, and number of members.
    pub voters: u8,
    pub members: u8,
    /// Maximum number of terms after the first.
    pub elections: u8,
    /// Maximum configuration version.
    pub versions: u8,
    /// Maximum number of crashes.
    pub crashes: u8,
    /// Whether a node runs a pre-vote before it campaigns. If not, the pre-vote is assumed to succeed.
    pub pre_vote: bool,
    /// Whether other events, including a crash, can happen while a save is in flight. If not, saves are instant.
    pub slow_disk: bool,
    pub disabled_rule: Option<Rule>,
}

/// An invariant violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    TwoLeaders,
    TwoValues,
    CommitLost,
    CommitRegressed,
}

/// The name of each invariant, with its violation.
pub const INVARIANTS: [(&str, Violation); 4] = [
    ("one leader per term", Violation::TwoLeaders),
    ("one value per decision", Violation::TwoValues),
    ("a leader has all committed writes", Violation::CommitLost),
    ("the committed state is monotonic", Violation::CommitRegressed),
];

/// A cluster state, as indexes into [`Memo`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    nodes: [u32; NODES as usize],
    /// All messages ever sent, sorted. Each may arrive at any time, any number of times, or never. Only messages from a
    /// term older than the one on the receiver's disk are omitted: they could only be answered with the newer term,
    /// which is a separate event.
    sent: Vec<u32>,
    /// The leader of each term, numbered from 1, or 0 for none.
    leaders: [u8; 8],
    /// The register's committed value, or 0 for none.
    value: u8,
    crashes: u8,
    violation: Option<Violation>,
}

/// An action: a node, numbered from 0, and the event that happens to it.
pub type Action = (u8, Event);

/// The model.
pub struct Cluster {
    bounds: Bounds,
    memo: RwLock<Memo>,
}

/// All node states and messages seen so far, and the memoized transitions.
#[derive(Default)]
struct Memo {
    locals: Vec<Arc<Local>>,
    /// For each node state, the term in memory and the term on disk.
    terms: Vec<(u8, u8)>,
    local_numbers: BTreeMap<String, u32>,
    messages: Vec<(NodeId, NodeId, Message)>,
    message_numbers: BTreeMap<(NodeId, NodeId, Vec<u8>), u32>,
    steps: BTreeMap<(u32, Event), Option<Arc<Outcome>>>,
}

/// The result of a transition.
struct Outcome {
    local: u32,
    sent: Vec<u32>,
    committed: Vec<u8>,
    /// The term that the node leads.
    leads: Option<u8>,
    /// The register value known to a newly established leader.
    established: Option<Option<u8>>,
    regressed: bool,
    is_within_bounds: bool,
}

impl Cluster {
    pub fn new(bounds: Bounds) -> Self {
        Self { bounds, memo: RwLock::default() }
    }

    /// Returns the numbers of node states, messages and transitions seen.
    pub fn sizes(&self) -> [usize; 3] {
        let memory = self.memo.read().expect("the lock is not poisoned");
        [memory.locals.len(), memory.messages.len(), memory.steps.len()]
    }

    fn term_of(&self, state: &State, n: u8) -> u8 {
        self.memo.read().expect("the lock is not poisoned").terms[state.nodes[usize::from(n)] as usize].0
    }

    /// Drops messages that are too old for their receivers.
    fn forget_old(&self, state: &mut State) {
        let memory = self.memo.read().expect("the lock is not poisoned");
        let nodes = state.nodes;
        state.sent.retain(|number| {
            let (_, to, message) = &memory.messages[*number as usize];
            let (_, on_disk) = memory.terms[nodes[usize::from(to.0[0] - 1)] as usize];
            message.term().0 >= u64::from(on_disk)
        });
    }

    fn outcome(&self, local: u32, event: Event) -> Option<Arc<Outcome>> {
        if let Some(known) = self.memo.read().expect("the lock is not poisoned").steps.get(&(local, event)) {
            return known.clone();
        }
        let mut memory = self.memo.write().expect("the lock is not poisoned");
        let outcome = memory.compute(local, event, &self.bounds).map(Arc::new);
        memory.steps.insert((local, event), outcome.clone());
        outcome
    }
}

impl Memo {
    fn compute(&mut self, local: u32, event: Event, bounds: &Bounds) -> Option<Outcome> {
        let message = match event {
            Event::Receive(number) => {
                self.messages.get(number as usize).map(|(from, _, message)| (*from, message.clone()))
            }
            _ => None,
        };
        let (next, step) = self.locals[local as usize].copy().step(event, message, bounds)?;
        let me = next.me();
        let leads = next.leader().map(|_| next.term());
        let is_within_bounds = next.term() <= bounds.elections + 1 && next.version() <= bounds.versions;
        let established = step.established.then(|| next.value());
        let sent = step.sent.into_iter().filter_map(|(to, message)| self.message_number(me, to, message)).collect();
        let next = self.local_number(next);
        let outcome = Outcome {
            local: next,
            sent,
            committed: step.committed,
            leads,
            established,
            regressed: step.regressed,
            is_within_bounds,
        };
        (outcome.is_within_bounds && (outcome.local != local || !outcome.sent.is_empty() || outcome.regressed))
            .then_some(outcome)
    }

    fn local_number(&mut self, local: Local) -> u32 {
        let name = format!("{local:?}");
        if let Some(number) = self.local_numbers.get(&name) {
            return *number;
        }
        let number = u32::try_from(self.locals.len()).expect("fewer than 2^32 states of one node");
        self.local_numbers.insert(name, number);
        self.terms.push((local.term(), local.disk_term()));
        self.locals.push(Arc::new(local));
        number
    }

    /// Returns the index of a message, or `None` if no node would receive it.
    fn message_number(&mut self, from: NodeId, to: NodeId, message: Message) -> Option<u32> {
        if to == from || to > node(NODES) {
            return None;
        }
        let key = (from, to, message.to_bytes());
        if let Some(number) = self.message_numbers.get(&key) {
            return Some(*number);
        }
        let number = u32::try_from(self.messages.len()).expect("fewer than 2^32 messages");
        self.message_numbers.insert(key, number);
        self.messages.push((from, to, message));
        Some(number)
    }
}

impl State {
    /// Applies a node's transition and checks the invariants.
    fn apply(&mut self, n: u8, outcome: &Outcome) {
        self.nodes[usize::from(n)] = outcome.local;
        for message in &outcome.sent {
            if let Err(at) = self.sent.binary_search(message) {
                self.sent.insert(at, *message);
            }
        }
        if let Some(term) = outcome.leads {
            let known = &mut self.leaders[usize::from(term)];
            if *known != 0 && *known != n + 1 {
                self.violation = Some(Violation::TwoLeaders);
            }
            *known = n + 1;
        }
        for value in &outcome.committed {
            if self.value != 0 && self.value != *value {
                self.violation = Some(Violation::TwoValues);
            }
            self.value = *value;
        }
        if outcome.established.is_some_and(|known| self.value != 0 && known != Some(self.value)) {
            self.violation = self.violation.or(Some(Violation::CommitLost));
        }
        if outcome.regressed {
            self.violation = self.violation.or(Some(Violation::CommitRegressed));
        }
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut memory = self.memo.write().expect("the lock is not poisoned");
        let nodes = [1, 2, 3].map(|n| memory.local_number(Local::new(n, &self.bounds)));
        vec![State { nodes, sent: Vec::new(), leaders: [0; 8], value: 0, crashes: 0, violation: None }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return;
        }
        for n in 0..NODES {
            actions.extend((0..NODES).filter(|other| *other != n).map(|other| (n, Event::LearnTerm(other))));
            actions.extend([Event::Saved, Event::Timeout, Event::Heartbeat, Event::Propose].map(|event| (n, event)));
            if state.crashes < self.bounds.crashes {
                actions.extend((0..3).map(|part| (n, Event::Crash(part))));
            }
        }
        let memory = self.memo.read().expect("the lock is not poisoned");
        let to = |number: u32| memory.messages[number as usize].1.0[0] - 1;
        actions.extend(state.sent.iter().map(|number| (to(*number), Event::Receive(*number))));
    }

    fn next_state(&self, state: &State, (n, event): Action) -> Option<State> {
        let event = match event {
            Event::LearnTerm(from) => Event::LearnTerm(self.term_of(state, from)),
            event => event,
        };
        let outcome = self.outcome(state.nodes[usize::from(n)], event)?;
        let mut next = state.clone();
        next.apply(n, &outcome);
        self.forget_old(&mut next);
        next.crashes += u8::from(matches!(event, Event::Crash(_)));
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(INVARIANTS[0].0, |_, state: &State| state.violation != Some(INVARIANTS[0].1)),
            Property::always(INVARIANTS[1].0, |_, state: &State| state.violation != Some(INVARIANTS[1].1)),
            Property::always(INVARIANTS[2].0, |_, state: &State| state.violation != Some(INVARIANTS[2].1)),
            Property::always(INVARIANTS[3].0, |_, state: &State| state.violation != Some(INVARIANTS[3].1)),
            Property::sometimes("a value is committed", |_, state: &State| state.value != 0),
        ]
    }
}
