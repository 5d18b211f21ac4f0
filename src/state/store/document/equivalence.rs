//! Tests that `linear` and `encode` agree with Automerge, on honest and on hostile changes.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};

use skein_base::ids::NodeId;

use crate::store::fuzzing::{body_of, chunk_of};

use super::chunk::{Actor, Chunk, scanned};
use super::encode::encode;
use super::lazy::Document;
use super::leaves::{Delta, Leaf};
use super::live::{Loaded, MAX_LEAVES, MAX_MERGED_BYTES};
use super::scan::{Put, Scanned};

fn actor(n: u8) -> Actor {
    Actor::new(NodeId([n; 32]), 1)
}

fn leaf() -> impl Strategy<Value = Leaf> {
    prop_oneof![
        Just(Leaf::Null),
        any::<bool>().prop_map(Leaf::Bool),
        (any::<i64>(), 0..64).prop_map(|(n, shift)| Leaf::Int(n >> shift)),
        (any::<u64>(), 0..64).prop_map(|(n, shift)| Leaf::Uint(n >> shift)),
        select(vec![0.0, -0.0, 1.0, 5e-324, f64::MAX]).prop_map(Leaf::Float),
        (select(vec!["", "a", "\0é💧"]), 0..40_usize).prop_map(|(text, n)| Leaf::Text(text.repeat(n))),
        vec(any::<u8>(), 0..3).prop_map(Leaf::Json),
    ]
}

/// Edits by several actors, with operations in any order. Many are empty.
fn edits() -> impl Strategy<Value = Vec<(u8, Delta)>> {
    let delta = |keys: usize| {
        let key = (0..keys).prop_map(|n| format!("{}{n}", ["/", "\0", "\u{ffff}", "💧"][n % 4]));
        btree_map(key, proptest::option::weighted(0.7, leaf()), 0..keys / 2).prop_map(Delta::from_iter)
    };
    vec((0..4_u8, prop_oneof![4 => delta(4), 8 => delta(12), 1 => delta(300)].prop_shuffle()), 1..10)
}

/// Offers `bytes` to the fast path. Automerge must accept whatever that accepts, with the same result. Returns whether
/// the change was appended.
fn offer(linear: &mut Document, loaded: &mut Loaded, bytes: &[u8]) -> bool {
    let Ok(chunk) = Chunk::read(bytes) else { return false };
    let parsed = automerge::Change::try_from(bytes).unwrap();
    assert_eq!((chunk.hash(), chunk.number()), (parsed.hash().0, (parsed.actor_id().to_bytes(), parsed.seq())));
    assert!(chunk.parents().eq(parsed.deps().iter().map(|hash| hash.0)));
    let is_appended = linear.try_append(&chunk);
    if is_appended {
        *loaded = loaded.merged(chunk).unwrap();
        assert!(!loaded.is_forked() && loaded.conflicts().is_empty());
    }
    assert_eq!(linear.leaves(), loaded.leaves());
    is_appended
}

/// Breaks one rule in a change that stays well-formed.
fn forge(change: &mut Scanned<'_>, rule: u8, at: Index) {
    const NAN: [u8; 8] = f64::NAN.to_le_bytes();
    const VALUES: [Put<'_>; 5] = [(5, &NAN), (3, &[0x80, 0]), (4, &[0xff, 0x7f]), (4, &[1]), (0, &[])];
    let op = at.index(change.ops.len().max(1));
    match (rule, change.ops.get_mut(op)) {
        (0, _) => change.seq += 1,
        (1, _) => change.start_op += 1,
        (2, _) => change.parents.reverse(),
        (3, _) => change.parents.truncate(at.index(2)),
        (4, _) => change.actors.push(&[7; 16]),
        (5, _) => change.actors.reverse(),
        (6, _) => change.actors[0] = &[],
        (7, Some(op)) => op.preds.clear(),
        (8, Some(op)) => op.preds.push((1, 0)),
        (9, Some(op)) => op.preds = vec![(*at.get(&[0, 1, 2, 1 << 32, 1 << 62]), 0)],
        (10, Some(op)) => op.put = None,
        (11, Some(op)) => op.key = "",
        (_, Some(op)) => op.put = Some(*at.get(&VALUES)),
        (_, None) => {}
    }
}

proptest! {
    #[test]
    fn linear_history_has_automerges_bytes_and_leaves(edits in edits()) {
        let (mut author, mut reference) = (Document::default(), Document::Loaded(Box::default()));
        let (mut peer, mut loaded) = (Document::default(), Loaded::default());
        for (n, delta) in edits {
            let written = author.write_once(&actor(n), delta.clone());
            prop_assert_eq!(&written, &reference.write_once(&actor(n), delta));
            prop_assert!(offer(&mut peer, &mut loaded, &written.chunk));
            prop_assert!(!offer(&mut peer, &mut loaded, &written.chunk));
            prop_assert_eq!(author.leaves(), loaded.leaves());
        }
        prop_assert!(matches!(author, Document::Linear(_)));
        prop_assert_eq!(author.load().leaves(), loaded.leaves());
        prop_assert_eq!(author.write_empty(&actor(0)), reference.write_empty(&actor(0)));
    }

    #[test]
    fn automerge_accepts_every_mutation_that_is_appended(edits in edits(), flips in vec(any::<(Index, u8)>(), 16)) {
        let (mut author, mut peer, mut last) = (Document::default(), Document::default(), Vec::new());
        for (n, delta) in edits {
            peer = author.clone();
            last = author.write_once(&actor(n), delta).chunk;
        }
        let loaded = peer.loaded().into_owned();
        for (rule, (at, bit)) in (0..).zip(flips) {
            let mut body = body_of(&last).to_vec();
            *at.get_mut(&mut body) ^= 1 << (bit % 8);
            let mut forged = scanned(&last).unwrap();
            forge(&mut forged, rule, at);
            for bytes in [chunk_of(&body), encode(&forged).0] {
                offer(&mut peer.clone(), &mut loaded.clone(), &bytes);
            }
        }
    }
}

#[test]
fn change_beyond_the_limits_of_a_merge_is_not_appended() {
    for (count, leaf) in [(MAX_LEAVES, Leaf::Null), (1, Leaf::Json(vec![0; MAX_MERGED_BYTES / 4]))] {
        let (mut author, mut peer, mut loaded) = (Document::default(), Document::default(), Loaded::default());
        let appended = [0, 1, 2, 3].map(|round| {
            let delta = (0..count).map(|n| (format!("/{round}/{n}"), Some(leaf.clone()))).collect();
            offer(&mut peer, &mut loaded, &author.write_once(&actor(0), delta).chunk)
        });
        assert_eq!(appended, [true, true, true, false]);
    }
}
