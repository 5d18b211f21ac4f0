//! The objects that came with level 10: grants, moves, failovers, update groups, checkpoints on replicas, the bindings
//! of synchronous volumes, git sources and drills.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use skein_backup_policy::drill::record::{self as drills, Skipped};
use skein_backup_policy::drill::{self, Drill, Journal};
use skein_base::ids::Uid;
use skein_base::transport::Protocol;
use skein_git_policy::job::{Format, Item};
use skein_git_policy::variables::{Supplied, Variables};
use skein_git_policy::{
    AppRecord, Attempt, Baseline, Commit, Credentials, Owner, Question, Reference, Remote, Requests,
};
use skein_git_policy::{Source, State, Status, stored};
use skein_object::{Key, keys, kinds};
use skein_routing::grants::{self, Grant};
use skein_state::storage::VolumeBinding;
use skein_state::storage::requests::{Failover, Move, Switchover};
use skein_state::storage::synchronous::SyncRecord;
use skein_update_policy::checkpoint::primary::{self, Answer};
use skein_update_policy::checkpoint::replicas;

use super::feature_log::{self, FeatureLog};
use super::level_9::{self, binding};
use super::{SECONDS, WALL, levels_from};

const LOG: &str = "log-of-level-10";
const WORKLOAD: Uid = Uid([1; 16]);
const CLAIM: Uid = Uid([2; 16]);
const POD: Uid = Uid([3; 16]);
const HOOK_DIGEST: &str = "0123456789abcdef0123456789abcdef";
const JOURNAL: &str = "skein-drill-1";

/// Adds these objects to the corpus. Must run after the formats of the earlier levels.
pub fn write() {
    let mut log = FeatureLog::new();
    let list = |grants: &[Grant]| Vec::from_iter(grants.iter().map(Grant::to_string)).join(",");
    let annotations = json!({
        keys::GRANTS: list(&all_grants()[..3]),
        keys::RECORDED_GRANTS: list(&all_grants()[3..]),
        keys::MOVE: json!(move_request()).to_string(),
        keys::FAILOVER: json!(failover()).to_string(),
    });
    log.create(&Key::cluster(&kinds::NAMESPACE, "blog"), json!({"metadata": {"annotations": annotations}}));

    let checkpoint = level_9::take_checkpoint(&mut log, CLAIM);
    log.commit(primary::answer(&binding(log.view()), checkpoint, &Answer::Copied("n2".into()), WALL).unwrap());
    log.commit(VolumeBinding { sync: sync_record(), ..binding(log.view()) }.write());
    level_9::write_rollback(&mut log, group_update());

    log.commit(stored::write_source(log.view(), &source()));
    log.commit(stored::write_app(log.view(), "home", &app()));
    log.commit(stored::write_status(log.view(), "home", &status(), WALL));

    log.create(&drills::key(), json!({"data": {drills::entry("nightly", "shop"): json!(drill()).to_string()}}));
    log.create(&Journal::key(JOURNAL), Journal::manifest(JOURNAL, "n2", WALL));
    log.save(LOG);
}

fn all_grants() -> [Grant; 6] {
    [
        Grant::Host("*.blog.example".into()),
        Grant::Certificate("blog.example".into()),
        Grant::Port(53, Protocol::Udp),
        Grant::HostPort(25, Protocol::Tcp),
        Grant::Address("192.0.2.9".parse().unwrap()),
        Grant::BackupHook(HOOK_DIGEST.into()),
    ]
}

fn move_request() -> Move {
    let switchover = Some(Switchover { since: WALL, pods: [POD].into() });
    Move { to: "n2".into(), workloads: [WORKLOAD].into(), claims: [CLAIM].into(), clears_bitmaps: false, switchover }
}

fn failover() -> Failover {
    Failover { claims: [(CLAIM, (4, "n2".into()))].into() }
}

fn sync_record() -> SyncRecord {
    SyncRecord { in_sync: Some("n2".into()), recovery: Some(Uid([5; 16])), serial: 6, succeeds: Some("n3".into()) }
}

/// Returns the rollback record of a member of an update group, which waits for a person's answer.
fn group_update() -> Value {
    let mut record = level_9::rollback(CLAIM);
    let changes = json!({
        "watch": {"since": SECONDS - 35, "ready_at": SECONDS - 30, "has_new_code": true},
        "images": {"good": {"web": ["sha256:a"]}, "candidate": {"web": ["sha256:b"]}, "is_pinned": true},
        "began": SECONDS - 40,
        "group": {"id": "compose-2", "lead": WORKLOAD, "members": [WORKLOAD, Uid([4; 16])]},
        "data": [CLAIM],
        "declared": {"good": "d1", "candidate": "d2"},
    });
    json_patch::merge(&mut record, &changes);
    record["question"] = json!({"version": "v2", "cause": "", "pod": null, "log": "", "awaited_log": null, "at": 0,
        "is_manual": false, "kept": [], "not_reverted": null, "since": SECONDS - 900, "uncovered": ["/srv/uploads"],
        "is_data_spared": false, "is_announced": true, "member": WORKLOAD});
    record
}

fn source() -> Source {
    let remote = Remote {
        url: "https://git.example/home.git".into(),
        reference: Reference::Branch("main".into()),
        credentials: Credentials::Basic("ann".into(), "sesame".into()),
        known_hosts: "git.example ssh-ed25519 AAAA".into(),
        ca: Some("a certificate".into()),
        signers: Some("ann ssh-ed25519 BBBB".into()),
    };
    let owner =
        Owner { name: "ann".into(), uid: "7".into(), groups: vec!["staff".into()], credential: Some("c1".into()) };
    Source {
        name: "home".into(),
        remote,
        paths: vec!["apps".into()],
        excluded: vec!["apps/old".into()],
        cluster: Some("attic".into()),
        interval_seconds: 60,
        webhook_secret: "hook".into(),
        signing_token: None,
        variables: Variables::default(),
        owner,
        key_name: stored::CLUSTER_KEY.into(),
        is_paused: true,
        requests: Requests { poll: 2, retries: [("shop".into(), 1)].into(), approved: vec!["q1".into()] },
    }
}

fn commit() -> Commit {
    Commit { id: "ab".repeat(20), subject: "shop: update".into() }
}

fn app() -> AppRecord {
    let baseline = Baseline { version: "v1".into(), is_idle: true, failed_at: Some(SECONDS), ..Baseline::default() };
    let attempt = Attempt {
        commit: commit(),
        name: "shop".into(),
        dir: "apps/shop".into(),
        format: Format::Helm,
        digest: "d2".into(),
        state: State::Watching,
        message: "waiting for web".into(),
        changed_files: ["web.conf".into()].into(),
        began: WALL,
        before: [(WORKLOAD.to_string(), baseline)].into(),
        lacks: Vec::new(),
        variables: Supplied::default(),
        rehearsed: Vec::new(),
    };
    let claim = Item {
        api_version: "v1".into(),
        kind: "PersistentVolumeClaim".into(),
        namespace: "shop".into(),
        name: "db".into(),
        holds_data: true,
    };
    AppRecord {
        name: "shop".into(),
        dir: "apps/shop".into(),
        namespace: "shop".into(),
        state: State::Watching,
        commit: commit(),
        good: Some(Attempt { state: State::Synced, digest: "d1".into(), ..attempt.clone() }),
        attempt: Some(attempt),
        inventory: vec![claim],
        retried: 1,
        ..AppRecord::default()
    }
}

fn status() -> Status {
    Status {
        node: "n1".into(),
        head: Some(commit()),
        selection: "s1".into(),
        is_checked: true,
        polled: 2,
        problem: None,
        question: Some(Question { id: "q2".into(), reasons: vec!["It removes all apps.".into()] }),
        ..Status::default()
    }
}

fn drill() -> drill::Record {
    let last =
        Drill { time: WALL, generation: "g1".into(), verdict: drill::Verdict::FilesOnly, reason: "no room".into() };
    let skipped = Some(Skipped { time: WALL, reason: "busy".into() });
    drill::Record { last: Some(last), last_success: Some(WALL), last_verified: Some(WALL), skipped }
}

#[test]
fn a_namespace_has_its_grants_its_move_and_its_failover() {
    for level in levels_from(10) {
        let view = feature_log::objects(level, LOG);
        assert_eq!(grants::of_namespace(&view, "blog"), BTreeSet::from(all_grants()));
        assert_eq!(Move::of(&view, "blog"), Some(move_request()));
        assert_eq!(Failover::of(&view, "blog"), Some(failover()));
    }
}

#[test]
fn a_binding_names_the_replica_that_is_in_sync_and_has_the_checkpoint() {
    for level in levels_from(10) {
        let binding = binding(&feature_log::objects(level, LOG));
        assert_eq!(binding.sync, sync_record());
        let [checkpoint] = replicas::wanted(&binding)[..] else { panic!("one checkpoint") };
        assert_eq!(["n1", "n2", "n3"].map(|node| replicas::holds(&binding, checkpoint, node)), [true, true, false]);
    }
}

#[test]
fn an_update_keeps_its_group_and_its_question() {
    for level in levels_from(10) {
        let record = level_9::read_rollback(&feature_log::objects(level, LOG)).unwrap();
        assert_eq!(json!(record), group_update());
        assert_eq!(record.question().and_then(|it| it.member), Some(WORKLOAD));
    }
}

#[test]
fn a_git_source_has_its_app_and_its_status() {
    for level in levels_from(10) {
        let view = feature_log::objects(level, LOG);
        // A source holds credentials, so it has no `Debug`.
        assert!(stored::sources(&view) == [source()]);
        assert_eq!(stored::apps(&view, "home"), [app()]);
        assert_eq!(stored::status(&view, "home"), status());
    }
}

#[test]
fn a_drill_has_its_record_and_its_journal() {
    for level in levels_from(10) {
        let view = feature_log::objects(level, LOG);
        let records = view.get(&drills::key()).unwrap().value();
        assert_eq!(drills::of_schedule(&records, "nightly"), [("shop".to_owned(), drill())].into());
        let journal = view.get(&Journal::key(JOURNAL)).unwrap().value();
        assert!(!Journal(&journal).is_abandoned("n1", &["n1", "n2"], WALL));
        assert!(Journal(&journal).is_abandoned("n1", &["n1"], WALL));
    }
}
