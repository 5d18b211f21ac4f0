//! Returns unused heap memory to the operating system.
//!
//! glibc holds on to freed memory: it has up to eight arenas per core, trims only the free space at the end of an
//! arena, and raises its mmap threshold after the first large buffer is freed. This module limits the number of arenas,
//! fixes the mmap threshold, and calls `malloc_trim` while the agent grows and for a while afterwards.

// No crate wraps these calls.
#![allow(unsafe_code)]

use std::time::{Duration, Instant};

/// Number of malloc arenas shared by all threads.
const MAX_ARENAS: i32 = 2;
/// Allocations larger than this use `mmap`.
const MMAP_THRESHOLD_BYTES: i32 = 256 << 10;
/// Free space allowed at the end of an arena before it is trimmed. Setting either threshold stops glibc from adapting
/// both, so both are set. A lower value would make every large request fault its pages in again.
const TRIM_THRESHOLD_BYTES: i32 = 4 << 20;
/// Minimum interval between checks for memory to release.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Ratio of waiting time to trimming time. A trim blocks allocations for about 1 ms, or 100 ms with a heap of hundreds
/// of MB.
const WAIT_TO_TRIM_RATIO: u32 = 1_000;
/// Growth in resident pages that triggers a trim.
const GROWTH_THRESHOLD_PAGES: usize = 512;
/// Number of further trims after growth, because memory is freed gradually after a load spike.
const FOLLOW_UP_TRIMS: u32 = 12;
/// Number of idle checks after which a trim runs anyway.
const MAX_IDLE_CHECKS: u32 = 20;

/// Configures glibc's allocator and starts the trimming thread. Must be called while the process is single-threaded.
pub fn start_trimming() {
    // SAFETY: no other thread exists yet that could allocate concurrently.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, MAX_ARENAS);
        nix::libc::mallopt(nix::libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        nix::libc::mallopt(nix::libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES);
    }
    let schedule = || {
        let (mut schedule, mut wait) = (TrimSchedule::default(), CHECK_INTERVAL);
        loop {
            std::thread::sleep(wait);
            if schedule.is_due(resident()) {
                let started = Instant::now();
                // SAFETY: `malloc_trim` is thread-safe.
                unsafe { nix::libc::malloc_trim(0) };
                wait = CHECK_INTERVAL.max(started.elapsed() * WAIT_TO_TRIM_RATIO);
                schedule.baseline = resident();
            }
        }
    };
    // If the thread cannot be spawned, the agent only uses more memory.
    let _ = std::thread::Builder::new().name("heap".into()).spawn(schedule);
}

/// Decides when to trim.
#[derive(Default)]
struct TrimSchedule {
    /// Resident pages after the last trim.
    baseline: usize,
    /// Number of follow-up trims remaining.
    follow_ups: u32,
    /// Number of checks since the last trim.
    idle_checks: u32,
}

impl TrimSchedule {
    fn is_due(&mut self, resident: usize) -> bool {
        let grown = resident > self.baseline + GROWTH_THRESHOLD_PAGES;
        let due = grown || self.follow_ups > 0 || self.idle_checks == MAX_IDLE_CHECKS;
        self.follow_ups = if grown { FOLLOW_UP_TRIMS } else { self.follow_ups.saturating_sub(1) };
        self.idle_checks = if due { 0 } else { self.idle_checks + 1 };
        due
    }
}

/// Returns the number of resident pages of this process, or 0 if unknown.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trims_during_and_after_growth_and_rarely_when_idle() {
        let mut schedule = TrimSchedule { baseline: 5_000, ..TrimSchedule::default() };
        assert!(!schedule.is_due(5_100));
        assert!(schedule.is_due(9_000));
        schedule.baseline = 6_000;
        let due: Vec<bool> = (0..60).map(|_| schedule.is_due(6_100)).collect();
        assert!(due[..12].iter().all(|due| *due));
        let later: Vec<usize> = (12..60).filter(|at| due[*at]).collect();
        assert_eq!(later, [32, 53]);
    }

    #[test]
    fn reads_resident_pages() {
        assert!(resident() > 256);
    }
}
