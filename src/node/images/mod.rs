//! Decides which images a node holds: the [`catalog`] of pushed images, and those of the pods that it would take over
//! ([`standby`]).

pub mod catalog;
pub mod standby;

#[cfg(test)]
mod tests;
