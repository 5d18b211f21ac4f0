//! Clock skew detection: a node uses its own wall clock unless that disagrees with the median of the members' clocks,
//! in which case it uses the median.
//!
//! Members piggyback their wall time on membership messages. Each sample is stored as an offset from this node's
//! monotonic clock, so a step of the local wall clock is detected at once. Detection needs at least two peers: of two
//! clocks, either could be the wrong one.
//!
//! No safety property depends on this (see [`skein_base::time`]). A wrong clock gives objects wrong timestamps, which decide
//! which of two pods is older, and makes user-supplied wall-time deadlines pass early or late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::{Mono, Now, Wall};

use crate::ledger::Outbox;
use crate::message::Message;

/// Skew in microseconds at which the clock is flagged as wrong. Far above any message delay.
const SKEW_THRESHOLD_MICROS: i64 = 10_000_000;
/// Skew in microseconds below which the flag is cleared.
const SKEW_CLEAR_MICROS: i64 = 5_000_000;
/// Smallest step of the local wall clock, in microseconds, that triggers a check.
const MIN_STEP_MICROS: i64 = 1_000_000;
/// Samples kept per member, at most one per [`SAMPLE_INTERVAL`]. The least delayed one is used, because a stalled node
/// reads many late samples at once.
const MAX_SAMPLES: usize = 16;
/// Age at which a sample is dropped if [`MIN_SAMPLES`] newer ones remain. Most members are heard only now and then, and
/// a corrected clock must not be remembered for long.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(40);
const MIN_SAMPLES: usize = 2;
/// Samples closer together than this are merged. Also the minimum interval between checks triggered by samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum number of peers with samples.
const MIN_PEERS: usize = 2;
/// Age at which a member's samples are dropped: either clock may have been corrected since.
const SAMPLE_TTL: Duration = Duration::from_secs(3_600);
/// Interval between checks when no samples arrive.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Estimates of the members' wall clocks.
#[derive(Default)]
pub(super) struct Clock {
    /// Offset samples of each peer. An offset is the wall time, in microseconds, at which this node's monotonic clock
    /// was zero.
    peers: BTreeMap<NodeId, ClockSamples>,
    /// Offset of the local wall clock at the last check.
    own_offset: i64,
    /// Time of the last check.
    last_check: Mono,
    /// Deadline for the next check.
    next_check: Mono,
    /// Microseconds by which the local clock is ahead of the median if it is flagged as wrong, otherwise zero.
    ahead: i64,
    /// The value of `ahead` that was last reported.
    reported: i64,
    /// Whether the local clock has been set since the members last heard of it.
    was_set: bool,
}

/// Clock samples from one member.
#[derive(Default)]
struct ClockSamples {
    /// Arrival time and offset of each sample.
    offsets: VecDeque<(Mono, i64)>,
    last: Mono,
}

impl Clock {
    /// Drops the samples of former members.
    pub fn retain(&mut self, others: &BTreeSet<NodeId>) {
        self.peers.retain(|id, _| others.contains(id));
        self.next_check = Mono::default();
    }

    /// Records a member's current wall time.
    pub fn record_sample(&mut self, from: NodeId, wall: Wall, now: Now) {
        let samples = self.peers.entry(from).or_default();
        let offset = offset_of(now, wall);
        // A member at another site is heard so rarely that its former clock would be remembered for minutes.
        samples.offsets.retain(|(at, old)| {
            now.mono.since(*at) <= MAX_SAMPLE_AGE || old.saturating_sub(offset).saturating_abs() < SKEW_THRESHOLD_MICROS
        });
        match samples.offsets.back_mut() {
            Some((at, least_delayed)) if now.mono.since(*at) < SAMPLE_INTERVAL => {
                *least_delayed = offset.max(*least_delayed);
            }
            _ => samples.offsets.push_back((now.mono, offset)),
        }
        while samples.offsets.len() > MAX_SAMPLES
            || samples.offsets.len() > MIN_SAMPLES && now.mono.since(samples.offsets[0].0) > MAX_SAMPLE_AGE
        {
            samples.offsets.pop_front();
        }
        samples.last = now.mono;
        self.next_check = self.next_check.min(Mono(self.last_check.0.saturating_add(SAMPLE_INTERVAL)));
    }

    /// Returns the time to use, given the reading of the local clocks.
    pub fn agreed(&mut self, now: Now) -> Now {
        let own = offset_of(now, now.wall);
        if now.mono >= self.next_check || own.saturating_sub(self.own_offset).saturating_abs() >= MIN_STEP_MICROS {
            self.was_set |= own.saturating_sub(self.own_offset).saturating_abs() >= SKEW_CLEAR_MICROS;
            self.own_offset = own;
            self.last_check = now.mono;
            self.next_check = Mono(now.mono.0.saturating_add(CHECK_INTERVAL));
            self.peers.retain(|_, samples| now.mono.since(samples.last) < SAMPLE_TTL);
            let ahead = self.skew();
            let limit = if self.ahead == 0 { SKEW_THRESHOLD_MICROS } else { SKEW_CLEAR_MICROS };
            self.ahead = if ahead.saturating_abs() >= limit { ahead } else { 0 };
        }
        Now { wall: Wall(now.wall.0.saturating_sub(self.ahead)), ..now }
    }

    /// Returns the distance of the local clock from the median of all clocks, including itself.
    fn skew(&self) -> i64 {
        if self.peers.len() < MIN_PEERS {
            return 0;
        }
        let least_delayed =
            self.peers.values().filter_map(|samples| samples.offsets.iter().map(|(_, offset)| *offset).max());
        let mut all: Vec<i64> = least_delayed.chain([self.own_offset]).collect();
        all.sort_unstable();
        // With an even number of clocks, anything between the middle two counts as correct.
        let (low, high) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
        self.own_offset.saturating_sub(self.own_offset.clamp(low, high))
    }

    /// Returns the new skew warning if it has changed; `Some(None)` clears it.
    pub fn take_warning(&mut self) -> Option<Option<String>> {
        let moved = self.ahead.saturating_sub(self.reported).saturating_abs();
        if (self.ahead == 0) == (self.reported == 0) && moved < SKEW_THRESHOLD_MICROS {
            return None;
        }
        self.reported = self.ahead;
        Some((self.ahead != 0).then(|| skew_warning(self.ahead)))
    }

    /// Tells the members whose clocks are known if the local clock has been set.
    pub fn announce_step(&mut self, now: Now, out: &mut Outbox) {
        if std::mem::take(&mut self.was_set) {
            self.peers.keys().for_each(|to| self.send_time(now, out, *to));
        }
    }

    /// Sends the uncorrected local wall time to a member.
    pub fn send_time(&self, now: Now, out: &mut Outbox, to: NodeId) {
        out.send(to, Message::Clock(Wall(now.wall.0.saturating_add(self.ahead))));
    }
}

/// Returns the offset of `wall`: its reading when the monotonic clock was zero.
fn offset_of(now: Now, wall: Wall) -> i64 {
    wall.0.saturating_sub(i64::try_from(now.mono.0.as_micros()).unwrap_or(i64::MAX))
}

fn skew_warning(ahead: i64) -> String {
    let seconds = Duration::from_micros(ahead.unsigned_abs()).as_secs();
    let by = match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    };
    let side = if ahead > 0 { "ahead of" } else { "behind" };
    format!("its clock is {by} {side} the other members' clocks, whose median it uses")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000;

    /// Returns the time `seconds` after the start, on a clock that is `ahead` by that many microseconds.
    fn at(seconds: u64, ahead: i64) -> Now {
        let mono = Mono(Duration::from_secs(seconds));
        Now { mono, wall: Wall(1_800_000_000_000_000 + i64::try_from(seconds).unwrap() * 1_000_000 + ahead) }
    }

    #[test]
    fn one_sample_replaces_an_old_wrong_clock() {
        let mut clock = with_peers(&[HOUR, HOUR]);
        assert_eq!(clock.agreed(at(11, 0)).wall, at(11, HOUR).wall);
        clock.record_sample(NodeId([2; 32]), at(100, 0).wall, at(100, 0));
        assert_eq!(clock.agreed(at(101, 0)).wall, at(101, 0).wall);
    }

    fn with_peers(others: &[i64]) -> Clock {
        let mut clock = Clock::default();
        for (number, ahead) in (2..).zip(others) {
            clock.record_sample(NodeId([number; 32]), at(10, *ahead).wall, at(10, 0));
        }
        clock
    }

    #[test]
    fn wrong_clock_is_replaced_by_the_median_until_corrected() {
        let mut clock = with_peers(&[0, 2_000_000]);
        assert_eq!(clock.agreed(at(11, 0)), at(11, 0));
        assert_eq!(clock.take_warning(), None);
        assert_eq!(clock.agreed(at(12, HOUR)), at(12, 2_000_000), "a step is detected at once");
        let warning = clock.take_warning().flatten().unwrap();
        assert_eq!(warning, "its clock is 59 min ahead of the other members' clocks, whose median it uses");
        assert_eq!(clock.take_warning(), None, "reported only once");
        assert_eq!(clock.agreed(at(13, -3 * 24 * HOUR)), at(13, 0));
        assert!(clock.take_warning().flatten().unwrap().contains("3 days behind"));
        assert_eq!(clock.agreed(at(14, 1_000_000)), at(14, 1_000_000));
        assert_eq!(clock.take_warning(), Some(None));
    }

    #[test]
    fn two_clocks_or_an_even_split_cause_no_correction() {
        assert_eq!(with_peers(&[HOUR]).agreed(at(11, 0)), at(11, 0));
        assert_eq!(with_peers(&[0, HOUR, HOUR]).agreed(at(11, 0)), at(11, 0));
        assert_eq!(with_peers(&[HOUR, HOUR, HOUR]).agreed(at(11, 0)), at(11, HOUR));
        assert_eq!(with_peers(&[0, HOUR]).agreed(at(11, 0)), at(11, 0), "one wrong clock does not affect the others");
    }

    #[test]
    fn stalled_node_detects_no_skew() {
        let mut clock = with_peers(&[0, 0]);
        assert_eq!(clock.agreed(at(11, 0)), at(11, 0));
        // Samples sent once a second are all read half a minute late.
        for seconds in 12..26 {
            for number in [2, 3] {
                clock.record_sample(NodeId([number; 32]), at(seconds, 0).wall, at(42, 0));
                assert_eq!(clock.agreed(at(42, 0)), at(42, 0));
            }
        }
    }

    #[test]
    fn isolated_node_uses_its_own_clock_after_an_hour() {
        let mut clock = with_peers(&[0, 0]);
        assert_eq!(clock.agreed(at(3_600, HOUR)), at(3_600, 0));
        assert_eq!(clock.agreed(at(3_680, HOUR)), at(3_680, HOUR));
    }

    #[test]
    fn extreme_clock_values_do_not_panic() {
        let mut clock = Clock::default();
        for (number, wall) in [(2, i64::MAX), (3, i64::MIN), (4, i64::MIN)] {
            clock.record_sample(NodeId([number; 32]), Wall(wall), at(10, 0));
        }
        clock.agreed(at(11, 0));
        clock.agreed(Now { mono: Mono(Duration::MAX), wall: Wall(i64::MIN) });
        clock.agreed(Now { mono: Mono(Duration::ZERO), wall: Wall(i64::MAX) });
        clock.take_warning();
    }
}
