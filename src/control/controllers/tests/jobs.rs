//! Tests of the Job controller: pod creation, exactly-once counting, retries and failure.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use skein_object::{Key, kinds};
use skein_state::store::{Change, DeleteOptions, Precondition, Propagation};

use crate::controllers::job::TRACKING;

use super::cluster::Cluster;
use super::objects::condition;

fn job(spec: &Value) -> Value {
    let mut job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "pi", "namespace": "shop"},
        "spec": {"selector": {"matchLabels": {"job": "pi"}}, "parallelism": 1, "completions": 1, "backoffLimit": 6,
            "template": {"metadata": {"labels": {"job": "pi", "batch.kubernetes.io/job-name": "pi"}},
                "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "pi"}]}}}});
    json_patch::merge(&mut job["spec"], spec);
    job
}

fn start(c: &mut Cluster, spec: &Value) -> Key {
    let key = c.create(job(spec));
    c.settle();
    key
}

fn names(c: &Cluster) -> Vec<String> {
    c.active_pods().iter().map(|e| e.key.name.clone()).collect()
}

/// Finishes the first active pod with `phase`.
fn finish(c: &mut Cluster, phase: &str) -> Key {
    let pod = c.active_pods().first().expect("one is active").key.clone();
    finish_pod(c, &pod, phase, 1);
    pod
}

fn finish_pod(c: &mut Cluster, pod: &Key, phase: &str, code: i32) {
    let state = json!({"terminated": {"exitCode": code, "finishedAt": c.now.wall.to_string()}});
    let container =
        json!({"name": "c", "image": "pi", "imageID": "", "ready": false, "restartCount": 0, "state": state});
    c.status(pod, json!({"phase": phase, "containerStatuses": [container]}));
    c.settle();
}

fn counts(c: &Cluster, key: &Key) -> [i64; 3] {
    ["active", "succeeded", "failed"].map(|field| c.value(key)["status"][field].as_i64().unwrap_or(0))
}

fn is(c: &Cluster, key: &Key, name: &str) -> bool {
    condition(&c.value(key), name)["status"] == "True"
}

/// Counts the pods that have the tracking finalizer.
fn tracked(c: &Cluster) -> usize {
    let has = |pod: &Value| pod["metadata"]["finalizers"].as_array().is_some_and(|f| f.iter().any(|f| f == TRACKING));
    c.entries(&kinds::POD).iter().filter(|e| has(&e.value())).count()
}

#[test]
fn runs_parallel_pods_until_completions_reached() {
    for seed in 0..20 {
        let mut c = Cluster::new(seed);
        c.lags = seed % 2 == 0;
        let key = start(&mut c, &json!({"completions": 3, "parallelism": 2}));
        assert_eq!((counts(&c, &key), c.value(&key)["status"]["ready"].as_i64()), ([2, 0, 0], Some(2)));
        for done in 1..=3_i64 {
            finish(&mut c, "Succeeded");
            assert_eq!(counts(&c, &key), [(3 - done).min(2), done, 0], "seed {seed}");
            assert_eq!(is(&c, &key, "Complete"), done == 3);
        }
        assert!(is(&c, &key, "SuccessCriteriaMet") && c.value(&key)["status"]["completionTime"].is_string());
        assert_eq!(c.messages("Completed"), ["Job completed"]);
        assert_eq!((c.messages("SuccessfulCreate").len(), c.entries(&kinds::POD).len(), tracked(&c)), (3, 3, 0));
        assert_eq!(c.value(&key)["status"]["uncountedTerminatedPods"], json!({}));
    }
}

#[test]
fn an_attempt_is_counted_once_even_if_its_pod_is_deleted_at_once() {
    for seed in 0..30 {
        let mut c = Cluster::new(seed);
        let key = start(&mut c, &json!({"completions": 4, "parallelism": 2}));
        c.lags = true;
        for _ in 0..4 {
            let pod = c.active_pods().first().unwrap().key.clone();
            c.status(&pod, json!({"phase": "Succeeded"}));
            let options = DeleteOptions { grace_seconds: Some(0), ..DeleteOptions::default() };
            c.apply(Change::Delete { key: pod.clone(), options }).unwrap();
            c.settle();
            assert!(!c.exists(&pod), "seed {seed}: the finalizer is removed once the pod is counted");
        }
        assert_eq!((counts(&c, &key), is(&c, &key, "Complete")), ([0, 4, 0], true), "seed {seed}");
    }
}

#[test]
fn failures_back_off_until_backoff_limit() {
    let mut c = Cluster::new(1);
    let key = start(&mut c, &json!({"backoffLimit": 2}));
    for (failures, wait) in [(1, 10), (2, 20)] {
        finish(&mut c, "Failed");
        assert_eq!(counts(&c, &key), [0, 0, failures]);
        c.wait(wait - 1);
        assert_eq!(counts(&c, &key)[0], 0, "not before {wait} s");
        c.wait(1);
        assert_eq!(counts(&c, &key)[0], 1);
    }
    finish(&mut c, "Failed");
    assert_eq!((counts(&c, &key), is(&c, &key, "Failed"), is(&c, &key, "Complete")), ([0, 0, 3], true, false));
    let failed = condition(&c.value(&key), "Failed");
    assert_eq!(
        (&failed["reason"], c.value(&key)["status"].get("completionTime")),
        (&json!("BackoffLimitExceeded"), None)
    );
    assert_eq!(c.messages("BackoffLimitExceeded"), ["Job has reached the specified backoff limit"]);
    c.wait(400);
    assert_eq!((counts(&c, &key)[0], tracked(&c)), (0, 0));
}

#[test]
fn active_deadline_stops_running_pods() {
    let mut c = Cluster::new(2);
    let key = start(&mut c, &json!({"activeDeadlineSeconds": 30, "parallelism": 2, "completions": 2}));
    c.wait(29);
    assert!(!is(&c, &key, "FailureTarget"));
    c.wait(1);
    assert_eq!(condition(&c.value(&key), "Failed")["reason"], "DeadlineExceeded");
    assert_eq!((names(&c).len(), c.entries(&kinds::POD).len(), tracked(&c)), (0, 0, 0));
}

#[test]
fn suspended_job_has_no_pods_and_starts_when_resumed() {
    let mut c = Cluster::new(3);
    let key = start(&mut c, &json!({"suspend": true, "completions": 2, "parallelism": 2, "activeDeadlineSeconds": 60}));
    assert_eq!((names(&c).len(), is(&c, &key, "Suspended")), (0, true));
    c.wait(100);
    assert_eq!(c.value(&key)["status"].get("startTime"), None);
    c.edit(&key, |job| job["spec"]["suspend"] = json!(false));
    c.settle();
    assert_eq!((counts(&c, &key), is(&c, &key, "Suspended")), ([2, 0, 0], false));
    assert_eq!(c.value(&key)["status"]["startTime"], c.now.wall.to_string());
    c.edit(&key, |job| job["spec"]["suspend"] = json!(true));
    c.settle();
    assert_eq!(
        (counts(&c, &key), c.entries(&kinds::POD).len()),
        ([0, 0, 0], 0),
        "pods stopped by the controller are not failures"
    );
    assert!(c.value(&key)["status"]["startTime"].is_string(), "a suspended Job keeps its start time");
    assert_eq!((c.messages("Suspended").len(), c.messages("Resumed").len()), (2, 1));
}

#[test]
fn lowering_parallelism_is_not_a_failure() {
    let mut c = Cluster::new(4);
    let key = start(&mut c, &json!({"completions": 10, "parallelism": 8, "backoffLimit": 0}));
    c.edit(&key, |job| job["spec"]["parallelism"] = json!(3));
    c.settle();
    assert_eq!((counts(&c, &key), is(&c, &key, "Failed")), ([3, 0, 0], false));
}

#[test]
fn each_index_is_retried_until_it_succeeds() {
    for seed in 0..10 {
        let mut c = Cluster::new(seed);
        c.lags = seed % 2 == 1;
        let key = start(&mut c, &json!({"completions": 5, "parallelism": 3, "completionMode": "Indexed"}));
        let index = |pod: &Value| {
            pod["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"].as_str().unwrap().to_owned()
        };
        let held = |c: &Cluster| c.active_pods().iter().map(|e| index(&e.value())).collect::<BTreeSet<_>>();
        assert_eq!(held(&c), ["0", "1", "2"].map(str::to_owned).into());
        let pod = c.active_pods()[0].value();
        assert!(pod["metadata"]["name"].as_str().unwrap().starts_with(&format!("pi-{}-", index(&pod))));
        assert_eq!(pod["spec"]["hostname"], format!("pi-{}", index(&pod)));
        assert_eq!(pod["spec"]["containers"][0]["env"][0]["name"], "JOB_COMPLETION_INDEX");
        let of = |c: &Cluster, wanted: &str| {
            c.active_pods().iter().find(|e| index(&e.value()) == wanted).unwrap().key.clone()
        };
        let second = of(&c, "1");
        finish_pod(&mut c, &second, "Failed", 1);
        c.wait(10);
        assert_eq!(held(&c), ["0", "1", "2"].map(str::to_owned).into(), "tried again");
        for done in ["0", "2", "3", "1", "4"] {
            let pod = of(&c, done);
            finish_pod(&mut c, &pod, "Succeeded", 0);
        }
        assert_eq!(c.value(&key)["status"]["completedIndexes"], "0-4");
        assert_eq!((counts(&c, &key), is(&c, &key, "Complete")), ([0, 5, 1], true), "seed {seed}");
    }
}

#[test]
fn ttl_deletes_finished_job_and_pods() {
    let mut c = Cluster::new(5);
    let key = start(&mut c, &json!({"ttlSecondsAfterFinished": 20}));
    finish(&mut c, "Succeeded");
    c.wait(19);
    assert!(c.exists(&key));
    c.wait(2);
    assert!(!c.exists(&key) && c.entries(&kinds::POD).is_empty());
}

#[test]
fn a_pod_of_a_lost_node_is_replaced_and_counts_when_it_is_back() {
    let mut c = Cluster::new(6);
    c.nodes = vec!["n1"];
    let key = start(&mut c, &json!({"completions": 2, "parallelism": 1}));
    let lost = c.active_pods()[0].key.clone();
    let taint =
        json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": c.now.wall.to_string()}]);
    c.nodes = vec!["n2"];
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |n| n["spec"]["taints"] = taint);
    c.settle();
    assert_eq!((counts(&c, &key)[0], names(&c).len()), (1, 2), "the lost one is left alone");
    c.nodes = vec!["n1", "n2"];
    c.edit(&Key::cluster(&kinds::NODE, "n1"), |n| n["spec"]["taints"] = json!([]));
    finish_pod(&mut c, &lost, "Succeeded", 0);
    assert_eq!(counts(&c, &key), [1, 1, 0]);
    finish(&mut c, "Succeeded");
    assert!(is(&c, &key, "Complete"));
}

#[test]
fn pod_failure_policy_ignores_or_fails_job() {
    let rules = json!({"podFailurePolicy": {"rules": [
        {"action": "Ignore", "onExitCodes": {"operator": "In", "values": [7]}},
        {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}},
    ]}, "backoffLimit": 0});
    let mut c = Cluster::new(7);
    let key = start(&mut c, &rules);
    let pod = c.active_pods()[0].key.clone();
    finish_pod(&mut c, &pod, "Failed", 7);
    assert_eq!((counts(&c, &key)[2], is(&c, &key, "Failed")), (0, false));
    c.wait(10);
    let pod = c.active_pods()[0].key.clone();
    finish_pod(&mut c, &pod, "Failed", 42);
    assert_eq!(condition(&c.value(&key), "Failed")["reason"], "PodFailurePolicy");
}

/// Returns the active pod of an index.
fn of_index(c: &Cluster, index: &str) -> Option<Key> {
    let annotation = |pod: &Value| pod["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"] == index;
    c.active_pods().iter().find(|e| annotation(&e.value())).map(|e| e.key.clone())
}

fn finish_index(c: &mut Cluster, index: &str, phase: &str, code: i32) {
    let pod = of_index(c, index).expect("the index has an active pod");
    finish_pod(c, &pod, phase, code);
}

#[test]
fn index_over_backoff_limit_fails_and_others_continue() {
    for seed in 0..10 {
        let mut c = Cluster::new(seed);
        c.lags = seed % 2 == 1;
        let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed", "backoffLimitPerIndex": 1,
            "backoffLimit": 1_000});
        let key = start(&mut c, &spec);
        finish_index(&mut c, "1", "Failed", 1);
        assert_eq!(
            (of_index(&c, "1"), tracked(&c)),
            (None, 3),
            "the failed pod is kept until its count is carried over"
        );
        // Other indexes are not delayed.
        finish_index(&mut c, "0", "Succeeded", 0);
        c.wait(10);
        let again = c.value(&of_index(&c, "1").expect("tried again"));
        assert_eq!(again["metadata"]["annotations"]["batch.kubernetes.io/job-index-failure-count"], "1");
        assert_eq!(counts(&c, &key), [2, 1, 1], "seed {seed}");
        finish_index(&mut c, "1", "Failed", 1);
        assert_eq!(c.value(&key)["status"]["failedIndexes"], "1");
        c.wait(60);
        assert_eq!((of_index(&c, "1"), is(&c, &key, "FailureTarget")), (None, false));
        finish_index(&mut c, "2", "Succeeded", 0);
        assert_eq!((counts(&c, &key), tracked(&c)), ([0, 2, 2], 0), "seed {seed}");
        let failed = condition(&c.value(&key), "Failed");
        assert_eq!((&failed["status"], &failed["reason"]), (&json!("True"), &json!("FailedIndexes")));
        assert_eq!(c.messages("FailedIndexes"), ["Job has failed indexes"]);
    }
}

#[test]
fn a_lost_pod_is_not_replaced_on_the_node_that_its_template_names() {
    let mut c = Cluster::new(1);
    start(&mut c, &json!({"template": {"spec": {"nodeName": "n2"}}}));
    super::lost_nodes::PartitionedNode::unreachable(&mut c, "n2").lost(&mut c);
    c.wait(60);
    assert_eq!(c.pod_names().len(), 1);
}

#[test]
fn job_fails_above_max_failed_indexes() {
    let rules = json!([{"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [42]}},
        {"action": "Ignore", "onExitCodes": {"operator": "In", "values": [7]}}]);
    let spec = json!({"completions": 4, "parallelism": 4, "completionMode": "Indexed", "backoffLimitPerIndex": 5,
        "backoffLimit": 1_000, "maxFailedIndexes": 1, "podFailurePolicy": {"rules": rules}});
    let mut c = Cluster::new(11);
    let key = start(&mut c, &spec);
    finish_index(&mut c, "3", "Failed", 7);
    c.wait(10);
    let again = c.value(&of_index(&c, "3").expect("an ignored failure is retried"));
    let annotations = &again["metadata"]["annotations"];
    assert_eq!(annotations["batch.kubernetes.io/job-index-failure-count"], "0");
    assert_eq!(annotations["batch.kubernetes.io/job-index-ignored-failure-count"], "1");
    finish_index(&mut c, "0", "Failed", 42);
    assert_eq!((&c.value(&key)["status"]["failedIndexes"], is(&c, &key, "Failed")), (&json!("0"), false));
    finish_index(&mut c, "1", "Failed", 42);
    assert_eq!(condition(&c.value(&key), "Failed")["reason"], "MaxFailedIndexesExceeded");
    assert_eq!((names(&c).len(), tracked(&c)), (0, 0));
}

#[test]
fn success_policy_completes_job_early() {
    for (rule, done) in [
        (json!({"succeededIndexes": "0,2"}), ["1", "0", "2"]),
        (json!({"succeededCount": 3}), ["3", "1", "0"]),
        (json!({"succeededIndexes": "1-3", "succeededCount": 2}), ["0", "3", "1"]),
    ] {
        let mut c = Cluster::new(12);
        let spec = json!({"completions": 4, "parallelism": 4, "completionMode": "Indexed",
            "successPolicy": {"rules": [{"succeededIndexes": "0-3"}, rule]}});
        let key = start(&mut c, &spec);
        for index in done {
            assert!(!is(&c, &key, "SuccessCriteriaMet"), "{rule} before {index}");
            finish_index(&mut c, index, "Succeeded", 0);
        }
        let complete = condition(&c.value(&key), "Complete");
        assert_eq!(
            (&complete["reason"], &complete["message"]),
            (&json!("SuccessPolicy"), &json!("Matched rules at index 1"))
        );
        assert_eq!((names(&c).len(), tracked(&c)), (0, 0), "{rule}: the rest is stopped");
    }
}

#[test]
fn deleting_job_removes_tracking_finalizers() {
    for (propagation, left) in [(Propagation::Background, 0), (Propagation::Foreground, 0), (Propagation::Orphan, 2)] {
        let mut c = Cluster::new(8);
        let key = start(&mut c, &json!({"completions": 2, "parallelism": 2}));
        assert_eq!(tracked(&c), 2);
        c.delete(&key, propagation);
        c.settle();
        assert!(!c.exists(&key), "{propagation:?}");
        assert_eq!((c.entries(&kinds::POD).len(), tracked(&c)), (left, 0), "{propagation:?}");
    }
    let mut c = Cluster::new(9);
    let key = start(&mut c, &json!({}));
    c.apply(Change::Remove { key, when: Precondition::default() }).unwrap();
    c.settle();
    assert_eq!(c.entries(&kinds::POD).len(), 0);
}
