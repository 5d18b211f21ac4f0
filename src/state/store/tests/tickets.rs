//! Every ticket is answered, whatever happens to its object in the meantime.

use super::merge::pair;
use super::*;

fn ticket(receipt: Receipt) -> Ticket {
    let Receipt::Pending(ticket) = receipt else { panic!("{receipt:?}") };
    ticket
}

fn with_finalizers(finalizers: &[&str], data: &str) -> Value {
    let mut object = config_map("x", json!({"k": data}));
    object["metadata"]["finalizers"] = json!(finalizers);
    object
}

/// Flushes and returns the responses for `tickets`, in the same order.
fn answers(rig: &mut Rig, tickets: &[Ticket]) -> Vec<Committed> {
    let given = rig.flush();
    let find = |ticket: &Ticket| given.iter().find(|(t, _)| t == ticket).expect("every ticket is answered").1.clone();
    tickets.iter().map(find).collect()
}

#[test]
fn write_to_object_deleted_by_peer_is_answered() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "1"})));
    b.merge_all_from(&a);
    a.commit(delete(&map_key("x"))).unwrap();
    let change = ticket(b.submit_as(Author::Client, update(config_map("x", json!({"k": "2"})))).unwrap());
    let no_op = ticket(b.submit_as(Author::Client, update(config_map("x", json!({"k": "2"})))).unwrap());
    for record in a.disk.clone() {
        b.merge(&record).unwrap();
    }
    let given = answers(&mut b, &[change, no_op]);
    assert!(given.iter().all(|committed| committed.entry.value()["data"]["k"] == "2"));
    assert_eq!(b.get(&map_key("x")), None);
}

#[test]
fn create_hidden_by_older_object_is_answered() {
    let (mut a, mut b) = pair();
    a.create(config_map("x", json!({"k": "old"})));
    b.wait(Duration::from_secs(1));
    let created = ticket(b.submit_as(Author::Client, create(config_map("x", json!({"k": "new"})))).unwrap());
    let no_op = ticket(b.submit_as(Author::Client, update(config_map("x", json!({"k": "new"})))).unwrap());
    for record in a.disk.clone() {
        b.merge(&record).unwrap();
    }
    let given = answers(&mut b, &[created, no_op]);
    assert!(given.iter().all(|committed| committed.entry.value()["data"]["k"] == "new" && !committed.removed));
    assert_eq!(b.get(&map_key("x")).unwrap()["data"]["k"], "old");
}

#[test]
fn write_to_object_deleted_after_merge_is_answered() {
    let (mut a, mut b) = pair();
    a.create(with_finalizers(&["x/a", "x/b"], "1"));
    a.commit(delete(&map_key("x"))).unwrap();
    b.merge_all_from(&a);
    a.update(with_finalizers(&["x/b"], "1"));
    let change = ticket(b.submit_as(Author::Client, update(with_finalizers(&["x/a"], "2"))).unwrap());
    for record in a.disk.clone() {
        b.merge(&record).unwrap();
    }
    assert_eq!(answers(&mut b, &[change])[0].entry.value()["data"]["k"], "2");
    b.store.resolve_conflicts(b.now, Term(1));
    b.flush();
    assert_eq!(b.get(&map_key("x")), None);
}

#[test]
fn write_to_removed_object_is_answered_as_removed() {
    let mut rig = Rig::new(1);
    let created = ticket(rig.submit_as(Author::Client, create(config_map("x", json!({"k": "1"})))).unwrap());
    let no_op = ticket(rig.submit_as(Author::Client, update(config_map("x", json!({"k": "1"})))).unwrap());
    // Simulate removal before the object was ever published.
    let uid = rig.store.holder(&map_key("x")).unwrap().0;
    rig.store.objects.remove(&uid);
    let given = answers(&mut rig, &[created, no_op]);
    assert!(given.iter().all(|committed| committed.removed && committed.entry.value()["data"]["k"] == "1"));
}

#[test]
fn bind_and_status_of_deleted_pod_are_answered() {
    let (mut a, mut b) = pair();
    a.create(pod("p"));
    b.merge_all_from(&a);
    a.commit(remove(&pod_key("p"))).unwrap();
    let bound = ticket(b.submit_as(Author::Leader, bind(&pod_key("p"), "n1")).unwrap());
    let client_status = ticket(b.submit_as(Author::Client, status(&pod_key("p"), json!({"message": "hm"}))).unwrap());
    b.submit_as(Author::Kubelet, status(&pod_key("p"), json!({"phase": "Running"}))).unwrap();
    for record in a.disk.clone() {
        b.merge(&record).unwrap();
    }
    let given = answers(&mut b, &[bound, client_status]);
    assert_eq!(given[0].entry.value()["spec"]["nodeName"], "n1");
    assert_eq!(given[1].entry.value()["status"]["message"], "hm");
}
