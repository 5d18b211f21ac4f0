//! The store stays bounded under a CronJob that runs every minute, for any length of time.

use super::*;

/// The number of finished runs that are kept.
const HISTORY: u64 = 3;
/// The number of runs per day.
const RUNS: u64 = 1_440;

/// A leader, a follower and the GC watermark register.
struct Cluster {
    leader: Rig,
    follower: Rig,
    register: Watermark,
    runs: u64,
}

fn run(n: u64) -> String {
    format!("cron-{n}")
}

impl Cluster {
    fn new() -> Self {
        let (leader, mut follower) = (Rig::new(1), Rig::bare(2));
        follower.merge_all_from(&leader);
        Self { leader, follower, register: Watermark::default(), runs: 0 }
    }

    /// Simulates a day of runs. Each new run replaces the oldest one.
    fn day(&mut self) {
        for _ in 0..RUNS {
            self.leader.wait(Duration::from_secs(60));
            self.leader.create(pod(&run(self.runs)));
            if let Some(old) = self.runs.checked_sub(HISTORY) {
                self.leader.commit(remove(&pod_key(&run(old)))).unwrap();
            }
            self.runs += 1;
        }
    }

    fn exchange(&mut self) {
        let acked = self.leader.store.watermark_progress().acked;
        let theirs: std::collections::BTreeSet<_> = self.follower.store.record_ids().into_iter().collect();
        let ours = self.leader.store.record_ids().into_iter().filter(|id| !theirs.contains(id)).collect();
        for record in self.leader.store.records_of(&ours) {
            self.follower.merge(&record).unwrap();
        }
        self.follower.store.ack(acked);
        self.follower.flush();
        self.leader.store.take_news();
    }

    fn decide(&mut self, watermark: Watermark) {
        self.register = watermark;
        for rig in [&mut self.leader, &mut self.follower] {
            rig.store.set_watermark(rig.now, self.register.clone());
            rig.flush();
        }
    }

    /// Performs the leader's daily garbage collection.
    fn collect(&mut self) {
        if let Some(batch) = self.leader.store.close_gc_batch(self.leader.now) {
            self.leader.flush();
            let next = self.register.advanced(self.leader.store.watermark_progress().acked, batch);
            self.decide(next);
            self.leader.store.ack(self.register.number);
            self.leader.flush();
        }
        self.exchange();
        let dropped = self.follower.store.watermark_progress().floor;
        let next = self.register.collected(self.follower.store.watermark_progress().acked, dropped);
        self.decide(next);
        for rig in [&mut self.leader, &mut self.follower] {
            // Simulate the periodic WAL rewrite.
            rig.disk = rig.store.records().collect();
        }
    }

    fn bytes(rig: &Rig) -> usize {
        rig.disk.iter().map(Vec::len).sum()
    }
}

fn days(count: u64) {
    let mut cluster = Cluster::new();
    let (mut peak, mut first) = (0, 0);
    for day in 0..count {
        cluster.day();
        cluster.collect();
        let bytes = Cluster::bytes(&cluster.leader).max(Cluster::bytes(&cluster.follower));
        peak = peak.max(bytes);
        if day == 0 {
            first = bytes;
        }
        assert!(bytes < 1 << 20, "{bytes} bytes after day {day}");
        assert!(cluster.leader.store.tombstones() <= 2 * 1_440);
    }
    println!("{count} days: {first} bytes after the first, {peak} at most");
    assert!((peak - first) as u64 * 365 / count < 1 << 20, "it would grow by a mebibyte in a year");
    cluster.collect();
    cluster.exchange();
    assert_eq!(cluster.leader.visible(), cluster.follower.visible());
    cluster.follower.crash();
    assert_eq!(cluster.leader.visible(), cluster.follower.visible());
}

#[test]
fn a_job_every_minute_leaves_a_bounded_store() {
    days(2);
}

#[test]
#[ignore = "long: a year of a run every minute, some 20 minutes"]
fn long_a_job_every_minute_for_a_year_leaves_a_bounded_store() {
    days(sample::size(365));
}
