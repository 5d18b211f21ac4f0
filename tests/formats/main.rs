//! Golden tests for backward compatibility: data written by any earlier build must always mean the same to this one.
//!
//! `tests/golden/LEVEL` holds small files as written by a build of that feature level. Files are added but never
//! changed: when a format is extended, [`regenerate`] writes the corpus of the new level next to the old ones.

#![allow(clippy::unwrap_used, reason = "a corpus that cannot be read fails the test")]

mod level_8;
mod read;
mod write;

use std::path::PathBuf;

use skein_base::time::{Mono, Now, Wall};

/// The timestamp of everything in the corpus.
const WALL: Wall = Wall(1_763_900_000_000_000);

/// Returns the corpus directory of a feature level.
fn corpus(level: u32) -> PathBuf {
    PathBuf::from(format!("tests/golden/{level}"))
}

fn now() -> Now {
    Now { mono: Mono(std::time::Duration::from_secs(100)), wall: WALL }
}

#[test]
#[ignore = "writes tests/golden: run it for a level that has no corpus yet"]
fn regenerate() {
    write::corpus();
    level_8::write();
}
