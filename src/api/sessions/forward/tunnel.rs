//! kubectl's port-forward session. Each connection uses two SPDY streams: one for data and one for an error.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use skein_io::Frame;

use crate::sessions::spdy::codec::{self as spdy, ClientFrame, Writer};
use crate::sessions::spdy::{Handler, Incoming};

use super::target::{ForwardError, Target};

/// Number of queued frames at which backpressure applies.
const QUEUE_CAPACITY: usize = 16;
/// Maximum number of concurrent streams per session; two per connection.
const MAX_STREAMS: usize = 2_048;

impl Handler for Target {
    async fn run(self, mut incoming: Incoming<'_>, out: mpsc::Sender<Bytes>) {
        let (errors, inputs, tasks) = (BTreeMap::new(), BTreeMap::new(), JoinSet::new());
        let (mut session, mut writer) = (Session { target: &self, out, errors, inputs, tasks }, Writer::new());
        while let Some(client_frame) = incoming.next().await {
            if !session.handle_frame(client_frame, &mut writer).await {
                return;
            }
        }
    }
}

struct Session<'a> {
    target: &'a Target,
    out: mpsc::Sender<Bytes>,
    /// Error streams that wait for their data stream, by request ID and port.
    errors: BTreeMap<String, u32>,
    /// The input of each forwarded connection, by stream ID.
    inputs: BTreeMap<u32, mpsc::Sender<Frame>>,
    /// One task per connection. They are aborted with the session.
    tasks: JoinSet<u32>,
}

impl Session<'_> {
    /// Handles one frame. Returns whether the session continues.
    async fn handle_frame(&mut self, client_frame: ClientFrame, writer: &mut Writer) -> bool {
        while let Some(Ok(ended)) = self.tasks.try_join_next() {
            self.inputs.remove(&ended);
        }
        match client_frame {
            ClientFrame::Open { stream, headers, .. } => {
                if self.errors.len() + self.inputs.len() >= MAX_STREAMS {
                    return false;
                }
                let sent = self.out.send(writer.reply(stream)).await.is_ok();
                let text = |name: &str| headers.get(name).map_or("", String::as_str);
                let request = format!("{}/{}", text("requestid"), text("port"));
                match text("streamtype") {
                    "error" => drop(self.errors.insert(request, stream)),
                    "data" => {
                        let error = self.errors.remove(&request);
                        self.connect(stream, error, text("port"));
                    }
                    _ => return false,
                }
                sent
            }
            ClientFrame::Data { stream, bytes, fin } => {
                // Error streams have no input, so their frames are ignored.
                if let Some(input) = self.inputs.get(&stream) {
                    if !bytes.is_empty() {
                        let _ = input.send(Frame::Input(bytes)).await;
                    }
                    if fin {
                        let _ = input.send(Frame::InputEnd).await;
                    }
                }
                true
            }
            ClientFrame::Reset(stream) => {
                self.inputs.remove(&stream);
                true
            }
            ClientFrame::Ping(id) => self.out.send(spdy::pong(id)).await.is_ok(),
            ClientFrame::GoAway => false,
        }
    }

    fn connect(&mut self, stream: u32, error: Option<u32>, port: &str) {
        let (input_tx, input_rx) = mpsc::channel(QUEUE_CAPACITY);
        self.inputs.insert(stream, input_tx);
        let (target, out, port) = (self.target.clone(), self.out.clone(), port.to_owned());
        self.tasks.spawn(async move {
            let failed = match port.parse() {
                Ok(port) => {
                    match target.forward(port, input_rx, &out, |bytes| spdy::data(stream, bytes, false)).await {
                        Err(ForwardError::Unreachable(why)) => why,
                        // kubectl aborts the whole session on any error message. A broken connection, such as one reset
                        // by the server, says nothing about the next one, so just close it.
                        Err(ForwardError::Broken(why)) => {
                            tracing::debug!(why, "a forwarded connection broke");
                            String::new()
                        }
                        Ok(()) => String::new(),
                    }
                }
                Err(_) => format!("unable to parse {port:?} as a port"),
            };
            let _ = out.send(spdy::data(stream, &[], true)).await;
            // The client also waits for the error stream to close.
            if let Some(error) = error {
                let _ = out.send(spdy::data(error, failed.as_bytes(), true)).await;
            }
            stream
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_object::Key;
    use skein_object::kinds::POD;

    use crate::tests::FakeContainers;

    use super::*;

    /// Connects to `port`, sends some data, and returns the content of the error stream.
    async fn error_of(session: &mut Session<'_>, frames: &mut mpsc::Receiver<Bytes>, id: u32, port: &str) -> String {
        let mut writer = Writer::new();
        let (error, data, request) = (4 * id + 1, 4 * id + 3, id.to_string());
        for (stream, kind) in [(error, "error"), (data, "data")] {
            let headers = [("streamtype", kind), ("requestid", request.as_str()), ("port", port)];
            let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            assert!(
                session.handle_frame(ClientFrame::Open { stream, headers, fin: kind == "error" }, &mut writer).await
            );
        }
        assert!(
            session.handle_frame(ClientFrame::Data { stream: data, bytes: "x".into(), fin: true }, &mut writer).await
        );
        let ends = |frame: &Bytes, stream: u32| frame.starts_with(&stream.to_be_bytes()) && frame[4] == 1;
        loop {
            let frame = frames.recv().await.expect("the session goes on");
            if ends(&frame, error) {
                return String::from_utf8(frame[8..].to_vec()).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn broken_connection_does_not_fail_session() {
        let target = Target {
            containers: Arc::new(FakeContainers),
            pod: Key::new(&POD, "default", "web"),
            uid: "u".into(),
            node: "n1".into(),
            container: "c".into(),
        };
        let (out, mut frames) = mpsc::channel(QUEUE_CAPACITY);
        let (errors, inputs, tasks) = (BTreeMap::new(), BTreeMap::new(), JoinSet::new());
        let mut session = Session { target: &target, out, errors, inputs, tasks };
        for (id, port, expected) in [
            (0, "80", ""),
            (1, "82", ""),
            (2, "81", "error forwarding port 81 to pod web, uid u: dial tcp 127.0.0.1:81: connection refused"),
            (3, "http", "unable to parse \"http\" as a port"),
        ] {
            assert_eq!(error_of(&mut session, &mut frames, id, port).await, expected);
        }
    }
}
