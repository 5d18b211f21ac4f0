//! Mutation tests: disables the rules one at a time. The checker must catch each, or it proves nothing.

#![allow(clippy::disallowed_methods, reason = "measures how soon a violation is found")]

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use super::rules::{Broken, Rules};

/// Number of generated states after which a search gives up. A time limit would fail on a busy machine.
const MAX_STATES: usize = 20_000_000;

/// Mutants that are caught at once.
const QUICK: [Broken; 5] =
    [Broken::VoteInNewTerm, Broken::VotesOfMajority, Broken::VoterStepsDown, Broken::NewTermStepsDown, Broken::Overlap];
/// Mutants that take many thousands of states to catch.
const EXPENSIVE: [Broken; 4] =
    [Broken::VoteForNewerConfig, Broken::ConfigOnMajority, Broken::TermOnMajority, Broken::OnlyNewer];

/// Disables a rule. Returns the violated invariant and the length of the counterexample.
fn find_violation(broken: Broken) -> Option<(&'static str, usize)> {
    let rules = Rules { servers: 4, terms: 4, versions: 4, earlier: false, broken };
    let checker =
        rules.checker().finish_when(HasDiscoveries::AnyFailures).target_state_count(MAX_STATES).spawn_bfs().join();
    let found = checker.discoveries();
    let names = ["one leader per term", "one voter set per configuration ID"];
    let (name, path) = names.into_iter().find_map(|name| Some((name, found.get(name)?)))?;
    Some((name, path.clone().into_actions().len()))
}

fn assert_caught(rules: &[Broken]) {
    for broken in rules {
        let started = Instant::now();
        let violation = find_violation(*broken);
        println!("without {broken:?}: {violation:?} after {:?}", started.elapsed());
        assert!(violation.is_some(), "disabling {broken:?} violates no invariant");
    }
}

#[test]
fn disabled_rule_is_caught() {
    assert_caught(&QUICK);
}

#[test]
#[ignore = "long: many thousand states"]
fn long_every_disabled_rule_is_caught() {
    assert_caught(&QUICK);
    assert_caught(&EXPENSIVE);
}
