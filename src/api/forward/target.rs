//! The pod whose ports are wanted, and a connection to one of them.

use std::sync::Arc;

use tokio::sync::mpsc;

use skein_io::{Containers, Ended, Frame, Session, Talk};
use skein_object::Key;

use crate::containers::running;
use crate::state::Api;
use crate::status::Status;

/// A pod whose ports are wanted.
#[derive(Clone)]
pub struct Target {
    pub(super) containers: Arc<dyn Containers>,
    pub(super) pod: Key,
    pub(super) uid: String,
    pub(super) node: String,
    pub(super) container: String,
}

/// Why a port's bytes are carried no longer, in one sentence for the client.
#[derive(Debug, PartialEq, Eq)]
pub enum Failed {
    /// There is no connection: nobody listens there, or the pod or its node is gone.
    Unreached(String),
    /// The connection broke.
    Broken(String),
}

impl Target {
    /// Finds a pod that runs.
    ///
    /// # Errors
    /// 404 without the pod, 400 if it does not run.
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

    /// Connects to a port, and carries what is said until the pod has ended it or the client has given it up. What the
    /// pod says goes to `out`, as `wrap` makes it.
    ///
    /// # Errors
    /// [`Failed`], in the kubelet's words.
    pub async fn carry<T>(
        &self,
        port: u16,
        mut told: mpsc::Receiver<Frame>,
        out: &mpsc::Sender<T>,
        wrap: impl Fn(&[u8]) -> T,
    ) -> Result<(), Failed> {
        let session = Session::Forward { container: self.container.clone(), port };
        let begun = self.containers.begin(&self.node, session).await;
        let Talk { say, mut hear } = begun.map_err(|why| Failed::Unreached(self.failed(port, &why)))?;
        let up = async {
            while let Some(frame) = told.recv().await {
                if say.send(frame).await.is_err() {
                    // The pod has ended it; what it said last is on its way.
                    std::future::pending::<()>().await;
                }
            }
        };
        let down = async {
            loop {
                let why = match hear.recv().await {
                    Some(Frame::Output(bytes)) if out.send(wrap(&bytes)).await.is_err() => return Ok(()),
                    Some(Frame::Ended(Ended::Exit(_))) => return Ok(()),
                    Some(Frame::Ended(Ended::Failed(why))) => why,
                    Some(_) => continue,
                    None => format!("the connection to node {} was lost", self.node),
                };
                return Err(Failed::Broken(self.failed(port, &why)));
            }
        };
        tokio::select! {
            () = up => Ok(()),
            done = down => done,
        }
    }

    /// Says in the kubelet's words that a port failed.
    fn failed(&self, port: u16, why: &str) -> String {
        format!("error forwarding port {port} to pod {}, uid {}: {why}", self.pod.name, self.uid)
    }
}
