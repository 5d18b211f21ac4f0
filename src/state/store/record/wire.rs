//! The CBOR encoding of record bodies, as maps with numbered fields. Unknown fields are ignored, and a number is never
//! reused.

use std::borrow::Cow;
use std::sync::Arc;

use minicbor::{Decode, Encode};

use skein_base::ids::{NodeId, Uid};
use skein_base::time::Wall;
use skein_object::custom::{self, KindNames};
use skein_object::{Key, Kind, kinds};

use crate::store::class::{self, Class};
use crate::store::epoch::{EpochDecision, EpochName, Serial, VectorClock};
use crate::store::parts::{Birth, DeletionMark, Slot};
use crate::store::tombstones::Watermark;

use super::attribution::{Attribution, AttributionBody};
use super::envelope::{Body, Draft, RecordError, of_cbor, to_cbor};
use super::id::RecordId;

/// The record kind of a document change.
const CHANGE: u8 = 1;

#[derive(Encode, Decode)]
#[cbor(map)]
struct ChangeBody<'a> {
    #[cbor(n(0), with = "minicbor::bytes")]
    uid: [u8; 16],
    #[n(1)]
    birth: Option<BirthBody>,
    #[n(2)]
    spec: bool,
    #[cbor(b(3), with = "minicbor::bytes")]
    chunk: &'a [u8],
    /// The hash in the name of the change's epoch. The envelope holds the epoch's number.
    #[cbor(n(8), with = "minicbor::bytes")]
    base: Option<[u8; 32]>,
    #[n(9)]
    parents: Option<Vec<SerialBody>>,
    /// The attribution: the fields of [`AttributionBody`].
    #[n(10)]
    at: Option<i64>,
    #[n(11)]
    author: Option<u8>,
    #[n(12)]
    user: Option<String>,
    #[n(13)]
    node: Option<String>,
}

/// A reference to a record, relative to the referring record. Fields that are equal in both are omitted.
#[derive(Encode, Decode)]
#[cbor(map)]
struct SerialBody {
    #[n(0)]
    seq: u64,
    #[n(1)]
    incarnation: Option<u64>,
    #[cbor(n(2), with = "minicbor::bytes")]
    author: Option<[u8; 32]>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct EpochBody<'a> {
    #[cbor(n(0), with = "minicbor::bytes")]
    uid: [u8; 16],
    #[n(1)]
    birth: BirthBody,
    #[cbor(n(2), with = "minicbor::bytes")]
    former: Option<[u8; 32]>,
    #[n(3)]
    heads: Vec<RunBody>,
    /// The last covered sequence number of each run.
    #[n(4)]
    runs: Vec<RunBody>,
    /// The latest pruned run of each node.
    #[n(5)]
    ended: Vec<RunBody>,
    #[n(6)]
    generation: u64,
    #[cbor(b(7), with = "minicbor::bytes")]
    chunk: &'a [u8],
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct RunBody {
    #[cbor(n(0), with = "minicbor::bytes")]
    author: [u8; 32],
    #[n(1)]
    incarnation: u64,
    #[n(2)]
    seq: Option<u64>,
    #[n(3)]
    watermark: Option<u64>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct BirthBody {
    #[n(0)]
    group: String,
    #[n(1)]
    plural: String,
    #[n(2)]
    namespace: String,
    #[n(3)]
    name: String,
    /// Microseconds since the Unix epoch.
    #[n(4)]
    created: i64,
    #[n(5)]
    incarnation: u64,
    #[cbor(n(6), with = "minicbor::bytes")]
    origin: Option<[u8; 16]>,
    #[cbor(n(7), with = "minicbor::bytes")]
    namespace_uid: Option<[u8; 16]>,
    /// For a custom resource, the kind name and the version it was created in, so that the record can be read without
    /// the CRD.
    #[n(8)]
    kind: Option<String>,
    #[n(9)]
    version: Option<String>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct RegisterBody<'a> {
    #[cbor(n(0), with = "minicbor::bytes")]
    uid: [u8; 16],
    #[n(1)]
    slot: u8,
    #[n(2)]
    major: u64,
    #[n(3)]
    minor: u64,
    #[cbor(b(4), with = "minicbor::bytes")]
    value: &'a [u8],
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct ClientStatusBody {
    #[cbor(n(0), with = "minicbor::bytes")]
    uid: [u8; 16],
    #[n(1)]
    time: u64,
    #[n(2)]
    fields: Vec<ClientFieldBody>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct ClientFieldBody {
    #[n(0)]
    field: String,
    #[cbor(n(1), with = "minicbor::bytes")]
    value: Option<Vec<u8>>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct MarkBody {
    #[cbor(n(0), with = "minicbor::bytes")]
    uid: [u8; 16],
    /// Seconds since the Unix epoch.
    #[n(1)]
    at: i64,
    #[n(2)]
    grace: Option<i64>,
    #[n(3)]
    finalizers: Vec<String>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct TombstoneBody {
    #[cbor(n(0), with = "minicbor::bytes")]
    uid: [u8; 16],
    #[n(1)]
    birth: BirthBody,
    /// Omitted when false.
    #[n(2)]
    displaced: Option<bool>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct CeilingBody {
    #[n(0)]
    ceiling: u64,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct GcBatchBody {
    #[n(0)]
    number: u64,
    /// 16 bytes each.
    #[cbor(n(1), with = "minicbor::bytes")]
    uids: Vec<u8>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct AckedBody {
    #[n(0)]
    number: u64,
    #[n(1)]
    watermark: Watermark,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct ForgottenBody {
    /// 16 bytes each.
    #[cbor(n(0), with = "minicbor::bytes")]
    uids: Vec<u8>,
    /// 16 bytes each.
    #[cbor(n(1), with = "minicbor::bytes")]
    batches: Vec<u8>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct ManifestBody {
    #[cbor(n(0), with = "minicbor::bytes")]
    member: [u8; 32],
    /// 16 bytes each.
    #[cbor(n(1), with = "minicbor::bytes")]
    ids: Vec<u8>,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct EventBody<'a> {
    #[cbor(n(0), with = "minicbor::bytes")]
    uid: [u8; 16],
    #[n(1)]
    group: String,
    #[n(2)]
    plural: String,
    #[n(3)]
    namespace: String,
    #[n(4)]
    name: String,
    /// The hybrid timestamp, in microseconds since the Unix epoch.
    #[n(5)]
    time: u64,
    /// The whole object as JSON, or absent if it was deleted.
    #[cbor(b(6), with = "minicbor::bytes")]
    object: Option<&'a [u8]>,
}

/// Encodes a draft as the record kind and body of the record `serial`. `attribution` is used only for changes.
pub(in crate::store) fn encode(draft: Draft<'_>, attribution: &Attribution, serial: Serial) -> (u8, Vec<u8>) {
    match draft {
        Draft::Change { uid, birth, spec, chunk, base, parents } => {
            let AttributionBody { at, author, user, node } = attribution.body();
            let (uid, birth, base) = (uid.0, birth.map(birth_body), base.map(|name| name.hash));
            let parents = parents.map(|parents| parents.iter().map(|parent| serial_body(*parent, serial)).collect());
            (CHANGE, to_cbor(&ChangeBody { uid, birth, spec, chunk, base, parents, at, author, user, node }))
        }
        Draft::Epoch(uid, birth, decision, chunk) => (9, to_cbor(&epoch_body(uid, birth, decision, chunk))),
        Draft::Register(uid, slot, (major, minor), value) => {
            (2, to_cbor(&RegisterBody { uid: uid.0, slot: slot.number(), major, minor, value }))
        }
        Draft::ClientStatus(uid, time, fields) => {
            let field = |(field, value): &(String, Option<Arc<[u8]>>)| ClientFieldBody {
                field: field.clone(),
                value: value.as_ref().map(|v| v.to_vec()),
            };
            (3, to_cbor(&ClientStatusBody { uid: uid.0, time, fields: fields.iter().map(field).collect() }))
        }
        Draft::Mark(uid, mark) => {
            let finalizers = mark.finalizers.iter().cloned().collect();
            (4, to_cbor(&MarkBody { uid: uid.0, at: mark.at, grace: mark.grace, finalizers }))
        }
        Draft::Tombstone(uid, birth) => {
            (5, to_cbor(&TombstoneBody { uid: uid.0, birth: birth_body(birth), displaced: None }))
        }
        Draft::Displaced(uid, birth) => {
            (5, to_cbor(&TombstoneBody { uid: uid.0, birth: birth_body(birth), displaced: Some(true) }))
        }
        Draft::Ceiling(ceiling) => (6, to_cbor(&CeilingBody { ceiling })),
        Draft::Event(uid, key, time, object) => {
            let (group, plural) = (key.kind.group.to_owned(), key.kind.plural.to_owned());
            let (namespace, name) = (key.namespace.clone(), key.name.clone());
            (7, to_cbor(&EventBody { uid: uid.0, group, plural, namespace, name, time, object }))
        }
        Draft::GcBatch(number, uids) => {
            (16, to_cbor(&GcBatchBody { number, uids: uids.iter().flat_map(|uid| uid.0).collect() }))
        }
        Draft::Manifest(member, ids) => {
            (19, to_cbor(&ManifestBody { member: member.0, ids: ids.iter().flat_map(|id| id.0).collect() }))
        }
        Draft::Acked(number, watermark) => (17, to_cbor(&AckedBody { number, watermark: watermark.clone() })),
        Draft::Forgotten(uids, batches) => {
            let uids = uids.iter().flat_map(|uid| uid.0).collect();
            let batches = batches.iter().flat_map(|id| id.0).collect();
            (18, to_cbor(&ForgottenBody { uids, batches }))
        }
    }
}

/// Decodes the body of the record `serial`. `body` must be a slice of `raw`, the whole record.
pub(in crate::store) fn decode(
    kind: u8,
    body: &[u8],
    raw: &[u8],
    serial: Serial,
    epoch: u64,
) -> Result<Body, RecordError> {
    // Slices of `body` are also slices of `raw`, so they can be stored as ranges.
    let range_of = |part: &[u8]| {
        let start = part.as_ptr() as usize - raw.as_ptr() as usize;
        start..start + part.len()
    };
    Ok(match kind {
        CHANGE => {
            let b: ChangeBody<'_> = of_cbor(body)?;
            let birth = b.birth.map(birth).transpose()?;
            let base = b.base.map(|hash| EpochName { number: epoch, hash });
            let parents = b.parents.map(|parents| parents.iter().map(|parent| parent.resolve(serial)).collect());
            Body::Change { uid: Uid(b.uid), birth, spec: b.spec, chunk: range_of(b.chunk), base, parents }
        }
        2 => {
            let b: RegisterBody<'_> = of_cbor(body)?;
            let slot = Slot::of(b.slot).ok_or_else(|| RecordError::Kind(format!("register {}", b.slot)))?;
            Body::Register { uid: Uid(b.uid), slot, stamp: (b.major, b.minor), value: range_of(b.value) }
        }
        3 => {
            let b: ClientStatusBody = of_cbor(body)?;
            let fields = b.fields.into_iter().map(|f| (f.field, f.value.map(Arc::from))).collect();
            Body::ClientStatus { uid: Uid(b.uid), time: b.time, fields }
        }
        4 => {
            let b: MarkBody = of_cbor(body)?;
            let mark = DeletionMark { at: b.at, grace: b.grace, finalizers: b.finalizers.into_iter().collect() };
            Body::Mark { uid: Uid(b.uid), mark }
        }
        5 => {
            let b: TombstoneBody = of_cbor(body)?;
            Body::Tombstone { uid: Uid(b.uid), birth: birth(b.birth)?, displaced: b.displaced == Some(true) }
        }
        6 => Body::Ceiling { ceiling: of_cbor::<CeilingBody>(body)?.ceiling },
        7 => {
            let b: EventBody<'_> = of_cbor(body)?;
            let key = Key::new(kind_of(&b.group, &b.plural)?, b.namespace, b.name);
            if class::of_object(&key, None) != Class::Ephemeral {
                return Err(RecordError::Malformed(format!("{key} does not live in memory only")));
            }
            Body::Event { uid: Uid(b.uid), key, time: b.time, object: b.object.map(range_of) }
        }
        9 => {
            let b: EpochBody<'_> = of_cbor(body)?;
            let chunk = range_of(b.chunk);
            Body::Epoch { uid: Uid(b.uid), decision: Box::new(decision(&b, epoch, chunk)), birth: birth(b.birth)? }
        }
        16 => {
            let b: GcBatchBody = of_cbor(body)?;
            Body::Sealed { number: b.number, uids: split_ids(&b.uids)?.map(Uid).collect() }
        }
        17 => {
            let AckedBody { number, watermark } = of_cbor(body)?;
            Body::Acked { number, watermark }
        }
        18 => {
            let b: ForgottenBody = of_cbor(body)?;
            let uids = split_ids(&b.uids)?.map(Uid).collect();
            Body::Forgotten { uids, batches: split_ids(&b.batches)?.map(RecordId).collect() }
        }
        19 => {
            let b: ManifestBody = of_cbor(body)?;
            Body::Manifest { member: NodeId(b.member), ids: split_ids(&b.ids)?.map(RecordId).collect() }
        }
        other => return Err(RecordError::Kind(other.to_string())),
    })
}

/// Decodes the attribution from a record body of any kind.
pub(in crate::store) fn decode_attribution(kind: u8, body: &[u8]) -> Attribution {
    let read = || of_cbor::<AttributionBody>(body).ok();
    (kind == CHANGE).then(read).flatten().map(Attribution::of_body).unwrap_or_default()
}

/// Rewrites a change body for re-signing. Adds the original node's name unless one is present, and drops the parent
/// serials, which re-signing invalidates. Other bodies are returned unchanged.
pub(super) fn with_node<'a>(kind: u8, body: &'a [u8], node: Option<&str>) -> Cow<'a, [u8]> {
    match of_cbor::<ChangeBody<'_>>(body) {
        Ok(change) if kind == CHANGE && (change.parents.is_some() || change.node.is_none() && node.is_some()) => {
            let node = change.node.clone().or_else(|| node.map(str::to_owned));
            to_cbor(&ChangeBody { node, parents: None, ..change }).into()
        }
        _ => body.into(),
    }
}

fn serial_body(of: Serial, relative_to: Serial) -> SerialBody {
    SerialBody {
        seq: of.seq,
        incarnation: (of.incarnation != relative_to.incarnation).then_some(of.incarnation),
        author: (of.author != relative_to.author).then_some(of.author.0),
    }
}

impl SerialBody {
    fn resolve(&self, other: Serial) -> Serial {
        Serial {
            author: self.author.map_or(other.author, NodeId),
            incarnation: self.incarnation.unwrap_or(other.incarnation),
            seq: self.seq,
        }
    }
}

fn epoch_body<'a>(uid: Uid, birth: &Birth, decision: &EpochDecision, chunk: &'a [u8]) -> EpochBody<'a> {
    let run = |author: NodeId, incarnation, seq, watermark| RunBody { author: author.0, incarnation, seq, watermark };
    let clock = &decision.clock;
    EpochBody {
        uid: uid.0,
        birth: birth_body(birth),
        former: decision.former,
        heads: decision.heads.iter().map(|head| run(head.author, head.incarnation, Some(head.seq), None)).collect(),
        runs: clock.runs.iter().map(|((a, i), (seq, watermark))| run(*a, *i, Some(*seq), Some(*watermark))).collect(),
        ended: clock.ended.iter().map(|(author, incarnation)| run(*author, *incarnation, None, None)).collect(),
        generation: decision.generation,
        chunk,
    }
}

fn decision(b: &EpochBody<'_>, number: u64, chunk: std::ops::Range<usize>) -> EpochDecision {
    let author = |run: &RunBody| NodeId(run.author);
    let seq = |run: &RunBody| run.seq.unwrap_or(0);
    let runs = b.runs.iter().map(|r| ((author(r), r.incarnation), (seq(r), r.watermark.unwrap_or(0))));
    let head = |head: &RunBody| Serial { author: author(head), incarnation: head.incarnation, seq: seq(head) };
    let ended = b.ended.iter().map(|run| (author(run), run.incarnation)).collect();
    let clock = VectorClock { runs: runs.collect(), ended };
    let heads = b.heads.iter().map(head).collect();
    EpochDecision { number, former: b.former, heads, clock, generation: b.generation, chunk }
}

/// Splits bytes into 16-byte ids.
fn split_ids(bytes: &[u8]) -> Result<impl Iterator<Item = [u8; 16]>, RecordError> {
    let (ids, rest) = bytes.as_chunks::<16>();
    if rest.is_empty() { Ok(ids.iter().copied()) } else { Err(RecordError::Malformed("a list of ids".into())) }
}

fn kind_of(group: &str, plural: &str) -> Result<&'static Kind, RecordError> {
    let kind = kinds::KINDS.iter().find(|k| k.group == group && k.plural == plural);
    kind.copied().ok_or_else(|| RecordError::Kind(format!("{plural}.{group}")))
}

/// Resolves a built-in or custom kind. A custom resource's record carries everything needed to build its key.
fn kind_of_birth(b: &BirthBody) -> Result<&'static Kind, RecordError> {
    let known = kind_of(&b.group, &b.plural);
    let (Err(unknown), Some(kind), Some(version)) = (&known, &b.kind, &b.version) else { return known };
    let (group, plural, namespaced) = (&b.group, &b.plural, !b.namespace.is_empty());
    let names = KindNames { group, version, plural, kind, namespaced, subresources: &[] };
    custom::kind(names).ok_or_else(|| unknown.clone())
}

fn birth_body(birth: &Birth) -> BirthBody {
    BirthBody {
        group: birth.key.kind.group.to_owned(),
        plural: birth.key.kind.plural.to_owned(),
        namespace: birth.key.namespace.clone(),
        name: birth.key.name.clone(),
        created: birth.created.0,
        incarnation: birth.incarnation,
        origin: birth.origin.map(|uid| uid.0),
        namespace_uid: birth.namespace.map(|uid| uid.0),
        kind: birth.key.kind.is_custom().then(|| birth.key.kind.kind.to_owned()),
        version: birth.key.kind.is_custom().then(|| birth.key.kind.version.to_owned()),
    }
}

fn birth(b: BirthBody) -> Result<Birth, RecordError> {
    Ok(Birth {
        key: Key::new(kind_of_birth(&b)?, b.namespace, b.name),
        created: Wall(b.created),
        incarnation: b.incarnation,
        origin: b.origin.map(Uid),
        namespace: b.namespace_uid.map(Uid),
    })
}
