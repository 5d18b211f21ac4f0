//! Probes and health checks, as the kubelet describes them to a runtime.

use skein_object::cause::kubelet::ProbeKind;
use std::time::Duration;

/// A single probe attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct ProbeSpec {
    /// Correlates with `PodEvent::Probed`.
    pub id: ProbeId,
    /// The container ID.
    pub container: String,
    /// The check to run.
    pub handler: ProbeHandler,
    /// Time after which the probe fails without a response.
    pub timeout: Duration,
}

/// Identifies one probe of one container attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProbeId {
    /// The container's name in the pod.
    pub container: String,
    /// The container's attempt.
    pub attempt: u32,
    /// The probe kind.
    pub probe: ProbeKind,
}

/// The check that a probe or hook performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeHandler {
    /// An HTTP GET. Status 200 to 399 is success; for a hook, any response is.
    Http {
        /// Whether to use HTTPS. As in Kubernetes, certificates are not verified.
        https: bool,
        /// The host to connect to.
        host: String,
        /// The port.
        port: u16,
        /// The path.
        path: String,
        /// Extra headers.
        headers: Vec<(String, String)>,
    },
    /// Open a connection.
    Tcp {
        /// The host to connect to.
        host: String,
        /// The port.
        port: u16,
    },
    /// Call `grpc.health.v1.Health/Check`; `SERVING` is success.
    Grpc {
        /// The host to connect to.
        host: String,
        /// The port.
        port: u16,
        /// The service to check; empty for the server as a whole.
        service: String,
    },
    /// Run a command in the container; exit code 0 is success.
    Exec {
        /// The command.
        command: Vec<String>,
    },
    /// Look up the health check of the container's image. Response: `PodEvent::ImageHealthcheck`.
    ImageHealthcheck,
}

/// A health check in Docker's terms. A time of zero stands for Docker's default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Healthcheck {
    /// The command to run in the container.
    pub command: Vec<String>,
    /// Time before the first check, and between checks.
    pub interval: Duration,
    /// Time after which a check fails.
    pub timeout: Duration,
    /// Time from the container's start during which `start_interval` applies.
    pub start_period: Duration,
    /// The interval for a container that is starting and not yet healthy.
    pub start_interval: Duration,
    /// Number of consecutive failures that make the container unhealthy.
    pub retries: Option<i32>,
}
