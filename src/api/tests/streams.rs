//! Tests of the older WebSocket protocols, of logs and watches over WebSocket, and of sessions over plain SPDY.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures_util::SinkExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_tungstenite::tungstenite::Message;

use crate::sessions::spdy::codec::{self, ClientFrame, Reader, Writer};

use super::sessions::{Socket, connect, open, open_as, with_pod};
use super::*;

/// Returns the payloads of the next `count` messages, or of all until the server closes.
async fn messages(socket: &mut Socket, count: usize) -> Vec<String> {
    let data = socket.map(Result::unwrap).take_while(|message| std::future::ready(!message.is_close()));
    data.take(count).map(|message| message.into_text().unwrap().as_str().to_owned()).collect().await
}

#[tokio::test]
async fn first_channel_protocol_reports_failures_as_text() {
    let cluster = with_pod().await;
    let failure = "Internal error occurred: error executing command in container: no such command";
    for protocol in ["", "channel.k8s.io", "unknown, channel.k8s.io, v4.channel.k8s.io"] {
        let mut socket = open(&cluster, "web/exec?command=missing&stderr=1", protocol).await.unwrap();
        assert_eq!(messages(&mut socket, 9).await, ["\x02".to_owned(), format!("\x03{failure}")], "{protocol}");
    }
    let mut socket = open(&cluster, "web/attach?stdin=1&stdout=1", "channel.k8s.io").await.unwrap();
    socket.send(Message::binary(&b"\xff\0"[..])).await.unwrap();
    assert_eq!(messages(&mut socket, 9).await, ["\x01", "\x01attached to run-1", "\x02warning"], "no status");
}

#[tokio::test]
async fn base64_protocols_encode_both_directions() {
    let cluster = with_pod().await;
    let encoded = |channel: u8, text: &str| format!("{channel}{}", STANDARD.encode(text));
    for protocol in ["base64.channel.k8s.io", "v4.base64.channel.k8s.io"] {
        let mut socket = open(&cluster, "web/attach?stdin=1&stdout=1&tty=1", protocol).await.unwrap();
        for text in [encoded(0, "typed"), "0!".into(), encoded(4, r#"{"width":80,"height":24}"#)] {
            socket.send(Message::text(text)).await.unwrap();
        }
        let expected = [(1, ""), (1, "attached to run-1"), (2, "warning"), (1, "typed"), (1, "80x24")];
        assert_eq!(messages(&mut socket, 5).await, expected.map(|(channel, text)| encoded(channel, text)));
    }
    let mut socket = open(&cluster, "web/portforward?ports=80", "v4.base64.channel.k8s.io").await.unwrap();
    socket.send(Message::text(encoded(0, "ping"))).await.unwrap();
    assert_eq!(messages(&mut socket, 3).await, [encoded(0, "P\0"), encoded(1, "P\0"), encoded(0, "ping")]);
}

#[tokio::test]
async fn log_is_sent_over_websocket() {
    let (cluster, line) = (with_pod().await, "run-1 Some(3)\n");
    for (protocol, text) in [("", line), ("binary.k8s.io", line), ("base64.binary.k8s.io", &STANDARD.encode(line))] {
        let mut socket = open(&cluster, "web/log?tailLines=3", protocol).await.unwrap();
        assert_eq!(messages(&mut socket, 9).await, ["", text], "{protocol}");
    }
    assert_eq!(open(&cluster, "none/log", "").await.unwrap_err(), (404, "pods \"none\" not found".into()));
}

#[tokio::test]
async fn browser_watches_with_its_token_in_a_subprotocol() {
    let cluster = with_pod().await;
    assert_eq!(cluster.post(PODS, &pod("second")).await.0, 201);
    let token = cluster.token("robot", Duration::ZERO, Duration::from_secs(600)).await;
    let bearer = |token: &str| format!("base64url.bearer.authorization.k8s.io.{}", URL_SAFE_NO_PAD.encode(token));
    let watch = async |protocols: String| open_as(&cluster, None, &format!("{PODS}?watch=1"), &protocols).await;
    let good = format!("{}, base64.binary.k8s.io", bearer(&token));
    assert_eq!(watch(good.clone()).await.unwrap_err().0, 403);
    cluster.bind_view("system:serviceaccount:default:robot").await;
    for bad in [bearer(&token), format!("{}, a", bearer("wrong")), format!("{good}, {}", bearer(&token))] {
        assert_eq!(watch(bad).await.unwrap_err().0, 401);
    }
    let mut socket = watch(good).await.unwrap();
    assert_eq!(cluster.post(PODS, &pod("third")).await.0, 201);
    let name = |event: &String| serde_json::from_str::<Value>(event).unwrap()["object"]["metadata"]["name"].take();
    let mut names: Vec<_> = messages(&mut socket, 3).await.iter().map(name).map(|name| name.to_string()).collect();
    names.sort();
    assert_eq!(names, ["\"second\"", "\"third\"", "\"web\""]);
}

/// Requests an upgrade to SPDY. Returns the connection and the response's head in lower case.
async fn spdy(cluster: &Cluster, path: &str, protocols: &str) -> (DuplexStream, String) {
    let (mut connection, mut head) = (connect(cluster, Some(admin())), String::new());
    let request = format!(
        "POST {PODS}/{path} HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
         X-Stream-Protocol-Version: {protocols}\r\n\r\n"
    );
    connection.write_all(request.as_bytes()).await.unwrap();
    while !head.ends_with("\r\n\r\n") {
        head.push(connection.read_u8().await.unwrap().to_ascii_lowercase().into());
    }
    (connection, head)
}

/// Sends `frames`, and returns the content of each stream once the server has closed `closing` of them.
async fn exchange(mut connection: DuplexStream, frames: &[Bytes], mut closing: usize) -> BTreeMap<u32, String> {
    connection.write_all(&frames.concat()).await.unwrap();
    let (mut reader, mut streams) = (Reader::new(), BTreeMap::<u32, String>::new());
    while closing > 0 {
        reader.push(&[connection.read_u8().await.unwrap()]);
        if let Some(ClientFrame::Data { stream, bytes, fin }) = reader.next().unwrap() {
            streams.entry(stream).or_default().push_str(str::from_utf8(&bytes).unwrap());
            closing -= usize::from(fin);
        }
    }
    streams
}

#[tokio::test]
async fn exec_over_spdy_relays_input_resizes_and_the_exit_code() {
    let cluster = with_pod().await;
    let text = "command terminated with non-zero exit code: exit status 3";
    for (offered, chosen, resizes) in [("v5, v4", "v4", true), ("v3, v4", "v3", true), ("v2", "v2", false)] {
        let offered = format!("{}.channel.k8s.io", offered.replace(',', ".channel.k8s.io,"));
        let (connection, head) = spdy(&cluster, "web/exec?command=hi&command=3&stdin=1&stdout=1&tty=1", &offered).await;
        assert!(head.contains(&format!("x-stream-protocol-version: {chosen}.channel.k8s.io\r\n")), "{head}");
        let mut writer = Writer::new();
        let mut open = |id, kind| writer.open(id, &[("streamType", kind)]);
        let mut frames = vec![open(1, "error"), open(3, "stdin"), codec::data(3, b" early ", false), open(5, "stdout")];
        if resizes {
            let halves = [r#"{"Width":80,"#, "\"Height\":24}\n"].map(|half| codec::data(7, half.as_bytes(), false));
            frames.extend([open(7, "resize")].into_iter().chain(halves));
        }
        frames.push(codec::data(3, b"", true));
        let streams = exchange(connection, &frames, 2).await;
        assert_eq!(streams[&5], format!("hi run-1 n2 tty=true early {}", if resizes { "80x24" } else { "" }));
        let status = serde_json::from_str::<Value>(&streams[&1]).map(|mut status| status["message"].take());
        assert_eq!((status.is_ok(), status.unwrap_or(json!(streams[&1]))), (chosen == "v4", json!(text)));
    }
    let (_, head) = spdy(&cluster, "web/exec?command=hi&stdout=1", "v9.channel.k8s.io").await;
    assert!(head.starts_with("http/1.1 403"), "{head}");
}

#[tokio::test]
async fn port_forward_over_spdy_echoes() {
    let cluster = with_pod().await;
    let (connection, head) = spdy(&cluster, "web/portforward", "portforward.k8s.io").await;
    assert!(head.starts_with("http/1.1 101"), "{head}");
    let mut writer = Writer::new();
    let mut open = |id, kind| writer.open(id, &[("streamType", kind), ("port", "80"), ("requestID", "0")]);
    let frames = [open(1, "error"), open(3, "data"), codec::data(3, b"ping", true)];
    assert_eq!(exchange(connection, &frames, 2).await, [(1, String::new()), (3, "ping".into())].into());
}
