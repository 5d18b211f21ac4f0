use serde_json::json;

use super::*;

fn lease(name: &str) -> Value {
    json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": name, "namespace": "shop", "uid": Uid([7; 16])}, "spec": {"holderIdentity": "a"}})
}

fn write(expected: Option<u64>, version: u64) -> LeaseWrite {
    LeaseWrite {
        register: "lease/shop/a".into(),
        expected: expected.map(|number| Version { uid: Uid([7; 16]), number }),
        record: Some(Record::new(&lease("a"), version, Some(Uid([3; 16]))).to_bytes()),
    }
}

#[test]
fn record_round_trips() {
    let bytes = Record::new(&lease("a"), 9, Some(Uid([3; 16]))).to_bytes();
    let (record, object) = Record::read(&bytes).expect("a record");
    assert_eq!((object, record.version, record.namespace_uid()), (lease("a"), 9, Some(Uid([3; 16]))));
    assert_eq!(version_of(&bytes), Some(Version { uid: Uid([7; 16]), number: 9 }));
    assert_eq!(version_of(b""), None);
}

#[test]
fn requests_and_responses_round_trip() {
    for request in [write(None, 1), write(Some(4), 5), LeaseWrite { record: None, ..write(Some(4), 5) }] {
        assert_eq!(decode_request(&encode_request(8, &request)).expect("the request decodes"), (8, request));
    }
    let stamp = Stamp { term: Term(3), seq: 4 };
    let refusals = [Refusal::Stale, Refusal::NotLeader, Refusal::RegistersFull, Refusal::Unknown, Refusal::Malformed];
    let explained = [Refusal::OverBudget("a".into()), Refusal::TryLater("b".into())];
    for answer in refusals.into_iter().chain(explained).map(Err).chain([Ok(stamp)]) {
        assert_eq!(decode_response(&encode_response(8, &answer)).expect("the response decodes"), (8, answer));
    }
}

#[test]
fn a_peer_cannot_skip_a_version_take_another_name_or_grow_without_bound() {
    assert!(write(None, 1).is_valid() && write(Some(4), 5).is_valid());
    assert!(!write(None, 2).is_valid() && !write(Some(4), 4).is_valid() && !write(Some(u64::MAX), 1).is_valid());
    assert!(!LeaseWrite { register: "member/x".into(), ..write(None, 1) }.is_valid());
    assert!(!LeaseWrite { register: "lease/shop/b".into(), ..write(None, 1) }.is_valid());
    assert!(!LeaseWrite { record: Some(vec![0; MAX_LEASE_BYTES + 1_000]), ..write(None, 1) }.is_valid());
    assert!(!LeaseWrite { record: Some(Vec::new()), ..write(None, 1) }.is_valid());
    let other = Some(Version { uid: Uid([8; 16]), number: 4 });
    assert!(!LeaseWrite { expected: other, ..write(Some(4), 5) }.is_valid());
    assert!(LeaseWrite { record: None, ..write(Some(4), 5) }.is_valid());
    assert!(!LeaseWrite { record: None, ..write(None, 1) }.is_valid(), "deleting an absent Lease is invalid");
}

#[test]
fn every_name_has_a_register_of_its_own() {
    let key = |name: &str| Key::new(&kinds::LEASE, "n".repeat(63), name);
    let (long, longer) = ("a".repeat(253), format!("{}b", "a".repeat(252)));
    assert_ne!(register_of(&key(&long)), register_of(&key(&longer)));
    assert!([long.as_str(), &longer, "x"].iter().all(|name| register_of(&key(name)).len() <= MAX_KEY));
}
