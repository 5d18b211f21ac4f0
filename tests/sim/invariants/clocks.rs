//! Invariant: a node whose clock is far from the median follows the cluster's time and reports it, and no other node
//! does.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use skein_base::time::Wall;
use skein_object::{Key, kinds};

use crate::host::{Host, WALL};
use crate::rare::{WRONG_CLOCK_MICROS, reports_clock_skew};

/// Clock error below which no node may report skew, in microseconds.
const TOLERATED_SKEW_MICROS: i64 = 4_000_000;

/// Maximum age of a node Lease's renewal time, in microseconds.
const MAX_RENEWAL_AGE_MICROS: i64 = 15_000_000;

const NAME: &str = "skewed clocks follow the cluster";

/// Checks all hosts, which must all have heard from each other.
pub fn check(now: Duration, hosts: &[Host]) -> Result<(), String> {
    let mut errors: Vec<i64> = hosts.iter().map(|host| host.clock_error(now)).collect();
    errors.sort_unstable();
    let median = errors[errors.len() / 2];
    for host in hosts {
        let off = (host.clock_error(now) - median).abs();
        let reports_skew = reports_clock_skew(host);
        if (off > WRONG_CLOCK_MICROS && !reports_skew) || (off < TOLERATED_SKEW_MICROS && reports_skew) {
            return Err(format!("{NAME}: {} is {off} us off, and says so: {reports_skew}", host.name()));
        }
        // The node's Lease reveals which time it uses.
        let expected = WALL.0 + i64::try_from(now.as_micros()).expect("time fits in the integer") + median;
        let offset = renewed(host).map(|time| (time.0 - expected).abs());
        if offset.is_none_or(|off| off > WRONG_CLOCK_MICROS + MAX_RENEWAL_AGE_MICROS) {
            return Err(format!("{NAME}: {} renews its Lease {offset:?} us off", host.name()));
        }
    }
    Ok(())
}

/// Returns when a host last renewed its own Lease, by the time that it uses.
fn renewed(host: &Host) -> Option<Wall> {
    let lease = host.view.get(&Key::new(&kinds::LEASE, "kube-node-lease", host.name()))?;
    let time = serde_json::from_value::<MicroTime>(lease.value()["spec"]["renewTime"].take()).ok()?;
    Some(Wall(time.0.as_microsecond()))
}
