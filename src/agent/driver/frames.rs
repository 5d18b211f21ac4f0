//! Between the mesh and the node: reads frames off the loop, since checking signatures takes time, and hands calls on.
//!
//! Bulk is read by a task of its own: a heartbeat never waits for records. If that cannot keep up, records are dropped,
//! and repaired later by the exchange. Members take turns there, so one that floods loses its own frames only.

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use skein_base::ids::NodeId;
use skein_base::transport::Lane;
use skein_net::mesh::Event;
use skein_node::Input;
use skein_node::message::{BadFrame, Message, decode_on};

use crate::agent::peer::callee::Callee;

/// How many events of the mesh may wait to be read.
pub const EVENTS: usize = 256;
/// How many urgent inputs may wait for the loop.
pub const URGENT: usize = 256;
/// How many frames of records may wait to be read, and read ones for the loop.
pub const BULK: usize = 32;

/// Where what members say goes.
#[derive(Clone)]
pub struct Inlets {
    /// Small and urgent.
    pub urgent: mpsc::Sender<Input>,
    /// Records.
    pub bulk: mpsc::Sender<Input>,
}

/// Hands on what the mesh says, until `shutdown` or the loop is gone.
pub async fn run(
    mut events: mpsc::Receiver<Event>,
    inlets: Inlets,
    callee: Callee,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) {
    let (bulk, frames) = mpsc::channel(BULK);
    tasks.spawn(read_bulk(frames, inlets.bulk));
    let mut reader = Reader::default();
    loop {
        let event = tokio::select! {
            () = shutdown.cancelled() => return,
            event = events.recv() => event,
        };
        let input = match event {
            None => return,
            Some(Event::Connected { peer }) => Some(Input::Connected(peer)),
            Some(Event::Gone { peer, reset }) => Some(Input::Gone { peer, reset }),
            Some(Event::Refused { peer }) => Some(Input::Refused(peer)),
            Some(Event::Frame { from, lane: Lane::Control, frame }) => reader.read(from, Lane::Control, &frame),
            Some(Event::Frame { from, lane: Lane::Bulk, frame }) => {
                // It is taken at once: see `read_bulk`.
                bulk.send((from, frame)).await.ok();
                None
            }
            Some(Event::Trunk(socket)) => {
                callee.trunk(socket);
                None
            }
            Some(Event::Call { from, address, call, stream }) => {
                callee.serve(from, address, call, stream);
                None
            }
        };
        if let Some(input) = input
            && inlets.urgent.send(input).await.is_err()
        {
            return;
        }
    }
}

async fn read_bulk(mut frames: mpsc::Receiver<(NodeId, Bytes)>, inlet: mpsc::Sender<Input>) {
    let (mut reader, mut waiting) = (Reader::default(), Turns::default());
    loop {
        let Some((from, frame)) = waiting.pop() else {
            let Some((from, frame)) = frames.recv().await else { return };
            waiting.push(from, frame);
            continue;
        };
        let mut read = std::pin::pin!(async {
            let read = tokio::task::spawn_blocking(move || (reader.read(from, Lane::Bulk, &frame), reader));
            let (input, reader) = read.await.ok()?;
            if let Some(input) = input {
                inlet.send(input).await.ok()?;
            }
            Some(reader)
        });
        reader = loop {
            tokio::select! {
                Some((from, frame)) = frames.recv() => waiting.push(from, frame),
                read = &mut read => match read {
                    Some(reader) => break reader,
                    None => return,
                },
            }
        };
    }
}

/// Frames that wait to be read, by their senders, of which the first is next.
#[derive(Default)]
struct Turns(VecDeque<(NodeId, VecDeque<Bytes>)>);

impl Turns {
    /// Beyond [`BULK`] frames the newest of who has most is dropped.
    fn push(&mut self, from: NodeId, frame: Bytes) {
        match self.0.iter_mut().find(|(sender, _)| *sender == from) {
            Some((_, frames)) => frames.push_back(frame),
            None => self.0.push_back((from, [frame].into())),
        }
        if self.0.iter().map(|(_, frames)| frames.len()).sum::<usize>() > BULK
            && let Some((from, frames)) = self.0.iter_mut().max_by_key(|(_, frames)| frames.len())
        {
            tracing::debug!(?from, "more records come than can be read; some are dropped");
            frames.pop_back();
            self.0.retain(|(_, frames)| !frames.is_empty());
        }
    }

    fn pop(&mut self) -> Option<(NodeId, Bytes)> {
        let (from, mut frames) = self.0.pop_front()?;
        let frame = frames.pop_front()?;
        self.0.extend((!frames.is_empty()).then_some((from, frames)));
        Some((from, frame))
    }
}

/// Reads frames and complains of each peer once.
#[derive(Default)]
struct Reader {
    complained: BTreeSet<NodeId>,
}

impl Reader {
    fn read(&mut self, from: NodeId, lane: Lane, frame: &[u8]) -> Option<Input> {
        match safely(lane, frame) {
            Ok(messages) => Some(Input::Received { from, messages }),
            Err(error) => {
                if self.complained.insert(from) {
                    tracing::warn!(?from, %error, "a member says what is not understood: is its agent of another version?");
                }
                None
            }
        }
    }
}

/// What a peer sends never ends this agent, not even by a mistake of ours.
fn safely(lane: Lane, frame: &[u8]) -> Result<Vec<Message>, BadFrame> {
    catch_unwind(AssertUnwindSafe(|| decode_on(lane, frame)))
        .unwrap_or_else(|_| Err(BadFrame("reading it has failed".into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_costs_another_member_no_frame_and_one_turn() {
        let (mut turns, flooder, other) = (Turns::default(), NodeId([1; 32]), NodeId([2; 32]));
        for number in 0..1_000 {
            turns.push(if number % 400 == 399 { other } else { flooder }, Bytes::new());
        }
        let senders: Vec<_> = std::iter::from_fn(|| turns.pop()).map(|(from, _)| from).collect();
        assert_eq!((senders.len(), &senders[..5]), (BULK, &[flooder, other, flooder, other, flooder][..]));
    }
}
