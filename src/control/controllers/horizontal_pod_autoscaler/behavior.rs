//! Scaling behavior: stabilization windows, scaling policies and replica bounds.

use std::collections::VecDeque;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

use skein_base::time::Mono;

use super::status::StatusBuilder;

/// Default scale-down stabilization window, as upstream.
const DOWN_WINDOW: Duration = Duration::from_secs(300);
/// The longest window or period that validation accepts.
const MAX_WINDOW: Duration = Duration::from_secs(3600);

/// Recent recommendations and scale events of one autoscaler. Kept only in the leader's memory; a new leader starts
/// from the current replica count.
#[derive(Debug, Default)]
pub struct ScaleHistory {
    recommendations: VecDeque<(Mono, i32)>,
    changes: VecDeque<(Mono, i64)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Up,
    Down,
}

impl ScaleHistory {
    /// Records a change of the replica count by `by`.
    pub fn record_change(&mut self, now: Mono, by: i64) {
        self.changes.push_back((now, by));
    }

    /// Applies stabilization, policies and `bounds` to the recommendation `wanted`, and returns the new replica count.
    pub(super) fn normalize(
        &mut self,
        now: Mono,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        current: i32,
        wanted: i32,
        bounds: (i32, i32),
        status_builder: &mut StatusBuilder<'_>,
    ) -> i32 {
        let old = |at: Mono| now.since(at) > MAX_WINDOW;
        while self.recommendations.pop_front_if(|(at, _)| old(*at)).is_some() {}
        while self.changes.pop_front_if(|(at, _)| old(*at)).is_some() {}
        if self.recommendations.is_empty() {
            // The previous leader's recommendations are unknown, so hold off scaling down for one window.
            self.recommendations.push_back((now, current));
        }
        let (up, down) = behavior.map_or((None, None), |b| (b.scale_up.as_ref(), b.scale_down.as_ref()));
        let stabilized = self.stabilize(now, [up, down], current, wanted);
        if stabilized < wanted {
            let why = "recent recommendations were lower than current one, applying the lowest recent recommendation";
            status_builder.set_condition("AbleToScale", true, "ScaleUpStabilized", why);
        } else if stabilized > wanted {
            let why = "recent recommendations were higher than current one, applying the highest recent recommendation";
            status_builder.set_condition("AbleToScale", true, "ScaleDownStabilized", why);
        } else {
            status_builder.set_condition(
                "AbleToScale",
                true,
                "ReadyForNewScale",
                "recommended size matches current size",
            );
        }
        self.recommendations.push_back((now, wanted));
        self.limited(now, [up, down], current, stabilized, bounds, status_builder)
    }

    /// Scales up only to the lowest recommendation in the scale-up window, and down only to the highest in the
    /// scale-down window.
    fn stabilize(&self, now: Mono, [up, down]: [Option<&HPAScalingRules>; 2], current: i32, wanted: i32) -> i32 {
        let window = |rules: Option<&HPAScalingRules>, default| {
            let seconds = rules.and_then(|rules| rules.stabilization_window_seconds);
            seconds.map_or(default, |seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
        };
        let within = |window: Duration| {
            let recent = self.recommendations.iter().filter(move |(at, _)| now.since(*at) < window);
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
        (min_replicas, max_replicas): (i32, i32),
        status_builder: &mut StatusBuilder<'_>,
    ) -> i32 {
        if wanted > current {
            let limit = self.limit(now, Direction::Up, up, current).max(current);
            if wanted > max_replicas.min(limit) {
                let (reason, why) = if limit < max_replicas {
                    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
                } else {
                    ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
                };
                status_builder.set_condition("ScalingLimited", true, reason, why);
                return max_replicas.min(limit);
            }
        } else if wanted < current {
            let limit = self.limit(now, Direction::Down, down, current).min(current);
            if wanted < min_replicas.max(limit) {
                let (reason, why) = if limit > min_replicas {
                    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
                } else {
                    ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
                };
                status_builder.set_condition("ScalingLimited", true, reason, why);
                return min_replicas.max(limit);
            }
        }
        status_builder.set_condition(
            "ScalingLimited",
            false,
            "DesiredWithinRange",
            "the desired count is within the acceptable range",
        );
        wanted
    }

    /// Returns the furthest replica count from `current` that the policies allow.
    fn limit(&self, now: Mono, direction: Direction, rules: Option<&HPAScalingRules>, current: i32) -> i32 {
        let choice = rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max");
        if choice == "Disabled" {
            return current;
        }
        let given = rules.and_then(|rules| rules.policies.as_ref()).filter(|policies| !policies.is_empty());
        let policies: Vec<(&str, i64, i32)> = match (given, direction) {
            (Some(given), _) => given.iter().map(|p| (p.type_.as_str(), p.value.into(), p.period_seconds)).collect(),
            (None, Direction::Up) => vec![("Pods", 4, 15), ("Percent", 100, 15)],
            (None, Direction::Down) => vec![("Percent", 100, 15)],
        };
        let limits = policies.into_iter().map(|(policy_type, value, seconds)| {
            let period = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
            let changed: i64 = self.changes.iter().filter(|(at, _)| now.since(*at) < period).map(|(_, by)| by).sum();
            let before = i64::from(current) - changed;
            match (direction, policy_type) {
                (Direction::Up, "Pods") => before + value,
                // Round as upstream does: up for the upper limit, down for the lower limit.
                (Direction::Up, _) => (before * (100 + value) + 99).div_euclid(100),
                (Direction::Down, "Pods") => before - value,
                (Direction::Down, _) => (before * (100 - value)).div_euclid(100),
            }
        });
        let farthest = (choice == "Max") == (direction == Direction::Up);
        let limit = if farthest { limits.max() } else { limits.min() };
        i32::try_from(limit.unwrap_or(current.into()).max(0)).unwrap_or(i32::MAX)
    }
}
