//! What two sides that did not hear of each other leave behind, once they have merged.
//!
//! `repair` makes one object valid again, as a function of its document: every node does it alike, at once. What needs
//! a decision is the leader's, who calls `order` once it has heard everybody: two objects of one name, objects whose
//! namespace is gone, Services with one address. An object that has to give up its name is kept as a copy
//! (`displaced`). `notices` tells users what was lost.
//!
//! Invariants:
//! - *nothing is lost in silence*: each edit that gave way is told once, by the node that made it;
//! - *nothing is deleted because its owner lost its name*: dependants are let go of first.

pub mod displaced;
mod notices;
mod order;
mod repair;

pub(super) use notices::Notices;
pub(super) use order::Disorder;
pub use order::Orders;
pub(super) use repair::settle;
