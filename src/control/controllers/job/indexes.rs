//! The text format of index sets in a Job's status, such as `0-2,4`.

use std::collections::BTreeSet;

/// Maximum number of indexes in a Job, as upstream.
const MAX_INDEXES: i32 = 100_000;

/// Parses an index set, skipping malformed parts.
pub fn read(text: &str) -> BTreeSet<i32> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (i32, i32) = (first.parse().ok()?, last.parse().ok()?);
        Some(first.clamp(0, MAX_INDEXES)..=last.clamp(-1, MAX_INDEXES))
    };
    text.split(',').filter_map(range).flatten().collect()
}

/// Formats an index set. Three or more consecutive numbers become a range.
pub fn write(indexes: &BTreeSet<i32>) -> String {
    let mut runs: Vec<(i32, i32)> = Vec::new();
    for index in indexes {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == *index => *last = *index,
            _ => runs.push((*index, *index)),
        }
    }
    let format_run = |(first, last): (i32, i32)| match last - first {
        0 => first.to_string(),
        1 => format!("{first},{last}"),
        _ => format!("{first}-{last}"),
    };
    runs.into_iter().map(format_run).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_set_round_trips() {
        for (set, text) in
            [(&[][..], ""), (&[3], "3"), (&[0, 1], "0,1"), (&[0, 1, 2, 4], "0-2,4"), (&[1, 3, 4, 5, 7], "1,3-5,7")]
        {
            let set: BTreeSet<i32> = set.iter().copied().collect();
            assert_eq!(write(&set), text);
            assert_eq!(read(text), set);
        }
        assert_eq!(read("x,2,-,9-"), BTreeSet::from([2]));
        assert!(read("0-2000000000").len() < 200_000, "a huge range must be clamped");
    }
}
