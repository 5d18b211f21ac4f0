//! How fast the number of replicas may change: by what was wanted of late, by the policies, and within the bounds.

use std::collections::VecDeque;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

use skein_base::time::Mono;

use super::status::Told;

/// For how long the highest count that was wanted stands, if nobody says (upstream's default).
const DOWN_WINDOW: Duration = Duration::from_secs(300);
/// The longest window and period that validation lets in.
const LONGEST: Duration = Duration::from_secs(3600);

/// What is remembered of an autoscaler. It is gone with the leader: the next one begins with what there is.
#[derive(Debug, Default)]
pub struct Memory {
    wanted: VecDeque<(Mono, i32)>,
    changes: VecDeque<(Mono, i64)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Up,
    Down,
}

impl Memory {
    /// Notes that the number of replicas is changed by so many.
    pub fn note_change(&mut self, now: Mono, by: i64) {
        self.changes.push_back((now, by));
    }

    /// Returns to how many replicas it goes from `current` if `wanted` would do.
    pub(super) fn pace(
        &mut self,
        now: Mono,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        current: i32,
        wanted: i32,
        bounds: (i32, i32),
        told: &mut Told<'_>,
    ) -> i32 {
        let old = |at: Mono| now.since(at) > LONGEST;
        while self.wanted.pop_front_if(|(at, _)| old(*at)).is_some() {}
        while self.changes.pop_front_if(|(at, _)| old(*at)).is_some() {}
        if self.wanted.is_empty() {
            // What was wanted before this leader's time nobody knows: for a while nothing goes.
            self.wanted.push_back((now, current));
        }
        let (up, down) = behavior.map_or((None, None), |b| (b.scale_up.as_ref(), b.scale_down.as_ref()));
        let steady = self.steady(now, [up, down], current, wanted);
        if steady < wanted {
            let why = "recent recommendations were lower than current one, applying the lowest recent recommendation";
            told.say("AbleToScale", true, "ScaleUpStabilized", why);
        } else if steady > wanted {
            let why = "recent recommendations were higher than current one, applying the highest recent recommendation";
            told.say("AbleToScale", true, "ScaleDownStabilized", why);
        } else {
            told.say("AbleToScale", true, "ReadyForNewScale", "recommended size matches current size");
        }
        self.wanted.push_back((now, wanted));
        self.limited(now, [up, down], current, steady, bounds, told)
    }

    /// Nothing is added that was not wanted all through the window for more, and nothing taken away that was wanted in that for less.
    fn steady(&self, now: Mono, [up, down]: [Option<&HPAScalingRules>; 2], current: i32, wanted: i32) -> i32 {
        let window = |rules: Option<&HPAScalingRules>, default| {
            let seconds = rules.and_then(|rules| rules.stabilization_window_seconds);
            seconds.map_or(default, |seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
        };
        let within = |window: Duration| {
            let recent = self.wanted.iter().filter(move |(at, _)| now.since(*at) < window);
            recent.map(|(_, wanted)| *wanted).chain([wanted])
        };
        let lowest = within(window(up, Duration::ZERO)).min().unwrap_or(wanted);
        let highest = within(window(down, DOWN_WINDOW)).max().unwrap_or(wanted);
        if current < lowest {
            lowest
        } else if current > highest {
            highest
        } else {
            current
        }
    }

    fn limited(
        &self,
        now: Mono,
        [up, down]: [Option<&HPAScalingRules>; 2],
        current: i32,
        wanted: i32,
        (least, most): (i32, i32),
        told: &mut Told<'_>,
    ) -> i32 {
        if wanted > current {
            let limit = self.limit(now, Way::Up, up, current).max(current);
            if wanted > most.min(limit) {
                let (reason, why) = if limit < most {
                    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
                } else {
                    ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
                };
                told.say("ScalingLimited", true, reason, why);
                return most.min(limit);
            }
        } else if wanted < current {
            let limit = self.limit(now, Way::Down, down, current).min(current);
            if wanted < least.max(limit) {
                let (reason, why) = if limit > least {
                    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
                } else {
                    ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
                };
                told.say("ScalingLimited", true, reason, why);
                return least.max(limit);
            }
        }
        told.say("ScalingLimited", false, "DesiredWithinRange", "the desired count is within the acceptable range");
        wanted
    }

    /// Returns how far the policies let it go from `current`.
    fn limit(&self, now: Mono, way: Way, rules: Option<&HPAScalingRules>, current: i32) -> i32 {
        let choice = rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max");
        if choice == "Disabled" {
            return current;
        }
        let given = rules.and_then(|rules| rules.policies.as_ref()).filter(|policies| !policies.is_empty());
        let policies: Vec<(&str, i64, i32)> = match (given, way) {
            (Some(given), _) => given.iter().map(|p| (p.type_.as_str(), p.value.into(), p.period_seconds)).collect(),
            (None, Way::Up) => vec![("Pods", 4, 15), ("Percent", 100, 15)],
            (None, Way::Down) => vec![("Percent", 100, 15)],
        };
        let limits = policies.into_iter().map(|(sort, value, seconds)| {
            let period = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
            let changed: i64 = self.changes.iter().filter(|(at, _)| now.since(*at) < period).map(|(_, by)| by).sum();
            let before = i64::from(current) - changed;
            match (way, sort) {
                (Way::Up, "Pods") => before + value,
                // Rounded as upstream does: what there may be up, what must be left down.
                (Way::Up, _) => (before * (100 + value) + 99).div_euclid(100),
                (Way::Down, "Pods") => before - value,
                (Way::Down, _) => (before * (100 - value)).div_euclid(100),
            }
        });
        let farthest = (choice == "Max") == (way == Way::Up);
        let limit = if farthest { limits.max() } else { limits.min() };
        i32::try_from(limit.unwrap_or(current.into()).max(0)).unwrap_or(i32::MAX)
    }
}
