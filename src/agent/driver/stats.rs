//! Answers scrapes with the metrics of the event loop, the store, the election and the scheduler.

use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use skein_io::metrics::{Histogram, Metrics};
use skein_node::Stats;

/// Upper bounds for the duration of an iteration, in seconds.
const BUCKETS: &[f64] = &[0.001, 0.005, 0.025, 0.1, 0.5, 2.5];
/// Maximum number of scrapes that wait for the event loop.
const MAX_WAITING_SCRAPES: usize = 16;

/// Asks the event loop for its metrics.
pub type Scrapes = mpsc::Sender<oneshot::Sender<Metrics>>;

/// The event loop's end of [`Scrapes`].
pub struct LoopStats {
    scrapes: mpsc::Receiver<oneshot::Sender<Metrics>>,
    iterations: Histogram,
}

impl LoopStats {
    /// Creates both ends.
    pub fn new() -> (Scrapes, Self) {
        let (sender, scrapes) = mpsc::channel(MAX_WAITING_SCRAPES);
        (sender, Self { scrapes, iterations: Histogram::new(BUCKETS) })
    }

    pub(super) fn record_iteration(&mut self, took: Duration) {
        self.iterations.observe(took);
    }

    /// Answers the scrapes that wait, with the result of `collect` and the loop's own metrics.
    pub(super) fn answer(&mut self, cx: &mut Context, collect: impl Fn() -> Metrics) {
        while let Poll::Ready(Some(reply)) = self.scrapes.poll_recv(cx) {
            let mut metrics = collect();
            metrics
                .histogram("skein_event_loop_iteration_seconds", "Time that the event loop takes for one input.")
                .add_histogram(&[], &self.iterations);
            reply.send(metrics).ok();
        }
    }
}

/// Converts the figures of the node's state machine.
pub(super) fn of_node(stats: &Stats, is_disk_failing: bool) -> Metrics {
    let mut metrics = Metrics::default();
    election(stats, &mut metrics);
    store(stats, &mut metrics);
    metrics.gauge("skein_store_disk_failing", "Whether the state cannot be written to disk.").add(&[], is_disk_failing);
    for (state, count) in ["alive", "unreachable", "lost"].into_iter().zip(stats.peers) {
        metrics.gauge("skein_mesh_peers", "The other members, as this node sees them.").add(&[("state", state)], count);
    }
    for (queue, count) in ["active", "backoff", "unschedulable"].into_iter().zip(stats.pending_pods) {
        metrics.gauge("scheduler_pending_pods", "Pods that wait for a node, by queue.").add(&[("queue", queue)], count);
    }
    metrics
}

fn election(stats: &Stats, metrics: &mut Metrics) {
    for name in ["kube-controller-manager", "kube-scheduler"] {
        metrics
            .gauge("leader_election_master_status", "Whether this node runs the component.")
            .add(&[("name", name)], stats.is_leader || stats.is_caretaker);
    }
    for (name, help, value) in [
        ("skein_election_is_leader", "Whether this node is the leader.", stats.is_leader.into()),
        ("skein_election_is_caretaker", "Whether this node leads without a quorum.", stats.is_caretaker.into()),
        ("skein_election_has_leader", "Whether this node knows a leader.", stats.has_leader.into()),
        ("skein_election_term", "The newest term.", stats.term),
        ("skein_election_voters", "The number of voters.", stats.voters as u64),
        ("skein_election_reachable_voters", "The voters that this node reaches.", stats.reachable_voters as u64),
        ("skein_feature_level", "The cluster's feature level.", stats.feature_level.into()),
    ] {
        metrics.gauge(name, help).add(&[], value);
    }
    metrics.counter("skein_election_leader_changes_total", "Changes of the leader.").add(&[], stats.leader_changes);
}

fn store(stats: &Stats, metrics: &mut Metrics) {
    metrics.counter("skein_store_merged_records_total", "New records from peers.").add(&[], stats.merged_records);
    metrics
        .counter("skein_store_refused_records_total", "Rejected records from peers.")
        .add(&[], stats.refused_records);
    metrics.gauge("skein_store_merge_queue_length", "Items that wait to be merged.").add(&[], stats.merge_queue);
    metrics.gauge("skein_store_unsaved_bytes", "Records that are not durable yet.").add(&[], stats.unsaved_bytes);
}
