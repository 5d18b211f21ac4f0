//! The kubelet's reasons, as `agent why` reads them from statuses and Events.
//!
//! Where upstream's `reason` is too coarse, the message is the stored form: `Display` writes it, and `decode` reads it
//! back. Nodes of other builds write these messages too, so a wording must not change.

use std::fmt;

use skein_object::Kind;
use skein_object::kinds::{CONFIG_MAP, SECRET};

use crate::action::ProbeKind;

/// The `reason` of the Event about a failed `postStart` hook.
pub const FAILED_POST_START_HOOK: &str = "FailedPostStartHook";

/// The reason why a node refuses a pod that is bound to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// A sysctl is not allowed.
    Sysctl,
    /// A host port is taken.
    HostPorts,
    /// The node does not match the pod's selector or affinity.
    Affinity,
    /// The node is cordoned.
    Cordon,
    /// A taint is not tolerated.
    Taint,
    /// Too little CPU is left.
    Cpu,
    /// Too little memory is left.
    Memory,
    /// Too little ephemeral storage is left.
    Storage,
    /// The node runs as many pods as it may.
    Pods,
    /// Too little of another resource is left.
    OtherResource,
}

impl Rejection {
    const ALL: [Self; 10] = [
        Self::Sysctl,
        Self::HostPorts,
        Self::Affinity,
        Self::Cordon,
        Self::Taint,
        Self::Cpu,
        Self::Memory,
        Self::Storage,
        Self::Pods,
        Self::OtherResource,
    ];

    /// Returns the `reason` of the pod's status.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Sysctl => "SysctlForbidden",
            Self::HostPorts => "NodePorts",
            Self::Affinity => "NodeAffinity",
            Self::Cordon => "NodeUnschedulable",
            Self::Taint => "TaintToleration",
            Self::Cpu => "OutOfcpu",
            Self::Memory => "OutOfmemory",
            Self::Storage => "OutOfephemeral-storage",
            Self::Pods => "OutOfpods",
            Self::OtherResource => "UnexpectedAdmissionError",
        }
    }

    /// Decodes the `reason` of a pod's status.
    pub fn decode(reason: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.reason() == reason)
    }
}

/// A ConfigMap or Secret, or a key of one, that a pod needs and that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing<'a> {
    /// The object of this name.
    Object(&'static Kind, &'a str),
    /// The key behind an environment variable.
    Key {
        /// The kind of the object.
        kind: &'static Kind,
        /// The namespace of the object.
        namespace: &'a str,
        /// The name of the object.
        name: &'a str,
        /// The key.
        key: &'a str,
    },
    /// The key that an item of a volume selects.
    Item(&'static Kind, &'a str),
}

impl fmt::Display for Missing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Object(kind, name) => write!(f, "{} {name:?} not found", kind.singular),
            Self::Key { kind, namespace, name, key } => {
                write!(f, "couldn't find key {key} in {} {namespace}/{name}", kind.kind)
            }
            Self::Item(kind, key) => {
                write!(f, "references non-existent {} key: {key}", if *kind == SECRET { "secret" } else { "config" })
            }
        }
    }
}

impl<'a> Missing<'a> {
    /// Decodes the reason at the end of a message.
    pub fn decode(message: &'a str) -> Option<Self> {
        [&CONFIG_MAP, &SECRET].into_iter().find_map(|kind| {
            let object = || Some(Self::Object(kind, message.rsplit('"').nth(1)?));
            let item = || Some(Self::Item(kind, message.rsplit(' ').next()?));
            let key = || {
                let mut words = message.rsplit(' ');
                let (namespace, name) = words.next()?.split_once('/')?;
                Some(Self::Key { kind, namespace, name, key: words.nth(2)? })
            };
            [object(), item(), key()].into_iter().flatten().find(|it| message.ends_with(&it.to_string()))
        })
    }
}

/// The failure to set up a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MountFailure<'a> {
    /// The name of the volume in the pod.
    pub volume: &'a str,
    /// The cause.
    pub why: &'a str,
}

impl fmt::Display for MountFailure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MountVolume.SetUp failed for volume {:?} : {}", self.volume, self.why)
    }
}

impl<'a> MountFailure<'a> {
    /// Decodes the message of a `FailedMount` Event.
    pub fn decode(message: &'a str) -> Option<Self> {
        let (volume, why) = message.split_once("volume \"")?.1.split_once('"')?;
        Some(Self { volume, why: why.trim_start_matches([' ', ':']) })
    }
}

/// The reason why a container with `runAsNonRoot` may run as root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootUser<'a> {
    /// Its option `user` is this one.
    ByOption(&'a str),
    /// Its `runAsUser` is 0.
    BySpec,
    /// Its image's user is 0.
    ByImage,
    /// Its image's user is this name, and not a number.
    Named(&'a str),
}

impl fmt::Display for RootUser<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = "container has runAsNonRoot and";
        match self {
            Self::ByOption(user) => write!(f, "{start} its options set the user {user:?}, which may be root"),
            Self::BySpec => f.write_str("container's runAsUser breaks non-root policy"),
            Self::ByImage => write!(f, "{start} image will run as root"),
            Self::Named(user) => {
                write!(f, "{start} image has non-numeric user ({user}), cannot verify user is non-root")
            }
        }
    }
}

impl<'a> RootUser<'a> {
    /// Decodes the message of a container in `CreateContainerConfigError`.
    pub fn decode(message: &'a str) -> Option<Self> {
        let inside = |marks: &[char]| message.split(marks).nth(1).unwrap_or_default();
        let all = [Self::ByOption(inside(&['"'])), Self::BySpec, Self::ByImage, Self::Named(inside(&['(', ')']))];
        all.into_iter().find(|it| message.starts_with(&it.to_string()))
    }
}

/// The node's pod range, which has no address left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoAddress(pub ipnet::Ipv4Net);

impl fmt::Display for NoAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no free address in {}", self.0)
    }
}

impl NoAddress {
    /// Decodes the message of a `FailedCreatePodSandBox` Event.
    pub fn decode(message: &str) -> Option<Self> {
        Some(Self(message.rsplit(' ').next()?.parse().ok()?)).filter(|it| message.ends_with(&it.to_string()))
    }
}

/// The resource whose shortage on the node evicted a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LowOn<'a>(pub &'a str);

impl fmt::Display for LowOn<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "The node was low on resource: {}.", self.0)
    }
}

impl<'a> LowOn<'a> {
    /// Decodes the message of an eviction. Returns `None` for a pod that exceeded a limit of its own.
    pub fn decode(message: &'a str) -> Option<Self> {
        Some(Self(message.split([':', '.']).nth(1)?.trim())).filter(|it| message.starts_with(&it.to_string()))
    }
}

/// The result of a probe, as an Event reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The probe ran and failed.
    Failed,
    /// The probe could not be run.
    Errored,
    /// The probe passed, but says little about the container.
    Warning,
    /// The probe has reached its `failureThreshold`, so the container is killed.
    Killed,
}

impl ProbeResult {
    /// Returns the `reason` of the Event.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Failed | Self::Errored => "Unhealthy",
            Self::Warning => "ProbeWarning",
            Self::Killed => "Killing",
        }
    }

    /// Returns the message of the Event, which ends with the probe's `output` unless the container is killed.
    pub(crate) fn message(self, probe: ProbeKind, container: &str, output: &str) -> String {
        let name = probe_name(probe);
        match self {
            Self::Failed => format!("{name} probe failed: {output}"),
            Self::Errored => format!("{name} probe errored: {output}"),
            Self::Warning => format!("{name} probe warning: {output}"),
            Self::Killed => format!("Container {container} failed {} probe, will be restarted", name.to_lowercase()),
        }
    }

    /// Decodes what an Event about `container` says about one of its probes.
    pub fn decode(probe: ProbeKind, container: &str, reason: &str, message: &str) -> Option<Self> {
        [Self::Failed, Self::Errored, Self::Warning, Self::Killed]
            .into_iter()
            .find(|it| it.reason() == reason && message.starts_with(it.message(probe, container, "").trim_end()))
    }
}

/// Returns the name of a probe or hook, such as `Liveness`.
pub fn probe_name(kind: ProbeKind) -> &'static str {
    match kind {
        ProbeKind::Startup => "Startup",
        ProbeKind::Liveness => "Liveness",
        ProbeKind::Readiness => "Readiness",
        ProbeKind::PostStart => "PostStart",
        ProbeKind::PreStop => "PreStop",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_told_by_the_reason_of_the_status() {
        for rejection in Rejection::ALL {
            assert_eq!(Rejection::decode(rejection.reason()), Some(rejection));
        }
        assert_eq!(Rejection::decode("Evicted"), None);
    }

    #[test]
    fn what_is_missing_survives_its_message() {
        for kind in [&CONFIG_MAP, &SECRET] {
            let key = Missing::Key { kind, namespace: "shop", name: "a.b", key: "k" };
            for missing in [Missing::Object(kind, "a.b"), Missing::Item(kind, "k"), key] {
                let why = missing.to_string();
                assert_eq!(Missing::decode(&why), Some(missing));
                let failure = MountFailure { volume: "v", why: &why };
                assert_eq!(MountFailure::decode(&failure.to_string()), Some(failure));
                assert_eq!(Missing::decode(&failure.to_string()), Some(missing));
            }
        }
        assert_eq!(Missing::decode(r#"failed to fetch token: serviceaccounts "a" not found"#), None);
    }

    #[test]
    fn a_root_user_survives_its_message() {
        for user in [RootUser::ByOption("0:0"), RootUser::BySpec, RootUser::ByImage, RootUser::Named("nginx")] {
            assert_eq!(RootUser::decode(&format!(r#"{user} (pod: "p", container: c)"#)), Some(user));
        }
        assert_eq!(RootUser::decode("missing value for runAsNonRoot"), None);
    }

    #[test]
    fn shortages_survive_their_messages() {
        let full = NoAddress("10.0.0.0/24".parse().unwrap());
        assert_eq!(NoAddress::decode(&format!("Failed to create pod sandbox: {full}")), Some(full));
        assert_eq!(NoAddress::decode("failed to add a route to 10.0.0.0/24"), None);
        let low = LowOn("ephemeral-storage");
        assert_eq!(LowOn::decode(&format!("{low} Threshold quantity: 1Gi.")), Some(low));
        assert_eq!(LowOn::decode(r#"Usage of EmptyDir volume "v" exceeds the limit "1Mi"."#), None);
    }

    #[test]
    fn the_output_of_a_probe_is_not_taken_for_another_probe() {
        for result in [ProbeResult::Failed, ProbeResult::Errored, ProbeResult::Warning, ProbeResult::Killed] {
            let message = result.message(ProbeKind::Startup, "c", "Liveness probe failed: no");
            assert_eq!(ProbeResult::decode(ProbeKind::Startup, "c", result.reason(), &message), Some(result));
            assert_eq!(ProbeResult::decode(ProbeKind::Liveness, "c", result.reason(), &message), None);
        }
    }
}
