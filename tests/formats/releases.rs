//! Checks that no released feature level is without a corpus.

use std::fs;
use std::path::Path;

use skein_base::features::LEVEL;

use super::{LEVELS, read};

/// Returns the levels whose row in `docs/state.md` names a release.
fn released_levels() -> Vec<u32> {
    let page = fs::read_to_string("docs/state.md").unwrap();
    let released = |row: &str| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let ["", level, _adds, _since, release, ""] = cells[..] else { return None };
        level.parse().ok().filter(|_| !release.starts_with("none"))
    };
    page.lines().filter_map(released).collect()
}

#[test]
fn every_released_level_has_a_corpus() {
    let released = released_levels();
    // Only this build's own level can be unreleased, so a table that is misread does not pass as an empty one.
    assert!((5..LEVEL).all(|level| released.contains(&level)), "docs/state.md names releases only for {released:?}");
    for level in released {
        assert!(
            LEVELS.contains(&level),
            "level {level} is released: run `regenerate` with its code, and add it to LEVELS"
        );
    }
}

#[test]
fn every_corpus_is_read() {
    let names = read::names(Path::new("tests/golden"));
    let mut levels: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
    levels.sort_unstable();
    assert_eq!(levels, LEVELS);
}
