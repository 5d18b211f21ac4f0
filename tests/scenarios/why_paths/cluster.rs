//! Nodes, drains, budgets, quotas, namespaces and extensions on one node.

use serde_json::json;

use skein_kubelet::action::Observation;
use skein_kubelet::gauges::{FsStats, Gauges};
use skein_node::Input;
use skein_state::storage::update_status;
use skein_topology::events::warning;

use crate::why::{expect, key, tenant};

use super::storage::bound;
use super::support::{add, app, assert_silent, causes, run_patch, settle, web, world};

#[test]
fn a_node_reports_docker_and_shortages_to_those_who_may_see_it() {
    let mut world = world();
    expect(&world.why("node/n1"), "Healthy", &["It is the leader"]);
    expect(&world.why("ns/default"), "Healthy", &[]);
    let volumes = Some(FsStats { capacity: 100 << 30, available: 1 << 20 });
    let gauges = Gauges { memory: Some(1 << 20), volumes, ..Gauges::default() };
    world.machine.handle(Input::Observed(Observation::Gauged(gauges)));
    world.wait(2);
    assert_eq!(causes(&world.problems()), ["NodeDiskPressure", "NodeMemoryPressure"]);
    let node = world.machine.view().get(&key("node/n1")).cloned().unwrap();
    world.machine.handle(Input::Note(warning(&node, "FirewallFailed", "iptables: not found")));
    world.wait(2);
    expect(&world.why("node/n1"), "NodeFirewallFailed", &["iptables: not found"]);
    let now = world.machine.clock();
    world.machine.docker.stop_daemon(now, false);
    world.wait(30);
    expect(&world.why("node/n1"), "ContainerRuntimeDown", &["systemctl start docker"]);
    assert_eq!(world.problems_as(&tenant), []);
}

#[test]
fn a_node_without_an_agent_is_not_ready() {
    let mut world = world();
    add(&mut world, "node/ghost", "{}");
    expect(&world.why("node/ghost"), "NodeNotReady", &["no agent"]);
}

#[test]
fn a_drain_names_each_obstacle() {
    let mut world = bound();
    app(&mut world, "deploy/web");
    add(&mut world, "pdb/web", "spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}");
    add(
        &mut world,
        "pod/held",
        "{metadata: {finalizers: [example.com/hold]}, spec: {terminationGracePeriodSeconds: 1, nodeName: ghost, containers: [{name: main, image: 'app:1'}]}}",
    );
    add(&mut world, "node/ghost", "spec: {unschedulable: true}");
    settle(&mut world);
    world.delete("pod/held");
    world.patch("node/n1", "spec: {unschedulable: true}");
    world.wait(5);
    let findings = world.why("node/n1");
    expect(&findings, "DrainBlockedByBudget", &["PodDisruptionBudget default/web", "needs 1 ready"]);
    expect(&findings, "DrainUnmanagedPod", &["Pod default/db", "--force"]);
    expect(&findings, "DrainVolumeWithoutReplica", &["default/data", "skein.dev/copies=1"]);
    expect(&findings, "DrainNowhereToGo", &["Pod default/web-", "unschedulable"]);
    expect(&findings, "NodeCordoned", &["2 pods", "kubectl uncordon n1"]);
    expect(&world.why("node/ghost"), "DrainWaitsForPod", &["Pod default/held"]);
}

#[test]
fn budgets_and_quotas_that_allow_nothing() {
    let mut world = world();
    app(&mut world, "deploy/web");
    add(&mut world, "pdb/web", "spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}");
    add(&mut world, "pdb/none", "spec: {minAvailable: 1, selector: {matchLabels: {app: none}}}");
    add(&mut world, "quota/small", "spec: {hard: {pods: '2', services.loadbalancers: '0'}}");
    settle(&mut world);
    expect(&world.why("pdb/web"), "Healthy", &["1 eviction"]);
    expect(&world.why("pdb/none"), "BudgetSelectsNothing", &[]);
    assert_silent(&world);
    world.patch("pdb/web", "spec: {maxUnavailable: 0}");
    world.patch("quota/small", "spec: {hard: {pods: '1'}}");
    world.wait(3);
    expect(&world.problems(), "BudgetAllowsNothing", &["waits forever"]);
    expect(&world.problems(), "QuotaExhausted", &["used up for pods,", "pods: 1 of 1"]);
    world.patch("pdb/web", "spec: {maxUnavailable: 1}");
    world.machine.docker.set_healthy("app:1", false);
    world.wait(10);
    expect(&world.why("pdb/web"), "BudgetExhausted", &["has 0"]);
}

#[test]
fn a_stuck_namespace_names_each_finalizer_until_it_is_gone() {
    let mut world = world();
    add(&mut world, "ns/shop", "metadata: {finalizers: [example.com/billing]}");
    add(&mut world, "shop/cm/settings", "metadata: {finalizers: [example.com/cleanup]}");
    world.delete("ns/shop");
    world.wait(5);
    assert_silent(&world);
    assert_eq!(
        expect(&world.why("ns/shop"), "Deleting", &["example.com/cleanup", "example.com/billing"]).command,
        None
    );
    world.wait(30);
    assert_eq!(world.problems_as(&tenant), []);
    let finding =
        expect(&world.problems(), "NamespaceHeldByFinalizer", &["ConfigMap shop/settings", "example.com/cleanup"]);
    run_patch(&mut world, &finding);
    let finding = expect(&world.why("ns/shop"), "NamespaceHeldByFinalizer", &["its own finalizer example.com/billing"]);
    run_patch(&mut world, &finding);
    assert!(world.get("ns/shop").is_null());
}

#[test]
fn a_namespace_waits_for_a_pod_that_nobody_stops() {
    let mut world = world();
    add(&mut world, "node/ghost", "{}");
    add(&mut world, "ns/shop", "{}");
    add(
        &mut world,
        "shop/pod/db",
        "spec: {nodeName: ghost, terminationGracePeriodSeconds: 5, containers: [{name: main, image: 'app:1'}]}",
    );
    world.delete("ns/shop");
    world.wait(2);
    expect(&world.why("ns/shop"), "Deleting", &[]);
    world.wait(35);
    expect(&world.why("ns/shop"), "NamespaceWaitsForPod", &["Pod shop/db"]);
}

#[test]
fn a_webhook_needs_its_service() {
    let mut world = world();
    let rule = "{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [widgets]}";
    let hook = "name: check.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {namespace: default, name: web}}";
    add(&mut world, "validatingwebhookconfiguration/check", &format!("webhooks: [{{{hook}, rules: [{rule}]}}]"));
    expect(&world.problems(), "WebhookDown", &["widgets are refused", "does not exist"]);
    web(&mut world, "default");
    settle(&mut world);
    assert_silent(&world);
    world.machine.docker.set_healthy("app:1", false);
    world.wait(10);
    expect(&world.problems(), "WebhookDown", &["no ready endpoint", "agent why service/web -n default"]);
}

/// The API server checks extensions and writes the condition, so the test stands in for it.
#[test]
fn an_unavailable_api_service_is_listed_but_not_blamed_for_a_namespace() {
    let mut world = world();
    let spec =
        "group: example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 10, insecureSkipTLSVerify: true";
    add(
        &mut world,
        "apiservice/v1.example.com",
        &format!("spec: {{{spec}, service: {{namespace: default, name: api}}}}"),
    );
    let entry = world.machine.view().get(&key("apiservice/v1.example.com")).cloned().unwrap();
    let condition =
        json!({"type": "Available", "status": "False", "reason": "MissingEndpoints", "message": "no addresses"});
    world.request(update_status(&entry, json!({"conditions": [condition]})));
    expect(&world.problems(), "ApiServiceUnavailable", &["MissingEndpoints", "agent why service/api"]);
    add(&mut world, "ns/shop", "metadata: {finalizers: [example.com/billing]}");
    world.delete("ns/shop");
    world.wait(35);
    expect(
        &world.why("ns/shop"),
        "NamespaceHeldByFinalizer",
        &["v1.example.com is unavailable, but Skein does not wait"],
    );
}
