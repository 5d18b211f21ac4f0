//! Sessions over WebSocket. Each message is a channel number followed by the payload.

use axum::extract::ws::{Message, WebSocket};
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::sync::mpsc;

use skein_io::channel::{CLOSE, RESIZE, STATUS, STDERR, STDIN, STDOUT};
use skein_io::{Frame, SessionChannel, SessionEnd};

use crate::sessions::websocket::{Encoding, close, receive};

use super::process::{Process, final_message, resize};

/// Supported subprotocols. A client that names none gets `channel.k8s.io`. Only v5 lets the client close stdin.
pub const PROTOCOLS: [&str; 5] =
    ["v5.channel.k8s.io", "v4.channel.k8s.io", "v4.base64.channel.k8s.io", "channel.k8s.io", "base64.channel.k8s.io"];

/// Starts the process and relays frames in both directions until either side closes.
pub async fn serve(socket: WebSocket, protocol: &str, process: Process) {
    let (mut sink, mut stream) = socket.split();
    let encoding = Encoding::of(protocol);
    // As the kubelet, announce the session with an empty message on the lowest channel that the client reads.
    let (stdout, stderr) = (process.streams.stdout.then_some(STDOUT), process.streams.stderr.then_some(STDERR));
    let _ = sink.send(encoding.encode(stdout.or(stderr).unwrap_or(STATUS), &[])).await;
    let ended = match process.start().await {
        Ok(SessionChannel { tx, rx }) => tokio::select! {
            () = relay_input(&mut stream, encoding, tx) => None,
            ended = relay_output(&mut sink, encoding, rx, &process) => ended,
        },
        Err(ended) => Some(ended),
    };
    if let Some(message) = ended.and_then(|ended| final_message(protocol, &ended)) {
        let _ = sink.send(encoding.encode(STATUS, message.as_bytes())).await;
    }
    close(sink, stream).await;
}

async fn relay_input(stream: &mut SplitStream<WebSocket>, encoding: Encoding, input: mpsc::Sender<Frame>) {
    while let Some(message) = receive(stream).await {
        if let Some(frame) = encoding.decode(message).and_then(frame_of) {
            // A closed input does not end the session, because the last output may still be in transit to the client.
            let _ = input.send(frame).await;
        }
    }
}

fn frame_of((channel, payload): (u8, Bytes)) -> Option<Frame> {
    match channel {
        STDIN => Some(Frame::Input(payload)),
        RESIZE => resize(&payload),
        CLOSE if *payload == [STDIN] => Some(Frame::InputEnd),
        _ => None,
    }
}

/// Returns the session's outcome, or `None` if the client has left.
async fn relay_output(
    sink: &mut SplitSink<WebSocket, Message>,
    encoding: Encoding,
    mut output: mpsc::Receiver<Frame>,
    process: &Process,
) -> Option<SessionEnd> {
    loop {
        let (channel, bytes) = match output.recv().await {
            Some(Frame::Output(bytes)) => (STDOUT, bytes),
            Some(Frame::Error(bytes)) => (STDERR, bytes),
            Some(Frame::Ended(ended)) => return Some(ended),
            Some(Frame::Input(_) | Frame::InputEnd | Frame::Resize(..)) => continue,
            None => return Some(process.interrupted()),
        };
        sink.send(encoding.encode(channel, &bytes)).await.ok()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_by_their_channel() {
        let read = |bytes: &'static [u8]| Encoding::Binary.decode(Message::binary(bytes)).and_then(frame_of);
        assert_eq!(read(b"\0ls\n"), Some(Frame::Input("ls\n".into())));
        assert_eq!(read(b"\x04{\"Width\":80,\"Height\":24}"), Some(Frame::Resize(80, 24)));
        assert_eq!(read(b"\xff\0"), Some(Frame::InputEnd));
        for invalid in [
            &b""[..],
            b"\x04",
            b"\x04{\"Width\":-1}",
            b"\x04{\"Width\":0,\"Height\":0}",
            b"\xff\x01",
            b"\x07x",
            b"\x01out",
        ] {
            assert_eq!(read(invalid), None, "{invalid:?}");
        }
    }
}
