//! Compares the predictions of `what-if` about a replicated volume with what then happens.

use serde_json::json;

use skein_object::{Key, kinds};
use skein_state::store::{Change, DeleteOptions};

use crate::scenarios::submit_change;
use crate::what_if::{causes, predict};

use super::{NODES, Scenario};

fn claim() -> Key {
    Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "default", "data-db-0")
}

#[test]
fn a_drain_moves_the_volume_as_predicted() {
    let mut scenario = Scenario::new("run");
    let primary = scenario.writers()[0];
    let prediction = predict(&scenario.world, 0, &json!({"drain": [NODES[primary]]}));
    assert_eq!(causes(&prediction), ["QuorumKept", "VolumeMoves data-db-0"]);
    assert_eq!(prediction.summary, format!("Draining {} would work: 1 pod would move.", NODES[primary]));

    scenario.edit(0, &Key::cluster(&kinds::NODE, NODES[primary]), &json!({"spec": {"unschedulable": true}}));
    scenario.pass(1, None);
    let pod = Key::new(&kinds::POD, "default", "db-0");
    submit_change(&mut scenario.world, 0, Change::Delete { key: pod, options: DeleteOptions::default() });
    scenario.pass(20, None);
    assert!(matches!(scenario.writers()[..], [writer] if writer != primary));
}

#[test]
fn a_lost_volume_is_promoted_only_as_predicted() {
    for promotes in [false, true] {
        let mut scenario = Scenario::new("hold");
        if promotes {
            scenario.edit(
                0,
                &claim(),
                &json!({"metadata": {"annotations": {"skein.dev/when-lost": "promote-after=20s"}}}),
            );
            scenario.pass(2, None);
        }
        let primary = scenario.writers()[0];
        let prediction = predict(&scenario.world, 0, &json!({"lose": [NODES[primary]]}));
        let expected: &[&str] = match promotes {
            true => &["QuorumKept", "VolumeFailsOver data-db-0"],
            false => &["QuorumKept", "Unschedulable db", "VolumeNeedsPromotion data-db-0"],
        };
        assert_eq!(causes(&prediction), expected);
        let everything = predict(&scenario.world, 0, &json!({"lose": NODES}));
        assert!(causes(&everything).contains(&"VolumeWithoutReplica data-db-0".into()));

        scenario.world.isolate(primary);
        scenario.pass(60, Some(primary));
        assert_eq!(scenario.writers().len(), usize::from(promotes));
    }
}
