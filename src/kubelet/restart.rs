//! Restart policy and crash loop backoff.

use std::time::Duration;

use k8s_openapi::api::core::v1::Container;

use skein_base::time::{Backoff, Mono};

/// `spec.restartPolicy`, or the effective policy of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    Always,
    OnFailure,
    Never,
}

impl Policy {
    /// Reads a pod's policy; Kubernetes' default is Always.
    pub fn of(text: Option<&str>) -> Self {
        match text {
            Some("Never") => Self::Never,
            Some("OnFailure") => Self::OnFailure,
            _ => Self::Always,
        }
    }

    /// Returns whether a container that exited with `code` is restarted.
    pub fn restarts(self, code: i32) -> bool {
        match self {
            Self::Always => true,
            Self::OnFailure => code != 0,
            Self::Never => false,
        }
    }
}

/// Returns whether one of the container's `restartPolicyRules` matches the exit code `code`. Every rule restarts it.
pub(super) fn has_rule_for(container: &Container, code: i32) -> bool {
    let mut conditions = container.restart_policy_rules.iter().flatten().filter_map(|rule| rule.exit_codes.as_ref());
    conditions.any(|codes| codes.values.iter().flatten().any(|value| *value == code) == (codes.operator == "In"))
}

const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);

/// Kubernetes' crash loop backoff. The first restart is immediate; later ones come 10 s, 20 s and so on up to 5 min
/// after the exit. The backoff resets once the container has run for 10 minutes.
#[derive(Clone, Copy, Debug)]
pub(super) struct CrashLoop {
    backoff: Backoff,
    hold: Duration,
    started: Mono,
}

impl Default for CrashLoop {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF, BACKOFF_RESET_AFTER),
            hold: Duration::ZERO,
            started: Mono::default(),
        }
    }
}

impl CrashLoop {
    /// Returns the earliest restart time of a container that exited at `end`.
    pub fn next(&self, end: Mono) -> Mono {
        end + self.hold(end)
    }

    /// Returns the restart delay of a container that exited at `end`.
    pub fn hold(&self, end: Mono) -> Duration {
        if end.since(self.started) > BACKOFF_RESET_AFTER { Duration::ZERO } else { self.hold }
    }

    /// Records a restart at `now`.
    pub fn restarted(&mut self, now: Mono) {
        // The delay counts from the next exit, not from now. `Backoff` only does the doubling.
        self.hold = self.backoff.fail(now);
        self.started = now;
    }
}

/// Exponential backoff for failed image pulls and for failed sandbox or container creation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    backoff: Backoff,
    at: Option<Mono>,
}

impl Retry {
    /// Creates a backoff that starts at `first` and doubles up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { backoff: Backoff::new(first, max, BACKOFF_RESET_AFTER), at: None }
    }

    /// Creates Kubernetes' image pull backoff: 10 s to 5 min.
    pub const fn kubernetes() -> Self {
        Self::new(INITIAL_BACKOFF, MAX_BACKOFF)
    }

    /// Counts a failure at `now`.
    pub fn fail(&mut self, now: Mono) {
        self.at = Some(now + self.backoff.fail(now));
    }

    /// Resets the backoff.
    pub fn succeed(&mut self) {
        self.backoff.succeed();
        self.at = None;
    }

    /// Allows an immediate retry without resetting the failure count.
    pub fn retry_now(&mut self) {
        self.at = None;
    }

    /// Returns the time of the next retry, if it is in the future.
    pub fn pending(&self, now: Mono) -> Option<Mono> {
        self.at.filter(|at| *at > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Mono {
        Mono(Duration::from_secs(secs))
    }

    #[test]
    fn policies_follow_the_exit_code() {
        for (policy, on_zero, on_one) in
            [(Policy::Always, true, true), (Policy::OnFailure, false, true), (Policy::Never, false, false)]
        {
            assert_eq!((policy.restarts(0), policy.restarts(1)), (on_zero, on_one), "{policy:?}");
        }
    }

    #[test]
    fn a_crash_loop_restarts_at_once_then_doubles_to_five_minutes() {
        let mut crash = CrashLoop::default();
        let mut now = at(100);
        for wait in [0, 10, 20, 40, 80, 160, 300, 300] {
            let next = crash.next(now);
            assert_eq!(next, now + Duration::from_secs(wait));
            crash.restarted(next);
            now = next + Duration::from_secs(1);
        }
    }

    #[test]
    fn backoff_resets_after_ten_minutes_of_running() {
        let mut crash = CrashLoop::default();
        for t in [10, 20, 40] {
            crash.restarted(at(t));
        }
        assert_eq!(crash.next(at(640)), at(640) + Duration::from_secs(40));
        assert_eq!(crash.next(at(641)), at(641));
        crash.restarted(at(641));
        assert_eq!(crash.next(at(642)), at(652));
    }
}
