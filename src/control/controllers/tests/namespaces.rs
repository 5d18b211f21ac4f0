//! Tests of namespace defaults and namespace deletion.

use serde_json::json;

use skein_object::{Key, kinds};
use skein_state::store::Propagation;

use crate::controllers::{Controller, MAX_DEPENDENTS_PER_PLAN, reconcile};

use super::cluster::Cluster;
use super::objects::deployment;

fn shop() -> Key {
    Key::cluster(&kinds::NAMESPACE, "shop")
}

fn account() -> Key {
    Key::new(&kinds::SERVICE_ACCOUNT, "shop", "default")
}

#[test]
fn every_namespace_is_active_and_has_its_default_account() {
    let mut c = Cluster::new(1);
    assert_eq!(c.value(&shop())["status"]["phase"], "Active");
    assert!(c.exists(&account()));
    c.delete(&account(), Propagation::Background);
    c.settle();
    assert!(c.exists(&account()), "recreated");
}

#[test]
fn terminating_namespace_is_emptied_and_removed() {
    for seed in 0..10 {
        let mut c = Cluster::new(seed);
        let web = c.create(deployment("web", 3, "nginx:1"));
        c.create(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s", "namespace": "shop"}}));
        c.settle();
        c.delete(&shop(), Propagation::Background);
        c.settle_and(|c| {
            if c.exists(&shop()) {
                return;
            }
            assert!(c.view.all().all(|e| e.key.namespace != "shop"), "the namespace is removed last");
        });
        assert!(!c.exists(&shop()) && !c.exists(&web) && !c.exists(&account()));
    }
}

#[test]
fn namespace_stays_terminating_while_content_has_finalizer() {
    let mut c = Cluster::new(1);
    let held = c.create(json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "held", "namespace": "shop", "finalizers": ["example.com/hold"]}}));
    c.settle();
    c.delete(&shop(), Propagation::Background);
    c.settle();
    assert_eq!(c.value(&shop())["status"]["phase"], "Terminating");
    let conditions = c.value(&shop())["status"]["conditions"].take();
    assert_eq!(conditions[3]["message"], "Some resources are remaining: configmaps. has 1 resource instances");
    assert_eq!(
        conditions[4]["message"],
        "Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances"
    );
    assert!(!c.exists(&account()), "all else is gone, and not recreated");
    c.edit(&held, |h| h["metadata"]["finalizers"] = json!([]));
    c.settle();
    assert!(!c.exists(&shop()));
}

#[test]
fn namespace_finalizer_blocks_removal() {
    let mut c = Cluster::new(1);
    c.edit(&shop(), |n| n["metadata"]["finalizers"] = json!(["example.com/hold"]));
    c.delete(&shop(), Propagation::Background);
    c.settle();
    assert!(c.exists(&shop()));
    c.edit(&shop(), |n| n["metadata"]["finalizers"] = json!([]));
    c.settle();
    assert!(!c.exists(&shop()));
}

#[test]
fn custom_spec_finalizer_outlasts_the_contents() {
    let mut c = Cluster::new(1);
    c.edit(&shop(), |n| n["spec"]["finalizers"] = json!(["example.com/hold", "kubernetes"]));
    c.delete(&shop(), Propagation::Background);
    c.settle();
    assert!(!c.exists(&account()));
    assert_eq!(c.value(&shop())["spec"]["finalizers"], json!(["example.com/hold"]));
    c.edit(&shop(), |n| n["spec"]["finalizers"] = json!([]));
    c.settle();
    assert!(!c.exists(&shop()));
}

#[test]
fn pods_get_their_grace_period() {
    let mut c = Cluster::new(1);
    c.create(deployment("web", 1, "nginx:1"));
    c.settle();
    c.kubelets = false;
    c.delete(&shop(), Propagation::Background);
    c.settle();
    let pods = c.entries(&kinds::POD);
    assert_eq!(pods.len(), 1);
    assert_eq!(pods[0].value()["metadata"]["deletionGracePeriodSeconds"], 30);
    assert!(c.exists(&shop()));
    c.kubelets = true;
    c.settle();
    assert!(!c.exists(&shop()));
}

#[test]
fn a_full_namespace_is_emptied_in_bursts() {
    let mut c = Cluster::new(1);
    for i in 0..MAX_DEPENDENTS_PER_PLAN + 50 {
        c.create(json!({"apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": format!("c{i}"), "namespace": "shop"}}));
    }
    c.delete(&shop(), Propagation::Background);
    assert_eq!(reconcile(Controller::Namespace, &c.view, &shop(), c.now).changes.len(), MAX_DEPENDENTS_PER_PLAN);
    c.settle();
    assert!(!c.exists(&shop()));
}

#[test]
fn events_are_deleted_in_bursts_before_their_namespace_is_removed() {
    let mut c = Cluster::new(1);
    c.delete(&shop(), Propagation::Background);
    c.delete(&account(), Propagation::Background);
    for i in 0..2 * MAX_DEPENDENTS_PER_PLAN + 50 {
        c.create(
            json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": format!("e{i}"), "namespace": "shop"}}),
        );
    }
    for expected in [(MAX_DEPENDENTS_PER_PLAN, true), (MAX_DEPENDENTS_PER_PLAN, true), (51, false)] {
        let plan = reconcile(Controller::Namespace, &c.view, &shop(), c.now);
        assert_eq!((plan.changes.len(), plan.requeue.is_some()), expected);
        c.apply_plan(Controller::Namespace, &shop(), plan);
    }
    assert!(!c.exists(&shop()) && c.entries(&kinds::EVENT).is_empty());
}
