//! [`Granting`] against a hand-built view, with workers that only decrypt and acknowledge.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_auth::trust::Role;
use skein_auth::trust::fixtures::{key, member};
use skein_auth::trust::grant::GrantMessage;
use skein_auth::trust::ring::Grant;
use skein_base::ids::Revision;
use skein_object::kinds;
use skein_state::store::Entry;

use crate::message::{self, MAX_FRAME_BYTES, Message};

use super::*;

struct Rig {
    granting: Granting,
    view: Snapshot,
    registers: Registers,
    ring: KeyRing,
    workers: Vec<Member>,
    now: Mono,
    /// Whether writes to the grant log become durable, and whether workers acknowledge.
    disk_works: bool,
    workers_answer: bool,
    held: BTreeMap<NodeId, Grant>,
    sent: usize,
    warnings: Vec<Note>,
}

impl Rig {
    /// A leader `n1` with the workers `n2`, `n3` and so on.
    fn new(workers: u8) -> Self {
        Self {
            granting: Granting::default(),
            view: Snapshot::default(),
            registers: Registers::new(),
            ring: KeyRing { secret_keys: vec![EncryptionKey([1; 32])], ..KeyRing::default() },
            workers: (2..2 + workers).map(|n| Member { role: Role::Worker, ..member(n, 1) }).collect(),
            now: Mono::default(),
            disk_works: true,
            workers_answer: true,
            held: BTreeMap::new(),
            sent: 0,
            warnings: Vec::new(),
        }
    }

    fn publish(&mut self, key: &Key, mut object: Value) {
        let revision = Revision(self.view.revision().0 + 1);
        object["metadata"]["uid"] = json!(Uid::derived(&[key.to_string().as_bytes()]));
        self.view.publish(key, Some(Arc::new(Entry::of(key.clone(), revision, &object))), revision);
    }

    fn add_secrets(&mut self, prefix: &str, count: usize) -> Vec<String> {
        let names: Vec<String> = (0..count).map(|n| format!("{prefix}-{n}")).collect();
        for name in &names {
            self.publish(&Key::new(&kinds::SECRET, "shop", name), json!({}));
        }
        names
    }

    fn add_pod(&mut self, name: &str, node: &str, secrets: &[String], phase: &str) {
        let sources: Vec<Value> = secrets.iter().map(|name| json!({"secretRef": {"name": name}})).collect();
        let created = skein_base::time::Wall::from_secs(i64::try_from(self.view.revision().0).unwrap()).to_string();
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "shop", "creationTimestamp": created},
            "spec": {"nodeName": node, "containers": [{"name": "main", "envFrom": sources}]},
            "status": {"phase": phase},
        });
        self.publish(&Key::new(&kinds::POD, "shop", name), pod);
    }

    /// Polls once every 100 ms.
    fn run(&mut self, ticks: usize) {
        let leader = key(1);
        for _ in 0..ticks {
            self.now = self.now + Duration::from_millis(100);
            let cx = Context {
                view: &self.view,
                registers: &self.registers,
                ring: &self.ring,
                key: &leader,
                sends_grants: true,
            };
            for output in self.granting.poll(self.now, &cx, &self.workers.iter().collect::<Vec<_>>()) {
                match output {
                    Output::Log(Change::Create { key, object } | Change::Update { key, object, .. }) => {
                        if self.disk_works {
                            self.publish(&key, object);
                        }
                    }
                    Output::Log(other) => panic!("the grant log only grows: {other:?}"),
                    Output::Send(to, envelope) => self.deliver(to, &envelope),
                    Output::Warn(note) => self.warnings.push(note),
                }
            }
        }
    }

    fn deliver(&mut self, to: NodeId, envelope: &KeyEnvelope) {
        self.sent += 1;
        assert!(message::encode(&[Message::Grant(GrantMessage::Grant(envelope.clone()))]).len() < MAX_FRAME_BYTES);
        let worker = self.workers.iter().find(|worker| worker.id == to).unwrap();
        let grant = grant::decrypt(envelope, &key(u8::try_from(worker.tag).unwrap())).unwrap();
        let logged = grant_log::read(&self.view, &to);
        assert!(grant.values().flat_map(BTreeMap::keys).all(|name| logged.contains(name)), "logged before granted");
        self.held.insert(to, grant);
        if self.workers_answer {
            self.granting.on_stored(to, Some(envelope.digest.clone()));
        }
    }

    fn assert_holds(&self, worker: usize, secrets: &[String]) {
        let secrets: BTreeSet<String> = secrets.iter().map(|name| format!("shop/{name}")).collect();
        let expected = if secrets.is_empty() { Grant::new() } else { self.ring.grant(&secrets) };
        assert!(self.held[&self.workers[worker].id] == expected, "worker {worker} holds other keys");
    }
}

#[test]
fn two_hundred_workers_with_fifty_secrets_each_get_their_keys_through_a_rotation_and_a_new_leader() {
    let mut rig = Rig::new(200);
    let mut needed = Vec::new();
    for node in rig.workers.iter().map(|worker| worker.name.clone()).collect::<Vec<_>>() {
        let secrets = rig.add_secrets(&format!("a-secret-of-the-worker-{node}"), 50);
        rig.add_pod(&node, &node, &secrets, "Running");
        needed.push(secrets);
    }
    let settle = |rig: &mut Rig, sent: usize| {
        rig.run(30);
        needed.iter().enumerate().for_each(|(worker, secrets)| rig.assert_holds(worker, secrets));
        assert_eq!((rig.sent, rig.warnings.len()), (sent, 0), "each grant is sent once");
    };
    settle(&mut rig, 200);
    rig.ring.secret_keys.push(EncryptionKey([2; 32]));
    settle(&mut rig, 400);
    rig.ring.secret_keys.remove(0);
    rig.granting = Granting::default();
    settle(&mut rig, 600);
    assert_eq!(rig.view.list(&kinds::CONFIG_MAP, None).count(), 200);
}

#[test]
fn only_existing_secrets_of_unfinished_pods_are_granted_and_the_log_keeps_the_rest() {
    let mut rig = Rig::new(1);
    let (job, web) = (rig.add_secrets("job", 1), rig.add_secrets("web", 1));
    rig.add_pod("job", "n2", &job, "Running");
    rig.add_pod("web", "n2", &[web[0].clone(), "late-0".into()], "Pending");
    rig.run(3);
    rig.assert_holds(0, &[&job[..], &web[..]].concat());
    rig.add_pod("job", "n2", &job, "Succeeded");
    let late = rig.add_secrets("late", 1);
    rig.run(3);
    rig.assert_holds(0, &[&late[..], &web[..]].concat());
    let logged = grant_log::read(&rig.view, &rig.workers[0].id);
    assert_eq!(Vec::from_iter(logged), ["shop/job-0", "shop/late-0", "shop/web-0"]);
}

#[test]
fn nothing_is_granted_until_it_is_logged_and_a_grant_is_repeated_until_it_is_stored() {
    let mut rig = Rig::new(1);
    let secrets = rig.add_secrets("web", 1);
    rig.add_pod("web", "n2", &secrets, "Pending");
    (rig.disk_works, rig.workers_answer) = (false, false);
    rig.run(20);
    assert_eq!(rig.sent, 0);
    rig.disk_works = true;
    rig.run(100);
    assert_eq!(rig.sent, 4, "after 0, 1, 3 and 7 seconds");
    assert!(!rig.granting.has_migrated(&rig.workers[0].id));
    rig.workers_answer = true;
    rig.run(1_000);
    assert!(rig.sent == 5 && rig.granting.has_migrated(&rig.workers[0].id));
    rig.granting.on_stored(rig.workers[0].id, None);
    rig.run(1);
    assert_eq!(rig.sent, 6, "the worker has lost its grant file");
}

#[test]
fn a_pod_whose_keys_do_not_fit_fails_alone_and_a_long_log_has_several_pages() {
    let mut rig = Rig::new(1);
    let many = rig.add_secrets(&"x".repeat(240), 7_000);
    rig.add_pod("first", "n2", &many[..4_000], "Running");
    rig.add_pod("too-much", "n2", &many[4_000..], "Pending");
    let few = rig.add_secrets("web", 2);
    rig.add_pod("web", "n2", &few, "Pending");
    rig.run(5);
    rig.assert_holds(0, &[&many[..4_000], &few[..]].concat());
    assert_eq!(rig.warnings.iter().map(|note| note.regarding.name.as_str()).collect::<Vec<_>>(), ["too-much"]);
    assert_eq!(rig.view.list(&kinds::CONFIG_MAP, None).count(), 5);
    let report = grant_log::granted_report(&rig.view, &rig.workers[0].id);
    assert!(report.contains("and 3002 more: kubectl -n kube-system get configmaps -l skein.dev/granted-to="));
}

#[test]
fn the_names_in_a_register_of_an_older_leader_are_logged_and_not_granted_again() {
    let mut rig = Rig::new(1);
    let (worker, secrets) = (rig.workers[0].id, BTreeSet::from(["shop/past".to_owned()]));
    let envelope = KeyEnvelope::encrypt(&rig.ring.grant(&secrets), String::new(), &key(1), &worker).unwrap();
    let value = skein_auth::trust::ring::json(&envelope.with_secrets(secrets.clone()));
    rig.registers.insert(
        KeyEnvelope::register(&worker),
        skein_consensus::election::Register { stamp: Default::default(), value },
    );
    rig.run(3);
    rig.assert_holds(0, &[]);
    assert_eq!(grant_log::read(&rig.view, &worker), secrets);
}
