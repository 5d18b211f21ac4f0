//! Conversions between [`Wall`] and the Kubernetes time types.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};

use skein_base::time::Wall;

/// Extends [`Wall`] with conversions that would otherwise make `skein-base` depend on k8s-openapi.
pub trait KubeTime {
    /// Converts to a Kubernetes `Time`, which has whole seconds.
    fn time(self) -> Time;

    /// Converts to a Kubernetes `MicroTime`.
    fn micro_time(self) -> MicroTime;

    /// Converts from a Kubernetes `Time`.
    fn of(time: &Time) -> Self;
}

impl KubeTime for Wall {
    fn time(self) -> Time {
        Time(self.whole_seconds())
    }

    fn micro_time(self) -> MicroTime {
        MicroTime(jiff::Timestamp::from_microsecond(self.0).unwrap_or_default())
    }

    fn of(time: &Time) -> Self {
        Self(time.0.as_microsecond())
    }
}
