//! The channel protocol for port forwarding. Each port uses two channels: the first port has data on channel 0 and
//! errors on channel 1, the next uses 2 and 3, and so on. The server first sends the port number on each channel, as
//! two little-endian bytes.

use axum::extract::ws::{Message, WebSocket};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use skein_io::Frame;

use crate::serving::params::Params;
use crate::serving::status::Status;
use crate::sessions::websocket::{Encoding, close, receive};

use super::target::{ForwardError, Target};

/// Maximum number of ports per request, so that a channel number fits in a byte.
const MAX_PORTS: usize = 64;
/// Number of queued messages at which backpressure applies.
const QUEUE_CAPACITY: usize = 16;

/// Parses the requested ports.
///
/// # Errors
/// 400 if there are none, too many, or an invalid one.
pub fn ports(params: &Params) -> Result<Vec<u16>, Status> {
    let named: Vec<&str> = params.all("ports").flat_map(|list| list.split(',')).filter(|p| !p.is_empty()).collect();
    if named.is_empty() || named.len() > MAX_PORTS {
        return Err(Status::bad_request(format!(
            "between 1 and {MAX_PORTS} ports are required in the query (ports=80)"
        )));
    }
    let read = |text: &str| text.parse().ok().filter(|port| *port != 0);
    let bad = |text: &str| Status::bad_request(format!("unable to parse {text:?} as a port"));
    named.into_iter().map(|text| read(text).ok_or_else(|| bad(text))).collect()
}

/// Serves the session until the client disconnects or all ports are closed.
pub async fn serve(socket: WebSocket, encoding: Encoding, target: &Target, ports: Vec<u16>) {
    let (mut sink, mut stream) = socket.split();
    let (out, mut messages) = mpsc::channel(QUEUE_CAPACITY);
    let (mut inputs, mut tasks) = (Vec::new(), JoinSet::new());
    for (at, port) in (0_u8..).step_by(2).zip(ports) {
        let (input_tx, input_rx) = mpsc::channel(QUEUE_CAPACITY);
        inputs.push(input_tx);
        tasks.spawn(forward_port(target.clone(), port, (at, encoding), input_rx, out.clone()));
    }
    drop(out);
    let receiving = async {
        while let Some(message) = receive(&mut stream).await {
            // Error channels are server-to-client only.
            let Some((channel, bytes)) = encoding.decode(message).filter(|(channel, _)| channel % 2 == 0) else {
                continue;
            };
            if let Some(input_tx) = inputs.get(usize::from(channel / 2)) {
                let _ = input_tx.send(Frame::Input(bytes)).await;
            }
        }
    };
    let sending = async {
        while let Some(message) = messages.recv().await {
            if sink.send(message).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = receiving => {}
        () = sending => {}
    }
    drop(tasks);
    close(sink, stream).await;
}

/// Forwards one port.
async fn forward_port(
    target: Target,
    port: u16,
    (channel, encoding): (u8, Encoding),
    input_rx: mpsc::Receiver<Frame>,
    out: mpsc::Sender<Message>,
) {
    for channel in [channel, channel + 1] {
        let _ = out.send(encoding.encode(channel, &port.to_le_bytes())).await;
    }
    let result = target.forward(port, input_rx, &out, |bytes| encoding.encode(channel, bytes)).await;
    if let Err(ForwardError::Unreachable(why) | ForwardError::Broken(why)) = result {
        let _ = out.send(encoding.encode(channel + 1, why.as_bytes())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_named_one_by_one_or_in_a_list() {
        let read = |query: &str| ports(&Params::parse(query)).map_err(|status| status.message);
        assert_eq!(read("ports=80&ports=443"), Ok(vec![80, 443]));
        assert_eq!(read("ports=80,443"), Ok(vec![80, 443]));
        assert!(read("").is_err());
        assert_eq!(read("ports=http").unwrap_err(), "unable to parse \"http\" as a port");
        assert!(read("ports=0").is_err() && read("ports=65536").is_err());
    }
}
