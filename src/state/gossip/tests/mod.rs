//! Scenario and randomized tests of gossip, using simple record sets with real signed records.

mod chaos;
mod difference;
mod hostile;
mod scenarios;
mod sites;
mod spread;
pub mod world;
