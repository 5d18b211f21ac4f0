//! Kernel notifications about the host's IP addresses, hostname and wall clock.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use rtnetlink::MulticastGroup;
use tokio::io::Interest;

use skein_io::readiness;

use crate::clock;

/// A stream with at least one item after each change.
pub type Changes = BoxStream<'static, ()>;

/// Subscribes to all changes. A notification that the kernel does not offer is logged and left out.
pub fn all() -> Changes {
    let sources = [("addresses", addresses()), ("hostname", hostname()), ("clock", clock_steps())];
    let working = sources.into_iter().filter_map(|(source, changes)| {
        changes.inspect_err(|error| tracing::warn!(source, %error, "failed to subscribe to changes of the host")).ok()
    });
    stream::select_all(working.chain([clock::corrections()])).boxed()
}

/// Subscribes to changes of IPv6 addresses and routes.
pub(crate) fn ipv6() -> io::Result<Changes> {
    netlink(&[MulticastGroup::Ipv6Ifaddr, MulticastGroup::Ipv6Route])
}

fn addresses() -> io::Result<Changes> {
    netlink(&[MulticastGroup::Ipv4Ifaddr])
}

fn netlink(groups: &[MulticastGroup]) -> io::Result<Changes> {
    let (connection, _, messages) = rtnetlink::new_multicast_connection(groups)?;
    // Messages arrive only while the connection is polled.
    Ok(stream::select(messages.map(drop), connection.into_stream()).boxed())
}

/// The kernel raises `POLLPRI` on this file when a hostname is set in any UTS namespace, so the start of a container
/// causes a harmless wakeup.
fn hostname() -> io::Result<Changes> {
    let file = readiness::register(File::open("/proc/sys/kernel/hostname")?.into(), Interest::PRIORITY)?;
    let changes = stream::unfold(file, |file| async {
        file.ready(Interest::PRIORITY).await.ok()?.clear_ready();
        Some(((), file))
    });
    Ok(changes.boxed())
}

/// The kernel cancels such a timer whenever the wall clock is set, and after a suspend; see timerfd_create(2).
fn clock_steps() -> io::Result<Changes> {
    let timer = TimerFd::new(ClockId::CLOCK_REALTIME, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?;
    let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME | TimerSetTimeFlags::TFD_TIMER_CANCEL_ON_SET;
    // The time of expiry does not matter: the timer keeps reporting steps after it.
    timer.set(Expiration::OneShot(TimeSpec::new(i32::MAX.into(), 0)), flags)?;
    let timer = readiness::register(timer.as_fd().try_clone_to_owned()?, Interest::READABLE)?;
    let changes = stream::unfold(timer, |timer| async {
        timer.readable().await.ok()?.clear_ready();
        // The read fails with ECANCELED, and rearms the notification.
        io::Read::read(&mut timer.get_ref(), &mut [0; 8]).ok();
        Some(((), timer))
    });
    Ok(changes.boxed())
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use nix::sched::{CloneFlags, unshare};
    use tokio::time::timeout;

    use super::*;

    const QUIET_PERIOD: Duration = Duration::from_millis(100);
    const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

    /// Asserts that `change` wakes the stream each time and that it is then quiet. Runs in namespaces of its own.
    fn assert_notifies(subscribe: fn() -> io::Result<Changes>, change: fn(u8)) {
        let thread = std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS).expect("the tests run as root");
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let mut changes = subscribe().unwrap();
                for n in 1..=2 {
                    // Containers that other tests start also cause hostname notifications.
                    let drained = async { while timeout(QUIET_PERIOD, changes.next()).await.is_ok() {} };
                    timeout(EVENT_TIMEOUT, drained).await.expect("the stream goes quiet");
                    change(n);
                    assert_eq!(timeout(EVENT_TIMEOUT, changes.next()).await, Ok(Some(())), "change {n}");
                }
            });
        });
        thread.join().unwrap();
    }

    #[test]
    fn a_new_address_is_reported() {
        assert_notifies(addresses, |n| {
            let added = Command::new("ip").args(["addr", "add", &format!("192.0.2.{n}/32"), "dev", "lo"]).status();
            assert!(added.unwrap().success());
        });
    }

    #[test]
    fn a_new_hostname_is_reported() {
        assert_notifies(hostname, |n| nix::unistd::sethostname(format!("host-{n}")).unwrap());
    }
}
