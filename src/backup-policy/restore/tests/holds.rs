//! The hold on a workload's images that a restore carries over.

use skein_base::ids::{Revision, Uid};
use skein_base::time::Wall;
use skein_object::keys;
use skein_state::store::Entry;
use skein_update_policy::rollback::{self, REVISION_HASH, Record};

use super::*;

const NOTHING: &Objects = &Objects::new();
const ROUTINE: &str = r#"{"db":{"good":["sha256:a","sha256:c"],"failed":[],"is_routine":true}}"#;

/// Returns the shop, whose database runs the image `sha256:a` with the configuration `sha256:c`.
fn running() -> Objects {
    let mut objects = updated("db:1", &["db:1"]);
    objects.retain(|key, _| *key.kind != kinds::JOB);
    let pod = at(&mut objects, &kinds::POD, "db-0");
    let message = json!({"sha256:a": {"config": "sha256:c"}}).to_string();
    pod["spec"]["containers"] = json!([{"name": "db", "image": "db:1"}]);
    pod["status"] = json!({
        "containerStatuses": [{"name": "db", "imageID": "sha256:a"}],
        "conditions": [{"type": keys::IMAGES_IDENTIFIED, "status": "True", "message": message}],
    });
    objects
}

fn rolled_back() -> Objects {
    let mut objects = running();
    at(&mut objects, &kinds::POD, "db-0")["metadata"]["annotations"][keys::RAN_IMAGES] =
        json!({"db": {"good": ["sha256:a"], "failed": ["sha256:b"]}}).to_string().into();
    objects
}

/// Returns a cluster that has only the record of the deleted database.
fn down(record: &Record) -> Objects {
    let uid = SET_UID.parse().unwrap();
    let mut lease = record.for_successor(uid, &Key::new(&kinds::STATEFUL_SET, "shop", "db"));
    lease["metadata"]["uid"] = OTHER_UID.into();
    Objects::from([(Record::key(uid), lease)])
}

/// Returns the record that a restore of the namespace leaves for `workload`.
fn left_for(workload: &str, backup: &Objects, live: &Objects) -> Option<Record> {
    let plan = planned(&request("ns/shop", None), backup, live).unwrap();
    let hold = plan.holds.iter().find(|hold| hold.workload.name == workload)?;
    assert_eq!(hold.claims, [Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "shop", "data-db-0")]);
    let (key, mut lease) = hold.lease(Uid([8; 16]), vec![Uid([7; 16])], Wall(0));
    lease["metadata"]["uid"] = OTHER_UID.into();
    Record::read(&Entry::of(key, Revision(0), &lease))
}

fn pin(backup: &Objects, live: &Objects) -> Option<String> {
    left_for("db", backup, live)?.images.pin()
}

#[test]
fn data_holds_a_restored_workload_without_a_warning() {
    assert_eq!(pin(&running(), NOTHING).as_deref(), Some(ROUTINE));
    assert_eq!(warnings("sts/db", &running(), NOTHING), "");
    // The backup has saved whatever had the name, which need not be the image that ran.
    let mut plan = planned(&request("sts/db", None), &running(), NOTHING).unwrap();
    plan.trust_images(&|_| true, &running(), NOTHING);
    assert_eq!(plan.holds.len(), 1);
}

#[test]
fn a_new_cluster_warns_that_it_holds_nothing() {
    let mut backup = running();
    let warning = crate::restore::unheld_in_new_cluster(&backup).unwrap();
    assert!(warning.ends_with("concerns statefulsets.apps/shop/db"), "{warning}");
    at(&mut backup, &kinds::STATEFUL_SET, "db")["metadata"]["annotations"] = json!({keys::ROLLBACK: "spec"});
    assert_eq!(crate::restore::unheld_in_new_cluster(&backup), None);
}

#[test]
fn data_that_does_not_roll_back_holds_nothing() {
    for (kind, name, value) in
        [(&kinds::STATEFUL_SET, "db", "spec"), (&kinds::PERSISTENT_VOLUME_CLAIM, "data-db-0", "false")]
    {
        let mut backup = running();
        at(&mut backup, kind, name)["metadata"]["annotations"] = json!({keys::ROLLBACK: value});
        assert_eq!(pin(&backup, NOTHING), None, "{name}");
    }
}

#[test]
fn a_rollback_holds_it_if_the_backup_or_the_cluster_knows_of_that() {
    let mut record = Record::default();
    record.images.is_pinned = true;
    for (backup, live, failed) in [
        (rolled_back(), Objects::new(), json!(["sha256:b"])),
        (running(), rolled_back(), json!([])),
        (running(), down(&record), json!([])),
    ] {
        let expected = format!(r#"{{"db":{{"good":["sha256:a","sha256:c"],"failed":{failed}}}}}"#);
        assert_eq!(pin(&backup, &live), Some(expected));
        let text = warnings("sts/db", &backup, &live);
        let is_said = text.contains("held to the image that wrote its data, sha256:a, whatever the name db:1");
        // Without a failed image, a script needs no `--yes`.
        assert!(if failed == json!([]) { text.is_empty() } else { is_said }, "{text}");
    }
}

#[test]
fn the_saved_revisions_tell_whether_the_failed_image_had_the_good_ones_name() {
    for (failed, is_same) in [("db:1", true), ("db:2", false)] {
        let mut backup = updated("db:1", &["db:2", "db:1"]);
        *at(&mut backup, &kinds::POD, "db-0") = at(&mut rolled_back(), &kinds::POD, "db-0").clone();
        let revision = at(&mut backup, &kinds::CONTROLLER_REVISION, "db-2");
        revision["data"]["spec"]["template"]["spec"]["containers"][0]["image"] = failed.into();
        let declared = left_for("db", &backup, NOTHING).unwrap().declared;
        assert_eq!(declared.good == declared.candidate, is_same, "{failed}");
    }
}

#[test]
fn a_stopped_workload_is_held_only_if_the_cluster_knows_its_version() {
    let mut stopped = running();
    stopped.retain(|key, _| *key.kind != kinds::POD);
    let mut record = left_for("db", &running(), NOTHING).unwrap();
    assert_eq!(pin(&stopped, &down(&record)).as_deref(), Some(ROUTINE));
    record.good = rollback::version(&json!({}));
    record.images.is_pinned = true;
    assert_eq!(pin(&stopped, &down(&record)), None);
    assert!(warnings("sts/db", &stopped, &down(&record)).contains("but the restore ends that"));
}

#[test]
fn neither_a_worker_nor_the_pod_of_another_version_chooses_the_image() {
    let mut on_worker = running();
    at(&mut on_worker, &kinds::NODE, "n1")["metadata"]["labels"] = json!({skein_object::fit::WORKER_ROLE: ""});
    assert_eq!(pin(&on_worker, NOTHING), None);

    let mut rolling = updated("db:2", &["db:1", "db:2"]);
    let mut old = at(&mut running(), &kinds::POD, "db-0").clone();
    old["metadata"]["labels"] = json!({REVISION_HASH: "db-1"});
    *at(&mut rolling, &kinds::POD, "db-0") = old;
    assert_eq!(pin(&rolling, NOTHING), None);
}

#[test]
fn a_restored_database_holds_the_workloads_that_depend_on_it() {
    for depends in [true, false] {
        let mut backup = running();
        let mut web = at(&mut backup, &kinds::STATEFUL_SET, "db").clone();
        web["metadata"]["name"] = "web".into();
        web["metadata"]["uid"] = Uid([9; 16]).to_string().into();
        web["spec"]["volumeClaimTemplates"] = json!([]);
        if depends {
            let options = json!({"db": {"waitFor": [{"kind": "StatefulSet", "name": "db", "condition": "started"}]}});
            web["spec"]["template"]["metadata"]["annotations"][keys::CONTAINERS] = options.to_string().into();
        }
        let mut pod = at(&mut backup, &kinds::POD, "db-0").clone();
        pod["metadata"]["name"] = "web-0".into();
        pod["metadata"]["ownerReferences"][0]["uid"] = web["metadata"]["uid"].clone();
        let held = left_for("web", &with(backup, &[web, pod]), NOTHING);
        assert_eq!(held.and_then(|it| it.images.pin()).as_deref(), depends.then_some(ROUTINE));
    }
}

#[test]
fn a_workload_that_was_stopped_or_down_in_the_backup_gets_a_remark() {
    let remarks = |backup: &Objects, live: &Objects| planned(&request("ns/shop", None), backup, live).unwrap().remarks;
    let is_said = |remarks: Vec<String>| matches!(&remarks[..], [one] if one.starts_with("statefulsets.apps/shop/db did not run at the time"));
    assert_eq!(remarks(&running(), NOTHING), [""; 0]);

    let mut backup = running();
    backup.retain(|key, _| *key.kind != kinds::POD);
    assert!(is_said(remarks(&backup, NOTHING)));

    backup.retain(|key, _| *key.kind != kinds::STATEFUL_SET && *key.kind != kinds::CONTROLLER_REVISION);
    let mut record = Record::default();
    record.data = vec![Uid([7; 16])];
    let mut live = down(&record);
    live.extend(backup.clone());
    assert_eq!(remarks(&backup, &live), [""; 0]);
    at(&mut live, &kinds::PERSISTENT_VOLUME_CLAIM, "data-db-0")["metadata"]["uid"] = Uid([7; 16]).to_string().into();
    assert!(is_said(remarks(&backup, &live)));
}
