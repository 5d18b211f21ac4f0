//! Tests of exec, attach and port-forward sessions over real WebSocket connections.

use axum::http::HeaderValue;
use futures_util::SinkExt as _;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::DuplexStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};

use skein_io::{Frame, SessionEnd, session_pair};

use super::*;

const PODS: &str = "/api/v1/namespaces/default/pods";
const V5: &str = "v5.channel.k8s.io";
const V4: &str = "v4.channel.k8s.io";

/// Starts a fake session. A command prints its first argument and its session details, echoes its input until EOF, and
/// exits with its second argument as the code. Port 80 echoes, port 82 resets the connection on the first input, and
/// other ports refuse the connection.
pub(super) fn start(node: &str, session: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
    let node = node.to_owned();
    Box::pin(async move {
        let (first, code) = match session {
            Session::Exec { command, .. } if command[0] == "missing" => return Err("no such command".to_owned()),
            Session::Exec { command, container, streams } => {
                let output = format!("{} {container} {node} tty={}", command[0], streams.tty);
                (Some(output), command.get(1).and_then(|code| code.parse().ok()))
            }
            Session::Attach { container, .. } => (Some(format!("attached to {container}")), Some(0)),
            Session::Forward { port: 80, .. } => (None, Some(0)),
            Session::Forward { port: 82, .. } => return Ok(resets()),
            Session::Forward { port, .. } => return Err(format!("dial tcp 127.0.0.1:{port}: connection refused")),
        };
        let (here, mut there) = session_pair();
        tokio::spawn(async move {
            if let Some(output) = first {
                there.tx.send(Frame::Output(output.into())).await?;
                there.tx.send(Frame::Error("warning".into())).await?;
            }
            while let Some(frame) = there.rx.recv().await {
                match frame {
                    Frame::Input(bytes) => there.tx.send(Frame::Output(bytes)).await?,
                    Frame::Resize(columns, rows) => {
                        there.tx.send(Frame::Output(format!("{columns}x{rows}").into())).await?;
                    }
                    _ => break,
                }
            }
            // Without an exit code, simulate a lost node.
            match code {
                Some(code) => there.tx.send(Frame::Ended(SessionEnd::Exit(code))).await,
                None => Ok(()),
            }
        });
        Ok(here)
    })
}

/// Returns a connection that is reset on its first input.
fn resets() -> SessionChannel {
    let (here, mut there) = session_pair();
    tokio::spawn(async move {
        there.rx.recv().await;
        let _ = there.tx.send(Frame::Ended(SessionEnd::Failed("Connection reset by peer".into()))).await;
    });
    here
}

/// Creates a cluster with a pod whose container `c` runs as `run-1` on n2.
pub(super) async fn with_pod() -> Cluster {
    let cluster = Cluster::new().await;
    let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "web"},
                     "spec": {"nodeName": "n2", "containers": [{"name": "c", "image": "app:1"}]}});
    let (code, created) = cluster.post(PODS, &pod).await;
    assert_eq!(code, 201, "{created}");
    let mut running = created;
    running["status"]["phase"] = json!("Running");
    running["status"]["containerStatuses"] = json!([{
        "name": "c", "image": "app:1", "imageID": "", "ready": true, "restartCount": 0,
        "containerID": "docker://run-1", "state": {"running": {}}}]);
    let (code, answer) = cluster.put(&format!("{PODS}/web/status"), &running).await;
    assert_eq!(code, 200, "{answer}");
    cluster
}

pub(super) type Socket = WebSocketStream<DuplexStream>;

/// Opens a connection with the client certificate of `user`.
pub(super) fn connect(cluster: &Cluster, user: Option<User>) -> DuplexStream {
    let (client, server) = tokio::io::duplex(64 * 1024);
    let api = Arc::clone(&cluster.api);
    tokio::spawn(async move {
        let service = service_fn(move |request: Request<hyper::body::Incoming>| {
            let (api, user) = (Arc::clone(&api), user.clone());
            async move { Ok::<_, std::convert::Infallible>(api.handle_as(request.map(Body::new), user.as_ref()).await) }
        });
        let builder = auto::Builder::new(TokioExecutor::new());
        let _ = builder.serve_connection_with_upgrades(TokioIo::new(server), service).await;
    });
    client
}

/// Opens a WebSocket to a pod's subresource. A rejection is returned as its code and message.
pub(super) async fn open(cluster: &Cluster, path: &str, protocols: &str) -> Result<Socket, (u16, String)> {
    open_as(cluster, Some(admin()), &format!("{PODS}/{path}"), protocols).await
}

pub(super) async fn open_as(
    cluster: &Cluster,
    user: Option<User>,
    path: &str,
    protocols: &str,
) -> Result<Socket, (u16, String)> {
    let mut request = format!("ws://n1{path}").into_client_request().unwrap();
    if !protocols.is_empty() {
        request.headers_mut().insert("sec-websocket-protocol", HeaderValue::from_str(protocols).unwrap());
    }
    match tokio_tungstenite::client_async(request, connect(cluster, user)).await {
        Ok((socket, _)) => Ok(socket),
        Err(Error::Http(answer)) => {
            let body: Value = serde_json::from_slice(answer.body().as_deref().unwrap_or_default()).unwrap_or_default();
            Err((answer.status().as_u16(), body["message"].as_str().unwrap_or_default().to_owned()))
        }
        Err(error) => panic!("{error}"),
    }
}

/// Reads `(channel, text)` messages until the server closes.
async fn read_all(socket: &mut Socket) -> Vec<(u8, String)> {
    let mut messages = Vec::new();
    while let Some(message) = socket.next().await {
        match message.expect("the session ends with a Close frame") {
            Message::Binary(bytes) => messages.push((bytes[0], String::from_utf8_lossy(&bytes[1..]).into_owned())),
            Message::Close(_) => break,
            other => panic!("{other:?}"),
        }
    }
    messages
}

fn binary(bytes: &[u8]) -> Message {
    Message::Binary(bytes.to_vec().into())
}

#[tokio::test]
async fn exec_relays_streams_and_exit_code() {
    let cluster = with_pod().await;
    let path = "web/exec?command=hello&command=3&stdin=true&stdout=true&stderr=true";
    let mut socket = open(&cluster, path, V5).await.unwrap();
    socket.send(binary(b"\x04{\"Width\":80,\"Height\":24}")).await.unwrap();
    socket.send(binary(b"\0typed")).await.unwrap();
    // The Python client sends input as text messages.
    socket.send(Message::Text("\0text".into())).await.unwrap();
    socket.send(binary(b"\xff\0")).await.unwrap();
    let mut output = read_all(&mut socket).await;
    let (channel, status) = output.pop().unwrap();
    let status: Value = serde_json::from_str(&status).unwrap();
    let expected = [(1, ""), (1, "hello run-1 n2 tty=false"), (2, "warning"), (1, "80x24"), (1, "typed"), (1, "text")];
    assert_eq!(output, expected.map(|(channel, text)| (channel, text.to_owned())));
    assert_eq!((channel, &status["reason"]), (3, &json!("NonZeroExitCode")));
    assert_eq!(status["details"]["causes"], json!([{"reason": "ExitCode", "message": "3"}]));
}

#[tokio::test]
async fn input_after_exit_does_not_lose_output() {
    let cluster = with_pod().await;
    let mut socket = open(&cluster, "web/exec?command=hello&command=0&stdin=1&stdout=1", V5).await.unwrap();
    // More than the connection can buffer, so the output waits until it is read.
    let big = [&[0][..], &vec![b'x'; 500_000]].concat();
    socket.send(binary(&big)).await.unwrap();
    socket.send(binary(b"\xff\0")).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    socket.send(binary(b"\0late")).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let output = read_all(&mut socket).await;
    assert_eq!(output.iter().filter(|(channel, _)| *channel == 1).map(|(_, text)| text.len()).max(), Some(500_000));
    assert!(output.last().is_some_and(|(channel, status)| *channel == 3 && status.contains("Success")));
}

#[tokio::test]
async fn interrupted_session_reports_error() {
    let cluster = with_pod().await;
    let mut socket = open(&cluster, "web/exec?command=hello&stdin=1&stdout=1", V5).await.unwrap();
    socket.send(binary(b"\xff\0")).await.unwrap();
    let (channel, status) = read_all(&mut socket).await.pop().unwrap();
    assert_eq!(channel, 3);
    assert!(status.contains("the connection to node n2 was lost"), "{status}");
    let mut socket = open(&cluster, "web/exec?command=missing&stdout=1", V4).await.unwrap();
    let (_, status) = read_all(&mut socket).await.pop().unwrap();
    assert!(
        status.contains("Internal error occurred: error executing command in container: no such command"),
        "{status}"
    );
}

#[tokio::test]
async fn invalid_session_request_is_rejected_with_message() {
    let cluster = with_pod().await;
    for (path, protocol, code, expected_message) in [
        ("web/exec?stdout=1", V5, 400, "at least one command"),
        ("web/exec?command=ls", V5, 400, "at least 1 of stdin, stdout, stderr"),
        ("web/exec?command=ls&stdout=1&container=x", V5, 400, "container x is not valid for pod web"),
        ("none/exec?command=ls&stdout=1", V5, 404, "pods \"none\" not found"),
        ("web/exec?command=ls&stdout=1", "v1.other", 400, "no protocol in common"),
        ("none/portforward?ports=80", V4, 404, "pods \"none\" not found"),
        ("web/portforward?ports=http", V4, 400, "unable to parse \"http\" as a port"),
    ] {
        let refused = open(&cluster, path, protocol).await.expect_err(path);
        assert_eq!(refused.0, code, "{path}: {}", refused.1);
        assert!(refused.1.contains(expected_message), "{path}: {}", refused.1);
    }
    let (code, answer) = cluster.get(&format!("{PODS}/web/exec?command=ls&stdout=1")).await;
    assert_eq!((code, &answer["message"]), (400, &json!("Upgrade request required")));
}

#[tokio::test]
async fn a_container_that_does_not_run_has_no_sessions() {
    let cluster = with_pod().await;
    let (_, mut pod) = cluster.get(&format!("{PODS}/web")).await;
    pod["status"]["containerStatuses"][0]["state"] = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    assert_eq!(cluster.put(&format!("{PODS}/web/status"), &pod).await.0, 200);
    let refused = open(&cluster, "web/attach?stdout=1", V5).await.err().unwrap();
    assert_eq!(refused, (404, "unable to upgrade connection: container not found (\"c\")".into()));
    let refused = open(&cluster, "web/portforward?ports=80", V4).await.err().unwrap();
    assert!(refused.1.starts_with("unable to forward port because pod is not running"), "{}", refused.1);
}

#[tokio::test]
async fn another_namespaces_sessions_leave_room() {
    let cluster = with_pod().await;
    let take_all = |namespace| std::iter::from_fn(|| cluster.api.sessions.try_acquire(namespace)).collect::<Vec<_>>();
    let _others = take_all("tenant");
    let _socket = open(&cluster, "web/attach?stdin=1", V5).await.unwrap();
    let _own = take_all("default");
    assert_eq!(open(&cluster, "web/attach?stdin=1", V5).await.err().unwrap().0, 503);
}

#[tokio::test]
async fn each_port_gets_its_own_channels() {
    let cluster = with_pod().await;
    let mut socket =
        open(&cluster, "web/portforward?ports=80,81", "v5.channel.k8s.io, v4.channel.k8s.io").await.unwrap();
    socket.send(binary(b"\0ping")).await.unwrap();
    let mut output = Vec::new();
    while output.len() < 6 {
        let Some(Ok(Message::Binary(bytes))) = socket.next().await else { panic!("closed: {output:?}") };
        output.push(bytes.to_vec());
    }
    for port in [80_u8, 81] {
        let first = (port - 80) * 2;
        assert!(output.contains(&vec![first, port, 0]) && output.contains(&vec![first + 1, port, 0]), "{output:?}");
    }
    assert!(output.contains(&b"\0ping".to_vec()));
    let failed = output.iter().find(|m| m[0] == 3 && m.len() > 3).expect("port 81 fails");
    assert!(String::from_utf8_lossy(failed).contains("error forwarding port 81 to pod web"), "{output:?}");
}
