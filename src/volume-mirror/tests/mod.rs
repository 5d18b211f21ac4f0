//! Tests of the protocol: a model of its surroundings, searched exhaustively and at random.

mod cases;
mod copies;
mod disk;
mod exhaustive;
mod invariants;
mod simulation;
mod world;

pub use disk::Memory;
