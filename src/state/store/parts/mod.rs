//! The stored parts of one object, and how they are rendered.
//!
//! Each part of an [`Object`] has its own merge rule. The intent is a CRDT document. Decisions and observations are
//! last-writer-wins registers (`register`). Deletion marks only become stricter. `render` combines the parts into the
//! object that readers see, and `status` layers the status by writer. `small` is a compact map for the few entries an
//! object has, `names` indexes objects by key, `clock` orders client status writes, and `packing` compresses.
//!
//! Invariants:
//! - An object is the same whichever of its parts arrived first.
//! - Each object has two states: `working` includes everything accepted so far, and `published` only what is durable.
//!   New changes are planned against the first, and readers see the second.

mod clock;
mod names;
mod object;
mod packing;
mod register;
mod render;
mod small;
pub(super) mod status;

pub(super) use clock::{FIRST_DECIDED, HybridClock, decided_time, is_unseen_by};
pub(super) use names::NameIndex;
pub use object::{Birth, DeletionMark};
pub(super) use object::{Image, Object, Parts, StoredChange, spec_changes, to_json};
pub(super) use packing::{Form, ObjectPacker};
pub use register::Slot;
pub(super) use register::{ClientField, Register, Stamp};
pub(super) use render::{intent_of, observation, phase, render};
pub(super) use status::{StatusLayer, added_parts, by_part, from_parts};
