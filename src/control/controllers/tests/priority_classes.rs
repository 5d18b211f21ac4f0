//! Tests of the built-in PriorityClasses.

use skein_object::Key;
use skein_object::kinds::PRIORITY_CLASS;
use skein_state::store::Propagation;

use super::cluster::Cluster;

#[test]
fn built_in_classes_exist_and_are_recreated() {
    let mut c = Cluster::new(1);
    for (name, value) in [("system-cluster-critical", 2_000_000_000_i64), ("system-node-critical", 2_000_001_000)] {
        let key = Key::cluster(&PRIORITY_CLASS, name);
        assert_eq!(c.value(&key)["value"], value);
        c.delete(&key, Propagation::Background);
        c.settle();
        assert_eq!(c.value(&key)["preemptionPolicy"], "PreemptLowerPriority");
    }
}
