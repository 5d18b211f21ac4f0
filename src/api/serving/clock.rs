//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

use skein_base::time::Wall;

/// Reads this machine's clock.
pub fn now() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}
