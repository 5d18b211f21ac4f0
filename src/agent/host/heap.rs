//! Gives memory that is not needed any more back to the system.
//!
//! The C library keeps what is freed: it has up to eight pools a core, gives back only what is free at a pool's end, and after one
//! large buffer keeps the others too. So there are few pools, large buffers are the system's own, and all pages that hold
//! nothing are given back while the agent grows, and for a while afterwards.

// No crate wraps these calls.
#![allow(unsafe_code)]

use std::time::{Duration, Instant};

/// How many pools there are for all threads.
const POOLS: i32 = 2;
/// Buffers of more bytes are the system's own.
const LARGE: i32 = 256 << 10;
/// So much may be free at a pool's end before it is given back at once. Whoever sets one of the two sets both: the library
/// adapts neither then, and less would have each large request take its pages anew.
const SPARE: i32 = 4 << 20;
/// How often it is looked whether there may be something to give back.
const LOOK: Duration = Duration::from_secs(15);
/// Meanwhile whoever allocates waits: a millisecond, or 100 in a heap of hundreds of MB. So it takes this part of the time at most.
const SHARE: u32 = 1_000;
/// Growth of so many pages is worth a round.
const GROWN: usize = 512;
/// So many more follow: what a load leaves is freed bit by bit.
const MORE: u32 = 12;
/// After so many looks without one there is a round all the same.
const RESTS: u32 = 20;

/// Sets the C library's allocator up, and has it give back what is free from now on. To be called while there is one thread.
pub fn give_back() {
    // SAFETY: no other thread is there yet that could allocate meanwhile.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, POOLS);
        nix::libc::mallopt(nix::libc::M_MMAP_THRESHOLD, LARGE);
        nix::libc::mallopt(nix::libc::M_TRIM_THRESHOLD, SPARE);
    }
    let rounds = || {
        let (mut rounds, mut wait) = (Rounds::default(), LOOK);
        loop {
            std::thread::sleep(wait);
            if rounds.is_due(resident()) {
                let began = Instant::now();
                // SAFETY: it may be called by any thread at any time.
                unsafe { nix::libc::malloc_trim(0) };
                wait = LOOK.max(began.elapsed() * SHARE);
                rounds.least = resident();
            }
        }
    };
    // Without the thread all goes on, with more memory.
    let _ = std::thread::Builder::new().name("heap".into()).spawn(rounds);
}

/// When to give back.
#[derive(Default)]
struct Rounds {
    /// How many pages there were after the last round.
    least: usize,
    /// How many rounds follow without growth.
    more: u32,
    /// How many looks there were since the last round.
    rested: u32,
}

impl Rounds {
    fn is_due(&mut self, resident: usize) -> bool {
        let grown = resident > self.least + GROWN;
        let due = grown || self.more > 0 || self.rested == RESTS;
        self.more = if grown { MORE } else { self.more.saturating_sub(1) };
        self.rested = if due { 0 } else { self.rested + 1 };
        due
    }
}

/// Returns how many pages the process has in memory; 0 if nobody says.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_rounds_while_it_grows_and_for_a_while_and_seldom_at_rest() {
        let mut rounds = Rounds { least: 5_000, ..Rounds::default() };
        assert!(!rounds.is_due(5_100));
        assert!(rounds.is_due(9_000));
        rounds.least = 6_000;
        let due: Vec<bool> = (0..60).map(|_| rounds.is_due(6_100)).collect();
        assert!(due[..12].iter().all(|due| *due));
        let later: Vec<usize> = (12..60).filter(|at| due[*at]).collect();
        assert_eq!(later, [32, 53]);
    }

    #[test]
    fn the_system_says_how_much_there_is() {
        assert!(resident() > 256);
    }
}
