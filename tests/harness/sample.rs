//! Samples of the tests that repeat one scenario for many seeds or days. At full size they take hours.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::ops::Range;

/// Returns `full`, or with `SKEIN_SAMPLE=N` one in N of it.
pub fn size<T: TryFrom<u64>>(full: u64) -> T {
    let size = full.div_ceil(number("SKEIN_SAMPLE").unwrap_or(1).max(1));
    println!("running {size} of {full}");
    T::try_from(size).unwrap_or_else(|_| panic!("{size} is too large"))
}

/// Returns zero or `SKEIN_FIRST_SEED`.
pub fn first_seed() -> u64 {
    number("SKEIN_FIRST_SEED").unwrap_or(0)
}

/// Returns `count` seeds, or `SKEIN_SEEDS` of them, starting at [`first_seed`].
pub fn seeds(count: u64) -> Range<u64> {
    first_seed()..first_seed() + number("SKEIN_SEEDS").unwrap_or(count)
}

/// Parses a number from an environment variable.
pub fn number(variable: &str) -> Option<u64> {
    let value = std::env::var(variable).ok().filter(|value| !value.is_empty())?;
    Some(value.parse().unwrap_or_else(|_| panic!("{variable}={value} is not a number")))
}
