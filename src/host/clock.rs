//! Reads the system clocks for the rest of the code, and sets the wall clock on boards without a clock battery, which
//! boot in 1970, or at the last time that systemd-timesyncd has saved.

use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use nix::time::{ClockId, clock_gettime, clock_settime};
use tokio::sync::Notify;

use skein_base::time::{Mono, Now, Wall};

/// The start of 2025. An earlier wall clock counts as unset.
const EPOCH: Wall = Wall(1_735_689_600_000_000);

/// Offset in microseconds that is added to an unset wall clock when setting it fails.
static OFFSET_MICROS: AtomicI64 = AtomicI64::new(0);
/// Notified whenever the agent corrects its wall clock.
static CORRECTED: Notify = Notify::const_new();
/// `Some` while the wall clock is an estimate: the agent's own, or one that [`is_restored`].
static GUESS: LazyLock<Mutex<Option<Guess>>> = LazyLock::new(|| {
    let is_estimate = is_restored(Path::new("/"), read(ClockId::CLOCK_BOOTTIME));
    Mutex::new(is_estimate.then(|| Guess { boot_time: boot_time(), until: None }))
});
/// Period after the first report during which members' times are accepted. A member whose clock goes wrong later must
/// not affect others.
const SYNC_WINDOW: Duration = Duration::from_secs(3_600);
/// Clock differences up to this size are ignored.
const STEP_THRESHOLD: Duration = Duration::from_secs(2);

struct Guess {
    /// The wall time of boot, in microseconds. A change means that something else, such as NTP, has set the clock.
    boot_time: i64,
    until: Option<Mono>,
}

impl Guess {
    /// Returns whether members' times are no longer accepted. The first call starts the [`SYNC_WINDOW`].
    fn has_ended(&mut self, now: Mono, boot_time: i64) -> bool {
        now > *self.until.get_or_insert(now + SYNC_WINDOW)
            || Duration::from_micros(self.boot_time.abs_diff(boot_time)) > STEP_THRESHOLD
    }
}

/// Returns the current monotonic time (`CLOCK_BOOTTIME`, which includes suspend) and wall time.
pub fn now() -> Now {
    Now { mono: Mono(read(ClockId::CLOCK_BOOTTIME)), wall: corrected(host(), OFFSET_MICROS.load(Ordering::Relaxed)) }
}

/// Returns whether the host's wall clock has been set. Boards without a battery boot in 1970.
pub fn is_set() -> bool {
    host() >= EPOCH
}

/// Sets the clock to the time of the last write in `dir`, as an estimate, and returns that time.
pub fn resume_from_last_write(dir: &Path) -> Wall {
    let last = last_written(dir).max(EPOCH);
    guess(last);
    last
}

/// Sets the clock to a time that is late enough for the mesh handshake, which fails before 1975, but still counts as
/// unset.
pub fn guess_to_join() {
    guess(Wall(EPOCH.0 / 2));
}

fn guess(time: Wall) {
    *GUESS.lock().unwrap_or_else(PoisonError::into_inner) = Some(Guess { boot_time: set(time), until: None });
}

/// Handles a time reported by a trusted member. While the local clock is an estimate it adopts the latest time, since
/// every estimate is too early.
pub fn on_peer_time(reported: Wall) {
    let (mut guess, before) = (GUESS.lock().unwrap_or_else(PoisonError::into_inner), now());
    guess.take_if(|guess| guess.has_ended(before.mono, boot_time()) || is_synchronized(Path::new("/")));
    let Some(current) = guess.as_mut().filter(|_| reported > before.wall + STEP_THRESHOLD) else { return };
    current.boot_time = set(reported);
    if reported > now().wall + STEP_THRESHOLD {
        // The offset corrects only an unset clock, so every later report would fail too.
        *guess = None;
        tracing::warn!("failed to set the clock to {reported}, as reported by a member");
    } else {
        tracing::info!("set the clock to {reported}, as reported by a member");
    }
}

/// Returns whether the clock is an estimate, so that [`on_peer_time`] may adjust it.
pub fn is_guessed() -> bool {
    GUESS.lock().unwrap_or_else(PoisonError::into_inner).is_some()
}

/// Returns whether the time is only the one that systemd-timesyncd saved before the last shutdown: it has reached no
/// server since boot (see systemd-timesyncd(8)), and no hardware clock has the time. That of a Raspberry Pi 5 without a
/// battery reads 1970. Long after boot the time counts as set, or every restart would reopen the [`SYNC_WINDOW`].
fn is_restored(root: &Path, uptime: Duration) -> bool {
    let hardware = std::fs::read_to_string(root.join("sys/class/rtc/rtc0/since_epoch")).unwrap_or_default();
    let has_battery = hardware.trim().parse().is_ok_and(|seconds: i64| seconds >= EPOCH.0 / 1_000_000);
    uptime < SYNC_WINDOW && !has_battery && root.join("run/systemd/timesync").is_dir() && !is_synchronized(root)
}

fn is_synchronized(root: &Path) -> bool {
    root.join("run/systemd/timesync/synchronized").exists()
}

/// Sets the host's clock, since pods need the time too. Returns the new wall time of boot.
fn set(time: Wall) -> i64 {
    let is_done = clock_settime(ClockId::CLOCK_REALTIME, time.since(Wall(0)).into()).is_ok();
    OFFSET_MICROS.store(if is_done { 0 } else { time.0.saturating_sub(host().0) }, Ordering::Relaxed);
    CORRECTED.notify_one();
    boot_time()
}

/// Returns a stream with an item after each correction by this module, even one that the kernel refused to apply. There
/// can be only one subscriber.
pub fn corrections() -> BoxStream<'static, ()> {
    stream::repeat(()).then(|()| CORRECTED.notified()).boxed()
}

fn boot_time() -> i64 {
    host().0.saturating_sub((Wall(0) + read(ClockId::CLOCK_BOOTTIME)).0)
}

fn corrected(host: Wall, ahead: i64) -> Wall {
    if host < EPOCH { Wall(host.0.saturating_add(ahead)) } else { host }
}

fn last_written(dir: &Path) -> Wall {
    let entries = [dir.to_owned(), dir.join("log")].into_iter().filter_map(|f| std::fs::read_dir(f).ok());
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
    fn unset_clock_resumes_from_last_write_until_set() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        std::fs::write(dir.path().join("log/1"), "x").unwrap();
        let last = last_written(dir.path());
        assert!(host().0 - last.0 < 60_000_000, "{last}");
        // Five seconds after a boot with the clock at 1970.
        let ahead = last.0;
        assert_eq!(corrected(Wall(5_000_000), ahead), Wall(last.0 + 5_000_000));
        assert_eq!(corrected(EPOCH, ahead), EPOCH);
    }

    #[test]
    fn a_time_from_timesyncds_file_is_an_estimate_without_a_battery_or_a_server() {
        let root = tempfile::tempdir().unwrap();
        let [rtc, timesyncd] = ["sys/class/rtc/rtc0", "run/systemd/timesync"].map(|dir| root.path().join(dir));
        assert!(!is_restored(root.path(), Duration::ZERO), "timesyncd does not run");
        for dir in [&rtc, &timesyncd] {
            std::fs::create_dir_all(dir).unwrap();
        }
        assert!(is_restored(root.path(), Duration::ZERO));
        assert!(!is_restored(root.path(), SYNC_WINDOW));
        for (seconds, expected) in [("1800000000\n", false), ("12\n", true)] {
            std::fs::write(rtc.join("since_epoch"), seconds).unwrap();
            assert_eq!(is_restored(root.path(), Duration::ZERO), expected, "{seconds}");
        }
        std::fs::write(timesyncd.join("synchronized"), "").unwrap();
        assert!(!is_restored(root.path(), Duration::ZERO));
    }

    #[test]
    fn an_estimate_ends_when_the_clock_jumps_by_hours_or_an_hour_has_passed() {
        let (start, hours) = (Mono(Duration::from_secs(30)), 5 * 3_600_000_000);
        let mut guess = Guess { boot_time: EPOCH.0, until: None };
        assert!(!guess.has_ended(start, EPOCH.0));
        assert!(!guess.has_ended(start + SYNC_WINDOW, EPOCH.0 + 1_000));
        assert!(guess.has_ended(start, EPOCH.0 + hours));
        assert!(guess.has_ended(start + SYNC_WINDOW + STEP_THRESHOLD, EPOCH.0));
    }
}
