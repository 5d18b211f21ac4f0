//! The watch history checker. Despite crashes and slow clients, one node's API must guarantee that:
//! * resource versions never go back and never repeat;
//! * a list followed by a watch misses nothing and repeats nothing;
//! * a watch can resume from a bookmark;
//! * a watch from a version that this process has not issued expires, so that the client lists again.
//!
//! ```text
//! cargo test --test api history                                       the default seeds
//! SKEIN_SEED=42 cargo test --test api history::replay -- --ignored    one seed
//! ```

mod run;

use std::collections::BTreeMap;

use run::{Bug, Run};

/// Events that must each occur at least once over the default seeds.
const COUNTED: &[&str] = &[
    "bursts",
    "crashes",
    "lines",
    "lists",
    "refused writes",
    "versions from before a crash",
    "versions of another node",
    "watched lists",
    "watches",
    "watches broken off",
    "writes",
];

/// Injected bugs, and the violation messages that detect them.
const INJECTED_BUGS: &[(Bug, &[&str])] = &[
    (Bug::LostEvents, &["something is missed"]),
    (Bug::RepeatedEvents, &["something is repeated", "something is missed or repeated"]),
    (Bug::SwappedEvents, &["something is repeated or late", "something is missed or repeated"]),
    (Bug::ForgivenVersions, &["something is missed", "the unknown version"]),
    (Bug::ForgottenCeiling, &["versions go back", "a version is given twice"]),
    (Bug::LatePublication, &["something is missed"]),
];

type Counts = BTreeMap<&'static str, u64>;

async fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, String> {
    let mut run = Run::new(seed, bug).await?;
    run.run(seed % 20 == 19).await?;
    Ok(run.counts)
}

async fn runs(seeds: u64) -> Counts {
    let mut counts = Counts::new();
    for seed in crate::sample::seeds(seeds) {
        let of_run = run(seed, None).await;
        let of_run = of_run.unwrap_or_else(|violation| {
            let replay = format!("SKEIN_SEED={seed} cargo test --test api history::replay -- --ignored");
            panic!("seed {seed}: {violation}\nreplay: {replay}")
        });
        of_run.into_iter().for_each(|(what, n)| *counts.entry(what).or_default() += n);
        *counts.entry("runs").or_default() += 1;
    }
    println!("{counts:?}");
    counts
}

#[tokio::test]
async fn forty_histories_with_crashes_are_consistent() {
    let counts = runs(40).await;
    for what in COUNTED {
        assert!(counts.get(what).is_some_and(|n| *n > 0), "this event never occurred: {what}");
    }
}

#[tokio::test]
#[ignore = "long: 1,000 runs"]
async fn long_thousand_histories_with_crashes_are_consistent() {
    let counts = runs(crate::sample::size(1_000)).await;
    let seeds = counts["runs"];
    assert!(counts["crashes"] > seeds && counts["lines"] > 100 * seeds, "{counts:?}");
}

/// Verifies that the checker detects each injected bug.
#[tokio::test]
async fn injected_bugs_are_detected() {
    for (bug, words) in INJECTED_BUGS {
        let mut last = String::new();
        for seed in 0..40 {
            last = run(seed, Some(*bug)).await.err().unwrap_or_default();
            if !last.is_empty() {
                break;
            }
        }
        assert!(words.iter().any(|words| last.starts_with(words)), "{bug:?} is not caught: {last:?}");
    }
}

#[tokio::test]
#[ignore = "replays the seed in SKEIN_SEED"]
async fn replay() {
    let seed = crate::sample::number("SKEIN_SEED").expect("SKEIN_SEED names the seed");
    println!("{:?}", run(seed, None).await.unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
}
