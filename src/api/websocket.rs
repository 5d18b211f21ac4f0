//! WebSocket helpers for sessions: the session limit, the upgrade and the closing handshake.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts as _;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::request::Parts;
use bytes::{BufMut as _, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::sync::OwnedSemaphorePermit;

use super::state::{Api, MAX_SESSIONS};
use super::status::Status;

/// Maximum message size in bytes. client-go sends up to 32 KiB plus one byte.
const MAX_MESSAGE: usize = 4 << 20;
/// Time that a client gets to reply to a Close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Acquires a session permit.
///
/// # Errors
/// 503 if none is left.
pub fn session_permit(api: &Api) -> Result<OwnedSemaphorePermit, Status> {
    let busy = |_| Status::unavailable(format!("this node has {MAX_SESSIONS} sessions already"));
    Arc::clone(&api.sessions).try_acquire_owned().map_err(busy)
}

/// Prepares a WebSocket upgrade with one of `protocols`.
///
/// # Errors
/// 400 if the request is not an upgrade or offers none of them.
pub async fn upgrade(mut head: Parts, protocols: &[&'static str]) -> Result<WebSocketUpgrade, Status> {
    let socket = WebSocketUpgrade::from_request_parts(&mut head, &()).await;
    let socket = socket.map_err(|_| Status::bad_request("Upgrade request required"))?;
    let socket = socket.protocols(protocols.iter().copied());
    if socket.selected_protocol().is_none() {
        let message =
            format!("the client and the server have no protocol in common; the server supports {protocols:?}");
        return Err(Status::bad_request(message));
    }
    Ok(socket.max_message_size(MAX_MESSAGE).max_frame_size(MAX_MESSAGE))
}

/// Builds a message for `channel`.
pub fn message(channel: u8, bytes: &[u8]) -> Message {
    let mut whole = BytesMut::with_capacity(1 + bytes.len());
    whole.put_u8(channel);
    whole.put_slice(bytes);
    Message::Binary(whole.freeze())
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
