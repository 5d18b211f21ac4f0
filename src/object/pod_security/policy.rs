//! Parsing of a namespace's Pod Security labels.

use skein_base::order::Order as _;

use super::{Level, Standard, Version};

/// Label that sets the enforced level.
pub const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
const ENFORCE_VERSION: &str = "pod-security.kubernetes.io/enforce-version";
const AUDIT: &str = "pod-security.kubernetes.io/audit";
const AUDIT_VERSION: &str = "pod-security.kubernetes.io/audit-version";
const WARN: &str = "pod-security.kubernetes.io/warn";
const WARN_VERSION: &str = "pod-security.kubernetes.io/warn-version";

/// The standards that apply in a namespace, by mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Violations of this standard are rejected.
    pub enforce: Standard,
    /// Violations of this standard are recorded in the audit log.
    pub audit: Standard,
    /// Violations of this standard return a warning to the client.
    pub warn: Standard,
}

/// A Pod Security label with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadLabel {
    /// The label key.
    pub label: &'static str,
    /// The invalid value.
    pub value: String,
    /// Description of the valid values.
    pub why: &'static str,
}

impl BadLabel {
    /// Returns the field path of the label.
    pub fn field(&self) -> String {
        format!("metadata.labels[{}]", self.label)
    }

    /// Returns the error message.
    pub fn message(&self) -> String {
        format!("Invalid value: {:?}: {}", self.value, self.why)
    }
}

impl Policy {
    /// Returns the policy that uses `level` for all modes.
    pub const fn of_level(level: Level) -> Self {
        let standard = Standard::latest(level);
        Self { enforce: standard, audit: standard, warn: standard }
    }

    /// Parses the labels of a namespace, using `default` for missing ones. Always returns a policy: an invalid level
    /// becomes `restricted` for `enforce`, and `privileged` for the other modes.
    pub fn of<'a>(label: impl Fn(&str) -> Option<&'a str>, default: Self) -> (Self, Vec<BadLabel>) {
        let mut bad = Vec::new();
        let mut level = |name: &'static str, default: Level, fallback: Level| match label(name) {
            None => default,
            Some(value) => value.parse::<Level>().unwrap_or_else(|why| {
                bad.push(BadLabel { label: name, value: value.to_owned(), why });
                fallback
            }),
        };
        let levels = [
            level(ENFORCE, default.enforce.level, Level::Restricted),
            level(AUDIT, default.audit.level, Level::Privileged),
            level(WARN, default.warn.level, Level::Privileged),
        ];
        let mut version = |name: &'static str, default: Version| match label(name) {
            None => default,
            Some(value) => value.parse::<Version>().unwrap_or_else(|why| {
                bad.push(BadLabel { label: name, value: value.to_owned(), why });
                Version::Latest
            }),
        };
        let versions = [
            version(ENFORCE_VERSION, default.enforce.version),
            version(AUDIT_VERSION, default.audit.version),
            version(WARN_VERSION, default.warn.version),
        ];
        let at = |mode: usize| Standard { level: levels[mode], version: versions[mode] };
        let mut policy = Self { enforce: at(0), audit: at(1), warn: at(2) };
        // `warn` defaults to the enforced level. Otherwise a Deployment would be admitted and its pods rejected
        // silently.
        let enforces = label(ENFORCE).is_some_and(|value| value.parse::<Level>().is_ok());
        if label(WARN).is_none() && enforces && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if label(WARN_VERSION).is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        // Report errors in upstream's order.
        bad.order_by_key(|bad| {
            [ENFORCE, ENFORCE_VERSION, AUDIT, AUDIT_VERSION, WARN].iter().position(|l| *l == bad.label).unwrap_or(5)
        });
        (policy, bad)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(labels: &[(&str, &str)], default: Level) -> (String, Vec<String>) {
        let label = |name: &str| {
            let name = name.strip_prefix("pod-security.kubernetes.io/").unwrap();
            labels.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
        };
        let (policy, bad) = Policy::of(label, Policy::of_level(default));
        let bad = bad.iter().map(|bad| format!("{}: {}", bad.field(), bad.message())).collect();
        (format!("{} {} {}", policy.enforce, policy.audit, policy.warn), bad)
    }

    #[test]
    fn labels_select_the_policy() {
        let [none, all] = [Level::Privileged, Level::Baseline];
        for (labels, default, expected) in [
            (&[][..], none, "privileged:latest privileged:latest privileged:latest"),
            (&[], all, "baseline:latest baseline:latest baseline:latest"),
            (&[("enforce", "restricted")], none, "restricted:latest privileged:latest restricted:latest"),
            (
                &[("enforce", "restricted"), ("enforce-version", "v1.20")],
                none,
                "restricted:v1.20 privileged:latest restricted:v1.20",
            ),
            (
                &[("enforce", "restricted"), ("enforce-version", "v1.20"), ("warn-version", "v1.9")],
                none,
                "restricted:v1.20 privileged:latest restricted:v1.9",
            ),
            (
                &[("enforce", "restricted"), ("warn", "baseline"), ("audit", "baseline")],
                none,
                "restricted:latest baseline:latest baseline:latest",
            ),
            (&[("enforce-version", "v1.2")], all, "baseline:v1.2 baseline:latest baseline:latest"),
            (&[("enforce", "privileged")], all, "privileged:latest baseline:latest baseline:latest"),
        ] {
            assert_eq!(read(labels, default), (expected.to_owned(), vec![]), "{labels:?}");
        }
    }

    #[test]
    fn invalid_enforce_level_fails_closed() {
        let labels = [("enforce", "Restricted"), ("enforce-version", "1"), ("audit", ""), ("warn", "no")];
        let (policy, bad) = read(&labels, Level::Privileged);
        assert_eq!(policy, "restricted:latest privileged:latest privileged:latest");
        let of = |label: &str, value: &str, why: &str| {
            format!("metadata.labels[pod-security.kubernetes.io/{label}]: Invalid value: {value:?}: must be {why}")
        };
        let level = "one of privileged, baseline, restricted";
        let all = [
            of("enforce", "Restricted", level),
            of("enforce-version", "1", r#""latest" or "v1.x""#),
            of("audit", "", level),
            of("warn", "no", level),
        ];
        assert_eq!(bad, all);
        assert_eq!(
            read(&[("enforce", "?")], Level::Privileged).0,
            "restricted:latest privileged:latest privileged:latest"
        );
    }
}
