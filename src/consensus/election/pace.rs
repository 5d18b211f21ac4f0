//! How long a leader that lives may be silent: learnt from beats, and from how long this node itself stood still.
//!
//! A machine that is busy, or slow, takes its turns late. Its silence then says nothing about its health, and a new leader on
//! a machine like it would be no better. So whoever has seen a longer silence of somebody who lived waits longer from then on, for
//! an hour or two. What a dead leader costs grows with it, and no more than that: nobody waits for one whose connection was reset.

use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

/// How often an input comes at least, and a beat is sent: with the tick.
const TICK: Duration = Duration::from_millis(100);
/// A node that had no input for so much longer than that stood still.
const STANDSTILL: Duration = Duration::from_millis(50);
/// Who is silent for longer was cut off, suspended or dead, and not busy.
const LONGEST: Duration = Duration::from_secs(3);
/// Who has replaced a leader that lived takes this for its silence at least: the next one may be longer, and would cost an office again.
const LESSON: Duration = Duration::from_secs(2);
/// For how long a silence is remembered at least; at most twice as long.
const MEMORY: Duration = Duration::from_secs(3_600);

/// What one node has seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    /// When the last input came.
    last: Option<Mono>,
    /// The longest silence in this stretch of [`MEMORY`] and in the one before, and when this one began.
    longest: [Duration; 2],
    since: Mono,
    /// The leader that this node gave up last, and when it had heard it.
    given_up: Option<(NodeId, Mono)>,
}

impl Pace {
    /// An input has come. Returns for how long this node stood still, if it is to be excused: time in which it could hear nobody.
    pub fn turn(&mut self, now: Mono) -> Duration {
        let gap = self.last.map_or(Duration::ZERO, |last| now.since(last));
        self.last = Some(now);
        if gap <= TICK + STANDSTILL {
            return Duration::ZERO;
        }
        self.silence(now, gap);
        gap - TICK
    }

    /// Notes that somebody was silent for so long and lived.
    pub fn silence(&mut self, now: Mono, silence: Duration) {
        if now.since(self.since) >= MEMORY {
            let forgotten = now.since(self.since) >= 2 * MEMORY;
            self.longest = [Duration::ZERO, if forgotten { Duration::ZERO } else { self.longest[0] }];
            self.since = now;
        }
        if silence <= LONGEST {
            self.longest[0] = self.longest[0].max(silence);
        }
    }

    /// This node takes a leader for dead, or hears that others do. One that was heard just now hands its office over.
    pub fn gives_up(&mut self, now: Mono, leader: NodeId, heard: Mono) {
        self.given_up = Some((leader, heard)).filter(|_| now.since(heard) > TICK + STANDSTILL);
    }

    /// A member's agent has died.
    pub fn died(&mut self, node: NodeId) {
        self.given_up.take_if(|(given_up, _)| *given_up == node);
    }

    /// A member says something, and another leads: if it is the leader that was given up, it was only slow.
    pub fn lives(&mut self, now: Mono, node: NodeId) {
        if let Some((_, heard)) = self.given_up.take_if(|(given_up, _)| *given_up == node)
            && now.since(heard) <= LONGEST
        {
            self.silence(now, now.since(heard).max(LESSON));
        }
    }

    /// Whoever led before leads nobody here any more.
    pub fn begins_anew(&mut self) {
        self.given_up = None;
    }

    /// Returns how long to wait for one that may be dead, `least` at least.
    pub fn patience(&self, least: Duration) -> Duration {
        let [this, before] = self.longest;
        least.max(this.max(before) * 3 / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: Duration = Duration::from_millis(330);

    fn at(millis: u64) -> Mono {
        Mono(Duration::from_secs(100) + Duration::from_millis(millis))
    }

    #[test]
    fn who_takes_turns_in_time_is_as_impatient_as_told() {
        let mut pace = Pace::default();
        for tick in 0..1_000 {
            assert_eq!(pace.turn(at(tick * 110)), Duration::ZERO);
            pace.silence(at(tick * 110), Duration::from_millis(220));
        }
        assert_eq!(pace.patience(LEAST), LEAST);
    }

    #[test]
    fn a_long_turn_is_excused_and_remembered_for_an_hour() {
        let mut pace = Pace::default();
        pace.turn(at(0));
        assert_eq!(pace.turn(at(2_000)), Duration::from_millis(1_900));
        assert_eq!(pace.patience(LEAST), Duration::from_secs(3));
        let hour = 3_600_000;
        for millis in (2_100..2 * hour + 3_000).step_by(100) {
            pace.turn(at(millis));
            pace.silence(at(millis), Duration::ZERO);
            assert!(pace.patience(LEAST) > LEAST || millis >= hour, "{millis}");
        }
        assert_eq!(pace.patience(LEAST), LEAST);
    }

    #[test]
    fn who_was_cut_off_or_suspended_was_not_busy() {
        let mut pace = Pace::default();
        pace.turn(at(0));
        assert_eq!(pace.turn(at(60_000)), Duration::from_millis(59_900));
        pace.silence(at(60_000), Duration::from_secs(9));
        assert_eq!(pace.patience(LEAST), LEAST);
    }

    #[test]
    fn a_leader_that_was_given_up_and_lives_was_only_slow() {
        let (slow, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let mut pace = Pace::default();
        pace.gives_up(at(330), slow, at(0));
        pace.lives(at(400), other);
        assert_eq!(pace.patience(LEAST), LEAST);
        pace.lives(at(500), slow);
        assert_eq!(pace.patience(LEAST), Duration::from_secs(3));
    }

    #[test]
    fn a_leader_that_died_or_was_away_or_resigned_teaches_nothing() {
        let leader = NodeId([1; 32]);
        let mut pace = Pace::default();
        pace.gives_up(at(330), leader, at(0));
        pace.died(leader);
        pace.lives(at(500), leader);
        pace.gives_up(at(1_330), leader, at(1_000));
        pace.lives(at(20_000), leader);
        pace.gives_up(at(30_050), leader, at(30_000));
        pace.lives(at(30_100), leader);
        assert_eq!(pace.patience(LEAST), LEAST);
    }
}
