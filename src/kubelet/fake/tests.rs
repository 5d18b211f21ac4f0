//! Runs the contract suite against the fake runtime, and checks that it is deterministic.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::time::Duration;

use skein_base::time::{Mono, Now, Wall};

use crate::action::{Action, Observation};
use crate::contract::{Behaviour, Driver, Program, SCENARIOS};

use super::{FakeRuntime, Image, Knobs, Life};

struct FakeDriver {
    fake: FakeRuntime,
    now: Now,
    pending: VecDeque<Observation>,
    programs: u32,
    addresses: u8,
}

impl FakeDriver {
    fn new(seed: u64, knobs: Knobs) -> Self {
        let now = Now { mono: Mono(Duration::from_secs(1)), wall: Wall::from_secs(1_763_882_730) };
        Self { fake: FakeRuntime::new(seed, knobs), now, pending: VecDeque::new(), programs: 0, addresses: 1 }
    }

    fn wait(&mut self, until: Mono) {
        let time = until.since(self.now.mono);
        self.now = Now { mono: self.now.mono + time, wall: self.now.wall + time };
    }
}

impl Driver for FakeDriver {
    fn act(&mut self, action: Action) {
        self.fake.act(self.now, action);
    }

    fn next(&mut self, timeout: Duration) -> Option<Observation> {
        let end = self.now.mono + timeout;
        loop {
            self.pending.extend(self.fake.poll(self.now));
            if let Some(observation) = self.pending.pop_front() {
                return Some(observation);
            }
            let next = self.fake.next_due().filter(|at| *at <= end);
            self.wait(next.unwrap_or(end));
            next?;
        }
    }

    fn program(&mut self, behaviour: &Behaviour) -> Program {
        let life = match behaviour.clone() {
            Behaviour::Exit { code, message } => Life::Exit { after: Duration::from_millis(5), code, message },
            Behaviour::Run => Life::Run,
            Behaviour::IgnoreTerm => Life::IgnoreTerm,
            Behaviour::Serve { port } => Life::Serve { port },
            Behaviour::AwaitFile { path, content } => Life::AwaitFile { path, content },
            Behaviour::Missing => Life::Missing,
        };
        self.programs += 1;
        let image = format!("program:{}", self.programs);
        self.fake.set_image(image.clone(), Image { life, ..Image::default() });
        Program { image, command: vec!["run".into()] }
    }

    fn address(&mut self) -> Ipv4Addr {
        self.addresses += 1;
        [10, 0, 0, self.addresses].into()
    }

    fn kill(&mut self, container: &str) {
        self.fake.kill(self.now, container);
    }

    fn stop_daemon(&mut self) {
        self.fake.stop_daemon(self.now, true);
    }

    fn start_daemon(&mut self) {
        self.fake.start_daemon(self.now);
    }

    fn restart_agent(&mut self) {
        self.pending.clear();
        self.fake.restart_agent(self.now);
    }
}

#[test]
fn fake_runtime_passes_contract_suite() {
    for (name, scenario) in SCENARIOS {
        eprintln!("{name}");
        let mut driver = FakeDriver::new(7, Knobs::default());
        scenario(&mut driver);
        assert_eq!(driver.fake.listed(), [], "{name} leaves something behind");
    }
}

#[test]
fn same_seed_is_deterministic() {
    let scenario = |seed| {
        let mut driver = FakeDriver::new(seed, Knobs { duplicate: 300, ..Knobs::faulty() });
        driver.fake.set_image("web:1", Image::default());
        let pod = crate::action::PodRef {
            namespace: "default".into(),
            name: "web".into(),
            uid: skein_base::ids::Uid([7; 16]),
        };
        let pull =
            crate::action::PodStep::PullImage { image: "web:1".into(), always: true, never: false, logins: vec![] };
        for _ in 0..20 {
            driver.act(Action { pod: pod.clone(), step: pull.clone() });
        }
        let observations: Vec<_> = std::iter::from_fn(|| driver.next(Duration::from_secs(60))).collect();
        (observations, driver.now)
    };
    assert_eq!(scenario(1), scenario(1));
    assert_ne!(scenario(1), scenario(2));
}
