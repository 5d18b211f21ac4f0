//! Reads the event loop's channels and timer. [`InputOrder`] decides which of them is read next.

use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};

use skein_node::Input;
use skein_node::input_order::{Backlog, InputOrder, Source};
use skein_node::io::TICK;
use skein_node::message::Message;

use crate::agent::host::{address, clock};
use crate::disk::{DiskReport, WalJob};

use super::callers::Callers;
use super::{Driver, stats};

/// The state that reading inputs needs in addition to the channels of the [`Driver`].
pub(super) struct Inputs {
    order: InputOrder,
    tick: Interval,
    host: BoxStream<'static, Input>,
}

impl Inputs {
    pub fn new(driver: &Driver) -> Self {
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let pods = driver.pods;
        let addresses = updates(driver.address.clone()).map(move |new| Input::Address(address::of_node(new, pods)));
        let addresses = stream::select(addresses, updates(driver.discovered.clone()).map(Input::Discovered));
        let resolvers = updates(driver.resolver.clone()).map(Input::Resolver);
        Self { order: InputOrder::default(), tick, host: stream::select(addresses, resolvers).boxed() }
    }

    /// Takes the next input. If none is waiting, every source has registered the task's waker.
    pub fn poll(&mut self, cx: &mut Context, driver: &mut Driver, callers: &mut Callers) -> Poll<Input> {
        let input = self.order.next(Backlog::of(&driver.node), |source| match source {
            Source::Disk => loop {
                let report = ready(driver.reports.poll_recv(cx))?;
                if let Some(input) = driver.on_disk_report(report) {
                    break Some(input);
                }
            },
            Source::Control => ready(driver.urgent.poll_recv(cx)).inspect(|input| driver.adopt_peer_clock(input)),
            Source::Runtime => ready(driver.observations.poll_recv(cx)).map(Input::Observed),
            Source::Timer => self.tick.poll_tick(cx).is_ready().then_some(Input::Tick),
            Source::Host => ready(self.host.poll_next_unpin(cx)),
            Source::Bulk => ready(driver.bulk.poll_recv(cx)),
            // A task that has panicked leaves no input.
            Source::Tasks => std::iter::from_fn(|| ready(driver.tasks.poll_join_next(cx))).find_map(Result::ok),
            Source::Admin => driver.poll_admin(cx, callers),
            Source::Requests => ready(driver.inbox.requests.poll_recv(cx)).map(|request| callers.on_request(request)),
        });
        input.map_or(Poll::Pending, Poll::Ready)
    }
}

impl Driver {
    fn poll_admin(&mut self, cx: &mut Context, callers: &mut Callers) -> Option<Input> {
        self.stats.answer(cx, || {
            let mut metrics = stats::of_node(&self.node.stats(), !self.disk_errors.is_empty());
            self.wal_writer.collect(&mut metrics);
            metrics
        });
        let join = ready(self.joins.poll_recv(cx)).map(|join| callers.on_join(join));
        join.or_else(|| ready(self.inbox.recoveries.poll_recv(cx)).map(|recovery| callers.on_recovery(recovery)))
            .or_else(|| ready(self.inbox.orders.poll_recv(cx)).map(|order| callers.on_order(order)))
            .or_else(|| ready(self.inbox.notes.poll_recv(cx)))
    }

    fn adopt_peer_clock(&self, input: &Input) {
        if let Input::Received { from, messages } = input
            && clock::is_guessed()
            && self.node.trust_state().members.is_trusted(from)
        {
            for message in messages {
                if let Message::Clock(time) = message {
                    clock::on_peer_time(*time);
                }
            }
        }
    }

    fn on_disk_report(&mut self, report: DiskReport) -> Option<Input> {
        match report {
            DiskReport::Persisted(id) => return Some(Input::Persisted(id)),
            DiskReport::Saved(id) => return Some(Input::Saved(id)),
            DiskReport::CompactionNeeded => self.wal_writer.write(WalJob::Compact(self.node.records())),
            DiskReport::Failed(writer, message) => {
                tracing::error!("{message}; running from memory and refusing writes");
                self.disk_errors.insert(writer, message);
                return Some(self.disk_input());
            }
            DiskReport::Recovered(writer) => {
                self.disk_errors.remove(&writer);
                self.displaced_files.retry();
                if self.disk_errors.is_empty() {
                    tracing::info!("the disk is writable again");
                }
                return Some(self.disk_input());
            }
        }
        None
    }

    fn disk_input(&self) -> Input {
        Input::Disk { error: self.disk_errors.values().next().cloned() }
    }
}

/// Returns the item of a channel that has one. A closed channel is treated like an empty one.
fn ready<T>(poll: Poll<Option<T>>) -> Option<T> {
    if let Poll::Ready(item) = poll { item } else { None }
}

/// Returns the values of a watch channel that `receiver` has not seen yet.
fn updates<T: Clone + Send + Sync>(receiver: watch::Receiver<T>) -> impl Stream<Item = T> + Send {
    stream::unfold(receiver, |mut receiver| async {
        receiver.changed().await.ok()?;
        let value = receiver.borrow_and_update().clone();
        Some((value, receiver))
    })
}
