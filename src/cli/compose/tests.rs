//! Tests of the decisions that need no cluster: pruning, order, and the state of a service.

use std::time::Duration;

use serde_json::{Value, json};

use skein_compose::convert::names;
use skein_object::container_options::ANNOTATION;

use super::snapshot::Snapshot;
use super::wait::{Awaited, Goal, Verdict, judge};
use super::{objects, plan};

fn object(kind: &str, name: &str, service: Option<&str>) -> Value {
    let labels = json!({names::MANAGED_BY: names::MANAGER, names::SERVICE: service});
    json!({"kind": kind, "metadata": {"name": name, "uid": format!("{kind}/{name}"), "labels": labels}})
}

fn deployment(name: &str, options: &Value) -> Value {
    let mut deployment = object("Deployment", name, Some(name));
    deployment["metadata"]["annotations"][names::SERVICES] = json!({name: name}).to_string().into();
    let metadata = json!({"annotations": {ANNOTATION: json!({name: options}).to_string()}});
    let spec = json!({"containers": [{"name": name}], "volumes": [{"secret": {"secretName": format!("{name}-key")}}]});
    deployment["spec"] = json!({"replicas": 1, "template": {"metadata": metadata, "spec": spec}});
    deployment
}

/// Returns a Deployment with one pod whose container has `status`.
fn snapshot(options: &Value, status: &Value) -> Snapshot {
    let workload = deployment("web", options);
    let (mut set, mut pod) = (object("ReplicaSet", "web-1", Some("web")), object("Pod", "web-1-a", Some("web")));
    set["spec"] = workload["spec"].clone();
    set["metadata"]["ownerReferences"] = json!([{"uid": "Deployment/web"}]);
    pod["metadata"]["ownerReferences"] = json!([{"kind": "ReplicaSet", "uid": "ReplicaSet/web-1"}]);
    pod["metadata"]["annotations"] = workload["spec"]["template"]["metadata"]["annotations"].clone();
    pod["status"] = json!({"containerStatuses": [status]});
    pod["status"]["containerStatuses"][0]["name"] = "web".into();
    Snapshot { workloads: vec![workload], pods: vec![pod], revisions: vec![set] }
}

fn verdict(snapshot: &Snapshot, goal: Goal) -> Verdict {
    judge(snapshot, &snapshot.workloads[0], &Awaited { service: "web".into(), goal, start_period: Duration::ZERO })
}

#[test]
fn pruning_spares_claims_foreign_objects_and_what_kept_workloads_need() {
    let contents = [
        deployment("kept", &json!({})),
        deployment("gone", &json!({})),
        object("Service", "kept-published", Some("kept")),
        object("Service", "gone", Some("gone")),
        object("Service", "wanted", Some("wanted")),
        object("Secret", "kept-key", None),
        object("Secret", "gone-key", None),
        object("NetworkPolicy", "default", None),
        object("PersistentVolumeClaim", "data", Some("gone")),
        json!({"kind": "Service", "metadata": {"name": "foreign"}}),
    ];
    let obsolete = |kept: &[&Value]| {
        let titles: Vec<_> = plan::obsolete(&contents, &contents[4..5], kept).into_iter().map(objects::title).collect();
        titles.join(" ")
    };
    assert_eq!(obsolete(&[&contents[0]]), "deployment/gone service/gone secret/gone-key");
    assert!(obsolete(&[]).ends_with("secret/kept-key secret/gone-key networkpolicy/default"));
}

#[test]
fn dependents_stop_first_and_a_cycle_ends() {
    let waiting = |name, other| deployment(name, &json!({"waitFor": [{"name": other}]}));
    let order = |workloads: &[Value]| -> Vec<Vec<String>> {
        let groups = objects::stop_order(workloads.iter().collect());
        groups.into_iter().map(|group| group.into_iter().map(|it| objects::name(it).to_owned()).collect()).collect()
    };
    let chain = [waiting("db", "absent"), waiting("web", "app"), waiting("app", "db")];
    assert_eq!(order(&chain), [["web"], ["app"], ["db"]]);
    assert_eq!(order(&[waiting("a", "b"), waiting("b", "a")]), [["a", "b"]]);
}

#[test]
fn a_pod_of_an_earlier_template_does_not_count() {
    let mut snapshot = snapshot(&json!({}), &json!({"ready": true, "state": {"running": {}}}));
    assert_eq!(verdict(&snapshot, Goal::Healthy), Verdict::Done("running"));
    snapshot.workloads[0]["spec"]["template"]["spec"]["containers"][0]["image"] = "web:2".into();
    assert_eq!(verdict(&snapshot, Goal::Healthy), Verdict::Pending("waits for 1 old container to stop".into()));
}

#[test]
fn an_exit_fails_only_a_wait_for_health() {
    let exited = |code: i32| snapshot(&json!({"restart": "no"}), &json!({"state": {"terminated": {"exitCode": code}}}));
    assert_eq!(verdict(&exited(3), Goal::Started), Verdict::Done("started"));
    assert_eq!(verdict(&exited(3), Goal::Healthy), Verdict::Failing("exited with code 3".into(), Duration::ZERO));
    assert_eq!(verdict(&exited(0), Goal::Healthy), Verdict::Done("completed"));
}

#[test]
fn a_missing_image_fails_at_once_and_a_dependency_is_waited_for() {
    let waiting =
        |reason: &str| snapshot(&json!({}), &json!({"state": {"waiting": {"reason": reason, "message": "m"}}}));
    assert!(matches!(verdict(&waiting("ErrImagePull"), Goal::Started), Verdict::Failing(_, Duration::ZERO)));
    assert!(matches!(verdict(&waiting("WaitingForDependency"), Goal::Started), Verdict::Pending(_)));
}
