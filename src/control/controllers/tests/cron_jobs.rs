//! Tests of the CronJob controller.

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::{Key, kinds};
use skein_state::store::{Change, Propagation};

use crate::controllers::{Controller, reconcile, reconcile_as_caretaker};

use super::cluster::Cluster;

/// The minute since the Unix epoch at which the test cluster starts (12:13:20), as used in Job names.
const START_MINUTE: u64 = 1_763_900_000 / 60;

fn cron(c: &mut Cluster, spec: &Value) -> Key {
    let mut object = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "tidy", "namespace": "shop"},
        "spec": {"schedule": "* * * * *", "concurrencyPolicy": "Allow", "successfulJobsHistoryLimit": 3,
            "failedJobsHistoryLimit": 1, "jobTemplate": {"metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}},
                "spec": {"backoffLimit": 2, "template": {"spec": {"restartPolicy": "Never"}}}}}});
    json_patch::merge(&mut object["spec"], spec);
    let key = c.create(object);
    c.settle();
    key
}

/// Returns each Job's scheduled time in minutes since the start.
fn runs(c: &Cluster) -> Vec<u64> {
    let minute = |name: &str| name.strip_prefix("tidy-").and_then(|n| n.parse::<u64>().ok());
    c.entries(&kinds::JOB).iter().filter_map(|job| Some(minute(&job.key.name)? - START_MINUTE)).collect()
}

fn run(minute: u64) -> Key {
    Key::new(&kinds::JOB, "shop", format!("tidy-{}", START_MINUTE + minute))
}

/// Returns the Jobs in `status.active`, in the format of [`runs`].
fn active(c: &Cluster, cron: &Key) -> Vec<u64> {
    let active = c.value(cron)["status"]["active"].clone();
    let all = c.entries(&kinds::JOB);
    let found = active.as_array().into_iter().flatten().map(|job| {
        let entry = all.iter().find(|e| job["uid"] == e.uid.to_string().as_str()).expect("the Job exists");
        assert_eq!((&job["kind"], &job["apiVersion"]), (&json!("Job"), &json!("batch/v1")));
        entry.key.name["tidy-".len()..].parse::<u64>().unwrap() - START_MINUTE
    });
    found.collect()
}

fn end(c: &mut Cluster, job: &Key, outcome: &str) {
    let now = c.now.wall.to_string();
    let condition = json!({"type": outcome, "status": "True"});
    let mut status = json!({"startTime": now, "conditions": [condition]});
    if outcome == "Complete" {
        status["completionTime"] = now.into();
    }
    c.status(job, status);
    c.settle();
}

#[test]
fn creates_job_every_minute_and_keeps_newest() {
    for seed in 0..6 {
        let mut c = Cluster::new(seed);
        c.lags = seed % 2 == 1;
        let key = cron(&mut c, &json!({}));
        c.wait(40);
        assert_eq!(runs(&c), [0; 0], "not before its time");
        c.wait(1);
        assert_eq!((runs(&c), active(&c, &key)), (vec![1], vec![1]));
        let job = c.value(&run(1));
        assert_eq!(job["metadata"]["labels"], json!({"a": "b"}));
        let annotations = json!({"c": "d", "batch.kubernetes.io/cronjob-scheduled-timestamp": "2025-11-23T12:14:00Z"});
        assert_eq!((&job["metadata"]["annotations"], &job["spec"]["backoffLimit"]), (&annotations, &json!(2)));
        assert_eq!(job["metadata"]["ownerReferences"][0]["controller"], true);
        assert_eq!(c.value(&key)["status"]["lastScheduleTime"], "2025-11-23T12:14:00Z");
        end(&mut c, &run(1), "Complete");
        assert_eq!(active(&c, &key), [0; 0]);
        assert_eq!(c.value(&key)["status"]["lastSuccessfulTime"], c.now.wall.to_string());
        for minute in 2..=8 {
            c.wait(60);
            end(&mut c, &run(minute), if minute % 3 == 0 { "Failed" } else { "Complete" });
        }
        assert_eq!(runs(&c), [5, 6, 7, 8], "seed {seed}: three that succeeded and one that failed");
        assert_eq!(c.trace.iter().filter(|change| matches!(change, Change::Create { .. })).count(), 8);
        assert!(c.messages("UnexpectedJob").is_empty() && c.messages("MissingJob").is_empty());
        assert_eq!(c.messages("SuccessfulCreate")[0], format!("Created job {}", run(1).name));
        assert_eq!(c.messages("SuccessfulDelete").len(), 4);
        let saw = format!("Saw completed job: {}, condition: Complete", run(1).name);
        assert_eq!((c.messages("SawCompletedJob")[0], c.messages("SawCompletedJob").len()), (saw.as_str(), 8));
    }
}

#[test]
fn concurrency_policy_allows_forbids_or_replaces() {
    for (policy, at_once, later) in
        [("Allow", vec![1, 2], vec![2]), ("Forbid", vec![1], vec![2]), ("Replace", vec![2], vec![2])]
    {
        let mut c = Cluster::new(1);
        let key = cron(&mut c, &json!({"concurrencyPolicy": policy}));
        c.wait(102);
        assert_eq!((runs(&c), active(&c, &key)), (at_once.clone(), at_once), "{policy}");
        assert_eq!(c.messages("JobAlreadyActive").is_empty(), policy != "Forbid");
        assert!(c.messages("MissingJob").is_empty());
        if policy != "Replace" {
            end(&mut c, &run(1), "Complete");
        }
        assert_eq!(active(&c, &key), later, "{policy}: the delayed run is started");
    }
}

#[test]
fn suspended_or_late_runs_do_not_start() {
    let mut c = Cluster::new(2);
    let key = cron(&mut c, &json!({"suspend": true, "startingDeadlineSeconds": 20, "schedule": "*/5 * * * *"}));
    c.wait(130);
    c.edit(&key, |cron| cron["spec"]["suspend"] = false.into());
    c.settle();
    assert_eq!(runs(&c), [0; 0], "it is 12:15:30, half a minute too late");
    c.edit(&key, |cron| cron["spec"]["startingDeadlineSeconds"] = 40.into());
    c.settle();
    assert_eq!(runs(&c), [2]);
}

#[test]
fn clock_jump_starts_one_run() {
    let mut c = Cluster::new(3);
    let today = c.now.wall;
    c.now.wall = Wall::from_secs(5);
    let key = cron(&mut c, &json!({}));
    c.wait(60);
    assert_eq!(c.entries(&kinds::JOB).len(), 1, "runs are created in 1970 too");
    c.now.wall = today;
    c.edit(&key, |cron| cron["metadata"]["labels"] = json!({"it": "is woken"}));
    c.settle();
    let job_count = |c: &Cluster| c.entries(&kinds::JOB).len();
    assert_eq!((job_count(&c), c.messages("TooManyMissedTimes").len()), (2, 1));
    c.now.wall = Wall::from_secs(500);
    c.wait(200);
    assert_eq!(job_count(&c), 2, "past runs are not repeated");
}

#[test]
fn existing_run_is_not_recreated() {
    let mut c = Cluster::new(4);
    let key = cron(&mut c, &json!({}));
    c.wait(41);
    // The previous leader created the Job but did not write the status.
    c.status(&key, json!({}));
    let now = c.now;
    let plan = reconcile(Controller::CronJob, &c.view, &key, now);
    assert!(matches!(&plan.changes[..], [Change::Status { status, .. }] if status["lastScheduleTime"].is_string()));
    assert_eq!(plan.notes, []);
    assert_eq!(reconcile_as_caretaker(Controller::CronJob, &c.view, &key, now).changes, [], "a caretaker does nothing");
    c.settle();
    // A Job that the user deletes is not recreated.
    c.delete(&run(1), Propagation::Background);
    c.settle();
    assert_eq!((runs(&c), active(&c, &key)), (vec![], vec![]));
    assert_eq!(c.messages("MissingJob"), [format!("Active job went missing: {}", run(1).name)]);
}

#[test]
fn per_second_schedule_runs_once_a_minute_and_warns() {
    let mut c = Cluster::new(4);
    cron(&mut c, &json!({"schedule": "@every 1s"}));
    c.wait(130);
    assert_eq!((runs(&c), c.messages("TooFrequent").len()), (vec![0, 1, 2], 3));
    let own = c.trace.iter().filter(|change| *change.key().kind == kinds::CRON_JOB).count();
    assert_eq!(own, 3, "nothing is written for the runs that are skipped");
}

#[test]
fn manual_job_does_not_block_runs_and_is_cleaned_up() {
    let mut c = Cluster::new(5);
    let key = cron(&mut c, &json!({"concurrencyPolicy": "Forbid", "successfulJobsHistoryLimit": 1}));
    let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "tidy", "controller": true,
        "uid": c.value(&key)["metadata"]["uid"]});
    let by_hand = c
        .create(json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "now", "namespace": "shop",
        "annotations": {"cronjob.kubernetes.io/instantiate": "manual"}, "ownerReferences": [owner]}, "spec": {}}));
    c.settle();
    assert_eq!((active(&c, &key), c.messages("UnexpectedJob").is_empty()), (vec![], false));
    c.wait(41);
    assert_eq!(runs(&c), [1], "the manual Job does not block the run");
    end(&mut c, &by_hand, "Complete");
    assert_eq!(c.value(&key)["status"]["lastSuccessfulTime"], c.now.wall.to_string());
    c.wait(1);
    end(&mut c, &run(1), "Complete");
    assert!(!c.exists(&by_hand) && c.exists(&run(1)));
}

#[test]
fn a_schedule_is_read_in_its_time_zone() {
    let mut c = Cluster::new(6);
    let key = cron(&mut c, &json!({"schedule": "45 17 23 11 *", "timeZone": "Asia/Kolkata"}));
    c.wait(101);
    assert_eq!(runs(&c), [2]);
    let time = &c.value(&run(2))["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"];
    assert_eq!(time, "2025-11-23T17:45:00+05:30");
    for (field, value, reason, message) in [
        ("timeZone", "Mars", "UnknownTimeZone", "invalid timeZone: \"Mars\": unknown time zone Mars"),
        (
            "schedule",
            "0 0 30 2 *",
            "InvalidSchedule",
            "invalid schedule: 0 0 30 2 * : time difference between two schedules is less than 1 second",
        ),
        (
            "schedule",
            "@never",
            "UnparseableSchedule",
            "unparseable schedule: \"@never\" : unrecognized descriptor: @never",
        ),
    ] {
        let before = c.value(&key)["spec"].clone();
        c.edit(&key, |cron| cron["spec"][field] = value.into());
        c.settle();
        assert_eq!(c.messages(reason)[0], message);
        c.edit(&key, |cron| cron["spec"] = before);
    }
}
