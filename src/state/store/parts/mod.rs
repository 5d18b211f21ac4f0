//! What is held of one object, and the object that is made of it.
//!
//! An [`Object`] has parts, each of which merges by a rule of its own: what is asked of it is a document, decisions and
//! observations are registers (`register`), of which the highest stamp wins, and marks of deletion only grow stricter.
//! `render` puts the parts together into the one object that readers see; `status` lays its status in layers, one a
//! writer. `small` is a map that costs no more than the handful of elements an object has. `names` finds objects by
//! name. `clock` orders what clients say.
//!
//! Invariants:
//! - *the order does not matter*: an object is the same whichever of its parts came first;
//! - *two states side by side*: `working` has all that was taken in, `shown` only what is durable. New changes are
//!   thought out on the first, readers see the second.

mod clock;
mod names;
mod object;
mod register;
mod render;
mod small;
pub(super) mod status;

pub(super) use clock::HybridClock;
pub(super) use names::Names;
pub use object::{Birth, Mark};
pub(super) use object::{Image, Kept, Object, Parts, spec_changes, to_json};
pub use register::Slot;
pub(super) use register::{Register, Stamp, Told};
pub(super) use render::{intent_of, observation, phase, render};
pub(super) use status::{Layer, by_part, joined, novel};
