//! Tests of the seal, the journal and the records.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::{Key, Kind, kinds};

use super::*;
use crate::restore::{Objects, Request, select};

const NAME: &str = "skein-drill-1";

fn sealed(objects: Vec<(&'static Kind, &str, Value)>) -> SealedApp {
    let namespace = Key::cluster(&kinds::NAMESPACE, "shop");
    let mut backup = Objects::from([(namespace.clone(), json!({"metadata": {"name": "shop"}}))]);
    for (kind, name, mut object) in objects {
        object["metadata"]["name"] = name.into();
        backup.insert(Key::new(kind, "shop", name), object);
    }
    let items = select(&backup, &Request::new(namespace, None, None).unwrap()).unwrap().items;
    seal("shop", NAME, &items, &backup, &[])
}

fn web(mut spec: Value) -> (&'static Kind, &'static str, Value) {
    spec["containers"] = json!([{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]);
    let metadata = json!({"annotations": {"skein.dev/update": "minor", "skein.dev/backup-hook": "dump"}});
    let spec = json!({"replicas": 3, "template": {"metadata": metadata, "spec": spec}});
    (&kinds::DEPLOYMENT, "web", json!({"metadata": metadata, "spec": spec}))
}

#[test]
fn copy_has_only_what_is_listed() {
    let token = json!({"name": "t", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}});
    let volumes = json!([token, {"name": "tz", "hostPath": {"path": "/etc/localtime"}}]);
    let published = json!({"type": "NodePort", "externalIPs": ["192.0.2.1"], "selector": {"a": "b"},
        "ports": [{"port": 80, "nodePort": 30_080}]});
    let copy = sealed(vec![
        web(json!({"serviceAccountName": "admin", "priorityClassName": "high", "nodeName": "n9", "volumes": volumes})),
        (&kinds::SERVICE, "web", json!({"spec": published})),
        (&kinds::SERVICE, "mail", json!({"spec": {"type": "ExternalName", "selector": {"a": "b"}}})),
        (&kinds::SERVICE, "by-hand", json!({"spec": {"ports": [{"port": 25}]}})),
        (&kinds::CRON_JOB, "mailer", json!({})),
        (&kinds::ROLE_BINDING, "admin", json!({})),
        (&kinds::NETWORK_POLICY, "open", json!({})),
    ]);
    assert_eq!((copy.obstacles.len(), copy.others.len(), copy.workloads.len()), (0, 1, 1));
    assert_eq!(copy.others[0].1["spec"], json!({"selector": {"a": "b"}, "ports": [{"port": 80}]}));
    let text = copy.workloads[0].1.to_string();
    for word in ["admin", "high", "n9", "hostPort", "localtime", "serviceAccountToken", "minor", "dump"] {
        assert!(!text.contains(word), "{word} in {text}");
    }
}

#[test]
fn ties_to_the_host_keep_a_copy_from_starting() {
    for spec in [
        json!({"hostNetwork": true}),
        json!({"runtimeClassName": "nvidia"}),
        json!({"volumes": [{"name": "v", "hostPath": {"path": "/var/run/docker.sock"}}]}),
        json!({"volumes": [{"name": "v", "csi": {"driver": "nas"}}]}),
    ] {
        assert_eq!(sealed(vec![web(spec.clone())]).obstacles.len(), 1, "{spec}");
    }
}

#[test]
fn journal_owns_only_its_uids_and_spares_a_running_drill() {
    let mut journal = Journal::manifest(NAME, "n1", Wall(0));
    journal["metadata"]["uid"] = "j".into();
    let owns = |journal: &Value, uid: &str, label: &str| {
        Journal(journal).has_created(&kinds::NAMESPACE, &json!({"metadata": {"uid": uid, "labels": {LABEL: label}}}))
    };
    assert!(owns(&journal, "a", "j") && !owns(&journal, "a", "k"));
    journal["data"]["namespace"] = "a".into();
    assert!(owns(&journal, "a", "j") && !owns(&journal, "b", "j"));
    let is_dead = |me, members: &[&str], seconds| Journal(&journal).is_abandoned(me, members, Wall::from_secs(seconds));
    assert!(!is_dead("n2", &["n1", "n2"], 120));
    assert!(is_dead("n1", &["n1"], 1) && is_dead("n2", &["n2"], 1) && is_dead("n2", &["n1", "n2"], 3_600));
}

#[test]
fn every_attempt_ends_a_turn_and_only_a_later_success_ends_a_failure() {
    let drill = |time, generation: &str, verdict| Drill {
        time: Wall(time),
        generation: generation.into(),
        verdict,
        reason: String::new(),
    };
    let (apps, mut record) = (["a", "b"].map(String::from), Record::default());
    record.add(&drill(1, "1", Verdict::Started));
    record.add(&drill(2, "3", Verdict::Failed));
    record.add(&drill(3, "2", Verdict::Checked));
    record.skip(Wall(5), "no room");
    assert_eq!((record.failure().is_some(), record.last_success), (true, Some(Wall(1))));
    let mut records = BTreeMap::from([("a".to_owned(), record)]);
    records.entry("b".into()).or_default().add(&drill(4, "3", Verdict::FilesOnly));
    assert_eq!((record::next(&apps, &records), records["b"].last_success), (Some(&apps[1]), None));
}
