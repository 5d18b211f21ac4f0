//! Secrets are encrypted in records, readable with their key, and unreadable once it is destroyed.

use skein_base::crypto::EncryptionKey;

use super::merge::{exchange, pair};
use super::*;

#[path = "secrets_padded.rs"]
mod padded;

const FIRST: EncryptionKey = EncryptionKey([1; 32]);
const SECOND: EncryptionKey = EncryptionKey([2; 32]);
const WORD: &str = "Y2FuYXJ5LWNhbmFyeQ==";

fn key(name: &str) -> Key {
    Key::new(&kinds::SECRET, "shop", name)
}

fn secret(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "shop"}, "type": "Opaque", "data": data})
}

fn keys(cluster_keys: &[EncryptionKey]) -> SecretKeys {
    SecretKeys {
        cluster: cluster_keys.to_vec(),
        current: cluster_keys.last().map(EncryptionKey::id),
        ..SecretKeys::default()
    }
}

fn give_keys(rig: &mut Rig, cluster_keys: &[EncryptionKey]) {
    rig.store.set_keys(rig.now, keys(cluster_keys));
}

/// Runs the leader's maintenance until no Secret needs any.
fn maintain(rig: &mut Rig) {
    for uid in rig.store.secrets() {
        for _ in 0..10 {
            rig.store.maintain_secret(rig.now, Term(1), uid);
            rig.flush();
        }
        assert_eq!(rig.store.secret_task(uid), None);
    }
}

/// Returns a Secret's `word` as seen by a store with these records and keys.
fn read_word(records: &[Vec<u8>], keys: SecretKeys, name: &str) -> Option<Value> {
    let (store, _) = Store::open_with(config(9, 1), keys, false, records.to_vec(), start());
    Some(store.snapshot().get(&key(name))?.value()["data"]["word"].take())
}

fn live(rig: &Rig) -> Vec<Vec<u8>> {
    rig.store.live_records().map(|raw| raw.to_vec()).collect()
}

#[test]
fn single_secret_key_neither_reads_nor_writes_others() {
    let (mut a, mut b) = pair();
    give_keys(&mut a, &[FIRST]);
    for name in ["mine", "other"] {
        assert_eq!(a.create(secret(name, &json!({"word": WORD})))["data"], json!({"word": WORD}));
    }
    b.merge_all_from(&a);
    assert!(b.get(&key("mine")).is_none() && b.store.snapshot().is_undecryptable(&key("mine")));
    let named = [(FIRST.id(), [("shop/mine".to_owned(), FIRST.derive("shop/mine"))].into())].into();
    b.store.set_keys(b.now, SecretKeys { named, ..SecretKeys::default() });
    assert_eq!((b.get(&key("mine")).unwrap()["data"]["word"].as_str(), b.get(&key("other"))), (Some(WORD), None));
    assert!(b.commit(update(secret("other", &json!({})))).is_err());
}

#[test]
fn live_secrets_survive_rotation_and_deleted_ones_do_not() {
    let mut rig = Rig::new(1);
    give_keys(&mut rig, &[FIRST]);
    rig.create(secret("lives", &json!({"word": WORD})));
    rig.create(secret("goes", &json!({"word": WORD})));
    let old_disk = rig.disk.clone();
    rig.commit(delete(&key("goes"))).unwrap();
    give_keys(&mut rig, &[FIRST, SECOND]);
    maintain(&mut rig);
    assert_eq!(read_word(&live(&rig), keys(&[SECOND]), "lives").unwrap(), WORD);
    assert_eq!(read_word(&old_disk, keys(&[FIRST]), "goes").unwrap(), WORD);
    assert_eq!(read_word(&old_disk, keys(&[SECOND]), "goes"), None);
}

#[test]
fn concurrent_edits_merge_during_key_rotation() {
    let (mut a, mut b) = pair();
    give_keys(&mut a, &[FIRST]);
    give_keys(&mut b, &[FIRST]);
    a.create(secret("db", &json!({"word": "YQ==", "user": "YQ=="})));
    b.merge_all_from(&a);
    give_keys(&mut a, &[FIRST, SECOND]);
    maintain(&mut a);
    a.update(secret("db", &json!({"word": "YQ==", "user": "Yg=="})));
    b.update(secret("db", &json!({"word": WORD, "user": "YQ=="})));
    give_keys(&mut b, &[FIRST, SECOND]);
    exchange(&mut a, &mut b);
    assert_eq!(a.get(&key("db")).unwrap()["data"], json!({"word": WORD, "user": "Yg=="}));
}

#[test]
fn plaintext_secret_is_encrypted_with_its_history() {
    let mut rig = Rig::new(1);
    let before = rig.create(secret("old", &json!({"word": WORD})));
    let has_plaintext =
        |rig: &Rig| live(rig).iter().any(|raw| raw.windows(WORD.len()).any(|window| window == WORD.as_bytes()));
    assert!(has_plaintext(&rig));
    give_keys(&mut rig, &[FIRST]);
    maintain(&mut rig);
    assert!(!has_plaintext(&rig));
    let after = rig.get(&key("old")).unwrap();
    assert_eq!((&after["data"], &after["metadata"]["uid"]), (&before["data"], &before["metadata"]["uid"]));
    assert_eq!(
        [SecretKeys::default(), keys(&[FIRST])].map(|keys| read_word(&live(&rig), keys, "old")),
        [None, Some(WORD.into())]
    );
}
