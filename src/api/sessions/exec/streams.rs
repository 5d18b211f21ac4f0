//! Sessions over SPDY. The client opens one stream for each channel, and the process starts once all are there.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use skein_io::{Frame, SessionChannel, SessionEnd, Streams};

use crate::sessions::spdy::codec::{self, ClientFrame, Writer};
use crate::sessions::spdy::{Handler, Incoming};

use super::process::{Process, final_message, resize};

/// Supported stream protocols. Version 3 adds the resize stream, and version 4 the exit code.
pub const PROTOCOLS: [&str; 4] = ["v4.channel.k8s.io", "v3.channel.k8s.io", "v2.channel.k8s.io", "channel.k8s.io"];

/// Time that a client gets to open its streams, as upstream.
const STREAM_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of input frames that may arrive before all streams are open.
const MAX_EARLY_FRAMES: usize = 16;
/// Maximum length of one terminal size on the resize stream, in bytes.
const MAX_RESIZE_BYTES: usize = 256;

/// A session that has yet to start.
pub struct SpdySession {
    /// One of [`PROTOCOLS`].
    pub protocol: &'static str,
    /// The process to connect to.
    pub process: Process,
}

/// The IDs of the streams that the client has opened.
#[derive(Clone, Copy, Default)]
struct StreamIds {
    error: Option<u32>,
    stdin: Option<u32>,
    stdout: Option<u32>,
    stderr: Option<u32>,
    resize: Option<u32>,
}

impl StreamIds {
    fn is_complete(&self, wanted: Streams, protocol: &str) -> bool {
        let resizes = wanted.tty && PROTOCOLS[..2].contains(&protocol);
        let Self { error, stdin, stdout, stderr, resize } = *self;
        [(true, error), (wanted.stdin, stdin), (wanted.stdout, stdout), (wanted.stderr, stderr), (resizes, resize)]
            .iter()
            .all(|(is_needed, id)| !is_needed || id.is_some())
    }
}

impl Handler for SpdySession {
    async fn run(self, incoming: Incoming<'_>, out: mpsc::Sender<Bytes>) {
        let (ids, writer) = (StreamIds::default(), Writer::new());
        let mut client = Client { incoming, out: &out, writer, ids, size: Vec::new() };
        let Ok(Some(early)) = tokio::time::timeout(STREAM_CREATION_TIMEOUT, self.accept(&mut client)).await else {
            return;
        };
        let ids = client.ids;
        let ended = match self.process.start().await {
            Ok(SessionChannel { tx, rx }) => tokio::select! {
                () = client.relay_input(early, tx) => return,
                ended = self.relay_output(rx, ids, &out) => ended,
            },
            Err(ended) => ended,
        };
        let message = final_message(self.protocol, &ended).unwrap_or_default();
        // The outcome goes first: a version 1 client returns as soon as stdout ends.
        let outcome = ids.error.filter(|_| !message.is_empty()).map(|id| codec::data(id, message.as_bytes(), false));
        let ends = [ids.error, ids.stdout, ids.stderr].into_iter().flatten().map(|id| codec::data(id, &[], true));
        for frame in outcome.into_iter().chain(ends) {
            let _ = out.send(frame).await;
        }
    }
}

impl SpdySession {
    /// Waits for the client's streams. Returns the input that has arrived meanwhile.
    async fn accept(&self, client: &mut Client<'_>) -> Option<Vec<Frame>> {
        let mut early = Vec::new();
        while !client.ids.is_complete(self.process.streams, self.protocol) {
            early.extend(client.next().await?);
            if early.len() > MAX_EARLY_FRAMES {
                return None;
            }
        }
        Some(early)
    }

    async fn relay_output(
        &self,
        mut rx: mpsc::Receiver<Frame>,
        ids: StreamIds,
        out: &mpsc::Sender<Bytes>,
    ) -> SessionEnd {
        loop {
            let (stream, bytes) = match rx.recv().await {
                Some(Frame::Output(bytes)) => (ids.stdout, bytes),
                Some(Frame::Error(bytes)) => (ids.stderr, bytes),
                Some(Frame::Ended(ended)) => return ended,
                Some(Frame::Input(_) | Frame::InputEnd | Frame::Resize(..)) => continue,
                None => return self.process.interrupted(),
            };
            if let Some(stream) = stream {
                let _ = out.send(codec::data(stream, &bytes, false)).await;
            }
        }
    }
}

/// The reading side of the connection.
struct Client<'a> {
    incoming: Incoming<'a>,
    out: &'a mpsc::Sender<Bytes>,
    writer: Writer,
    ids: StreamIds,
    /// The part of a terminal size that has arrived.
    size: Vec<u8>,
}

impl Client<'_> {
    async fn relay_input(&mut self, early: Vec<Frame>, input: mpsc::Sender<Frame>) {
        let mut next = Some(early);
        while let Some(frames) = next {
            for frame in frames {
                // A closed input does not end the session, because the last output may still be in transit.
                let _ = input.send(frame).await;
            }
            next = self.next().await;
        }
    }

    /// Handles one of the client's frames. Returns the input in it, or `None` if the session is over.
    async fn next(&mut self) -> Option<Vec<Frame>> {
        match self.incoming.next().await? {
            ClientFrame::Open { stream, headers, fin } => {
                self.open(stream, headers.get("streamtype")?).await?;
                Some(self.input(stream, Bytes::new(), fin))
            }
            ClientFrame::Data { stream, bytes, fin } => Some(self.input(stream, bytes, fin)),
            ClientFrame::Reset(stream) => Some(self.input(stream, Bytes::new(), true)),
            ClientFrame::Ping(id) => self.out.send(codec::pong(id)).await.ok().map(|()| Vec::new()),
            ClientFrame::GoAway => None,
        }
    }

    async fn open(&mut self, stream: u32, stream_type: &str) -> Option<()> {
        let id = match stream_type {
            "error" => &mut self.ids.error,
            "stdin" => &mut self.ids.stdin,
            "stdout" => &mut self.ids.stdout,
            "stderr" => &mut self.ids.stderr,
            "resize" => &mut self.ids.resize,
            _ => return None,
        };
        id.get_or_insert(stream);
        self.out.send(self.writer.reply(stream)).await.ok()
    }

    fn input(&mut self, stream: u32, bytes: Bytes, fin: bool) -> Vec<Frame> {
        if Some(stream) == self.ids.stdin {
            let data = (!bytes.is_empty()).then_some(Frame::Input(bytes));
            return data.into_iter().chain(fin.then_some(Frame::InputEnd)).collect();
        }
        if Some(stream) != self.ids.resize {
            return Vec::new();
        }
        // The stream is a sequence of flat JSON objects, which frames may cut anywhere. Only the last size matters.
        let mut last = None;
        for byte in bytes {
            if self.size.len() < MAX_RESIZE_BYTES {
                self.size.push(byte);
            }
            if byte == b'}' {
                last = resize(&std::mem::take(&mut self.size)).or(last);
            }
        }
        last.into_iter().collect()
    }
}
