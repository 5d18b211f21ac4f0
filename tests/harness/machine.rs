//! The real node with an in-memory disk and a fake Docker, on virtual time that the test advances.

use std::time::Duration;

use skein_base::ids::PersistId;
use skein_base::time::{Mono, Now, Wall};
use skein_consensus::election::{Ballot, Registers};
use skein_disk::registry::RegistryWriter;
use skein_disk::writer::COMPACT_BYTES;
use skein_disk::{MemoryFiles, Registry, Wal};
use skein_kubelet::fake::{FakeRuntime, Knobs};
use skein_node::io::TICK;
use skein_node::{Effect, Input, Node};
use skein_object::pod_security::Level;
use skein_state::store::Snapshot;
use skein_state::store::record::{Body, Record};

use super::config::config;

/// The wall time at the start.
const WALL: Wall = Wall(1_800_000_000_000_000);
/// Delay until an urgent write is synced.
const URGENT_SYNC_DELAY: Duration = Duration::from_millis(2);
/// Delay until any other write is synced.
const LAZY_SYNC_DELAY: Duration = Duration::from_secs(2);

/// Free memory below which the node is under pressure. Only tests that report gauges reach it.
const MIN_FREE_MEMORY: u64 = 100 << 20;

/// A simulated host: its clock, its disk, its Docker, and the agent if it is running.
pub struct Machine {
    /// The fake container runtime, into which tests inject faults.
    pub docker: FakeRuntime,
    /// An injected bug: version ceilings are not persisted, and the wall clock is frozen.
    pub forgets_ceilings: bool,
    /// The disk.
    pub files: MemoryFiles,
    /// The files to which the registers are written, only to count the bytes.
    pub register_files: MemoryFiles,
    registry_writer: RegistryWriter,
    now: Duration,
    next_tick: Duration,
    incarnation: u64,
    /// The `--pod-security` level for the next start. The hard state and registers below are durable as soon as they
    /// are saved.
    pub pod_security: Option<Level>,
    ballot: Option<Ballot>,
    registers: Option<Registers>,
    agent: Option<Agent>,
    effects: Vec<(Duration, Effect)>,
}

/// The state that is lost when the process dies.
struct Agent {
    node: Node,
    wal: Wal<MemoryFiles>,
    /// The last batch appended but not synced, and its sync time.
    unsynced: Option<(PersistId, Duration)>,
    /// The log size that triggers a compaction.
    compact_at: u64,
}

/// The next event of the simulation.
enum Next {
    Synced(PersistId),
    Docker,
    Tick,
}

impl Machine {
    /// Creates a host with an empty disk and starts the agent.
    pub fn new() -> Self {
        let mut machine = Self {
            docker: FakeRuntime::new(1, Knobs::default()),
            forgets_ceilings: false,
            files: MemoryFiles::default(),
            register_files: MemoryFiles::default(),
            registry_writer: RegistryWriter::default(),
            now: Duration::ZERO,
            next_tick: TICK,
            incarnation: 0,
            pod_security: None,
            ballot: None,
            registers: None,
            agent: None,
            effects: Vec::new(),
        };
        machine.start();
        machine
    }

    /// Returns the current virtual time.
    pub fn clock(&self) -> Now {
        let wall = if self.forgets_ceilings { WALL } else { WALL + self.now };
        Now { mono: Mono(self.now), wall }
    }

    /// Returns the agent's snapshot, or an empty one if it is not running.
    pub fn view(&self) -> Snapshot {
        self.agent.as_ref().map(|agent| agent.node.snapshot().clone()).unwrap_or_default()
    }

    /// Passes an input to the agent, if it is running.
    pub fn handle(&mut self, input: Input) {
        let now = self.clock();
        let Some(agent) = &mut self.agent else { return };
        let outputs = agent.node.handle(now, input);
        self.execute(outputs.into_iter());
        if self.agent.as_ref().is_some_and(|agent| agent.node.has_work()) {
            self.handle(Input::Continue);
        }
    }

    /// Runs the next event due by `limit`. If there is none, advances the time to `limit` and returns `false`.
    pub fn step(&mut self, limit: Duration) -> bool {
        let (at, next) = self.next();
        if at > limit {
            self.now = limit;
            return false;
        }
        self.now = at;
        match next {
            Next::Synced(id) => self.synced(id),
            Next::Docker => {
                for observation in self.docker.poll(self.clock()) {
                    self.handle(Input::Observed(observation));
                }
            }
            Next::Tick => {
                self.next_tick = at + TICK;
                self.handle(Input::Tick);
            }
        }
        true
    }

    /// Advances the time by `time`.
    pub fn run(&mut self, time: Duration) {
        let limit = self.now + time;
        while self.step(limit) {}
    }

    /// Takes the effects that the host has not executed itself since the last call, oldest first.
    pub fn take_effects(&mut self) -> Vec<(Duration, Effect)> {
        std::mem::take(&mut self.effects)
    }

    /// Kills the agent and cuts the disk's power. Unsynced data is lost, except for `torn` bytes.
    pub fn crash(&mut self, torn: usize) {
        self.agent = None;
        self.files.crash(torn);
        self.docker.kill_agent(self.clock());
    }

    /// Starts the agent from the disk's contents.
    pub fn start(&mut self) {
        let now = self.clock();
        self.incarnation += 1;
        let (wal, recovered) = Wal::open(self.files.clone()).expect("memory can be read");
        assert_eq!(recovered.damage, []);
        let seed = [u8::try_from(self.incarnation).expect("few starts"); 32];
        let mut config = config(self.incarnation, seed);
        config.pod_security = self.pod_security;
        config.kubelet.options.min_free_memory = MIN_FREE_MEMORY;
        config.ballot = self.ballot.clone().unwrap_or(config.ballot);
        config.registers = self.registers.clone().unwrap_or(config.registers);
        let (mut node, report) = Node::new(config, recovered.records, now);
        assert!(report.refused.is_empty(), "{:?}", report.refused);
        let outputs = node.start(now);
        self.agent = Some(Agent { node, wal, unsynced: None, compact_at: COMPACT_BYTES });
        self.docker.restart_agent(now);
        self.execute(outputs.into_iter());
    }

    fn next(&self) -> (Duration, Next) {
        let mut next = (self.next_tick, Next::Tick);
        if let Some(at) = self.docker.next_due().map(|at| at.0.max(self.now)).filter(|at| *at <= next.0) {
            next = (at, Next::Docker);
        }
        let unsynced = self.agent.as_ref().and_then(|agent| agent.unsynced);
        if let Some((id, at)) = unsynced.filter(|(_, at)| *at <= next.0) {
            next = (at, Next::Synced(id));
        }
        next
    }

    fn synced(&mut self, id: PersistId) {
        let Some(agent) = &mut self.agent else { return };
        agent.wal.sync().expect("memory can be written");
        // Compact as the real writer thread does.
        if agent.wal.bytes() > agent.compact_at {
            agent.wal.compact(agent.node.records()).expect("memory can be written");
            agent.compact_at = COMPACT_BYTES.max(agent.wal.bytes() * 4);
        }
        agent.unsynced = None;
        self.handle(Input::Persisted(id));
    }

    fn execute(&mut self, effects: impl Iterator<Item = Effect>) {
        for effect in effects {
            match effect {
                Effect::Persist { id, records, urgent } => self.append(id, &records, urgent),
                Effect::Act(action) => self.docker.act(self.clock(), *action),
                Effect::Save { id, ballot, registers } => {
                    self.ballot = ballot.or(self.ballot.take());
                    if let Some(registers) = registers {
                        let voters = self.ballot.as_ref().map(|ballot| ballot.voters.clone()).unwrap_or_default();
                        let registry = Registry { voters, registers };
                        self.registry_writer.save(&mut self.register_files, &registry).expect("memory can be written");
                        self.registers = Some(registry.registers);
                    }
                    self.handle(Input::Saved(id));
                }
                other => self.effects.push((self.now, other)),
            }
        }
    }

    fn append(&mut self, id: PersistId, records: &[Vec<u8>], urgent: bool) {
        let Some(agent) = &mut self.agent else { return };
        let forgotten = |record: &&Vec<u8>| self.forgets_ceilings && is_ceiling(record);
        let records: Vec<_> = records.iter().filter(|record| !forgotten(record)).collect();
        agent.wal.append(records).expect("memory can be written");
        let at = self.now + if urgent { URGENT_SYNC_DELAY } else { LAZY_SYNC_DELAY };
        let at = agent.unsynced.map_or(at, |(_, earlier)| at.min(earlier));
        agent.unsynced = Some((id, at));
    }
}

fn is_ceiling(record: &[u8]) -> bool {
    matches!(Record::read(record).map(|record| record.body), Ok(Body::Ceiling { .. }))
}
