//! Clients on all nodes compete with conditional writes, on a cluster under faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use skein_base::features::Feature;
use skein_base::ids::RequestId;
use skein_node::{Conditional, Input, Request, WRITE_LOG};
use skein_object::{Key, kinds};
use skein_state::store::{Change, DeleteOptions, Precondition, Rejected};

use crate::invariants::linearizable::{self, History, writes_in};
use crate::sample;
use crate::world::{SCENARIO_REQUEST_BASE, SimConfig, World};

const STEP: Duration = Duration::from_millis(100);
const NAMES: [&str; 2] = ["one", "two"];
/// Number of seeds in a default run.
const SEEDS: u64 = 8;

type Counts = BTreeMap<&'static str, u64>;

struct Contest {
    world: World,
    random: StdRng,
    by_leader: bool,
    history: History,
    last_request: u64,
    pending: BTreeSet<u64>,
    counts: Counts,
}

impl Contest {
    fn new(seed: u64, by_leader: bool) -> Self {
        let mut world = World::new(seed, SimConfig::default());
        world.idle = true;
        let (random, (history, pending, counts)) = (StdRng::seed_from_u64(seed), Default::default());
        Self { world, random, by_leader, history, last_request: SCENARIO_REQUEST_BASE, pending, counts }
    }

    /// Runs for `seconds`, in which each node gets a write with the chance `load` at every step.
    fn run(&mut self, seconds: u64, load: f64) -> Result<(), String> {
        let end = self.world.now + Duration::from_secs(seconds);
        while self.world.now < end {
            self.world.run_until(self.world.now + STEP)?;
            self.take_responses()?;
            for host in 0..self.world.hosts.len() {
                let key = Key::new(&kinds::CONFIG_MAP, "default", NAMES[self.random.random_range(0..NAMES.len())]);
                let it = &self.world.hosts[host];
                it.view.get(&key).map_or(Ok(()), |entry| self.history.observe(entry))?;
                if it.node.as_ref().is_some_and(|node| node.may_use(Feature::ConditionalWrites))
                    && self.random.random_bool(load)
                {
                    self.last_request += 1;
                    let request = self.next_write(host, key);
                    self.world.deliver(host, Input::Request { id: RequestId(self.last_request), request })?;
                }
            }
        }
        Ok(())
    }

    fn next_write(&mut self, host: usize, key: Key) -> Request {
        let (id, entry) = (self.last_request, self.world.hosts[host].view.get(&key));
        let writes = entry.into_iter().flat_map(|entry| writes_in(entry)).chain([id]).map(|id| id.to_string());
        let writes = writes.collect::<Vec<_>>().join(" ");
        let change = match entry.map(|entry| (entry, entry.value(), Precondition::unchanged(entry))) {
            None => Change::Create { object: json!({"metadata": {"name": key.name}, "data": {"writes": writes}}), key },
            Some((entry, mut object, when)) => match self.random.random_range(0..40) {
                0 | 1 => {
                    self.history.request_deletion(id, entry);
                    Change::Delete { key, options: DeleteOptions { when, ..DeleteOptions::default() } }
                }
                // A local write, which later conditional ones depend on.
                2..6 => {
                    object["data"]["local"] = id.to_string().into();
                    return Change::Update { key, object, when }.into();
                }
                6..16 => Change::Status { key, status: json!({"writes": writes}), when },
                choice => {
                    object["data"]["writes"] = writes.into();
                    // Some writes need several registers.
                    object["data"]["padding"] = "x".repeat(if choice == 16 { 40_000 } else { 0 }).into();
                    Change::Update { key, object, when }
                }
            },
        };
        self.pending.insert(id);
        Request { conditional: Conditional { by_leader: self.by_leader, pod_node: None }, ..change.into() }
    }

    fn take_responses(&mut self) -> Result<(), String> {
        for (_, RequestId(id), result) in std::mem::take(&mut self.world.responses) {
            let outcome = match result {
                _ if !self.pending.remove(&id) => continue,
                Ok(committed) => self.history.acknowledge(id, &committed.entry).map(|()| "acknowledged")?,
                // A node whose disk fails says that the write may still take effect.
                Err(Rejected::Unknown { .. } | Rejected::Unavailable { .. }) => "unknown",
                Err(rejected) => {
                    self.history.refuse(id);
                    if matches!(rejected, Rejected::NoLeader { .. }) { "no leader" } else { "conflicts" }
                }
            };
            *self.counts.entry(outcome).or_default() += 1;
        }
        Ok(())
    }
}

/// Runs a phase with faults, and then one without, in which every write must get a definite answer.
fn contest(seed: u64, by_leader: bool) -> Result<Counts, String> {
    let mut contest = Contest::new(seed, by_leader);
    contest.run(70, 0.3)?;
    contest.world.stop_faults()?;
    contest.run(45, 0.0)?;
    let under_faults = std::mem::take(&mut contest.counts);
    contest.pending.clear();
    contest.run(5, 0.3)?;
    contest.run(15, 0.0)?;
    for host in &contest.world.hosts {
        contest.history.at_rest(&host.view)?;
    }
    // The register of the last update is cleared later.
    contest.world.run_until(contest.world.now + Duration::from_secs(19))?;
    for host in &contest.world.hosts {
        let registers = &host.disk.registers;
        let newest = |name: &String| registers.get(&format!("~{name}")).unwrap_or(&registers[name]);
        if let Some(name) = registers.keys().find(|name| name.contains(WRITE_LOG) && !newest(name).value.is_empty()) {
            return Err(format!("{} still has the register {name}", host.name()));
        }
    }
    let Contest { mut counts, pending, .. } = contest;
    counts.remove("conflicts");
    if counts.len() != 1 || counts.get("acknowledged") < Some(&5) || !pending.is_empty() {
        return Err(format!("without faults, writes end as {counts:?}, and {pending:?} get no answer"));
    }
    Ok(under_faults)
}

fn contests(seeds: std::ops::Range<u64>) {
    let mut total = Counts::new();
    for seed in seeds {
        let counts = contest(seed, true).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
        counts.into_iter().for_each(|(outcome, count)| *total.entry(outcome).or_default() += count);
    }
    println!("{total:?}");
    assert_eq!(Vec::from_iter(total.into_keys()), ["acknowledged", "conflicts", "no leader", "unknown"]);
}

#[test]
fn conditional_writes_are_linearizable() {
    contests(crate::seeds::range(SEEDS));
}

#[test]
#[ignore = "long: a thousand seeds"]
fn long_conditional_writes_keep_their_order_in_a_thousand_seeds() {
    contests(sample::seeds(sample::size(1_000)));
}

#[test]
fn local_decisions_are_caught() {
    assert!((0..4).any(|seed| contest(seed, false).is_err_and(|broken| broken.starts_with(linearizable::NAME))));
}
