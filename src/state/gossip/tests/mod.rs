//! Scenario and randomized tests of gossip, using simple record sets with real signed records.

mod chaos;
mod difference;
mod hostile;
mod spread;
mod stories;
pub mod world;
