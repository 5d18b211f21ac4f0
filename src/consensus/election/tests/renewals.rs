//! A model of the Lease renewals that `node::cluster::leases::renewal` commits in memory, beside the election.
//!
//! It takes from the other models that only the newest leader can write a register, and that no such write is lost.
//! Deposed leaders keep running, and a new one knows only the registers, as after a crash of all nodes. Clients write
//! any time and take over at any moment, so nothing depends on a wall clock.

use stateright::{Checker, Model, Property};

const NODES: usize = 3;
const MAX_TERM: u8 = 3;
const MAX_WRITES: u8 = 4;
const VERSION_GAP: u8 = 2;
const DURATION: u8 = 2;

const UNIQUE: &str = "no version is used twice";
const NOT_EARLIER: &str = "a new leader shows no earlier time";
const EXCLUSIVE: &str = "no takeover while the holder relies on a lost renewal";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    MarkFirst,
    MajorityInTerm,
    WithinGap,
    BelowCeiling,
    CeilingCoversRenewals,
    FenceFirst,
    FenceSkipsVersions,
    FenceShowsCeiling,
    Protect,
    KeepDuration,
    KeepMark,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Lease {
    version: u8,
    time: u8,
    duration: u8,
    is_marked: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Leader {
    current: Lease,
    base: u8,
    ceiling: u8,
    needs_fence: bool,
    protects_for: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    terms: [u8; NODES],
    leaders: [Option<Leader>; NODES],
    disk: Lease,
    ceiling: u8,
    /// The last committed value.
    shown: Lease,
    /// The ticks for which the holder relies on a volatile renewal, and on a lost one.
    relies_for: u8,
    lost_for: u8,
    writes: u8,
    violation: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Tick,
    Elect { voter: usize },
    Renew { voter: usize, time: u8 },
    SetCeiling(u8),
    Fence,
    Mark,
    Edit { duration: u8 },
    TakeOver,
}

impl State {
    fn require(&mut self, holds: bool, invariant: &'static str) {
        self.violation = self.violation.or((!holds).then_some(invariant));
    }

    fn show(&mut self, lease: Lease) {
        self.require(lease.version > self.shown.version, UNIQUE);
        self.shown = lease;
    }
}

/// The model, with the rule that is disabled.
struct Renewals(Option<Rule>);

impl Renewals {
    fn obeys(&self, rule: Rule) -> bool {
        self.0 != Some(rule)
    }

    fn only_if(&self, rule: Rule, holds: bool) -> Option<()> {
        (holds || !self.obeys(rule)).then_some(())
    }

    fn lead(&self, state: &mut State, node: usize, action: Action) -> Option<Leader> {
        let leader = state.leaders[node]?;
        let mut next = Lease { version: leader.current.version + 1, ..leader.current };
        let is_protected = leader.protects_for > 0;
        self.only_if(Rule::FenceFirst, leader.needs_fence == (action == Action::Fence))?;
        state.writes += u8::from(!matches!(action, Action::Fence | Action::SetCeiling(_)));
        match action {
            Action::Renew { voter, time } => {
                self.only_if(Rule::MarkFirst, next.is_marked)?;
                self.only_if(Rule::MajorityInTerm, state.terms[voter] <= state.terms[node])?;
                self.only_if(Rule::WithinGap, next.version - leader.base < VERSION_GAP)?;
                self.only_if(Rule::BelowCeiling, time <= leader.ceiling)?;
                (next.time, state.relies_for) = (time, next.duration);
                state.show(next);
                return Some(Leader { current: next, ..leader });
            }
            _ if state.terms.iter().any(|term| *term > state.terms[node]) => return None,
            Action::SetCeiling(ceiling) => {
                self.only_if(Rule::CeilingCoversRenewals, leader.current == state.disk || next.time <= ceiling)?;
                state.ceiling = ceiling;
                return Some(Leader { ceiling, ..leader });
            }
            Action::Fence => {
                next.version += if self.obeys(Rule::FenceSkipsVersions) { VERSION_GAP - 1 } else { 0 };
                next.time = next.time.max(if self.obeys(Rule::FenceShowsCeiling) { leader.ceiling } else { 0 });
                state.require(next.time >= state.shown.time, NOT_EARLIER);
            }
            Action::Mark => next.is_marked = true,
            Action::Edit { duration } => {
                self.only_if(Rule::KeepDuration, !is_protected || duration >= next.duration)?;
                (next.duration, next.is_marked) = (duration, is_protected && self.obeys(Rule::KeepMark));
            }
            Action::TakeOver => {
                self.only_if(Rule::Protect, !is_protected)?;
                state.require(state.lost_for == 0, EXCLUSIVE);
                next.is_marked = false;
            }
            Action::Tick | Action::Elect { .. } => return None,
        }
        state.show(next);
        (state.disk, state.relies_for) = (next, 0);
        Some(Leader { current: next, base: next.version, needs_fence: false, ..leader })
    }
}

impl Model for Renewals {
    type State = State;
    type Action = (usize, Action);

    fn init_states(&self) -> Vec<State> {
        let disk = Lease { duration: DURATION, ..Lease::default() };
        let leaders = [Some(Leader { current: disk, ..Leader::default() }), None, None];
        vec![State { terms: [1; NODES], leaders, disk, shown: disk, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        if state.violation.is_some() {
            return;
        }
        actions.push((0, Action::Tick));
        for node in 0..NODES {
            let mut add = |action| actions.push((node, action));
            for voter in (0..NODES).filter(|voter| *voter != node) {
                add(Action::Elect { voter });
                (0..2).for_each(|time| add(Action::Renew { voter, time }));
            }
            (0..2).for_each(|time| add(Action::SetCeiling(time)));
            (1..=DURATION).for_each(|duration| add(Action::Edit { duration }));
            [Action::Fence, Action::Mark, Action::TakeOver].into_iter().for_each(add);
        }
    }

    fn next_state(&self, state: &State, (node, action): Self::Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => {
                let protections = next.leaders.iter_mut().flatten().map(|leader| &mut leader.protects_for);
                for timer in protections.chain([&mut next.relies_for, &mut next.lost_for]) {
                    *timer = timer.saturating_sub(1);
                }
            }
            Action::Elect { voter } => {
                let (term, State { disk, ceiling, .. }) =
                    (state.terms[node].max(state.terms[voter]) + 1, state.clone());
                let protects_for = if disk.is_marked { disk.duration } else { 0 };
                let leader =
                    Leader { current: disk, base: disk.version, ceiling, needs_fence: disk.is_marked, protects_for };
                (next.terms[node], next.terms[voter]) = (term, term);
                (next.leaders[node], next.leaders[voter]) = (Some(leader), None);
                (next.lost_for, next.relies_for) = (state.lost_for.max(state.relies_for), 0);
            }
            _ => next.leaders[node] = Some(self.lead(&mut next, node, action)?),
        }
        (next.terms[node] <= MAX_TERM && next.writes <= MAX_WRITES).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("safe", |_, state: &State| state.violation.is_none())]
    }
}

fn violation(disabled: Option<Rule>) -> Option<&'static str> {
    let checker = Renewals(disabled).checker().spawn_bfs().join();
    println!("without {disabled:?}: {} states", checker.unique_state_count());
    checker.discovery("safe")?.last_state().violation
}

#[test]
fn volatile_renewals_are_safe_in_every_state() {
    assert_eq!(violation(None), None);
}

#[test]
fn every_disabled_rule_is_caught() {
    for (rule, invariant) in [
        (Rule::MarkFirst, UNIQUE),
        (Rule::MajorityInTerm, UNIQUE),
        (Rule::WithinGap, UNIQUE),
        (Rule::FenceFirst, UNIQUE),
        (Rule::FenceSkipsVersions, UNIQUE),
        (Rule::BelowCeiling, NOT_EARLIER),
        (Rule::CeilingCoversRenewals, NOT_EARLIER),
        (Rule::FenceShowsCeiling, NOT_EARLIER),
        (Rule::Protect, EXCLUSIVE),
        (Rule::KeepDuration, EXCLUSIVE),
        (Rule::KeepMark, EXCLUSIVE),
    ] {
        assert_eq!(violation(Some(rule)), Some(invariant), "without {rule:?}");
    }
}
