//! Signed records: the single format used both on disk and between nodes.
//!
//! `envelope` signs and parses a record: its author, run, sequence number and body. `wire` encodes the body as a CBOR
//! map with numbered fields. `attribution` is the part of the body that says who requested a change, for display only.
//! `bounds` limits a record's contents, whoever signed it. `outbox` holds records until they are on disk. `id`
//! derives a record's id from its signature.
//!
//! Invariants:
//! - A record's bytes are never re-encoded, so fields from a newer version survive and every node computes the same id.
//! - Field numbers are never reused, and unknown ones are ignored.
//! - Parsing checks only the record itself. `trust` decides whether the author is a member, and `intake` whether the
//!   record fits its object.

mod attribution;
pub(super) mod bounds;
mod envelope;
mod id;
mod outbox;
mod wire;

pub use attribution::Attribution;
pub use bounds::MAX_NAME_BYTES;
pub(super) use bounds::{MAX_FIELDS, MAX_FINALIZERS};
pub use envelope::{Body, Draft, MAX_RECORD_BYTES, Record, RecordError, RecordWriter, Verified};
pub(super) use envelope::{CONTEXT, of_cbor, to_cbor};
pub use id::RecordId;
pub(super) use outbox::Outbox;
