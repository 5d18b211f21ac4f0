//! Volumes on nodes whose disk fails or fills up, whose Docker dies, or whose Node is deleted.

use std::time::Duration;

use serde_json::json;

use skein_object::{Key, kinds};
use skein_state::storage::chores::{self, VolumeAction};
use skein_state::storage::{Claim, VolumeBinding, PROMOTE, damage};
use skein_state::store::{Change, DeleteOptions};

use crate::stories::{ask, make, pass};
use crate::volumes::Story;
use crate::volumes::shelves::{DiskState, NODES};

fn pod() -> Key {
    Key::new(&kinds::POD, "default", "db-0")
}

fn claim() -> Key {
    Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "default", "data-db-0")
}

fn node(host: usize) -> Key {
    Key::cluster(&kinds::NODE, NODES[host])
}

impl Story {
    /// Creates a scenario whose volume is on `primary`, behind a Service. Also returns the host that the user talks to.
    fn with_primary(primary: usize, partition: &str) -> (Self, usize) {
        let (mut story, user) = (Self::new(partition), (primary + 1) % 3);
        let spec = json!({"selector": {"app": "db"}, "ports": [{"port": 80}]});
        make(&mut story.world, user, &Key::new(&kinds::SERVICE, "default", "db"), json!({"spec": spec}));
        if story.writers() != [primary] {
            let others = [user, (primary + 2) % 3];
            others.iter().for_each(|host| story.cordon(user, *host, true));
            story.delete(user, pod());
            story.pass(20, None);
            others.iter().for_each(|host| story.cordon(user, *host, false));
        }
        story.pass(3, None);
        assert_eq!((story.writers(), story.routed_by(primary)), (vec![primary], vec![NODES[primary].to_owned()]));
        (story, user)
    }

    fn cordon(&mut self, user: usize, host: usize, is_cordoned: bool) {
        self.edit(user, &node(host), &json!({"spec": {"unschedulable": is_cordoned.then_some(true)}}));
    }

    fn delete(&mut self, user: usize, key: Key) {
        ask(&mut self.world, user, Change::Delete { key, options: DeleteOptions::default() });
    }

    fn drain(&mut self, user: usize, host: usize) {
        self.cordon(user, host, true);
        self.delete(user, pod());
    }

    fn annotate(&mut self, user: usize, name: &str, value: &str) {
        self.edit(user, &claim(), &json!({"metadata": {"annotations": {name: value}}}));
    }

    /// Fails the single disk that holds a host's volumes, WAL and hard state.
    fn fail_disk(&mut self, host: usize) {
        self.volumes.disks[host] = DiskState::Failed;
        self.world.hosts[host].disk.saving_until = self.world.now + Duration::from_secs(86_400);
        self.world.fill_disk(host, true).expect("invariants hold");
    }

    /// Kills a host's Docker daemon. Its containers keep running.
    fn kill_docker(&mut self, host: usize) {
        let host = &mut self.world.hosts[host];
        host.docker_up = false;
        host.docker.stop_daemon(host.clock(self.world.now), true);
    }

    fn is_damaged(&self, user: usize, primary: usize) -> bool {
        let claim = Claim::named(&self.world.hosts[user].view, "default", &claim().name).expect("it exists");
        damage::reported(&claim, NODES[primary]).is_some()
    }

    /// Lists the nodes of the pods to which a host routes the Service.
    fn routed_by(&self, host: usize) -> Vec<String> {
        let backends =
            self.world.hosts[host].routes.listeners.values().filter(|it| it.service.starts_with("default/db:"));
        backends.flat_map(|it| it.endpoints.iter().filter_map(|endpoint| endpoint.node.clone())).collect()
    }

    /// Asserts that the pod runs on exactly one other node, and that no node routes to `former`.
    fn assert_left(&self, user: usize, former: usize) {
        assert!(matches!(self.writers()[..], [now] if now != former), "{:?} write", self.writers());
        assert!((0..3).all(|host| !self.routed_by(host).contains(&NODES[former].to_owned())));
        assert!(!self.is_damaged(user, former) && !self.is_damaged(user, self.writers()[0]));
    }
}

#[test]
fn promote_after_leaves_a_node_whose_disk_has_failed() {
    for (primary, partition) in [(0, "run"), (1, "hold"), (2, "run")] {
        let (mut story, user) = Story::with_primary(primary, partition);
        story.annotate(user, "skein.dev/when-lost", "promote-after=20s");
        story.pass(1, None);
        story.fail_disk(primary);
        story.pass(18, None);
        assert!(story.is_damaged(user, primary) && story.writers() == [primary], "home {primary}");
        story.overlap = if partition == "hold" { 0 } else { 4 };
        story.pass(45, None);
        story.assert_left(user, primary);
    }
}

#[test]
fn the_drain_of_a_node_whose_disk_has_failed_ends_and_the_volume_waits_for_the_word() {
    let (mut story, user) = Story::with_primary(1, "run");
    let old = story.world.hosts[user].view.get(&pod()).expect("it exists").uid;
    story.fail_disk(1);
    story.pass(10, None);
    story.drain(user, 1);
    story.pass(15, None);
    assert!(story.world.hosts[user].view.is_gone(old) && story.writers().is_empty());
    story.annotate(user, PROMOTE, "true");
    story.pass(15, None);
    story.assert_left(user, 1);
}

#[test]
#[ignore = "long: it takes 16 MB of records"]
fn long_a_node_that_has_dropped_records_still_stops_a_superseded_pod() {
    let (mut story, user) = Story::with_primary(1, "run");
    story.fail_disk(1);
    for number in 0..22 {
        let key = Key::new(&kinds::CONFIG_MAP, "default", format!("large-{number}"));
        make(&mut story.world, user, &key, json!({"data": {"text": "x".repeat(900_000)}}));
        story.pass(1, None);
    }
    assert!(story.world.hosts[1].node.as_ref().is_some_and(|node| node.unsaved_bytes() >= 16 << 20));
    story.overlap = 4;
    story.annotate(user, PROMOTE, "true");
    story.pass(15, None);
    story.assert_left(user, 1);
}

#[test]
fn a_full_log_beside_a_sound_volume_gives_up_no_write() {
    let (mut story, user) = Story::with_primary(1, "run");
    story.annotate(user, "skein.dev/when-lost", "promote-after=5s");
    story.world.fill_disk(1, true).expect("invariants hold");
    story.pass(40, None);
    assert!(story.writers() == [1] && story.volumes.has_all(1) && !story.is_damaged(user, 1));
}

#[test]
fn a_node_whose_docker_is_dead_is_promoted_away_from_only_by_hand() {
    for partition in ["run", "hold"] {
        let (mut story, user) = Story::with_primary(1, partition);
        story.annotate(user, "skein.dev/when-lost", "promote-after=5s");
        story.kill_docker(1);
        story.pass(3, None);
        assert!(story.is_damaged(user, 1));
        if partition == "run" {
            story.pass(20, None);
            assert_eq!(story.writers(), [1], "the pod still serves, and its writes are not synced");
        }
        story.annotate(user, PROMOTE, "true");
        story.pass(if partition == "hold" { 45 } else { 15 }, None);
        story.assert_left(user, 1);
    }
}

#[test]
fn the_drain_of_a_node_whose_docker_is_dead_loses_nothing() {
    let (mut story, user) = Story::with_primary(1, "run");
    story.kill_docker(1);
    story.drain(user, 1);
    story.pass(30, None);
    assert_eq!(story.writers(), [1], "Docker may yet come back and stop it gracefully");
    story.pass(30, None);
    story.assert_left(user, 1);
    assert!(story.volumes.has_all(story.writers()[0]));
}

#[test]
fn deleting_the_node_of_a_live_machine_gives_up_no_write() {
    // In the second case, the machine cannot recreate its Node while its WAL is full.
    for is_log_full in [false, true] {
        let (mut story, user) = Story::with_primary(1, "run");
        story.annotate(user, "skein.dev/when-lost", "promote-after=1s");
        story.world.fill_disk(1, is_log_full).expect("invariants hold");
        story.delete(user, node(1));
        story.pass(60, None);
        story.world.fill_disk(1, false).expect("invariants hold");
        story.pass(30, None);
        assert!(story.writers() == [1] && story.volumes.has_all(1) && story.volumes.set_aside == 0, "{is_log_full}");
    }
}

#[test]
fn deleting_the_node_of_a_dead_machine_ends_the_wait() {
    let (mut story, user) = Story::with_primary(1, "run");
    story.annotate(user, "skein.dev/when-lost", "promote-after=1h");
    story.world.isolate(1);
    story.pass(60, Some(1));
    story.delete(user, node(1));
    story.overlap = u32::MAX;
    story.pass(10, Some(1));
    assert_eq!(story.writers().len(), 2, "the pod runs on a second node");
}

#[test]
fn a_drain_passes_over_a_replica_whose_disk_is_full() {
    for (full, other) in [(0, 2), (2, 0)] {
        let (mut story, user) = Story::with_primary(1, "run");
        story.volumes.disks[full] = DiskState::Full;
        story.pass(4, None);
        story.drain(user, 1);
        story.pass(12, None);
        assert!(story.writers() == [other] && story.volumes.has_all(other), "full {full}");
    }
}

#[test]
fn a_move_that_fails_is_redirected_or_undone_by_uncordon() {
    for (uncordoned, seconds) in [(1, 10), (0, 25)] {
        let (mut story, user) = Story::with_primary(1, "run");
        story.cordon(user, 0, true);
        story.volumes.disks[2] = DiskState::Full;
        story.drain(user, 1);
        story.pass(10, None);
        assert!(story.writers().is_empty());
        story.cordon(user, uncordoned, false);
        story.pass(seconds, None);
        assert!(story.writers() == [uncordoned] && story.volumes.has_all(uncordoned), "uncordoned {uncordoned}");
    }
}

#[test]
fn a_node_whose_log_is_full_erases_a_deleted_volume_unless_it_is_retained() {
    for policy in ["Delete", "Retain"] {
        let (mut story, user) = Story::with_primary(1, "run");
        let volume = VolumeBinding::of_node(&story.world.hosts[user].view, NODES[1]).next().expect("it has one").volume;
        story.world.fill_disk(1, true).expect("invariants hold");
        let patch = json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
        story.edit(user, &Key::cluster(&kinds::PERSISTENT_VOLUME, &volume), &patch);
        story.delete(user, Key::new(&kinds::STATEFUL_SET, "default", "db"));
        story.delete(user, claim());
        pass(&mut story.world, 20);
        let volume_action = chores::next(&story.world.hosts[1].view, NODES[1], &volume, &story.volumes.held(1));
        assert_eq!((story.writers(), matches!(volume_action, Some(VolumeAction::Erase(..)))), (vec![], policy == "Delete"));
    }
}
