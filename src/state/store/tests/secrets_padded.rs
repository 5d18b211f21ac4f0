//! Padded and salted values, and encrypted annotations.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

const KAPP: &str = "kapp.k14s.io/original";

fn give_padding(rig: &mut Rig, cluster_keys: &[EncryptionKey]) {
    rig.store.set_keys(rig.now, SecretKeys { pads: true, ..keys(cluster_keys) });
}

fn rig(pads: bool) -> Rig {
    let mut rig = Rig::new(1);
    rig.store.set_keys(rig.now, SecretKeys { pads, ..keys(&[FIRST]) });
    rig
}

fn annotated(name: &str, annotations: Value) -> Value {
    let mut object = secret(name, &json!({"word": "YQ=="}));
    object["metadata"]["annotations"] = annotations;
    object
}

/// Returns the ciphertext of a Secret's `word`.
fn stored(rig: &Rig, name: &str) -> String {
    let intent = rig.store.objects[&rig.entry(&key(name)).uid].working.intent();
    intent["data"]["word"].as_str().unwrap().to_owned()
}

fn is_in_clear(rig: &Rig) -> bool {
    live(rig).iter().any(|raw| raw.windows(WORD.len()).any(|window| window == WORD.as_bytes()))
}

#[test]
fn padding_hides_similar_lengths_and_round_trips() {
    for pads in [false, true] {
        let mut rig = rig(pads);
        let mut length_of = |bytes: usize, fill: u8| {
            let (name, word) = (format!("s{bytes}-{fill}"), STANDARD.encode(vec![fill; bytes]));
            assert_eq!(rig.create(secret(&name, &json!({"word": word})))["data"]["word"], word);
            stored(&rig, &name).len()
        };
        let short = [length_of(0, 0), length_of(8, 0), length_of(20, 0x80), length_of(63, 1)];
        assert_eq!(short.iter().all(|length| *length == short[0]), pads);
        assert_eq!(length_of(10_000, 0) == length_of(10_100, 0x80), pads);
    }
}

#[test]
fn salt_hides_return_to_earlier_value() {
    for pads in [false, true] {
        let (mut rig, word) = (rig(pads), json!({"word": WORD}));
        rig.create(secret("db", &word));
        let mut seen = BTreeSet::from([stored(&rig, "db")]);
        for between in [json!({"word": "YQ=="}), json!({"word": "YQ=="}), json!({}), json!({})] {
            rig.update(secret("db", &between));
            rig.update(secret("db", &word));
            seen.insert(stored(&rig, "db"));
        }
        rig.commit(delete(&key("db"))).unwrap();
        rig.wait(Duration::from_millis(1));
        rig.create(secret("db", &word));
        seen.insert(stored(&rig, "db"));
        assert_eq!(seen.len(), if pads { 6 } else { 1 });
    }
}

#[test]
fn the_same_edit_on_two_sides_gives_the_same_bytes() {
    let (mut a, mut b) = pair();
    give_padding(&mut a, &[FIRST]);
    give_padding(&mut b, &[FIRST]);
    a.create(secret("db", &json!({"word": "YQ=="})));
    b.merge_all_from(&a);
    b.wait(Duration::from_secs(1));
    a.update(secret("db", &json!({"word": WORD})));
    b.update(secret("db", &json!({"word": WORD})));
    assert_eq!(stored(&a, "db"), stored(&b, "db"));
}

#[test]
fn an_edit_does_not_undo_another_that_waits_for_the_disk() {
    let mut rig = rig(true);
    rig.create(secret("db", &json!({"word": "YQ==", "user": "YQ=="})));
    rig.submit_as(Author::Client, update(secret("db", &json!({"word": WORD, "user": "YQ=="})))).unwrap();
    rig.update(secret("db", &json!({"word": "YQ==", "user": "Yg=="})));
    assert_eq!(rig.get(&key("db")).unwrap()["data"], json!({"word": WORD, "user": "Yg=="}));
}

#[test]
fn annotations_are_encrypted_with_their_history_and_stay_so() {
    let mut rig = rig(false);
    let annotations = json!({KAPP: WORD, "looks-encrypted": "sealed:0123456789abcdef:AAAA", "empty": ""});
    rig.create(annotated("db", annotations.clone()));
    assert!(is_in_clear(&rig));
    give_padding(&mut rig, &[FIRST]);
    maintain(&mut rig);
    assert!(!is_in_clear(&rig));
    assert_eq!(rig.get(&key("db")).unwrap()["metadata"]["annotations"], annotations);

    give_keys(&mut rig, &[FIRST, SECOND]);
    rig.update(annotated("db", json!({KAPP: format!("{WORD} again")})));
    maintain(&mut rig);
    assert!(!is_in_clear(&rig), "a node that does not know the level yet keeps them encrypted");
    assert_eq!(read_word(&live(&rig), keys(&[SECOND]), "db").unwrap(), "YQ==");
}

#[test]
fn a_secret_that_would_be_too_large_with_encrypted_annotations_does_not_hold_up_a_rotation() {
    let mut rig = rig(false);
    let mut object = annotated("big", (0..12_000).map(|n| (format!("a{n}"), json!("----"))).collect());
    object["data"]["blob"] = STANDARD.encode(vec![1; 950_000]).into();
    rig.create(object);
    give_padding(&mut rig, &[FIRST, SECOND]);
    assert_eq!(rig.store.secret_task(rig.entry(&key("big")).uid), Some(crate::store::SecretTask::WrapKeys));
    maintain(&mut rig);
    assert_eq!(read_word(&live(&rig), keys(&[SECOND]), "big").unwrap(), "YQ==");
}
