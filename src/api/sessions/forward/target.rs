//! The target pod of a port-forward, and connections to its ports.

use std::sync::Arc;

use tokio::sync::mpsc;

use skein_io::{Containers, Frame, Session, SessionChannel, SessionEnd};
use skein_object::Key;

use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::sessions::containers::running;

/// The pod whose ports are forwarded.
#[derive(Clone)]
pub struct Target {
    pub(super) containers: Arc<dyn Containers>,
    pub(super) pod: Key,
    pub(super) uid: String,
    pub(super) node: String,
    pub(super) container: String,
}

/// A forwarding failure, with a message for the client.
#[derive(Debug, PartialEq, Eq)]
pub enum ForwardError {
    /// The connection failed: nothing listens on the port, or the pod or its node is gone.
    Unreachable(String),
    /// The connection broke.
    Broken(String),
}

impl Target {
    /// Looks up a running pod.
    ///
    /// # Errors
    /// 404 if the pod does not exist, 400 if it is not running.
    pub fn of(api: &Api, key: &Key) -> Result<Self, Status> {
        let pod = api.handle.snapshot().get(key).ok_or_else(|| Status::not_found(key))?.value();
        let text = |at: &str| pod.pointer(at).and_then(|v| v.as_str()).unwrap_or_default().to_owned();
        let node = text("/spec/nodeName");
        if node.is_empty() {
            return Err(Status::bad_request(format!("pod {} does not have a host assigned", key.name)));
        }
        let phase = text("/status/phase");
        let not_running = || {
            Status::bad_request(format!("unable to forward port because pod is not running. Current status={phase}"))
        };
        let container = running(&pod, None).ok_or_else(not_running)?;
        Ok(Self { containers: api.containers.clone(), pod: key.clone(), uid: text("/metadata/uid"), node, container })
    }

    /// Connects to `port` and forwards data until the pod or the client closes the connection. The pod's output is
    /// encoded by `wrap` and sent to `out`.
    ///
    /// # Errors
    /// [`ForwardError`] with the kubelet's message.
    pub async fn forward<T>(
        &self,
        port: u16,
        mut input: mpsc::Receiver<Frame>,
        out: &mpsc::Sender<T>,
        wrap: impl Fn(&[u8]) -> T,
    ) -> Result<(), ForwardError> {
        let session = Session::Forward { container: self.container.clone(), port };
        let started = self.containers.start_session(&self.node, session).await;
        let SessionChannel { tx, mut rx } =
            started.map_err(|why| ForwardError::Unreachable(self.failed(port, &why)))?;
        let up = async {
            while let Some(frame) = input.recv().await {
                if tx.send(frame).await.is_err() {
                    // The pod closed the connection, but its last output may still be in transit.
                    std::future::pending::<()>().await;
                }
            }
        };
        let down = async {
            loop {
                let why = match rx.recv().await {
                    Some(Frame::Output(bytes)) if out.send(wrap(&bytes)).await.is_err() => return Ok(()),
                    Some(Frame::Ended(SessionEnd::Exit(_))) => return Ok(()),
                    Some(Frame::Ended(SessionEnd::Failed(why))) => why,
                    Some(_) => continue,
                    None => format!("the connection to node {} was lost", self.node),
                };
                return Err(ForwardError::Broken(self.failed(port, &why)));
            }
        };
        tokio::select! {
            () = up => Ok(()),
            done = down => done,
        }
    }

    /// Formats a forwarding error as the kubelet does.
    fn failed(&self, port: u16, why: &str) -> String {
        format!("error forwarding port {port} to pod {}, uid {}: {why}", self.pod.name, self.uid)
    }
}
