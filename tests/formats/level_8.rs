//! The formats added in level 8: a join token with proof of possession, a removal with its manifest, and a worker's key
//! grant.

use std::collections::BTreeSet;
use std::fs;

use skein_agent::driver::grant_file;
use skein_auth::trust::fixtures::{id, key, signed_member};
use skein_auth::trust::grant::{self, GrantMessage};
use skein_auth::trust::{Invitation, KeyRing, Removal, Token};
use skein_base::crypto::EncryptionKey;
use skein_disk::DirFiles;
use skein_node::message::{Message, decode, encode};
use skein_state::store::record::{Body, Draft, RecordWriter};
use skein_state::store::{RecordId, Verified};

use super::{WALL, corpus};

const LISTED: RecordId = RecordId([4; 16]);

fn ring_and_secrets() -> (KeyRing, BTreeSet<String>) {
    (KeyRing { secret_keys: vec![EncryptionKey([5; 32])], ..KeyRing::default() }, ["shop/till".to_owned()].into())
}

/// Adds the level 8 files to the corpus. Must run after the rest has been written.
pub fn write() {
    let to = corpus(skein_base::features::LEVEL);
    let token = Token::parse(&fs::read_to_string(to.join("token")).unwrap()).unwrap();
    let token = Token { issuer: id(1), ..token };
    fs::write(to.join("invitation"), Invitation::issue(&token, Some("n3"), &[id(2)], &key(1))).unwrap();

    let manifest = RecordWriter::new(id(1), 1, key(1)).write_as(1, Draft::Manifest(id(3), &[LISTED]));
    let removal = Removal { at: WALL, by: id(1), lost: Some((2, 9)), manifest: Some(RecordId::of(&manifest).0) };
    fs::write(to.join("records/Manifest"), manifest).unwrap();
    fs::write(to.join("removal-with-manifest"), removal.sign(&signed_member(3, 1), &key(1))).unwrap();

    let (ring, secrets) = ring_and_secrets();
    let envelope = grant::encrypt(&ring, &secrets, &key(1), &id(3)).unwrap();
    grant_file::save(&to, &envelope);
    fs::write(to.join("frames/KeyGrant"), encode(&[Message::Grant(GrantMessage::Grant(envelope))])).unwrap();
}

#[test]
fn an_invitation_is_read() {
    let invitation = Invitation::parse(&fs::read_to_string(corpus(8).join("invitation")).unwrap()).unwrap();
    assert_eq!(invitation.name.as_deref(), Some("n3"));
    assert_eq!([1, 2, 4].map(|n| invitation.accepts(&id(n))), [true, true, false]);
}

#[test]
fn a_removal_names_its_manifest() {
    let manifest = Verified::read(fs::read(corpus(8).join("records/Manifest")).unwrap()).unwrap();
    let (removal, _) = Removal::read(&fs::read(corpus(8).join("removal-with-manifest")).unwrap()).unwrap();
    assert_eq!(removal.manifest, Some(manifest.id().0));
    let Body::Manifest { member, ids } = &manifest.record().body else { panic!("a manifest") };
    assert_eq!((*member, ids.len()), (id(3), 1));
}

#[test]
fn grant_decrypts_from_file_and_frame() {
    let stored = grant_file::load(&DirFiles::open(corpus(8)).unwrap()).unwrap();
    let (ring, secrets) = ring_and_secrets();
    assert_eq!(grant::decrypt(&stored, &key(3)), Some(ring.grant(&secrets)));
    let sent = decode(&fs::read(corpus(8).join("frames/KeyGrant")).unwrap()).unwrap();
    assert!(matches!(&sent[..], [Message::Grant(GrantMessage::Grant(envelope))] if *envelope == stored));
}
