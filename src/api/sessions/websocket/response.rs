//! Logs and watches over WebSocket: the body of the ordinary streaming response is sent as messages.

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::Response;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_TYPE, WARNING};
use axum::http::request::Parts;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures_util::stream::SplitSink;
use futures_util::{SinkExt as _, StreamExt as _};

use crate::serving::request_info::RequestInfo;
use crate::serving::status::Status;

use super::protocol::{Encoding, close, is_requested, offered_protocols, receive, upgrade, upgrade_with};

const LOG_PROTOCOLS: [&str; 2] = ["binary.k8s.io", "base64.binary.k8s.io"];
/// Size of the read buffer and limit of a client's message, in bytes. Clients send only control frames.
const MAX_INPUT_BYTES: usize = 4096;

/// The pending upgrade of a request for a log or a watch.
pub struct StreamSocket {
    socket: WebSocketUpgrade,
    framing: Framing,
}

#[derive(Clone, Copy)]
enum Framing {
    /// A text message for each line, which is one watch event.
    Events,
    /// A binary message for each length-prefixed watch event.
    ProtobufEvents,
    /// An empty message, then one for each chunk.
    Log(Encoding),
}

impl StreamSocket {
    /// Takes the upgrade out of a request, if it asks for a log or a watch over WebSocket.
    ///
    /// # Errors
    /// 400 if the handshake is invalid.
    pub async fn requested(info: Option<&RequestInfo>, head: &mut Parts) -> Result<Option<Self>, Status> {
        let Some(info) = info.filter(|_| is_requested(&head.headers)) else { return Ok(None) };
        let (socket, framing) = if info.verb == "watch" {
            // A watch has no subprotocol, but a browser fails unless the server picks one of those it offers.
            let protocol = offered_protocols(&head.headers).next().unwrap_or_default().to_owned();
            (upgrade_with(head, protocol).await?, Framing::Events)
        } else if info.subresource == "log" {
            let (socket, protocol) = upgrade(head, &LOG_PROTOCOLS).await?;
            (socket, Framing::Log(Encoding::of(protocol)))
        } else {
            return Ok(None);
        };
        head.headers.remove(ACCEPT_ENCODING);
        let socket = socket.read_buffer_size(MAX_INPUT_BYTES).max_message_size(MAX_INPUT_BYTES);
        Ok(Some(Self { socket: socket.max_frame_size(MAX_INPUT_BYTES), framing }))
    }

    /// Completes the upgrade, if there is one and `response` is a success, and sends the body over it.
    pub fn wrap(upgrade: Option<Self>, response: Response<Body>) -> Response<Body> {
        let Some(Self { socket, framing }) = upgrade.filter(|_| response.status().is_success()) else {
            return response;
        };
        let (head, body) = response.into_parts();
        let media = head.headers.get(CONTENT_TYPE).and_then(|media| media.to_str().ok());
        let framing =
            if media.is_some_and(|media| media.contains("protobuf")) { Framing::ProtobufEvents } else { framing };
        let mut switching = socket.on_upgrade(async move |socket| {
            let (mut sink, mut stream) = socket.split();
            tokio::select! {
                _ = framing.send(body, &mut sink) => {}
                () = async { while receive(&mut stream).await.is_some() {} } => {}
            }
            close(sink, stream).await;
        });
        for warning in head.headers.get_all(WARNING) {
            switching.headers_mut().append(WARNING, warning.clone());
        }
        switching
    }
}

impl Framing {
    async fn send(self, body: Body, sink: &mut SplitSink<WebSocket, Message>) -> Result<(), axum::Error> {
        let (mut chunks, mut pending) = (body.into_data_stream(), BytesMut::new());
        if let Self::Log(encoding) = self {
            sink.send(log_message(encoding, Bytes::new())).await?;
        }
        while let Some(chunk) = chunks.next().await.transpose()? {
            pending.extend_from_slice(&chunk);
            while let Some(message) = self.take_message(&mut pending) {
                sink.feed(message).await?;
            }
            sink.flush().await?;
        }
        Ok(())
    }

    /// Removes the first message from `pending`, if it is complete.
    fn take_message(self, pending: &mut BytesMut) -> Option<Message> {
        match self {
            Self::Log(encoding) => (!pending.is_empty()).then(|| log_message(encoding, pending.split().freeze())),
            Self::Events => {
                let line = pending.split_to(pending.iter().position(|byte| *byte == b'\n')? + 1);
                Some(Message::text(String::from_utf8_lossy(&line).into_owned()))
            }
            Self::ProtobufEvents => {
                let end = 4 + u32::from_be_bytes(*pending.first_chunk()?) as usize;
                (pending.len() >= end).then(|| Message::Binary(pending.split_to(end).freeze().slice(4..)))
            }
        }
    }
}

fn log_message(encoding: Encoding, chunk: Bytes) -> Message {
    match encoding {
        Encoding::Binary => Message::Binary(chunk),
        Encoding::Base64 => Message::text(STANDARD.encode(chunk)),
    }
}
