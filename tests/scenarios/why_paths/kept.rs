//! Kept data: its findings, and what a worker may report.

use serde_json::json;

use skein_insight::{Finding, why};
use skein_state::storage::kept_directories::{self, Found, KeptDirectory, MAX_DIRECTORIES};
use skein_state::storage::{Claim, VolumeBinding};

use super::support::{add, assert_silent, causes, provision, world};
use crate::why::{World, admin, expect, key, tenant};

/// Starts a node with the volume of the claim `data`.
fn world_with_claim() -> World {
    let mut world = world();
    let spec = "{storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";
    let metadata = "{annotations: {volume.kubernetes.io/selected-node: n1}}";
    add(&mut world, "pvc/data", &format!("{{metadata: {metadata}, spec: {spec}}}"));
    provision(&mut world, "data");
    world
}

fn directory(name: &str) -> KeptDirectory {
    KeptDirectory { name: format!("pvc-1/{name}"), claim: "data".into(), since: Some(1_700_000_000) }
}

/// Reports these directories of each namespace, as the node's volume manager does.
fn report(world: &mut World, is_worker: bool, all: &[(&str, &[&str])]) {
    let list = |names: &[&str]| Vec::from_iter(names.iter().copied().map(directory));
    let found = Found::from_iter(all.iter().map(|&(namespace, names)| (namespace.to_owned(), list(names))));
    world.request(kept_directories::report(&world.machine.view(), "n1", &found, is_worker).unwrap());
    world.wait(1);
    assert!(kept_directories::report(&world.machine.view(), "n1", &found, is_worker).is_none(), "it settles");
}

fn may_report(world: &World, namespace: &str, directories: &[KeptDirectory]) -> bool {
    let (view, value) = (world.machine.view(), json!({namespace: {"directories": directories}}));
    kept_directories::may_report(&view, view.get(&key("node/n1")).unwrap(), &value.to_string())
}

#[test]
fn kept_data_is_a_finding_of_its_claim_even_after_that_is_deleted() {
    let mut world = world_with_claim();
    report(&mut world, false, &[("default", &["kept-0", "kept-update-7"])]);
    for findings in [world.problems(), world.why("ns/default"), world.why("pvc/data")] {
        assert_eq!(causes(&findings), ["DataKept", "RollbackDataKept"]);
    }
    let words = [
        "PersistentVolumeClaim default/data has kept data in pvc-1/kept-0 on node n1",
        "agent volume undelete pvc-1/kept-0 -n default --node n1 --as data-kept-0",
        "agent volume acknowledge pvc-1/kept-0 -n default --node n1",
        "agent volume purge pvc-1/kept-0 -n default --node n1",
    ];
    expect(&world.problems(), "DataKept", &words);
    assert_eq!(causes(&world.with_scope(&admin, why::to_announce)), ["DataKept"]);

    world.delete("pvc/data");
    world.wait(3);
    expect(&world.problems(), "DataKept", &words);
    expect(&world.why("pvc/data"), "DataKept", &words);
}

#[test]
fn kept_data_does_not_hide_the_state_of_the_replicas() {
    let mut world = world_with_claim();
    report(&mut world, false, &[("default", &["kept-0"])]);
    let findings = world.why("pvc/data");
    assert_eq!(findings[0].cause, "DataKept");
    expect(&findings, "Healthy", &["on node n1", "no replica"]);
}

#[test]
fn a_tenant_sees_only_its_own_kept_data_and_no_node() {
    let mut world = world();
    report(&mut world, false, &[("default", &["kept-0"]), ("other", &["kept-1"]), ("", &["kept-copy"])]);
    assert_eq!(causes(&world.problems()), ["DataKept"; 3]);
    expect(&world.why("node/n1"), "DataKept", &["Node n1", "pvc-1/kept-copy --node n1"]);
    let own = world.problems_as(&tenant);
    assert_eq!(own, [expect(&own, "DataKept", &["pvc-1/kept-0 -n default --as"])]);
    assert!(!format!("{own:?}").contains("n1"), "{own:#?}");
    report(&mut world, false, &[("default", &[])]);
    assert_silent(&world);
}

#[test]
fn a_worker_reports_only_into_namespaces_of_which_it_had_a_volume() {
    let mut world = world_with_claim();
    report(&mut world, true, &[("default", &[])]);
    assert_silent(&world);
    let view = world.machine.view();
    let claim = Claim::named(&view, "default", "data").unwrap();
    world.request(VolumeBinding::of_claim(&view, claim.entry.uid).unwrap().take_over("n2"));
    world.wait(1);

    let one = [directory("kept-0")];
    assert_eq!(["default", "", "other"].map(|namespace| may_report(&world, namespace, &one)), [true, true, false]);
    assert!(!may_report(&world, "default", &vec![directory("kept-0"); MAX_DIRECTORIES + 1]));
    for name in ["data-0", "kept-0; reboot", "kept-0/..", &"kept-".repeat(30)] {
        assert!(!may_report(&world, "default", &[directory(name)]), "{name}");
    }
    report(&mut world, true, &[("default", &["kept-0"]), ("other", &["kept-1"])]);
    expect(&world.why("pvc/data"), "DataKept", &["pvc-1/kept-0"]);
    expect(&world.why("node/n1"), "DataKept", &["pvc-1/kept-1"]);
    assert_eq!(world.with_scope(&admin, |scope| why::problems(scope, Some("other"))).findings, []);
}

#[test]
fn a_replaced_host_path_is_a_note_for_those_who_may_see_its_node() {
    let mut world = world();
    let path = KeptDirectory { name: "/srv/data.replaced-20270104-213000".into(), ..KeptDirectory::default() };
    let found = Found::from([("default".to_owned(), vec![path])]);
    world.request(kept_directories::report(&world.machine.view(), "n1", &found, false).unwrap());
    world.wait(1);
    assert_silent(&world);
    let notes = world.with_scope(&admin, |scope| why::overview(scope, None)).notes;
    expect(&notes, "ReplacedDataKept", &["Namespace default keeps 1 piece", "contents of /srv/data", "ls --kept"]);
    let notes = world.with_scope(&tenant, |scope| why::overview(scope, Some("default"))).notes;
    assert!(!format!("{notes:?}").contains("/srv"), "{notes:#?}");
}

#[test]
fn many_rollbacks_hide_no_failover_and_the_rest_is_counted() {
    let mut world = world();
    let names = Vec::from_iter((0..MAX_DIRECTORIES + 4).map(|serial| format!("kept-update-{serial}")));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    report(&mut world, false, &[("default", &names), ("other", &["kept-0"])]);
    let findings: Vec<Finding> = world.problems();
    assert_eq!(findings.len(), MAX_DIRECTORIES + 1);
    expect(&findings, "MoreDataKept", &["Namespace default has 5 more pieces", "agent volume ls -n default"]);
    assert_eq!(causes(&world.with_scope(&admin, why::to_announce)), ["DataKept"]);
}
