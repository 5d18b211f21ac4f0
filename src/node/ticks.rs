//! The schedule of a node's ticks.
//!
//! A voter near the leader is woken by a heartbeat every [`TICK`] anyway. It runs its tick in the same iteration, which
//! saves a wakeup and lets its own messages share the frame of its answer. Its timer fires only if a heartbeat is late.
//!
//! The heartbeat also replaces most of that voter's probes of the leader.

use std::time::Duration;

use skein_base::time::Mono;

use crate::io::TICK;

/// Time for which a tick waits for a late heartbeat. The election takes 50 ms for a stall of this node.
const HEARTBEAT_SLACK: Duration = Duration::from_millis(20);
/// Minimum interval between heartbeats that bring a tick. A leader also sends one for each commit.
const MIN_HEARTBEAT_GAP: Duration = Duration::from_millis(75);

/// The time of the next tick.
#[derive(Debug, Default)]
pub(crate) struct Ticks {
    due: Option<Mono>,
    /// The time of the last tick, if a heartbeat brought it.
    heartbeat: Option<Mono>,
}

impl Ticks {
    /// Returns the time at which the timer must fire.
    pub fn deadline(&self) -> Mono {
        self.due.unwrap_or_default() + self.heartbeat.map_or(Duration::ZERO, |_| HEARTBEAT_SLACK)
    }

    /// Records a tick of the timer. A late one keeps the phase, and missed ones are skipped.
    pub fn on_timer(&mut self, now: Mono) {
        let late = now.since(self.due.unwrap_or(now)).as_nanos() % TICK.as_nanos();
        *self = Self { due: Some(now + TICK - Duration::from_nanos_u128(late)), heartbeat: None };
    }

    /// Records a heartbeat, and returns whether a tick is to run with it.
    pub fn on_heartbeat(&mut self, now: Mono) -> bool {
        let is_due = self.heartbeat.is_none_or(|last| now.since(last) >= MIN_HEARTBEAT_GAP);
        if is_due {
            *self = Self { due: Some(now + TICK), heartbeat: Some(now) };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ticks of the first 700 ms: those of the timer, and those that `heartbeats` bring.
    fn ticks(heartbeats: &[u64]) -> [Vec<u64>; 2] {
        let (mut ticks, mut timed, mut brought) = (Ticks::default(), Vec::new(), Vec::new());
        for millis in 0..700 {
            let now = Mono(Duration::from_millis(millis));
            if heartbeats.contains(&millis) && ticks.on_heartbeat(now) {
                brought.push(millis);
            }
            if now >= ticks.deadline() {
                ticks.on_timer(now);
                timed.push(millis);
            }
        }
        [timed, brought]
    }

    #[test]
    fn timer_fires_only_while_heartbeats_are_missing() {
        assert_eq!(ticks(&[110, 225, 310]), [vec![0, 100, 430, 510, 610], vec![110, 225, 310]]);
    }

    #[test]
    fn burst_of_heartbeats_brings_one_tick() {
        assert_eq!(ticks(&[10, 11, 12, 50, 110])[1], [10, 110]);
    }
}
