//! A complete node that receives the faulty member's frames, and measures what they cost it.

use std::fs::{File, OpenOptions};
use std::io::{BufReader, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use nix::time::{ClockId, clock_gettime};

use skein_auth::trust::Member;
use skein_base::ids::Term;
use skein_base::time::{Mono, Now};
use skein_base::transport::Lane;
use skein_consensus::election::{Register, Stamp, Voters};
use skein_node::message::decode_on;
use skein_node::{Effect, Input, Node};
use skein_state::store::{OpenReport, fuzzing};

use crate::config;
use crate::member::{FAULTY, FOUNDER, id, key, member};

/// Maximum CPU time that one frame may take in the event loop or in the decoding thread. Unoptimized builds take about
/// four times as long.
pub const MAX_FRAME_CPU_TIME: Duration = Duration::from_millis(if cfg!(debug_assertions) { 400 } else { 100 });

/// The node, its disk and its counters.
pub struct Victim {
    pub node: Node,
    now: Now,
    disk: File,
    incarnation: u64,
    pub counts: Counts,
}

/// Counters for the received frames.
#[derive(Debug, Default)]
pub struct Counts {
    pub frames: u64,
    pub decoded: u64,
    pub messages: u64,
    pub refused: u64,
    pub persisted: u64,
    pub iterations: u64,
    pub restarts: u64,
    pub slowest_decode: Duration,
    pub slowest_iteration: Duration,
}

/// Returns the CPU time used by this thread.
pub fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap().into()
}

/// Returns the resident memory of this process, in KiB.
pub fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

impl Victim {
    /// Starts a node with an empty disk.
    pub fn new() -> Self {
        let path = std::env::temp_dir().join(format!("skein-hostile-{}", std::process::id()));
        let disk = OpenOptions::new().create_new(true).read(true).append(true).open(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        let now = fuzzing::now();
        let (node, _) = open(1, Vec::new(), now);
        let mut victim = Self { node, now, disk, incarnation: 1, counts: Counts::default() };
        victim.start();
        victim
    }

    fn start(&mut self) {
        let effects = self.node.start(self.now);
        self.execute(effects);
        self.run_input(Input::Connected(id(FAULTY)));
    }

    /// Decodes a frame as the reader thread would, then runs it through the node's event loop.
    pub fn frame(&mut self, lane: Lane, frame: &[u8]) {
        self.counts.frames += 1;
        self.now =
            Now { mono: self.now.mono + Duration::from_millis(1), wall: self.now.wall + Duration::from_millis(1) };
        let before = thread_cpu_time();
        let decoded = decode_on(lane, &Bytes::copy_from_slice(frame));
        self.counts.slowest_decode = self.counts.slowest_decode.max(thread_cpu_time() - before);
        if let Ok(messages) = decoded {
            self.counts.decoded += 1;
            self.counts.messages += messages.len() as u64;
            self.run_input(Input::Received { from: id(FAULTY), messages });
            while self.node.is_busy() {
                self.run_input(Input::Continue);
            }
        }
        if self.counts.frames.is_multiple_of(100) {
            self.run_input(Input::Tick);
        }
    }

    /// Advances the clock and ticks the node.
    pub fn wait(&mut self, time: Duration) {
        self.now = Now { mono: Mono(self.now.mono.0 + time), wall: self.now.wall + time };
        self.run_input(Input::Tick);
    }

    fn run_input(&mut self, input: Input) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let before = thread_cpu_time();
            let effects = self.node.handle(self.now, input);
            self.counts.slowest_iteration = self.counts.slowest_iteration.max(thread_cpu_time() - before);
            self.counts.iterations += 1;
            inputs.extend(self.apply_effects(effects));
        }
    }

    fn execute(&mut self, effects: Vec<Effect>) {
        for input in self.apply_effects(effects) {
            self.run_input(input);
        }
    }

    fn apply_effects(&mut self, effects: Vec<Effect>) -> Vec<Input> {
        let mut inputs = Vec::new();
        for effect in effects {
            match effect {
                Effect::Persist { id, records, .. } => {
                    self.counts.persisted += records.len() as u64;
                    for record in records {
                        let length = u32::try_from(record.len()).unwrap().to_be_bytes();
                        self.disk.write_all(&[&length[..], &record].concat()).unwrap();
                    }
                    inputs.push(Input::Persisted(id));
                }
                Effect::Save { id, .. } => inputs.push(Input::Saved(id)),
                _ => {}
            }
        }
        inputs
    }

    /// Restarts the node from its disk. With `compact`, the disk is first rewritten to hold only the live records.
    pub fn restart(&mut self, compact: bool) -> OpenReport {
        use std::io::{Seek, SeekFrom};
        self.counts.refused += self.node.refused_records();
        self.counts.restarts += 1;
        if compact {
            let records: Vec<Vec<u8>> = self.node.records().iter().map(|record| record.to_vec()).collect();
            self.disk.set_len(0).unwrap();
            self.counts.persisted -= records.len() as u64;
            self.apply_effects(vec![Effect::Persist {
                id: skein_base::ids::PersistId::default(),
                records,
                urgent: true,
            }]);
        }
        self.disk.seek(SeekFrom::Start(0)).unwrap();
        let mut reader = BufReader::new(&self.disk);
        let (mut records, mut length) = (Vec::new(), [0; 4]);
        while reader.read_exact(&mut length).is_ok() {
            let mut record = vec![0; u32::from_be_bytes(length) as usize];
            reader.read_exact(&mut record).unwrap();
            records.push(record);
        }
        self.incarnation += 1;
        let (node, report) = open(self.incarnation, records, self.now);
        self.node = node;
        self.start();
        report
    }
}

fn open(incarnation: u64, records: Vec<Vec<u8>>, now: Now) -> (Node, OpenReport) {
    let mut config = config::config(incarnation, [1; 32]);
    // One of two voters cannot become leader, so no controller acts on the written objects.
    config.ballot.voters =
        Voters { term: Term(0), version: 1, members: [id(FOUNDER), id(FAULTY)].into(), ..Voters::default() };
    let register = |n| {
        let value = member(n).sign(&key(FOUNDER));
        (Member::register(&id(n)), Register { stamp: Stamp::default(), value })
    };
    config.registers = [register(FOUNDER), register(FAULTY)].into();
    Node::new(config, records, now)
}
