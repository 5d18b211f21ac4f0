//! Failure detector messages and their wire format.

use minicbor::decode::Error as DecodeError;
use minicbor::{Decode, Encode};

use skein_base::ids::NodeId;

/// Maximum number of rumors in a message.
pub(super) const MAX_RUMOURS: usize = 32;
/// Maximum number of accusers in a rumor. More would not shorten the timeout.
pub(super) const MAX_ACCUSERS: usize = 3;

/// A failure detector message. Variant and field numbers are never reused, and a node skips messages that it does not
/// know.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Message {
    /// A probe (SWIM's ping) with its sequence number. Must be acked at once.
    #[n(0)]
    Probe(#[n(0)] u64),
    /// The response to the probe with this number.
    #[n(1)]
    Ack(#[n(0)] u64),
    /// A request to probe a third member (SWIM's ping-req). Answered when the result is known.
    #[n(2)]
    IndirectProbe {
        /// The request number, echoed in the response.
        #[n(0)]
        number: u64,
        /// The member to probe.
        #[n(1)]
        #[cbor(with = "node")]
        about: NodeId,
    },
    /// The result of a [`Message::IndirectProbe`].
    #[n(3)]
    IndirectAck {
        /// The request number.
        #[n(0)]
        number: u64,
        /// Whether the member responded.
        #[n(1)]
        answers: bool,
    },
    /// Gossip about members.
    #[n(4)]
    News(
        #[n(0)]
        #[cbor(with = "rumours")]
        Vec<Rumour>,
    ),
    /// A request to probe a member that is silent, and those that may have failed with it.
    #[n(5)]
    Alert {
        /// The member.
        #[n(0)]
        #[cbor(with = "node")]
        about: NodeId,
    },
    /// A report that a member's host has reset a connection: the host is up but its agent is not.
    #[n(6)]
    Stopped {
        /// The member.
        #[n(0)]
        #[cbor(with = "node")]
        about: NodeId,
    },
}

/// A claim that a member is alive or suspected. A higher incarnation overrides a lower one, and within one incarnation
/// the accusers are merged.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Rumour {
    /// The member.
    #[n(0)]
    #[cbor(with = "node")]
    pub about: NodeId,
    /// The member's incarnation number. Only the member itself increments it, to refute a suspicion.
    #[n(1)]
    pub incarnation: u64,
    /// The nodes that suspect the member. Empty if it is alive.
    #[n(2)]
    #[cbor(with = "nodes")]
    pub accusers: Vec<NodeId>,
}

/// An error in decoding a membership message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed membership message: {0}")]
pub struct Malformed(pub String);

impl Message {
    /// Encodes the message.
    pub fn to_bytes(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("writing to a Vec cannot fail")
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// [`Malformed`] if `bytes` is not a valid message.
    pub fn of_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        minicbor::decode(bytes).map_err(|e| Malformed(e.to_string()))
    }
}

/// A node ID, encoded as 32 bytes.
mod node {
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::{DecodeError, NodeId};

    pub fn encode<C, W: Write>(node: &NodeId, e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        e.bytes(&node.0)?;
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<NodeId, DecodeError> {
        d.bytes()?.try_into().map(NodeId).map_err(|_| DecodeError::message("a node id has 32 bytes"))
    }
}

/// Node IDs, concatenated into one byte string.
mod nodes {
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::{DecodeError, MAX_ACCUSERS, NodeId};

    pub fn encode<C, W: Write>(nodes: &[NodeId], e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        e.bytes(&nodes.iter().flat_map(|node| node.0).collect::<Vec<u8>>())?;
        Ok(())
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<Vec<NodeId>, DecodeError> {
        let (nodes, rest) = d.bytes()?.as_chunks::<32>();
        if !rest.is_empty() || nodes.len() > MAX_ACCUSERS {
            return Err(DecodeError::message("not a list of accusers"));
        }
        Ok(nodes.iter().copied().map(NodeId).collect())
    }
}

/// A list of rumors with a bounded length.
mod rumours {
    use minicbor::encode::{Error, Write};
    use minicbor::{Decode, Decoder, Encode, Encoder};

    use super::{DecodeError, MAX_RUMOURS, Rumour};

    pub fn encode<C, W: Write>(rumours: &[Rumour], e: &mut Encoder<W>, cx: &mut C) -> Result<(), Error<W::Error>> {
        e.array(rumours.len() as u64)?;
        rumours.iter().try_for_each(|rumour| rumour.encode(e, cx))
    }

    pub fn decode<C>(d: &mut Decoder<'_>, cx: &mut C) -> Result<Vec<Rumour>, DecodeError> {
        let Some(count) = d.array()?.filter(|count| *count <= MAX_RUMOURS as u64) else {
            return Err(DecodeError::message("too many rumours"));
        };
        (0..count).map(|_| Rumour::decode(d, cx)).collect()
    }
}
