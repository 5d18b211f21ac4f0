//! The memory that objects take, and their compression.

use skein_base::ids::Uid;

use super::*;

/// Returns the anonymous resident memory of this process, in bytes.
fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let mut words = status.split_whitespace().skip_while(|word| *word != "RssAnon:");
    1024 * words.nth(1).unwrap().parse::<usize>().unwrap()
}

/// Creates a typical Deployment pod, bound and running: about 2 KB of JSON, a third of it status.
fn realistic_pod(rig: &mut Rig, i: usize) {
    let mut object = pod(&format!("web-5d4f8c7b9d-{i:06}"));
    let owner = Uid([7; 16]);
    object["metadata"]["generateName"] = "web-5d4f8c7b9d-".into();
    object["metadata"]["labels"] = json!({"app": "web", "pod-template-hash": "5d4f8c7b9d"});
    object["metadata"]["annotations"] = json!({"skein.dev/slot": i.to_string()});
    object["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "name": "web-5d4f8c7b9d", "uid": owner, "controller": true, "blockOwnerDeletion": true}]);
    object["spec"] = json!({
        "containers": [{
            "name": "web", "image": "registry.example/team/web:1.27.3", "imagePullPolicy": "IfNotPresent",
            "env": [{"name": "MODE", "value": "production"}, {"name": "LEVEL", "value": "info"}],
            "ports": [{"containerPort": 8080, "name": "http", "protocol": "TCP"}],
            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080, "scheme": "HTTP"}, "periodSeconds": 10,
                "timeoutSeconds": 1, "successThreshold": 1, "failureThreshold": 3},
            "resources": {"limits": {"memory": "128Mi"}, "requests": {"cpu": "100m", "memory": "64Mi"}},
            "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File"
        }],
        "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
        "securityContext": {}, "serviceAccountName": "default", "terminationGracePeriodSeconds": 30
    });
    let key = Key::of(&object).unwrap();
    rig.submit_as(Author::Client, create(object)).unwrap();
    rig.submit_as(Author::Leader, bind(&key, "n1")).unwrap();
    let at = "2026-11-23T07:25:30Z";
    let condition = |name: &str| json!({"type": name, "status": "True", "lastTransitionTime": at});
    let seen = json!({"phase": "Running", "podIP": "10.240.0.17", "hostIP": "192.168.1.17", "startTime": at,
        "conditions": [condition("Initialized"), condition("Ready"), condition("ContainersReady")],
        "containerStatuses": [{"name": "web", "ready": true, "started": true, "restartCount": 0,
            "image": "registry.example/team/web:1.27.3", "containerID": format!("docker://{i:064x}"),
            "state": {"running": {"startedAt": at}}}]});
    rig.submit_as(Author::Kubelet, status(&key, seen)).unwrap();
}

/// Creates pods, and drops the copies that the disk and the peers would get.
fn create_pods(rig: &mut Rig, numbers: std::ops::Range<usize>) {
    for i in numbers {
        realistic_pod(rig, i);
        if i % 20 == 19 {
            rig.store.take_news();
            let batch = rig.store.take_batch().unwrap();
            rig.store.persisted(batch.id);
        }
    }
}

/// Returns whether `test` has this process to itself. Otherwise runs it in another, where other tests do not count.
fn is_alone(test: &str) -> bool {
    const IS_ALONE: &str = "SKEIN_TEST_IS_ALONE";
    if std::env::var_os(IS_ALONE).is_some() {
        return true;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args([test, "--nocapture"]).env(IS_ALONE, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains(" 1 passed"));
    false
}

/// Returns a CRD of 70 kB that repeats itself. Each release differs in its schema.
fn definition(n: usize, release: usize) -> Value {
    let field = |at: usize| json!({"type": "string", "description": format!("Field {at} of {release}. ").repeat(200)});
    let properties: serde_json::Map<_, _> = (0..24).map(|at| (format!("f{at}"), field(at))).collect();
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("w{n}s.example.com")},
        "spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": format!("w{n}s"), "kind": format!("W{n}")},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}}]}})
}

/// Creates a CRD, and upgrades it until its history is compacted. Only the two stores keep anything of it.
fn upgrade_definition(rig: &mut Rig, peer: &mut Rig, n: usize) {
    rig.create(definition(n, 0));
    (1..5).for_each(|release| drop(rig.update(definition(n, release))));
    let due = rig.store.compaction_candidates(1)[0];
    assert!(rig.store.compact(rig.now, due));
    rig.flush();
    peer.merge_all_from(rig);
    for rig in [rig, peer] {
        rig.disk.clear();
        rig.store.take_news();
        rig.store.documents = crate::store::document::Cache::default();
    }
}

#[test]
fn a_crd_with_its_history_takes_less_memory_than_its_json() {
    if !is_alone("a_crd_with_its_history_takes_less_memory_than_its_json") {
        return;
    }
    let (mut rig, mut peer) = (Rig::new(1), Rig::bare(2));
    (0..4).for_each(|n| upgrade_definition(&mut rig, &mut peer, n));
    let before = resident();
    (4..28).for_each(|n| upgrade_definition(&mut rig, &mut peer, n));
    let (bytes, json) = (resident().saturating_sub(before) / 24 / 2, definition(0, 0).to_string().len());
    println!("{bytes} bytes a CRD of {json}");
    assert!(bytes < json);
}

#[test]
fn a_compacted_crd_is_edited_sent_and_reopened() {
    let (mut rig, mut peer, mut newcomer) = (Rig::new(1), Rig::bare(2), Rig::bare(3));
    upgrade_definition(&mut rig, &mut peer, 0);
    let check = |rig: &Rig, release: usize| {
        let wanted = definition(0, release);
        let entry = rig.entry(&Key::of(&wanted).unwrap());
        assert_eq!(entry.value()["spec"]["versions"], wanted["spec"]["versions"]);
        let (records, held) = (rig.store.packed_records(), rig.store.held());
        let indexed = held.ids(Range::ALL).filter_map(|id| held.get(id));
        let all = records.iter().chain(indexed).chain([&entry.json, &rig.store.objects[&entry.uid].working.intent]);
        assert!(all.filter(|bytes| bytes.len() > 10_000).all(is_compressed));
    };
    check(&rig, 4);
    check(&peer, 4);
    peer.update(definition(0, 5));
    rig.merge_all_from(&peer);
    rig.disk = rig.store.records().collect();
    rig.crash();
    super::epochs::send_missing(&rig, &mut newcomer);
    [&rig, &peer, &newcomer].into_iter().for_each(|rig| check(rig, 5));
}

#[test]
fn a_change_that_is_covered_and_uncovered_before_it_is_durable_is_indexed() {
    let (mut rig, mut rival) = (Rig::new(1), Rig::bare(2));
    let uid = rig.commit(create(definition(0, 0))).unwrap().entry.uid;
    let compact = |rig: &mut Rig| {
        let all = crate::store::epoch::CompactionCandidate::of(uid, &rig.store.objects[&uid]).unwrap();
        assert!(rig.store.compact(rig.now, all));
    };
    rival.merge_all_from(&rig);
    (0..2).for_each(|_| compact(&mut rival));
    rival.flush();
    rig.submit_as(Author::Client, update(definition(0, 1))).unwrap();
    compact(&mut rig);
    rig.merge_all_from(&rival);
    assert_eq!(rig.store.objects[&uid].changes.len(), 1);
    rig.check_index();
}

#[test]
fn a_running_pod_takes_little_memory() {
    if !is_alone("a_running_pod_takes_little_memory") {
        return;
    }
    // The first pods also fill the caches and the watch history.
    let mut rig = Rig::new(1);
    create_pods(&mut rig, 0..600);
    let before = resident();
    create_pods(&mut rig, 600..2_600);
    let bytes = (resident() - before) / 2_000;
    println!("{bytes} bytes a pod");
    assert!(bytes < 3_500);
}

#[test]
fn compressed_objects_are_edited_sent_and_reopened() {
    let (mut rig, mut peer) = (Rig::new(1), Rig::bare(2));
    let object = |name: &str, n: usize| config_map(name, json!({"text": n.to_string().repeat(2_000)}));
    for name in ["a", "b"] {
        rig.create(object(name, 0));
    }
    let key = Key::of(&object("b", 0)).unwrap();
    for n in 1..6 {
        // Loading a document again needs its records.
        rig.store.documents = crate::store::document::Cache::default();
        let change = Change::Update { key: key.clone(), object: object("b", n), when: Precondition::default() };
        rig.submit_as(Author::Client, change).unwrap();
        rig.flush();
    }
    let check = |rig: &Rig| {
        let entry = rig.entry(&key);
        assert_eq!(entry.value()["data"], object("b", 5)["data"]);
        let stored = &rig.store.objects[&entry.uid];
        [&entry.json, &stored.working.intent, &stored.changes[5].record].map(is_compressed)
    };
    assert_eq!(check(&rig), [true; 3]);
    for record in rig.store.records_of(&rig.store.record_ids().into_iter().collect()) {
        assert!(rig.disk.contains(&record.to_vec()));
    }
    peer.merge_all_from(&rig);
    assert!(check(&peer)[2]);
    rig.disk = rig.store.records().collect();
    rig.crash();
    assert!(check(&rig)[2]);
}

#[test]
fn compressed_registers_are_replaced_sent_and_reopened() {
    let (mut rig, mut peer) = (Rig::new(1), Rig::bare(2));
    let key = Key::of(&pod("p")).unwrap();
    rig.create(pod("p"));
    rig.submit_as(Author::Leader, bind(&key, "n1")).unwrap();
    let text = |n: usize| json!(n.to_string().repeat(2_000));
    let check = |rig: &Rig, n: usize| {
        let entry = rig.entry(&key);
        assert_eq!(["reason", "message"].map(|field| entry.value()["status"][field].take()), [text(n), text(n)]);
        assert_eq!(rig.store.held().sum(), rig.store.record_ids().iter().collect());
        let stored = &rig.store.objects[&entry.uid];
        [stored.working.registers.get(&parts::Slot::Status), parts::observation(stored)].map(|register| {
            let record = register.unwrap().record().unwrap();
            is_compressed(record) && is_compressed(rig.store.held().get(&RecordId::of(&record.get())).unwrap())
        })
    };
    for n in 0..6 {
        rig.submit_as(Author::Leader, status(&key, json!({"reason": text(n)}))).unwrap();
        rig.submit_as(Author::Kubelet, status(&key, json!({"message": text(n)}))).unwrap();
        // Every other value is replaced before it is durable.
        if n % 2 == 1 {
            rig.flush();
            peer.merge_all_from(&rig);
            check(&peer, n);
        }
    }
    assert_eq!([check(&rig, 5), check(&peer, 5)], [[true; 2]; 2]);
    rig.crash();
    assert_eq!(check(&rig, 5), [true; 2]);
}

fn is_compressed(bytes: &Packed) -> bool {
    !bytes.ptr_eq(&bytes.shared())
}

#[test]
fn a_secret_is_never_a_dictionary() {
    let (mut packer, bytes) = (parts::ObjectPacker::default(), std::sync::Arc::<[u8]>::from([0; 1_000]));
    for (kind, references) in [(&kinds::SECRET, 1), (&kinds::CONFIG_MAP, 2)] {
        packer.pack(kind, parts::Form::Served, &mut Packed::from(&bytes));
        assert_eq!(std::sync::Arc::strong_count(&bytes), references);
    }
}

#[test]
fn an_update_changes_no_field_that_looks_like_the_resource_version() {
    let mut rig = Rig::new(1);
    let key = Key::of(&config_map("a", json!({}))).unwrap();
    rig.create(config_map("a", json!({"k": "v"})));
    for name in ["other", "resourceVersion"] {
        let mut object = config_map("a", json!({"k": "v"}));
        let labels = json!({name: rig.entry(&key).revision.to_string()});
        object["metadata"]["labels"] = labels.clone();
        let change = Change::Update { key: key.clone(), object, when: Precondition::default() };
        rig.submit_as(Author::Client, change).unwrap();
        rig.flush();
        let entry = rig.entry(&key);
        assert_eq!(entry.value()["metadata"]["labels"], labels);
        assert_eq!(entry.json, state::entry_of(&key, entry.revision, entry.value()).json);
    }
}
