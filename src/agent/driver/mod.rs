//! Drives the node: one task owns it, feeds it inputs in order of urgency and executes its outputs.

pub mod damage;
pub mod displaced;
pub mod frame_reader;
pub(crate) mod graceful_shutdown;
pub mod grant_file;
pub(crate) mod watchdog;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipnet::Ipv4Net;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use skein_api::Api;
use skein_auth::trust::{Admission, Declined, JoinRequest};
use skein_base::ids::RequestId;
use skein_base::time::Now;
use skein_control::controllers::Unsigned;
use skein_handle::{Answer, Inbox, PendingRequest, RecoveryRequest};
use skein_kubelet::action::{DnsSpec, Observation};
use skein_net::mesh::{Directory, Mesh, Peer};
use skein_node::io::TICK;
use skein_node::message::{Message, frames};
use skein_node::{Effect, Input, Node, Order, OrderResult};
use skein_runtime::Runtime;

use crate::disk::{DiskReport, VoteWriter, WalJob, WalWriter, WriterKind};

use super::host::pod_fencer::DeadlineFile;
use super::host::{address, clock};

use damage::DamageReport;
use displaced::DisplacedFiles;
use watchdog::Watchdog;

/// A turn of the loop longer than this is worth a word in the log.
const SLOW_ITERATION_WARN: Duration = Duration::from_millis(100);
/// And one longer than this for those who ask for details.
const SLOW_ITERATION_DEBUG: Duration = Duration::from_millis(20);

/// What answers one that asks to be admitted.
pub type JoinResult = Result<Admission, Declined>;

/// Everything the loop is connected to.
pub struct Driver {
    /// The machine.
    pub node: Node,
    /// Where requests come from and snapshots and routes go.
    pub inbox: Inbox,
    /// What only this node held when it came back after too long.
    pub displaced_files: DisplacedFiles,
    /// The data directory, where a worker's key grant goes.
    pub data: PathBuf,
    /// Where records go.
    pub writer: WalWriter,
    /// Where ballots and registers go.
    pub votes: VoteWriter,
    /// What those two say.
    pub reports: mpsc::Receiver<DiskReport>,
    /// What the log has lost.
    pub damage: DamageReport,
    /// What of the disk cannot be written, and why.
    pub disk_errors: BTreeMap<WriterKind, String>,
    /// What the runtime says.
    pub observations: mpsc::Receiver<Observation>,
    /// Where actions go.
    pub runtime: Arc<dyn Runtime>,
    /// Where the deadlines of pods go that must never run twice.
    pub deadlines: DeadlineFile,
    /// Where frames go.
    pub mesh: Mesh,
    /// What members say that is small and urgent, and who comes and goes.
    pub urgent: mpsc::Receiver<Input>,
    /// Records that members send.
    pub bulk: mpsc::Receiver<Input>,
    /// Who asks to be admitted, and where the verdict goes.
    pub joins: mpsc::Receiver<(JoinRequest, oneshot::Sender<JoinResult>)>,
    /// This host's address.
    pub address: watch::Receiver<Ipv4Addr>,
    /// Where this node's pods are.
    pub pods: Ipv4Net,
    /// Where this host asks for names.
    pub resolver: watch::Receiver<DnsSpec>,
    /// Where the other members are, for whoever else wants to know.
    pub directory: watch::Sender<Arc<Directory>>,
    /// Who asks admission webhooks.
    pub api: Arc<Api>,
    /// What they are being asked, and other work whose result is an input.
    pub reviews: JoinSet<Input>,
    /// Who signs the tokens of Secrets.
    pub unsigned: mpsc::Sender<Unsigned>,
    /// Who is told that the loop turns.
    pub watchdog: Watchdog,
}

/// How an agent that stops leaves its office first, and before that has its pods stop if the machine does.
#[derive(Clone, Debug, Default)]
pub struct ShutdownSignals {
    /// Says that the machine is being shut down.
    pub host_shutdown: CancellationToken,
    /// How long its pods may take to stop then.
    pub grace: Duration,
    /// Says that they have.
    pub pods_stopped: CancellationToken,
    /// Says that it is a member no more, and then that nothing is left of its pods.
    pub removed: CancellationToken,
    /// See there.
    pub retired: CancellationToken,
    /// Says that another build is to be tried.
    pub upgrade_trial: CancellationToken,
    /// Says that it is about to stop.
    pub stop_requested: CancellationToken,
    /// Says that others do not wait for it.
    pub stepped_down: CancellationToken,
}

impl Driver {
    /// Runs until `shutdown`, then writes what waits.
    pub async fn run(mut self, signals: ShutdownSignals, shutdown: CancellationToken) {
        let (mut host_shutdown, mut leaving) = (false, false);
        let mut callers = Callers::default();
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let outputs = self.node.start(clock::now());
        self.execute(outputs, &mut callers);
        // Whether the last turn was of records that peers sent in bulk: who asks something comes after each such turn.
        let mut bulky = false;
        // Whether the disk has just had a turn. Each turn of a leader with much to do writes something, and the disk has it before the
        // next: if its reports always came first, no beat would go out until all is done.
        let mut reported = false;
        if let Err(error) = self.watchdog.watch(shutdown.clone()) {
            tracing::warn!(%error, "nobody watches whether the node's loop turns");
        }
        loop {
            self.watchdog.tick();
            // Durability first, since others wait for it; then what members say of being alive and of leading; then
            // what happened here; then what is asked.
            let stop_requested = if std::mem::take(&mut bulky) { self.inbox.requests.try_recv().ok() } else { None };
            let input = tokio::select! {
                           biased;
                           Some(letter) = std::future::ready(stop_requested) => callers.on_request(letter),
                           () = shutdown.cancelled() => break,
                           () = signals.host_shutdown.cancelled(), if !host_shutdown => {
                               host_shutdown = true;
                               Input::Shutdown(signals.grace)
                           }
                           () = signals.stop_requested.cancelled(), if !leaving => {
                               leaving = true;
                               Input::Leave
                           }
                           Some(report) = self.reports.recv(), if !reported => {
                               reported = true;
                               let Some(input) = self.on_disk_report(report) else { continue };
                               input
                           }
                           Some(input) = self.urgent.recv() => {
            self.adopt_peer_clock(&input);
            input
            }
                           Some(observation) = self.observations.recv() => Input::Observed(observation),
                           _ = tick.tick() => Input::Tick,
                           () = std::future::ready(()), if reported => {
                               reported = false;
                               continue;
                           }
                           Ok(()) = self.address.changed() => {
                               Input::Address(address::of_node(*self.address.borrow_and_update(), self.pods))
                           }
                           Ok(()) = self.resolver.changed() => Input::Resolver(self.resolver.borrow_and_update().clone()),
                           () = std::future::ready(()), if self.node.is_busy() => {
                               bulky = true;
                               Input::Continue
                           }
                           Some(input) = self.bulk.recv() => {
                               bulky = true;
                               input
                           }
                           Some(Ok(input)) = self.reviews.join_next() => input,
                           Some(join) = self.joins.recv() => callers.on_join(join),
                           Some(recovery) = self.inbox.recoveries.recv() => callers.on_recovery(recovery),
                           Some(order) = self.inbox.orders.recv() => callers.on_order(order),
                           Some(note) = self.inbox.notes.recv() => note,
                           Some(letter) = self.inbox.requests.recv() => callers.on_request(letter),
                           () = std::future::ready(()), if self.node.has_work() => Input::Continue,
                       };
            let now = clock::now();
            let outputs = self.node.handle(now, input);
            let took = clock::now().mono.since(now.mono);
            if took > SLOW_ITERATION_WARN {
                tracing::warn!(milliseconds = took.as_millis(), "a turn of the node was slow");
            } else if took > SLOW_ITERATION_DEBUG {
                tracing::debug!(milliseconds = took.as_millis(), "a turn of the node was slow");
            }
            self.node.record_iteration(took);
            self.execute(outputs, &mut callers);
            if self.node.has_shut_down() {
                signals.pods_stopped.cancel();
            }
            if self.node.is_removed() {
                signals.removed.cancel();
                if self.node.has_retired() {
                    signals.retired.cancel();
                }
            }
            if leaving && !self.node.can_transfer_leadership() {
                signals.stepped_down.cancel();
            }
            self.check_damage(now);
            if self.node.has_work() || self.node.is_busy() {
                // The task that was woken last waits for this very thread, and no other can take it: it may be what sends the beats.
                tokio::task::yield_now().await;
            }
        }
        // The threads end only when all of it is on disk.
        tokio::task::spawn_blocking(move || drop((self.votes, self.writer))).await.ok();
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
            DiskReport::CompactionNeeded => self.writer.write(WalJob::Compact(self.node.records())),
            DiskReport::Failed(place, message) => {
                tracing::error!("{message}: going on from memory, and refusing writes");
                self.disk_errors.insert(place, message);
                return Some(self.disk_input());
            }
            DiskReport::Recovered(place) => {
                self.disk_errors.remove(&place);
                self.displaced_files.retry();
                if self.disk_errors.is_empty() {
                    tracing::info!("the disk can be written again");
                }
                return Some(self.disk_input());
            }
        }
        None
    }

    fn disk_input(&self) -> Input {
        Input::Disk { error: self.disk_errors.values().next().cloned() }
    }

    /// Ends the time of doubt after a damage: once the node has all, or somebody has given up what is lost.
    fn check_damage(&mut self, now: Now) {
        if self.damage.lines().is_empty() {
            return;
        }
        if self.damage.is_loss_accepted(now.mono) {
            tracing::info!("the file {} is gone: what was lost is given up", damage::FILE);
            self.node.clear_data_loss(now);
        }
        if self.node.is_complete() {
            // Without the damaged pieces, which else would be found again at the next start.
            self.writer.write(WalJob::Compact(self.node.records()));
            self.damage.clear();
        }
    }

    fn execute(&mut self, effects: Vec<Effect>, callers: &mut Callers) {
        // The runtime waits until what is published is in force, so it hears last.
        let (actions, others): (Vec<_>, Vec<_>) =
            effects.into_iter().partition(|effect| matches!(effect, Effect::Act(_)));
        for effect in others.into_iter().chain(actions) {
            match effect {
                Effect::Persist { id, records, urgent } => self.writer.write(WalJob::Append { id, records, urgent }),
                Effect::Displaced { name, text } => self.displaced_files.save(name, text),
                Effect::Save { id, ballot, registers } => self.votes.save(id, ballot, registers),
                Effect::Deadlines(deadlines) => self.deadlines.write(&deadlines),
                Effect::Send { to, lane, messages } => {
                    for frame in frames(&messages) {
                        self.mesh.send(to, lane, Bytes::from(frame));
                    }
                }
                Effect::Publish(snapshot) => drop(self.inbox.snapshot.send_replace(snapshot)),
                Effect::Answer { id, result } => callers.answer(id, result),
                Effect::Partitions(partitions) => drop(self.inbox.partitions.send_replace(partitions)),
                Effect::TrustState(roll) => {
                    self.mesh.set_slow(roll.slow);
                    self.inbox.trust_state.send_replace(roll);
                }
                Effect::SaveGrant(envelope) => {
                    let data = self.data.clone();
                    self.reviews.spawn_blocking(move || grant_file::save(&data, &envelope));
                }
                Effect::Scrub => self.writer.write(WalJob::Compact(self.node.records())),
                Effect::Done { id, done: stepped_down } => {
                    drop(callers.ordering.remove(&id).map(|caller| caller.send(stepped_down)))
                }
                Effect::Route(routes) => drop(self.inbox.routes.send_replace(routes)),
                Effect::Act(action) => self.runtime.act(*action),
                Effect::VolumeAction(volume_action) => self.runtime.act_on_host(volume_action),
                Effect::Peers(peers) => {
                    let peer = |(name, addresses)| Peer { name, addresses };
                    let directory = Arc::new(peers.into_iter().map(|(id, p)| (id, peer(p))).collect::<Directory>());
                    self.mesh.set_directory(Arc::clone(&directory));
                    self.directory.send_replace(directory);
                }
                Effect::Review(review) => {
                    let api = Arc::clone(&self.api);
                    self.reviews
                        .spawn(async move { Input::Reviewed { id: review.id, result: api.review(*review).await } });
                }
                Effect::Measure(survey) => {
                    let api = Arc::clone(&self.api);
                    self.reviews.spawn(async move { Input::Measured(api.collect_metrics(survey).await) });
                }
                // One that finds no room is asked for again.
                Effect::Sign(unsigned) => drop(self.unsigned.try_send(unsigned)),
                Effect::Admit { id, result } => callers.answer_join(id, result),
                Effect::Recovered { id, result } => callers.answer_recovery(id, result),
            }
        }
    }
}

/// Who waits for an answer.
#[derive(Default)]
struct Callers {
    next: RequestId,
    waiting: BTreeMap<RequestId, oneshot::Sender<Answer>>,
    joining: BTreeMap<RequestId, oneshot::Sender<JoinResult>>,
    recovering: BTreeMap<RequestId, oneshot::Sender<Result<String, String>>>,
    ordering: BTreeMap<RequestId, oneshot::Sender<OrderResult>>,
}

impl Callers {
    fn next_id(&mut self) -> RequestId {
        let id = self.next;
        self.next = id.next();
        id
    }

    fn on_request(&mut self, (request, answer): PendingRequest) -> Input {
        let id = self.next_id();
        self.waiting.insert(id, answer);
        Input::Request { id, request }
    }

    fn on_join(&mut self, (request, reply): (JoinRequest, oneshot::Sender<JoinResult>)) -> Input {
        let id = self.next_id();
        self.joining.insert(id, reply);
        Input::Join { id, request }
    }

    fn on_recovery(&mut self, (force, answer): RecoveryRequest) -> Input {
        let id = self.next_id();
        self.recovering.insert(id, answer);
        Input::Recover { id, force }
    }

    fn on_order(&mut self, (order, stepped_down): (Order, oneshot::Sender<OrderResult>)) -> Input {
        let id = self.next_id();
        self.ordering.insert(id, stepped_down);
        Input::Order { id, order: Box::new(order) }
    }

    fn answer_recovery(&mut self, id: RequestId, result: Result<String, String>) {
        if let Some(caller) = self.recovering.remove(&id) {
            let _ = caller.send(result);
        }
    }

    fn answer(&mut self, id: RequestId, result: Answer) {
        if let Some(caller) = self.waiting.remove(&id) {
            // One who has gone away meanwhile needs no answer.
            let _ = caller.send(result);
        }
    }

    fn answer_join(&mut self, id: RequestId, result: JoinResult) {
        if let Some(caller) = self.joining.remove(&id) {
            let _ = caller.send(result);
        }
    }
}
