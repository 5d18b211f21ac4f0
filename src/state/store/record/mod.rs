//! Records: the one format for what is on disk and what travels between nodes.
//!
//! `envelope` signs and reads a record: who wrote it, in which run, under which number, and a body. `wire` is the
//! body's form, a map of numbered fields; `credit` is the part of it that says whose change it was, for people only.
//! `bounds` says how much a record may say, whoever signed it. `outbox` holds records until they are on disk.
//!
//! Invariants:
//! - *the bytes stay as they came*, so that fields of a newer version survive and every node has the same id for a
//!   record;
//! - *numbers are never used again for something else*, and unknown ones are passed over;
//! - *reading judges the record alone*: whether its author is a member is for `trust` to say, and whether it fits the
//!   object for `intake`.

pub(super) mod bounds;
mod credit;
mod envelope;
mod outbox;
mod wire;

pub(super) use bounds::{MAX_FIELDS, MAX_FINALIZERS};
pub use credit::Credit;
pub use envelope::{Body, Draft, MAX_RECORD_BYTES, Record, RecordError, RecordId, Scribe, Verified};
pub(super) use envelope::{CONTEXT, of_cbor, to_cbor};
pub(super) use outbox::Outbox;
