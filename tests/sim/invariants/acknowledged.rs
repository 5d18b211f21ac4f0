//! Invariant: an acknowledged write stays in effect until a later request changes it.

use skein_state::store::Snapshot;

use crate::users::{Users, read_value};

pub const NAME: &str = "acknowledged writes survive";

pub fn check(view: &Snapshot, users: &Users) -> Result<(), String> {
    for (key, known) in &users.known {
        let found = read_value(view, key);
        if !known.allows(found) && !users.is_busy(key) {
            return Err(format!("{NAME}: {key} shows {found:?}, known is {known:?}"));
        }
    }
    Ok(())
}
