//! Tests of the answer to whether an app survives the loss of a node. Each takes one piece of evidence from a yes.

mod cluster;
mod decision;
mod pair;

use serde_json::{Value, json};

use skein_backup_policy::restore::staging;
use skein_object::kinds::{DEPLOYMENT, NODE, PERSISTENT_VOLUME_CLAIM as CLAIM, STATEFUL_SET};
use skein_object::{Key, keys};
use skein_state::storage::conversion::{self, Stage};
use skein_state::storage::damage::{self, Cause};
use skein_state::storage::replicas::{self, LINK_FAILED, Synchrony};
use skein_state::store::UNREACHABLE;
use skein_update_policy::checkpoint;
use skein_update_policy::checkpoint::primary::{self, CheckpointKey};
use skein_update_policy::rollback::{self, Checkpoints, Failure, Record, SavedClaim, Transition, UnixTime};

use cluster::{Cluster, NOW, key, template};

/// Checks the answer's word, the names of its causes, and a part of its text.
#[track_caller]
fn check(cluster: &Cluster, word: &str, causes: &[&str], text: &str) {
    let answer = cluster.answer();
    let found = Vec::from_iter(answer.causes.iter().map(|it| it.cause.as_str()));
    assert_eq!((answer.word(), found.as_slice()), (word, causes), "{answer:#?}");
    assert!(json!(answer).to_string().contains(text), "{text:?} is not in {answer:#?}");
}

#[test]
fn a_replica_in_sync_is_a_yes_whose_json_is_as_released() {
    let expected = json!({"yes": true, "terms": "restarts after 10 s, loses no synced write", "causes": [], "notes": [],
        "delaySeconds": 10, "lossSeconds": 0});
    assert_eq!(json!(Cluster::protected().answer()), expected);
}

#[test]
fn a_damaged_volume_is_a_no() {
    for cause in [Cause::Volume, Cause::FileSystem] {
        let mut cluster = Cluster::protected();
        cluster.commit(damage::report(&cluster.claim("data"), "n1", Some((cause, "ext4 has errors")), NOW));
        check(&cluster, "no", &["VolumeDamaged"], "On node n1 ext4 has errors.");
    }
}

#[test]
fn a_full_disk_under_the_primary_is_a_no() {
    let mut cluster = Cluster::protected();
    let conditions = json!([{"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": "True"}]);
    cluster.edit(&key(&NODE, "n1"), |node| node["status"]["conditions"] = conditions);
    check(&cluster, "no", &["VolumeDiskFull"], "Volume data is on n1, whose disk is full");
}

#[test]
fn missing_objects_never_give_a_yes() {
    let mut cluster = Cluster::new();
    cluster.stopped(&DEPLOYMENT, "web", json!({"template": template("web", &["data"])}));
    check(&cluster, "no", &["VolumeMissing"], "mounts the claim data, which does not exist");
    cluster.pending_claim(&key(&CLAIM, "data"));
    check(&cluster, "not now", &["InProgress"], "is not bound yet");
    cluster.edit(&key(&CLAIM, "data"), |claim| claim["metadata"]["annotations"][keys::IMPORT] = "undelete".into());
    check(&cluster, "not now", &["InProgress"], "waits for its data");

    let mut cluster = Cluster::protected();
    cluster.remove(&cluster.binding("data").entry.unwrap().key);
    check(&cluster, "not now", &["InProgress"], "is not bound yet");

    let mut cluster = Cluster::new();
    cluster.volume("data", "n1", "n2");
    check(&cluster, "unknown", &[], "it has no service, but its volumes would fail over");
}

#[test]
fn a_claim_that_nothing_uses_yet_is_no_obstacle() {
    let mut cluster = Cluster::protected();
    cluster.pending_claim(&key(&CLAIM, "later"));
    check(&cluster, "yes", &[], "");
}

#[test]
fn a_replica_that_catches_up_is_not_now_until_its_node_fails_or_is_lost() {
    let mut cluster = Cluster::protected();
    cluster.set_replica("data", "n2", Synchrony::Stale);
    check(&cluster, "not now", &["InProgress"], r#""notNow":true"#);
    assert_eq!(cluster.answer().yes, Some(false));
    cluster.commit(replicas::behind(&cluster.claim("data"), "n2", LINK_FAILED, "its disk has no room", NOW));
    check(&cluster, "no", &["ReplicaFailing"], "n2 cannot keep the replica of volume data: its disk has no room.");
    cluster.set_replica("data", "n2", Synchrony::CatchingUp);
    check(&cluster, "not now", &["InProgress"], "on n2 is catching up");
    let taints = json!([{"key": UNREACHABLE, "effect": "NoSchedule"}]);
    cluster.edit(&key(&NODE, "n2"), |node| node["spec"]["taints"] = taints);
    check(&cluster, "no", &["VolumeWithoutReplica"], "");
}

#[test]
fn a_record_that_the_primary_contradicts_is_no_yes() {
    let mut cluster = Cluster::protected();
    cluster.commit(replicas::synchronous(&cluster.claim("data"), "n2", Synchrony::Stale, NOW));
    check(&cluster, "not now", &["InProgress"], "is catching up");
}

#[test]
fn a_replica_on_a_node_that_the_pod_does_not_fit_is_a_no_also_while_it_catches_up() {
    let mut cluster = Cluster::new();
    cluster.volume("data", "n1", "n2");
    let large = too_large_for_the_others(&mut cluster, &["data"]);
    cluster.deploy("web", &large);
    check(&cluster, "no", &["ReplicaUnusable"], "since web does not fit on n2");
    cluster.set_replica("data", "n2", Synchrony::CatchingUp);
    check(&cluster, "no", &["VolumeWithoutReplica"], "");
}

#[test]
fn a_synchronous_replica_that_is_no_longer_wanted_gives_no_yes() {
    let mut cluster = Cluster::protected();
    let annotate = |cluster: &mut Cluster, name: &str, value: &str| {
        cluster.edit(&key(&CLAIM, "data"), |claim| claim["metadata"]["annotations"][name] = value.into());
    };
    annotate(&mut cluster, keys::COPY_MODE, "async");
    check(&cluster, "no", &["VolumeNeedsPromotion"], "is losing its synchronous replica");
    annotate(&mut cluster, keys::WHEN_LOST, "promote-after=20s");
    check(&cluster, "not now", &["InProgress"], "is losing its synchronous replica");
}

#[test]
fn a_conversion_is_not_now_until_it_fails() {
    let mut cluster = Cluster::new();
    let claim = key(&CLAIM, "data");
    cluster.pending_claim(&claim);
    cluster.bind(&claim, "n1");
    cluster.deploy("web", &template("web", &["data"]));
    check(&cluster, "not now", &["InProgress"], "is getting its synchronous replica");
    let report = |cluster: &mut Cluster, stage| {
        cluster.commit(conversion::report(&cluster.claim("data"), "n1", Some((stage, "It has no room")), NOW));
    };
    for stage in [Stage::Failing, Stage::Failed] {
        report(&mut cluster, stage);
        check(&cluster, "no", &["ReplicaFailing"], "does not get its replica. It has no room.");
    }
    report(&mut cluster, Stage::Waiting);
    check(&cluster, "not now", &["InProgress"], "has yet to get its replica");
    report(&mut cluster, Stage::Running);
    // The conversion has stopped the container.
    let pod = cluster.pods().remove(0);
    crash(&mut cluster, &pod);
    check(&cluster, "not now", &["InProgress"], "is getting its synchronous replica");
}

#[test]
fn replicas_on_different_nodes_give_no_yes_for_an_image_that_nobody_fetches() {
    let mut cluster = Cluster::new();
    cluster.volume("data", "n1", "n2");
    cluster.volume("logs", "n1", "n3");
    cluster.deploy("web", &template("web", &["data", "logs"]));
    check(&cluster, "yes", &[], "");
    for node in ["n2", "n3"] {
        cluster.edit(&key(&NODE, node), |node| node["status"]["images"] = json!([{"names": ["other:1"]}]));
    }
    check(&cluster, "unknown", &[], "may lack web:1");
}

#[test]
fn a_volume_that_waits_for_another_of_its_pod_is_no_lasting_cause() {
    let mut cluster = Cluster::new();
    cluster.volume("data", "n1", "n2");
    cluster.volume("logs", "n1", "n2");
    cluster.deploy("web", &template("web", &["data", "logs"]));
    check(&cluster, "yes", &[], "");
    cluster.set_replica("logs", "n2", Synchrony::CatchingUp);
    check(&cluster, "not now", &["InProgress"], "volume logs");
}

#[test]
fn a_first_sync_is_not_now_only_if_the_replica_will_take_over_by_itself() {
    let mut cluster = Cluster::new();
    let claim = key(&CLAIM, "data");
    cluster.pending_claim(&claim);
    cluster.edit(&claim, |claim| claim["metadata"]["annotations"][keys::COPY_MODE] = "async".into());
    cluster.bind(&claim, "n1");
    cluster.deploy("web", &template("web", &["data"]));
    check(&cluster, "no", &["VolumeWithoutReplica"], "");
    cluster.edit(&claim, |claim| claim["metadata"]["annotations"][keys::WHEN_LOST] = "promote-after=20s".into());
    check(&cluster, "not now", &["InProgress"], "is getting its replica");
    cluster.commit(replicas::synced(&cluster.claim("data"), "n2", NOW, ""));
    check(&cluster, "yes", &[], "loses about");
    cluster.commit(replicas::behind(&cluster.claim("data"), "n2", replicas::BEHIND, "its disk is full", NOW));
    check(&cluster, "yes", &[], "n2 cannot keep the replica of volume data: its disk is full.");
}

#[test]
fn a_restore_is_not_now_from_its_copy_to_its_new_claim() {
    let mut cluster = Cluster::protected();
    cluster.deploy("front", &template("front", &[]));
    let claim = key(&CLAIM, "data");
    let staged = staging::key(&claim);
    cluster.put(&staged, staging::claim(&claim, &cluster.claim("data").object, "a backup", "n1"));
    check(&cluster, "not now", &["InProgress"], "A restore of shop is under way");
    let copy = cluster.bind(&staged, "n1");
    // The copy is complete, and the app is about to be stopped.
    check(&cluster, "not now", &["InProgress"], "A restore");
    cluster.remove(&key(&DEPLOYMENT, "web"));
    cluster.pods().iter().filter(|pod| pod.name.starts_with("web")).for_each(|pod| cluster.remove(pod));
    check(&cluster, "not now", &["InProgress"], "A restore");
    cluster.edit(&copy, |volume| volume["spec"]["claimRef"] = json!({"namespace": "shop", "name": "data"}));
    cluster.remove(&claim);
    check(&cluster, "not now", &["InProgress"], "A restore");
}

#[test]
fn a_staging_claim_is_a_note_and_no_app() {
    let mut cluster = Cluster::protected();
    let claim = key(&CLAIM, "data");
    cluster.put(&staging::key(&claim), staging::claim(&claim, &cluster.claim("data").object, "a backup", "n1"));
    let apps = cluster.with_scope(skein_app::list);
    assert_eq!(Vec::from_iter(apps.iter().map(|app| app.name.as_str())), ["shop"]);
    for (namespace, is_noted) in [(None, true), (Some("shop"), true), (Some("other"), false)] {
        let notes = cluster.with_scope(|scope| crate::why::overview(scope, namespace)).notes;
        let advice = notes.iter().find(|it| it.cause == "RestoreStaged").map(|it| it.evidence.concat());
        assert_eq!(advice.is_some_and(|it| it.contains("-l skein.dev/restoring=shop")), is_noted, "{notes:#?}");
    }
}

/// Gives `web` a record that has gone through `transitions`.
fn record(cluster: &mut Cluster, transitions: &[Transition], edit: impl FnOnce(&mut Record)) {
    let web = key(&DEPLOYMENT, "web");
    cluster.edit(&web, |web| web["metadata"]["annotations"][keys::ROLLBACK] = "true".into());
    let entry = cluster.view.get(&web).unwrap().clone();
    let version = rollback::version(rollback::template_of(&entry.value()));
    let mut record = Record::new(version.clone());
    record.candidate = version;
    for transition in transitions {
        record.apply(transition.clone(), UnixTime::of(NOW)).unwrap();
    }
    edit(&mut record);
    cluster.commit(record.write(&cluster.view, &entry));
}

fn watched(cluster: &Cluster) -> Vec<Transition> {
    let claims = vec![SavedClaim { name: "data".into(), uid: cluster.claim("data").entry.uid, is_shared: false }];
    let checkpoints = Checkpoints { id: "a".into(), claims, ..Checkpoints::default() };
    vec![Transition::Prepare(Some(checkpoints)), Transition::Stop, Transition::Watch(Vec::new())]
}

#[test]
fn an_update_counts_only_while_a_lost_node_could_strand_it() {
    let mut cluster = Cluster::protected();
    let steps = watched(&cluster);
    let from_other = |record: &mut Record| record.good = "earlier".into();
    record(&mut cluster, &steps[..1], |_| {});
    check(&cluster, "yes", &[], "");
    record(&mut cluster, &steps[..2], |_| {});
    check(&cluster, "not now", &["InProgress"], "is taking its checkpoint");
    record(&mut cluster, &steps, from_other);
    check(&cluster, "not now", &["InProgress"], "is in its watch period");
    record(&mut cluster, &[&steps[..], &[Transition::Ask(Some(Failure::default()))]].concat(), from_other);
    check(&cluster, "not now", &["InProgress"], "waits for your decision");
    record(&mut cluster, &[&steps[..], &[Transition::Revert(Failure::default())]].concat(), |_| {});
    check(&cluster, "not now", &["InProgress"], "is being rolled back");
    // A restart, and an update without a checkpoint.
    record(&mut cluster, &steps, |_| {});
    check(&cluster, "yes", &[], "");
    record(&mut cluster, &steps[2..], from_other);
    check(&cluster, "yes", &[], "");
}

#[test]
fn a_watched_update_says_while_a_failover_would_lose_its_checkpoint() {
    let mut cluster = Cluster::protected();
    let steps = watched(&cluster);
    record(&mut cluster, &steps, |record| record.good = "earlier".into());
    cluster.commit(checkpoint::request(&cluster.binding("data"), "a", checkpoint::Step::Take, NOW));
    let key = CheckpointKey { generation: cluster.binding("data").generation, serial: NOW.millis() / 1_000 };
    cluster.commit(primary::answer(&cluster.binding("data"), key, &primary::Answer::Taken, NOW));
    check(&cluster, "not now", &["InProgress"], "it could not be undone with its data");
    cluster.commit(primary::answer(&cluster.binding("data"), key, &primary::Answer::Copied("n2".into()), NOW));
    check(&cluster, "not now", &["InProgress"], "it could wait for your decision");
}

/// Returns a template that fits only a node with 4 CPUs, after leaving n2 and n3 with one.
fn too_large_for_the_others(cluster: &mut Cluster, claims: &[&str]) -> Value {
    for node in ["n2", "n3"] {
        cluster.edit(&key(&NODE, node), |node| node["status"]["allocatable"]["cpu"] = "1".into());
    }
    let mut large = template("web", claims);
    large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "2"}});
    large
}

#[test]
fn a_lasting_cause_makes_it_a_no_and_comes_first() {
    let mut cluster = Cluster::protected();
    let mut large = too_large_for_the_others(&mut cluster, &[]);
    large["metadata"]["labels"]["app"] = "front".into();
    cluster.deploy("front", &large);
    let steps = watched(&cluster);
    record(&mut cluster, &steps, |record| record.good = "earlier".into());
    check(&cluster, "no", &["CannotStart", "InProgress"], "");
}

#[test]
fn a_stopped_app_is_judged_as_if_it_were_started() {
    let mut cluster = Cluster::new();
    cluster.volume("data", "n1", "n2");
    cluster.stopped(&DEPLOYMENT, "web", json!({"template": template("web", &["data"])}));
    check(&cluster, "yes", &[], "once started, restarts after 10 s");
    cluster.edit(&key(&NODE, "n2"), |node| node["status"]["images"] = json!([{"names": ["other:1"]}]));
    check(&cluster, "not now", &["InProgress"], "fetches the image web:1 only once the app runs");

    let mut cluster = Cluster::new();
    let large = too_large_for_the_others(&mut cluster, &[]);
    cluster.stopped(&DEPLOYMENT, "web", json!({"template": large}));
    check(&cluster, "no", &["CannotStart"], "without n1");
    cluster.edit(&key(&NODE, "n1"), |node| node["status"]["allocatable"]["cpu"] = "1".into());
    check(&cluster, "no", &["CannotStart"], "even with all nodes");
}

#[test]
fn each_member_with_a_volume_needs_a_node_that_takes_its_pod() {
    let mut cluster = Cluster::new();
    for (claim, primary, replica) in [("data-db-0", "n1", "n2"), ("data-db-1", "n2", "n3"), ("data-db-2", "n3", "n1")] {
        cluster.volume(claim, primary, replica);
    }
    let mut member = template("db", &[]);
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "db"}}});
    member["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let claims = json!([{"metadata": {"name": "data"}, "spec": cluster.claim("data-db-0").object["spec"]}]);
    let set = cluster.stopped(&STATEFUL_SET, "db", json!({"template": member, "volumeClaimTemplates": claims}));
    cluster.start(&set, 3);
    assert_eq!(cluster.pods().len(), 3);
    let answer = cluster.answer();
    assert_eq!(answer.word(), "no");
    assert!(answer.causes[0].summary.contains("data-db-0"), "{answer:#?}");
}

fn crash(cluster: &mut Cluster, pod: &Key) {
    cluster.edit(pod, |pod| {
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]);
        pod["status"]["containerStatuses"] =
            json!([{"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]);
    });
}

#[test]
fn an_app_that_is_down_is_a_no_and_one_that_starts_is_not() {
    let mut cluster = Cluster::protected();
    let pod = cluster.pods().remove(0);
    cluster.edit(&pod, |pod| pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]));
    check(&cluster, "yes", &[], "");
    crash(&mut cluster, &pod);
    check(&cluster, "no", &["NotRunning"], "web has no working pod now");
    cluster.edit(&pod, |pod| pod["metadata"]["deletionTimestamp"] = NOW.to_string().into());
    check(&cluster, "not now", &["InProgress"], "is getting a new pod");
}

#[test]
fn a_pod_that_is_held_to_a_nodes_own_build_gets_no_yes() {
    let mut cluster = Cluster::new();
    cluster.deploy("web", &template("web", &[]));
    let held_to = |good: Value| {
        move |record: &mut Record| {
            record.images.is_pinned = true;
            record.images.good = serde_json::from_value(good).unwrap();
        }
    };
    record(&mut cluster, &[], held_to(json!({"c": ["sha256:id"], "=sha256:id": []})));
    check(&cluster, "unknown", &[], "agent image push web:1");
    record(&mut cluster, &[], held_to(json!({"c": ["sha256:id"], "=sha256:id": ["sha256:config", "@sha256:id"]})));
    check(&cluster, "unknown", &[], "agent image push web:1");
    record(&mut cluster, &[], held_to(json!({"c": ["sha256:id"], "=sha256:id": ["@sha256:index"]})));
    check(&cluster, "yes", &[], r#""restarts after 10 s""#);
}
