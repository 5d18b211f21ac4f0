//! Flow control for messages that carry a large register state.
//!
//! Small messages are simply sent again with every heartbeat until they are acknowledged. With megabytes that would
//! fill the link with duplicates. This module only delays messages, which the network may do too, so it does not affect
//! safety.

use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::machine::Election;
use super::register::{LARGE_PAYLOAD, payload};

/// Number of concurrent large transfers at which learners have to wait.
pub(super) const MAX_TRANSFERS: usize = 4;
/// Time after which an unacknowledged transfer no longer makes others wait.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for each started mebibyte before the first retry.
const RETRY_PER_MIB: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// A large [`Message::Write`](super::Message::Write) that the leader has sent to one member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    /// Sequence number of the last write in the message.
    upto: u64,
    started: Mono,
    timeout: Duration,
}

impl Transfer {
    /// Starts a transfer of `bytes`, or returns `None` if the message is small. The timeout doubles if the member,
    /// which has acknowledged the writes up to `acked`, never confirmed the `previous` transfer.
    pub fn start(now: Mono, bytes: usize, upto: u64, acked: u64, previous: Option<Self>) -> Option<Self> {
        let backoff = previous.filter(|previous| acked < previous.upto).map(|previous| previous.timeout * 2);
        let timeout = backoff.unwrap_or_default().max(first_timeout(bytes)).min(MAX_BACKOFF);
        (bytes > LARGE_PAYLOAD).then_some(Self { upto, started: now, timeout })
    }

    /// Returns whether the member's acknowledgement is still awaited.
    pub fn is_awaited(&self, now: Mono, acked: u64) -> bool {
        acked < self.upto && now < self.started + self.timeout
    }

    /// Returns whether the transfer counts toward [`MAX_TRANSFERS`].
    pub fn is_active(&self, now: Mono, acked: u64) -> bool {
        acked < self.upto && now < self.started + TURN_TIMEOUT
    }
}

fn first_timeout(bytes: usize) -> Duration {
    RETRY_PER_MIB * u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
}

impl Election {
    /// Returns whether to send all registers to a member that requests them. It asks several times a second, and a
    /// large response may still be in flight.
    pub(super) fn may_send_state(&mut self, to: NodeId) -> bool {
        let (now, term) = (self.now, self.ballot.term);
        self.state_sent.retain(|_, (sent_in, until)| *sent_in == term && now < *until);
        if self.state_sent.contains_key(&to) {
            return false;
        }
        let bytes = payload(self.registers.all());
        if bytes > LARGE_PAYLOAD {
            self.state_sent.insert(to, (term, now + first_timeout(bytes)));
        }
        true
    }
}
