//! WebSocket helpers: the session limit, the upgrade, channel messages and the closing handshake.

use std::time::Duration;

use axum::extract::FromRequestParts as _;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::header::{SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};

use skein_io::shares::SharePermit;

use crate::serving::state::{Api, MAX_SESSIONS};
use crate::serving::status::Status;

/// The prefix of the subprotocol in which a browser, which cannot set headers, sends its bearer token.
const BEARER_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
/// Maximum message size in bytes. client-go sends up to 32 KiB plus one byte.
const MAX_MESSAGE: usize = 4 << 20;
/// Time that a client gets to reply to a Close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Acquires a permit for a session with a pod of `namespace`.
///
/// # Errors
/// 503 if none is left.
pub fn session_permit(api: &Api, namespace: &str) -> Result<SharePermit, Status> {
    let busy = || Status::unavailable(format!("this node has {MAX_SESSIONS} sessions already"));
    api.sessions.try_acquire(namespace).ok_or_else(busy)
}

/// Returns the items of a comma-separated header, from all its lines.
pub fn header_list<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|item| !item.is_empty())
}

/// Returns whether a request asks for an upgrade to WebSocket.
pub fn is_requested(headers: &HeaderMap) -> bool {
    header_list(headers, UPGRADE.as_str()).any(|protocol| protocol.eq_ignore_ascii_case("websocket"))
}

/// Returns the subprotocols that the client offers, without any that holds a token.
pub fn offered_protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    header_list(headers, SEC_WEBSOCKET_PROTOCOL.as_str()).filter(|offer| !offer.starts_with(BEARER_PROTOCOL))
}

/// Returns the base64url-encoded tokens among the offered subprotocols.
pub fn offered_tokens(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    header_list(headers, SEC_WEBSOCKET_PROTOCOL.as_str()).filter_map(|offer| offer.strip_prefix(BEARER_PROTOCOL))
}

/// Removes the tokens from the offered subprotocols.
pub fn strip_tokens(headers: &mut HeaderMap) {
    if offered_tokens(headers).next().is_some() {
        let others = offered_protocols(headers).collect::<Vec<_>>().join(", ");
        set_protocols(headers, &others);
    }
}

fn set_protocols(headers: &mut HeaderMap, protocols: &str) {
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let Some(value) = HeaderValue::from_str(protocols).ok().filter(|value| !value.is_empty()) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, value);
    }
}

/// Prepares a WebSocket upgrade with the first offered subprotocol that is among `protocols`, and returns that too. It
/// is empty if the client offers none.
///
/// # Errors
/// 400 if the request is not an upgrade or offers only other protocols.
pub async fn upgrade(head: &mut Parts, protocols: &[&'static str]) -> Result<(WebSocketUpgrade, &'static str), Status> {
    let offered: Vec<&str> = offered_protocols(&head.headers).collect();
    let known = offered.iter().find_map(|offer| protocols.iter().copied().find(|known| known == offer));
    let protocol = known.or(offered.is_empty().then_some(""));
    let socket = upgrade_with(head, protocol.unwrap_or_default().to_owned()).await?;
    let message = || format!("the client and the server have no protocol in common; the server supports {protocols:?}");
    Ok((socket, protocol.ok_or_else(|| Status::bad_request(message()))?))
}

/// Prepares an upgrade that confirms `protocol`, unless that is empty.
pub(super) async fn upgrade_with(head: &mut Parts, protocol: String) -> Result<WebSocketUpgrade, Status> {
    set_protocols(&mut head.headers, &protocol);
    let socket = WebSocketUpgrade::from_request_parts(head, &()).await;
    let socket = socket.map_err(|_| Status::bad_request("Upgrade request required"))?;
    Ok(socket.protocols([protocol]).max_message_size(MAX_MESSAGE).max_frame_size(MAX_MESSAGE))
}

/// The framing of a channel protocol's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A channel byte, then the payload.
    Binary,
    /// Text: the channel as a digit, then the payload in base64.
    Base64,
}

impl Encoding {
    /// Returns the encoding of a subprotocol.
    pub fn of(protocol: &str) -> Self {
        if protocol.contains("base64.") { Self::Base64 } else { Self::Binary }
    }

    /// Builds a message for `channel`.
    pub fn encode(self, channel: u8, bytes: &[u8]) -> Message {
        if self == Self::Base64 {
            let digit = char::from(b'0'.wrapping_add(channel));
            return Message::text(format!("{digit}{}", STANDARD.encode(bytes)));
        }
        let mut whole = BytesMut::with_capacity(1 + bytes.len());
        whole.put_u8(channel);
        whole.put_slice(bytes);
        Message::Binary(whole.freeze())
    }

    /// Returns the channel and payload of a data message. Either encoding is accepted as text and as binary, because
    /// the Python client sends text.
    pub fn decode(self, message: Message) -> Option<(u8, Bytes)> {
        let bytes = match message {
            Message::Binary(bytes) => bytes,
            Message::Text(text) => text.into(),
            _ => return None,
        };
        let (&channel, rest) = bytes.split_first()?;
        match self {
            Self::Binary => Some((channel, bytes.slice(1..))),
            Self::Base64 => Some((channel.checked_sub(b'0')?, STANDARD.decode(rest).ok()?.into())),
        }
    }
}

/// Returns the client's next message, or `None` once it has closed the socket.
pub async fn receive(stream: &mut SplitStream<WebSocket>) -> Option<Message> {
    stream.next().await?.ok().filter(|message| !matches!(message, Message::Close(_)))
}

/// Performs the closing handshake (RFC 6455, 7.1.1): both sides send Close before the connection is closed. The
/// client's messages are drained meanwhile, or it could get a reset before reading all output.
pub async fn close(mut sink: SplitSink<WebSocket, Message>, mut stream: SplitStream<WebSocket>) {
    let close = CloseFrame { code: close_code::NORMAL, reason: "".into() };
    // If the client sent Close first, it has its reply once the stream ends.
    let sent = async { drop(sink.send(Message::Close(Some(close))).await) };
    let drained = async { while let Some(Ok(_)) = stream.next().await {} };
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, async { tokio::join!(sent, drained) }).await;
}
