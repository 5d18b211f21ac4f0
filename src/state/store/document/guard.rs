//! Catches and silences panics caused by a peer's input.
//!
//! Automerge panics on some changes that it should reject. The panic is caught and the change is rejected, but the
//! process's panic hook would print it first, with a backtrace if enabled. That costs 50 ms and 35 MB the first time,
//! and lets a hostile member flood the log.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

thread_local! {
    /// The number of nested [`guarded`] calls on this thread.
    static DEPTH: Cell<u32> = const { Cell::new(0) };
}

/// Runs `work`, which may panic on a peer's input. A panic is reported only to the caller.
///
/// # Errors
/// Returns an error message if `work` panicked.
pub fn guarded<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    install_hook();
    DEPTH.set(DEPTH.get() + 1);
    let result = catch_unwind(AssertUnwindSafe(work));
    DEPTH.set(DEPTH.get() - 1);
    result.map_err(|_| "automerge panicked".into())
}

/// Installs a panic hook that ignores panics inside [`guarded`] and passes all others to the previous hook.
fn install_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous = take_hook();
        set_hook(Box::new(move |panic| {
            if DEPTH.get() == 0 {
                previous(panic);
            }
        }));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_becomes_error_and_guard_is_released() {
        assert_eq!(guarded(|| 7), Ok(7));
        let broken = || guarded::<()>(|| panic!("inner"));
        let inner = guarded(|| (broken(), DEPTH.get()));
        assert_eq!(inner, Ok((Err("automerge panicked".into()), 1)));
        assert_eq!(DEPTH.get(), 0);
    }
}
