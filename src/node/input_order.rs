//! The input scheduling of the event loop: strict priorities, with two rules against starvation.
//!
//! A node handles one input at a time, and several queues may have one waiting. The disk goes first, since other work
//! waits for durability. Control traffic and the timer follow, since heartbeats and elections have deadlines. Bulk
//! replication, client requests and queued controller work get the remaining time.
//!
//! Strict priorities alone would starve two sources:
//! * Every iteration of a busy leader writes something, and a fast disk reports it before the next iteration. The
//!   timer would never be polled, so no heartbeat would go out and the followers would elect another leader. After a
//!   disk report, the disk therefore waits until the other urgent sources are empty.
//! * A node that catches up receives records for a long time. After each slice of them, one client request goes first.
//!
//! The agent and the simulator both take their inputs through [`InputOrder::next`].

use crate::{Input, Node};

/// A queue that the event loop takes inputs from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Completed writes and errors of the WAL and the vote files.
    Disk,
    /// Frames of the control lane, and connection events.
    Control,
    /// Observations of the container runtime.
    Runtime,
    /// The periodic tick.
    Timer,
    /// Changes of the host's address or resolver.
    Host,
    /// Frames of the bulk lane.
    Bulk,
    /// Results of background tasks, such as admission webhook calls.
    Tasks,
    /// Join requests, admin commands, and Events that other tasks report.
    Admin,
    /// Writes of API clients.
    Requests,
}

impl Source {
    /// The number of sources.
    pub const COUNT: usize = Self::Requests as usize + 1;
}

/// Work that the node has queued internally, and resumes on [`Input::Continue`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// Whether received records wait to be merged. No further bulk frames are taken until they are.
    pub merges: bool,
    /// Whether controllers or the scheduler have work left.
    pub reconciles: bool,
}

impl Backlog {
    /// Returns the current backlog of `node`.
    pub fn of(node: &Node) -> Self {
        Self { merges: node.is_busy(), reconciles: node.has_work() }
    }
}

/// Chooses the next input of the event loop.
#[derive(Debug, Default)]
pub struct InputOrder {
    /// Whether the disk has been served since the other urgent sources were last empty.
    disk_served: bool,
    /// Whether the previous input was a slice of bulk records.
    after_bulk: bool,
}

impl InputOrder {
    /// Returns the next input. `poll` takes one input from a source, if one is waiting.
    ///
    /// Returns `None` only after every source has been polled, so an async caller can sleep until one of them wakes it.
    pub fn next(&mut self, backlog: Backlog, mut poll: impl FnMut(Source) -> Option<Input>) -> Option<Input> {
        if std::mem::take(&mut self.after_bulk)
            && let Some(request) = poll(Source::Requests)
        {
            return Some(request);
        }
        if let Some(input) = self.next_urgent(&mut poll).or_else(|| poll(Source::Host)) {
            return Some(input);
        }
        let bulk = if backlog.merges { Some(Input::Continue) } else { poll(Source::Bulk) };
        self.after_bulk = bulk.is_some();
        bulk.or_else(|| [Source::Tasks, Source::Admin, Source::Requests].into_iter().find_map(poll))
            .or_else(|| backlog.reconciles.then_some(Input::Continue))
    }

    fn next_urgent(&mut self, poll: &mut impl FnMut(Source) -> Option<Input>) -> Option<Input> {
        let time_critical = [Source::Control, Source::Runtime, Source::Timer];
        if self.disk_served
            && let Some(input) = time_critical.into_iter().find_map(&mut *poll)
        {
            return Some(input);
        }
        let report = poll(Source::Disk);
        self.disk_served = report.is_some();
        report.or_else(|| time_critical.into_iter().find_map(poll))
    }
}

#[cfg(test)]
mod tests {
    use super::Source::*;
    use super::*;

    const IDLE: Backlog = Backlog { merges: false, reconciles: false };

    /// Takes up to `count` inputs, one for each entry of `waiting`. Returns their sources, `None` for the backlog.
    fn served(mut waiting: Vec<Source>, backlog: Backlog, count: usize) -> Vec<Option<Source>> {
        let mut order = InputOrder::default();
        let next = || {
            let mut from = None;
            order.next(backlog, |source| {
                from = Some(waiting.remove(waiting.iter().position(|queued| *queued == source)?));
                Some(Input::Tick)
            })?;
            Some(from)
        };
        std::iter::from_fn(next).take(count).collect()
    }

    #[test]
    fn sources_are_served_by_priority() {
        let waiting = vec![Requests, Admin, Tasks, Host, Timer, Runtime, Control, Disk];
        assert_eq!(served(waiting, IDLE, 99), [Disk, Control, Runtime, Timer, Host, Tasks, Admin, Requests].map(Some));
    }

    #[test]
    fn disk_reports_do_not_starve_control_traffic_or_the_timer() {
        let waiting = vec![Disk, Disk, Disk, Control, Control, Timer, Requests];
        assert_eq!(served(waiting, IDLE, 99), [Disk, Control, Control, Timer, Disk, Disk, Requests].map(Some));
    }

    #[test]
    fn requests_alternate_with_bulk_frames() {
        let waiting = vec![Bulk, Bulk, Bulk, Requests, Requests];
        assert_eq!(served(waiting, IDLE, 99), [Bulk, Requests, Bulk, Requests, Bulk].map(Some));
    }

    #[test]
    fn pending_merges_hold_back_bulk_frames_but_not_requests() {
        let backlog = Backlog { merges: true, ..IDLE };
        assert_eq!(served(vec![Bulk, Requests, Timer], backlog, 5), [Some(Timer), None, Some(Requests), None, None]);
    }

    #[test]
    fn reconciles_run_when_nothing_else_waits() {
        let backlog = Backlog { reconciles: true, ..IDLE };
        assert_eq!(served(vec![Requests, Bulk], backlog, 3), [Some(Bulk), Some(Requests), None]);
    }
}
