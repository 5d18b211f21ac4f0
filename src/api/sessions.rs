//! `pods/exec` and `pods/attach` over WebSockets, using client-go's `remotecommand` protocol. Each message is a channel
//! byte followed by the payload.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket};
use axum::http::Response;
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use skein_io::{Frame, Session, SessionChannel, SessionEnd, Streams};
use skein_object::Key;

use super::containers::{container, running};
use super::params::Params;
use super::state::Api;
use super::status::Status;
use super::websocket::{close, message, session_permit, upgrade};

/// Supported subprotocols in order of preference. Only v5 lets the client close stdin.
const PROTOCOLS: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;

/// Handles `FS_IOC_FSGETXATTR` and `POST .../pods/NAME/exec`.
///
/// # Errors
/// 404 without the pod or a running container; 400 if the request is not a valid session; 503 if there are too many
/// sessions. Later errors are reported within the session.
pub async fn exec(api: &Api, key: &Key, params: &Params, head: Parts) -> Result<Response<Body>, Status> {
    let command: Vec<String> = params.all("command").map(str::to_owned).collect();
    if command.is_empty() {
        return Err(Status::bad_request("you must specify at least one command for the container"));
    }
    let streams = streams(params)?;
    open(api, key, params, head, |container| Session::Exec { container, command, streams }).await
}

/// Handles `FS_IOC_FSGETXATTR` and `POST .../pods/NAME/attach`.
///
/// # Errors
/// As [`exec`].
pub async fn attach(api: &Api, key: &Key, params: &Params, head: Parts) -> Result<Response<Body>, Status> {
    let streams = streams(params)?;
    open(api, key, params, head, |container| Session::Attach { container, streams }).await
}

fn streams(params: &Params) -> Result<Streams, Status> {
    let tty = params.flag("tty");
    let streams = Streams {
        stdin: params.flag("stdin"),
        stdout: params.flag("stdout"),
        // A TTY merges stderr into stdout.
        stderr: params.flag("stderr") && !tty,
        tty,
    };
    let none = !streams.stdin && !streams.stdout && !params.flag("stderr");
    if none { Err(Status::bad_request("you must specify at least 1 of stdin, stdout, stderr")) } else { Ok(streams) }
}

async fn open(
    api: &Api,
    key: &Key,
    params: &Params,
    head: Parts,
    session: impl FnOnce(String) -> Session,
) -> Result<Response<Body>, Status> {
    // If the upgrade is rejected, kubectl retries with a protocol that is not supported here and shows that second
    // error. So check the pod before the upgrade, and report later errors within the session.
    let (node, container) = locate_container(api, key, params.text("container"))?;
    let permit = session_permit(api)?;
    let socket = upgrade(head, &PROTOCOLS).await?;
    let (shutdown, containers, session) = (api.shutdown.clone(), Arc::clone(&api.containers), session(container));
    Ok(socket.on_upgrade(async move |socket| {
        let session = async {
            match containers.start_session(&node, session).await {
                Ok(session_channel) => relay(socket, session_channel, &node).await,
                Err(why) => {
                    let (mut sink, stream) = socket.split();
                    send_status(&mut sink, &SessionEnd::Failed(why)).await;
                    close(sink, stream).await;
                }
            }
        };
        shutdown.run_until_cancelled(session).await;
        drop(permit);
    }))
}

/// Returns the pod's node and the ID of the named container, or of its only container.
///
/// # Errors
/// 404 if the pod does not exist or the container is not running; 400 if the pod has no such container.
fn locate_container(api: &Api, key: &Key, named: Option<&str>) -> Result<(String, String), Status> {
    let pod = api.handle.snapshot().get(key).ok_or_else(|| Status::not_found(key))?.value();
    let name = container(&pod, named)?;
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {} does not have a host assigned", key.name)));
    }
    let id = running(&pod, Some(&name)).ok_or_else(|| Status {
        code: 404,
        ..Status::bad_request(format!("unable to upgrade connection: container not found ({name:?})"))
    })?;
    Ok((node.to_owned(), id))
}

/// Relays frames in both directions until either side closes.
async fn relay(socket: WebSocket, session_channel: SessionChannel, node: &str) {
    let (mut sink, mut stream) = socket.split();
    tokio::select! {
        () = relay_input(&mut stream, session_channel.tx) => {}
        () = relay_output(&mut sink, session_channel.rx, node) => {}
    }
    close(sink, stream).await;
}

async fn relay_input(stream: &mut SplitStream<WebSocket>, input: mpsc::Sender<Frame>) {
    while let Some(Ok(message)) = stream.next().await {
        let frame = match message {
            Message::Binary(bytes) => frame_of(&bytes),
            // The Python client sends input as text.
            Message::Text(text) => frame_of(&Bytes::from(text)),
            Message::Close(_) => return,
            Message::Ping(_) | Message::Pong(_) => None,
        };
        if let Some(frame) = frame {
            // A closed input does not end the session, because the last output may still be in transit to the client.
            let _ = input.send(frame).await;
        }
    }
}

fn frame_of(message: &Bytes) -> Option<Frame> {
    let rest = message.get(1..)?;
    match message[0] {
        STDIN => Some(Frame::Input(message.slice(1..))),
        RESIZE => {
            let size: Value = serde_json::from_slice(rest).ok()?;
            // A client whose terminal has no size sends zero, which is not a usable size.
            let side = |name: &str| size[name].as_u64().and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0);
            Some(Frame::Resize(side("Width")?, side("Height")?))
        }
        CLOSE if rest == [STDIN] => Some(Frame::InputEnd),
        _ => None,
    }
}

async fn relay_output(sink: &mut SplitSink<WebSocket, Message>, mut output: mpsc::Receiver<Frame>, node: &str) {
    let ended = loop {
        let (channel, bytes) = match output.recv().await {
            Some(Frame::Output(bytes)) => (STDOUT, bytes),
            Some(Frame::Error(bytes)) => (STDERR, bytes),
            Some(Frame::Ended(ended)) => break ended,
            Some(Frame::Input(_) | Frame::InputEnd | Frame::Resize(..)) => continue,
            None => break SessionEnd::Failed(format!("the connection to node {node} was lost")),
        };
        if sink.send(message(channel, &bytes)).await.is_err() {
            return;
        }
    };
    send_status(sink, &ended).await;
}

/// Sends the session's final status.
async fn send_status(sink: &mut SplitSink<WebSocket, Message>, ended: &SessionEnd) {
    let _ = sink.send(message(STATUS, status_of(ended).to_string().as_bytes())).await;
}

/// Formats a process's exit as the kubelet's `remotecommand` status.
fn status_of(ended: &SessionEnd) -> Value {
    match ended {
        SessionEnd::Exit(0) => json!({"metadata": {}, "status": "Success"}),
        SessionEnd::Exit(code) => json!({
            "metadata": {}, "status": "Failure",
            "message": format!("command terminated with non-zero exit code: exit status {code}"),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        SessionEnd::Failed(why) => json!({
            "metadata": {}, "status": "Failure",
            "message": format!("Internal error occurred: error executing command in container: {why}"),
            "reason": "InternalError",
            "details": {"causes": [{"message": why}]},
            "code": 500,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_by_their_channel() {
        let read = |bytes: &'static [u8]| frame_of(&Bytes::from_static(bytes));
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
            assert_eq!(frame_of(&Bytes::from_static(invalid)), None, "{invalid:?}");
        }
    }

    #[test]
    fn at_least_one_stream_is_required() {
        let read = |query: &str| streams(&Params::parse(query));
        assert!(read("tty=true").is_err());
        let tty = read("stdin=true&stdout=true&stderr=true&tty=true").unwrap();
        assert_eq!(tty, Streams { stdin: true, stdout: true, stderr: false, tty: true });
    }

    #[test]
    fn exit_code_uses_remotecommand_format() {
        assert_eq!(status_of(&SessionEnd::Exit(0))["status"], "Success");
        let failure = status_of(&SessionEnd::Exit(3));
        assert_eq!(
            (&failure["reason"], &failure["details"]["causes"][0]["message"]),
            (&json!("NonZeroExitCode"), &json!("3"))
        );
    }
}
