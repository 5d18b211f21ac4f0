//! Removal of members that are drained, dead or compromised.

use skein_auth::trust::ring::PrivateKeyPem;
use skein_node::CaRotation;

use crate::guard::*;

pub(super) fn remove(host: usize, is_lost: bool) -> Order {
    let text = |text: &str| text.to_owned();
    let next = CaRotation {
        replaces: text("first"),
        certificate: text("next"),
        key: PrivateKeyPem(text("key")),
        cross_signed: text(""),
    };
    Order::Remove { node: format!("n{}", host + 1), lost: is_lost.then_some(next) }
}

#[test]
fn removed_voter_leaves_configuration_and_mesh() {
    let mut world = world(1);
    assert!(order(&mut world, 1, &remove(0, false)).unwrap_err().contains("kubectl drain n1"));
    assert!(order(&mut world, 1, &remove(8, false)).unwrap_err().contains("has no node \"n9\""));
    world.lose_power(0).expect("invariants hold");
    world.keep_down(0);
    pass(&mut world, 10);
    assert!(order(&mut world, 1, &remove(2, false)).unwrap_err().contains("bring back or remove n1 first"));
    order(&mut world, 1, &remove(0, false)).unwrap();
    pass(&mut world, 20);
    for host in &world.hosts[1..] {
        assert!(host.view.get(&Key::cluster(&kinds::NODE, "n1")).is_none());
        assert!(
            !host.peers.contains(&world.hosts[0].id())
                && !host.disk.ballot.voters.members.contains(&world.hosts[0].id())
        );
    }
    assert_eq!(node(&world, 1).trust_state().summary.key_ids.len(), 1, "no key is kept for the removed node");
    let last = 3 - leader(&world);
    order(&mut world, last, &remove(3 - last, false)).unwrap();
    assert!(order(&mut world, last, &remove(last, false)).unwrap_err().contains("the last that can vote"));
    assert_eq!(secret_value(&world, last, "other").as_deref(), Some(SECRET_VALUE));
}

#[test]
fn lost_nodes_writes_in_minority_are_displaced() {
    let mut world = world(2);
    let (lost, planted) = (2, Key::new(&kinds::CONFIG_MAP, "default", "planted"));
    let honest = Key::new(&kinds::CONFIG_MAP, "default", "honest");
    create_object(&mut world, lost, &honest, json!({}));
    pass(&mut world, 5);
    world
        .network
        .partition([0, 1].into_iter().flat_map(|a| [2, 3].into_iter().flat_map(move |b| [(a, b), (b, a)])).collect());
    pass(&mut world, 10);
    let report = order(&mut world, 0, &remove(lost, true)).unwrap();
    assert!(report.ends_with("  default/mine\n  default/other"), "{report}");
    create_object(&mut world, lost, &planted, json!({}));
    pass(&mut world, 5);
    assert!(world.hosts[WORKER].view.get(&planted).is_some());
    world.heal();
    pass(&mut world, 60);
    create_object(&mut world, 0, &secret("new"), json!({"data": {"word": SECRET_VALUE}}));
    pass(&mut world, 5);
    for host in [0, 1, WORKER] {
        let view = &world.hosts[host].view;
        assert!(view.get(&planted).is_none() && view.get(&honest).is_some(), "host {host}");
    }
    let (_, stolen) = skein_node::keys_in(&world.hosts[lost].disk.registers, &world.hosts[lost].key);
    let current = node(&world, 0).trust_state().summary.current.clone();
    assert!(!stolen.cluster.is_empty() && stolen.cluster.iter().all(|key| Some(key.id()) != current));
    assert_eq!(secret_value(&world, WORKER, "mine").as_deref(), Some(SECRET_VALUE));
}

#[test]
fn mutual_removal_across_partition_is_won_by_majority() {
    let mut world = world(3);
    world.isolate(1);
    pass(&mut world, 10);
    assert!(order(&mut world, 1, &remove(2, true)).unwrap_err().contains("hears no leader"));
    order(&mut world, 2, &remove(1, true)).unwrap();
    world.heal();
    pass(&mut world, 30);
    let trust_state = node(&world, 0).trust_state();
    assert_eq!([1, 2].map(|host| trust_state.members.get(&world.hosts[host].id()).is_some()), [false, true]);
}
