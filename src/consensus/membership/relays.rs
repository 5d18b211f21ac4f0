//! Indirect probes that this node runs on behalf of other members (SWIM's ping-req).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::Output;
use super::message::Message;

/// Timeout for the ack to a relayed probe.
const ACK_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of relayed probes in flight.
const MAX_RELAYS: usize = 256;

/// The relayed probes in flight.
#[derive(Debug, Default)]
pub(super) struct Relays {
    waiting: BTreeMap<u64, Relay>,
}

/// One relayed probe.
#[derive(Debug)]
struct Relay {
    about: NodeId,
    requester: NodeId,
    number: u64,
    since: Mono,
}

impl Relays {
    /// Probes `about` for `requester`, using the probe number `probe`. Ignores the request if too many are in flight.
    /// The timeout runs from `since`, which lies ahead for a slow link.
    pub fn start(&mut self, since: Mono, requester: NodeId, number: u64, about: NodeId, probe: u64) -> Option<Output> {
        if self.waiting.len() >= MAX_RELAYS {
            return None;
        }
        self.waiting.insert(probe, Relay { about, requester, number, since });
        Some(Output::Send { to: about, message: Message::Probe(probe) })
    }

    /// Handles an ack. Returns the reply to the requester if it answers a relayed probe.
    pub fn on_ack(&mut self, from: NodeId, probe: u64) -> Option<Output> {
        if self.waiting.get(&probe).is_none_or(|relay| relay.about != from) {
            return None;
        }
        self.waiting.remove(&probe).map(|relay| relay.reply(true))
    }

    /// Returns negative replies for the relayed probes that have timed out.
    pub fn tick(&mut self, now: Mono) -> Vec<Output> {
        let late: BTreeSet<u64> = self
            .waiting
            .iter()
            .filter(|(_, relay)| now.since(relay.since) >= ACK_TIMEOUT)
            .map(|(probe, _)| *probe)
            .collect();
        late.iter().filter_map(|probe| self.waiting.remove(probe)).map(|relay| relay.reply(false)).collect()
    }

    /// Moves all timers forward by `missed`, the time for which this node was stalled.
    pub fn shift(&mut self, missed: Duration) {
        self.waiting.values_mut().for_each(|relay| relay.since = relay.since + missed);
    }
}

impl Relay {
    fn reply(&self, answers: bool) -> Output {
        Output::Send { to: self.requester, message: Message::IndirectAck { number: self.number, answers } }
    }
}
