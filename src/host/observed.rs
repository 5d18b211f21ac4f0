//! Publishes the outside addresses at which members see this node, with a hold-down timer against flapping.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use skein_mesh::Surroundings;
use skein_node::DiscoveredAddresses;

/// Shortest pause after a change. It doubles while changes keep coming, because each is a write to every member.
const MIN_HOLD_DOWN: Duration = Duration::from_secs(1);
/// Longest pause, and the quiet time after which it is reset.
const MAX_HOLD_DOWN: Duration = Duration::from_secs(300);

/// Keeps the observed addresses in `discovered` current, until the future is dropped.
pub async fn follow(mut surroundings: watch::Receiver<Surroundings>, discovered: watch::Sender<DiscoveredAddresses>) {
    let (mut hold_down, mut quiet_since) = (MIN_HOLD_DOWN, Instant::now());
    loop {
        let seen = surroundings.borrow_and_update().clone();
        if discovered.send_if_modified(|all| update(all, seen)) {
            if quiet_since.elapsed() >= MAX_HOLD_DOWN {
                hold_down = MIN_HOLD_DOWN;
            }
            sleep(hold_down).await;
            (hold_down, quiet_since) = ((hold_down * 2).min(MAX_HOLD_DOWN), Instant::now());
        }
        if surroundings.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether `published` has changed. While no member outside is connected, the last addresses are the best guess.
fn update(published: &mut DiscoveredAddresses, seen: Surroundings) -> bool {
    let Surroundings { mut observed, remote, .. } = seen;
    observed.truncate(DiscoveredAddresses::MAX_OBSERVED);
    let is_same =
        observed.len() == published.observed.len() && observed.iter().all(|it| published.observed.contains(it));
    if is_same || observed.is_empty() && remote.is_empty() {
        return false;
    }
    published.observed = observed;
    true
}

#[cfg(test)]
mod tests {
    use skein_base::ids::NodeId;

    use super::*;

    fn seen(hosts: &[u8]) -> Surroundings {
        let observed = hosts.iter().map(|host| ([192, 0, 2, *host], 7443).into()).collect();
        Surroundings { observed, remote: [NodeId([1; 32])].into(), ..Surroundings::default() }
    }

    #[test]
    fn addresses_outlast_an_outage_but_not_the_nat() {
        let mut published = DiscoveredAddresses::default();
        let steps = [seen(&[1, 2]), seen(&[2, 1, 3]), Surroundings::default(), seen(&[])];
        assert_eq!(steps.map(|step| update(&mut published, step)), [true, false, false, true]);
    }

    #[tokio::test]
    async fn a_second_change_waits_for_the_hold_down() {
        let ((mesh, surroundings), (discovered, mut published)) =
            (watch::channel(seen(&[1])), watch::channel(Default::default()));
        let started = Instant::now();
        tokio::spawn(follow(surroundings, discovered));
        published.changed().await.unwrap();
        mesh.send_replace(seen(&[2]));
        published.changed().await.unwrap();
        assert!(started.elapsed() >= MIN_HOLD_DOWN);
        assert_eq!(published.borrow().observed, seen(&[2]).observed);
    }
}
