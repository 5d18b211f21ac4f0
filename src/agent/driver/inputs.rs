//! Reads the event loop's channels and timer. [`InputOrder`] decides which of them is read next.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use skein_disk::{DiskReport, WalJob};
use skein_host::{address, clock};
use skein_io::WakeFlag;
use skein_node::Input;
use skein_node::input_order::{Backlog, InputOrder, Source};
use skein_node::message::Message;

use super::callers::Callers;
use super::{Driver, ShutdownSignals, stats};

/// The state that reading inputs needs in addition to the channels of the [`Driver`].
pub(super) struct Inputs {
    order: InputOrder,
    task: Arc<AtomicWaker>,
    /// One flag for each [`Source`].
    flags: [WakeFlag; Source::COUNT],
    /// The steps of a graceful stop, and `None` for the shutdown itself.
    signals: BoxStream<'static, Option<Input>>,
    signalled: WakeFlag,
    host: BoxStream<'static, Input>,
}

impl Inputs {
    pub fn new(driver: &Driver, signals: &ShutdownSignals, shutdown: CancellationToken) -> Self {
        let signals = [
            (shutdown, None),
            (signals.host_shutdown.clone(), Some(Input::Shutdown(signals.grace))),
            (signals.stop_requested.clone(), Some(Input::Leave)),
        ];
        let signals = signals.map(|(token, input)| token.cancelled_owned().map(|()| input));
        let pods = driver.pods;
        let addresses = updates(driver.address.clone()).map(move |new| Input::Address(address::of_node(new, pods)));
        let addresses = stream::select(addresses, updates(driver.discovered.clone()).map(Input::Discovered));
        let resolvers = updates(driver.resolver.clone()).map(Input::Resolver);
        let task = Arc::default();
        Self {
            order: InputOrder::default(),
            flags: std::array::from_fn(|_| WakeFlag::new(&task)),
            signals: FuturesUnordered::from_iter(signals).boxed(),
            signalled: WakeFlag::new(&task),
            task,
            host: stream::select(addresses, resolvers).boxed(),
        }
    }

    /// Takes the next input, or returns `None` at shutdown.
    pub fn poll(&mut self, cx: &mut Context, driver: &mut Driver, callers: &mut Callers) -> Poll<Option<Input>> {
        self.task.register(cx.waker());
        if let Some(signal) = self.signalled.poll(|cx| ready(self.signals.poll_next_unpin(cx))) {
            return Poll::Ready(signal);
        }
        let input = self.order.next(Backlog::of(&driver.node), |source| {
            let flag = &self.flags[source as usize];
            match source {
                Source::Disk => flag.poll(|cx| driver.poll_disk(cx)),
                Source::Control => {
                    flag.poll(|cx| ready(driver.urgent.poll_recv(cx))).inspect(|input| driver.adopt_peer_clock(input))
                }
                Source::Runtime => flag.poll(|cx| ready(driver.observations.poll_recv(cx))).map(Input::Observed),
                Source::Host => flag.poll(|cx| ready(self.host.poll_next_unpin(cx))),
                Source::Bulk => flag.poll(|cx| ready(driver.bulk.poll_recv(cx))),
                Source::Admin => flag.poll(|cx| driver.poll_admin(cx, callers)),
                Source::Requests => flag
                    .poll(|cx| ready(driver.inbox.requests.poll_recv(cx)))
                    .map(|request| callers.on_request(request)),
                // The loop itself changes these two, which wakes no flag.
                Source::Timer => driver.alarm.poll_at(cx, driver.node.next_tick()).is_ready().then_some(Input::Tick),
                Source::Tasks if driver.tasks.is_empty() => None,
                // A task that has panicked leaves no input.
                Source::Tasks => std::iter::from_fn(|| ready(driver.tasks.poll_join_next(cx))).find_map(Result::ok),
            }
        });
        if input.is_some() { Poll::Ready(input) } else { Poll::Pending }
    }
}

impl Driver {
    fn poll_disk(&mut self, cx: &mut Context) -> Option<Input> {
        loop {
            let report = ready(self.reports.poll_recv(cx))?;
            if let Some(input) = self.on_disk_report(report) {
                return Some(input);
            }
        }
    }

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
            DiskReport::CompactionNeeded => self.wal_writer.write(WalJob::Compact(self.node.packed_records())),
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
