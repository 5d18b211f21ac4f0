//! Reads the clocks, so that nobody else has to; and sets that of a board without a battery, which begins in 1970.

use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime, clock_settime};

use skein_base::time::{Mono, Now, Wall};

/// The start of 2025: a clock before it is not set.
const EPOCH: Wall = Wall(1_735_689_600_000_000);

/// What is added to a wall clock that is not set and cannot be, in microseconds.
static AHEAD: AtomicI64 = AtomicI64::new(0);
/// Is there while the time is a guess.
static GUESS: Mutex<Option<Guess>> = Mutex::new(None);
/// For how long members are listened to, from the first on: one that goes wrong later must not take others along.
const LISTENING: Duration = Duration::from_secs(3_600);
/// Less than this is no step of a clock.
const STEP: Duration = Duration::from_secs(2);

struct Guess {
    /// What the host's clock would have said at boot. It changes when somebody who knows better sets that.
    zero: i64,
    until: Option<Mono>,
}

/// Returns this moment: boot time, which counts through suspend, and wall time.
pub fn now() -> Now {
    Now { mono: Mono(read(ClockId::CLOCK_BOOTTIME)), wall: corrected(host(), AHEAD.load(Ordering::Relaxed)) }
}

/// Tells whether anybody has set this host's wall clock. Boards without a battery begin in 1970.
pub fn is_set() -> bool {
    host() >= EPOCH
}

/// Guesses that it is when something was last written in `folder`.
pub fn go_on_from(folder: &Path) -> Wall {
    let last = last_written(folder).max(EPOCH);
    guess(last);
    last
}

/// Guesses a time that does for the mesh's handshake, which fails before 1975, and still counts as not set.
pub fn guess_to_join() {
    guess(Wall(EPOCH.0 / 2));
}

fn guess(time: Wall) {
    *GUESS.lock().unwrap_or_else(PoisonError::into_inner) = Some(Guess { zero: set(time), until: None });
}

/// A trusted member tells the time. While this host's is a guess it goes by the latest: every guess is too early.
pub fn hear(told: Wall) {
    let (mut guess, now) = (GUESS.lock().unwrap_or_else(PoisonError::into_inner), now());
    guess.take_if(|guess| {
        now.mono > *guess.until.get_or_insert(now.mono + LISTENING)
            || Duration::from_micros(guess.zero.abs_diff(zero())) > STEP
    });
    if let Some(guess) = guess.as_mut().filter(|_| told > now.wall + STEP) {
        guess.zero = set(told);
        tracing::info!("the clock is set to {told}, as a member tells it");
    }
}

/// Tells whether [`hear`] has anything to do.
pub fn is_guessed() -> bool {
    GUESS.lock().unwrap_or_else(PoisonError::into_inner).is_some()
}

/// Sets the host's clock, since pods need the time too.
fn set(time: Wall) -> i64 {
    let is_done = clock_settime(ClockId::CLOCK_REALTIME, time.since(Wall(0)).into()).is_ok();
    AHEAD.store(if is_done { 0 } else { time.0.saturating_sub(host().0) }, Ordering::Relaxed);
    zero()
}

fn zero() -> i64 {
    host().0.saturating_sub((Wall(0) + read(ClockId::CLOCK_BOOTTIME)).0)
}

fn corrected(host: Wall, ahead: i64) -> Wall {
    if host < EPOCH { Wall(host.0.saturating_add(ahead)) } else { host }
}

fn last_written(folder: &Path) -> Wall {
    let entries = [folder.to_owned(), folder.join("log")].into_iter().filter_map(|f| std::fs::read_dir(f).ok());
    let written = entries.flatten().flatten().filter_map(|entry| entry.metadata().ok()?.modified().ok());
    let newest = written.filter_map(|time| time.duration_since(UNIX_EPOCH).ok()).max();
    newest.map_or(Wall(0), |since| Wall(0) + since)
}

fn host() -> Wall {
    Wall(i64::try_from(read(ClockId::CLOCK_REALTIME).as_micros()).unwrap_or(i64::MAX))
}

fn read(clock: ClockId) -> Duration {
    clock_gettime(clock).map(Duration::from).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_not_set_goes_on_from_the_last_write_and_counts_once_it_is_set() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("log")).unwrap();
        std::fs::write(folder.path().join("log/1"), "x").unwrap();
        let last = last_written(folder.path());
        assert!(host().0 - last.0 < 60_000_000, "{last}");
        // Five seconds after the start, at which the clock said 1970.
        let ahead = last.0;
        assert_eq!(corrected(Wall(5_000_000), ahead), Wall(last.0 + 5_000_000));
        assert_eq!(corrected(EPOCH, ahead), EPOCH);
    }
}
