//! Exhaustive crash and corruption tests of the durable files.

mod crash;
mod damage;
mod preallocation;
