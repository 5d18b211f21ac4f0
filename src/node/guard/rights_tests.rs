//! Tests of what a worker may have written.

use super::*;
use crate::ids::{Revision, Uid};
use crate::storage::Sort;

#[test]
fn a_worker_hands_over_a_volume_but_adds_no_owner_to_its_binding() {
    let asked = Deed { to: Some("n1".into()), ..Deed::new("data", Sort::Local, None, "n4") };
    let Change::Create { key, mut object } = asked.write() else { panic!("it is new") };
    object["metadata"]["uid"] = json!(Uid([1; 16]));
    let mut view = Snapshot::default();
    view.show(&key, Some(Entry::of(key.clone(), Revision(1), &object).into()), Revision(1));
    let Change::Update { mut object, .. } = Deed::of(&view, "data").unwrap().give("n1") else { panic!("it exists") };
    assert!(may_write_lease(&view, "n4", &key, &object));
    object["metadata"]["ownerReferences"] = json!([{"uid": Uid([2; 16]), "blockOwnerDeletion": true}]);
    assert!(!may_write_lease(&view, "n4", &key, &object));
}
