//! Conditional writes and Lease renewals in memory (level 10): their messages, registers and records.

use std::fs;

use minicbor::Encoder;
use serde_json::{Value, json};

use skein_agent::bootstrap::component_config;
use skein_base::features::LEVEL;
use skein_base::ids::{NodeId, Term, Uid};
use skein_consensus::election::{self, Register, Stamp};
use skein_node::leases::record::Record;
use skein_node::message::{EntryId, Message, RenewalMessage, WriteMessage, WriteRefusal, WriteRequest};
use skein_node::{Effect, Input, Node, WRITE_LOG};
use skein_object::{Key, kinds};
use skein_state::storage;
use skein_state::store::{Proposal, Verified};

use super::feature_log::{self, FeatureLog};
use super::{WALL, corpus, levels_from, now, read, write};

/// A WAL whose last record is a conditional write to the ConfigMap `lock`.
const LOG: &str = "log-of-a-conditional-write";
/// The value of a register that holds the same write.
const REGISTER_FILE: &str = "write-register";
const ENTRY: EntryId = EntryId { term: 3, number: 1 };
const LEASE: &str = "lease/shop/operator";

/// Adds these formats to the corpus. Must run after those of the earlier levels.
pub fn write() {
    let mut log = FeatureLog::new();
    log.create(&lock(), json!({"data": {"holder": "nobody", "note": "free"}}));
    let stored = log.view().get(&lock()).unwrap();
    let mut object = stored.value();
    object["data"] = json!({"holder": "a"});
    let request = request(&log.decide(storage::update(stored, object)));
    log.save(LOG);
    fs::write(corpus(LEVEL).join(REGISTER_FILE), register(&request)).unwrap();

    write::frame(Message::Write(WriteMessage::Request { term: 3, request: Box::new(request) }));
    write::frame(Message::Write(WriteMessage::Refused { term: 3, id: 8, refusal: WriteRefusal::SteppedDown }));
    write::frame(Message::Write(WriteMessage::Stored { entries: vec![ENTRY] }));
    write::frame(Message::Renewal(RenewalMessage::Hold { term: 3, id: 5, register: LEASE.into(), time: WALL.0 }));
    write::frame(Message::Renewal(RenewalMessage::Held { term: 3, id: 5 }));
    let record = Record { volatile: Some(true), ..Record::new(&lease(), 4, None) }.to_bytes().into();
    write::frame(Message::Renewal(RenewalMessage::Current { term: 3, base: 2, record }));
    write::frame(Message::Renewal(RenewalMessage::Query { register: LEASE.into() }));
}

fn lock() -> Key {
    Key::new(&kinds::CONFIG_MAP, "shop", "lock")
}

fn lease() -> Value {
    json!({"metadata": {"name": "operator", "namespace": "shop", "uid": Uid([6; 16])}, "spec": {"holderIdentity": "a"}})
}

fn request(proposal: &Proposal) -> WriteRequest {
    WriteRequest {
        id: 8,
        uid: proposal.uid.0,
        name: proposal.name.0,
        expected: proposal.expected.map(Into::into),
        records: proposal.records.iter().map(|record| record.to_vec().into()).collect(),
        pod_node: Some("n2".into()),
        key_id: None,
    }
}

/// Encodes an entry of the log as the only part of its register. The leader's own encoder is private.
fn register(request: &WriteRequest) -> Vec<u8> {
    let mut entry = Encoder::new(Vec::new());
    entry.map(3).unwrap();
    entry.u8(0).unwrap().bytes(&second_member().0).unwrap();
    entry.u8(1).unwrap().encode(request).unwrap();
    entry.u8(2).unwrap().array(0).unwrap();
    let part = (ENTRY, 0, 1, minicbor::bytes::ByteVec::from(entry.into_writer()));
    minicbor::to_vec(part).unwrap()
}

fn second_member() -> NodeId {
    NodeId(ed25519_dalek::SigningKey::from_bytes(&[2; 32]).verifying_key().to_bytes())
}

/// Gives a node an input, and confirms what it writes to its disk.
fn handle(node: &mut Node, input: Input) {
    for effect in node.handle(now(), input) {
        match effect {
            Effect::Persist { id, .. } => handle(node, Input::Persisted(id)),
            Effect::Save { id, .. } => handle(node, Input::Saved(id)),
            _ => {}
        }
    }
}

#[test]
fn a_decided_write_has_set_one_field_and_removed_another() {
    for level in levels_from(10) {
        let object = feature_log::objects(level, LOG).get(&lock()).unwrap().value();
        assert_eq!(object["data"], json!({"holder": "a"}));
    }
}

#[test]
fn a_node_merges_the_write_in_a_committed_register() {
    for level in levels_from(10) {
        let mut boot = read::boot(level);
        let stamp = Stamp { term: Term(3), seq: 5 };
        let value = fs::read(corpus(level).join(REGISTER_FILE)).unwrap();
        boot.registers.insert(format!("{WRITE_LOG}0"), Register { stamp, value });
        let config = component_config::node_config(&read::config(), &boot, "192.0.2.1".parse().unwrap(), Vec::new());
        let voters = config.ballot.voters.clone();
        let mut records = feature_log::records(level, LOG);
        records.pop();
        let (mut node, _) = Node::new(config, records, now());
        let data = |node: &Node| node.snapshot().get(&lock()).unwrap().value()["data"].take();
        assert_eq!(data(&node), json!({"holder": "nobody", "note": "free"}));

        let heartbeat = Message::Election(election::Message::Heartbeat { term: stamp.term, voters, commit: stamp.seq });
        handle(&mut node, Input::Received { from: second_member(), messages: vec![Message::Level(level), heartbeat] });
        assert_eq!(data(&node), json!({"holder": "a"}));
    }
}

#[test]
fn the_messages_of_conditional_writes_decode() {
    for level in levels_from(10) {
        let read = |name| match read::message(level, name) {
            Message::Write(message) => message,
            other => panic!("{name} is {other:?}"),
        };
        let WriteMessage::Request { term: 3, request } = read("WriteRequest") else { panic!("a request") };
        let uid = feature_log::objects(level, LOG).get(&lock()).unwrap().uid;
        assert_eq!((request.id, request.uid, request.pod_node.as_deref()), (8, uid.0, Some("n2")));
        assert!(request.expected.is_some());
        let [record] = &request.records[..] else { panic!("one record") };
        assert_eq!(read::record_name(Verified::read(record.to_vec()).unwrap().record()), "Change");
        assert_eq!(read("WriteRefused"), WriteMessage::Refused { term: 3, id: 8, refusal: WriteRefusal::SteppedDown });
        assert_eq!(read("WriteStored"), WriteMessage::Stored { entries: vec![ENTRY] });
    }
}

#[test]
fn the_messages_of_renewals_decode() {
    for level in levels_from(10) {
        let read = |name| match read::message(level, name) {
            Message::Renewal(message) => message,
            other => panic!("{name} is {other:?}"),
        };
        let RenewalMessage::Hold { term: 3, id: 5, register, time } = read("RenewalHold") else { panic!("a Hold") };
        assert_eq!((register.as_str(), time), (LEASE, WALL.0));
        assert!(matches!(read("RenewalHeld"), RenewalMessage::Held { term: 3, id: 5 }));
        assert!(matches!(read("RenewalQuery"), RenewalMessage::Query { register } if register == LEASE));
        let RenewalMessage::Current { term: 3, base: 2, record } = read("RenewalCurrent") else { panic!("a Current") };
        let (record, object) = Record::read(&record).unwrap();
        assert_eq!((record.version, record.is_marked(), object), (4, true, lease()));
    }
}
