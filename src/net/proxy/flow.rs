//! One client's flow of datagrams, to a pod of this node or of another.

use std::io;
use std::sync::Arc;

use tokio::net::UdpSocket;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::timeout;

use skein_base::transport::Protocol;
use skein_io::Stream;

use super::access::Client;
use super::datagrams::{self, Silence};
use super::dial::{call, refused};
use super::shared::Shared;
use super::target::Pick;

/// Where a client's datagrams go.
pub(super) enum Way {
    /// To the endpoint itself.
    Near(Arc<UdpSocket>),
    /// To the task that has the stream to the endpoint's node.
    Far(mpsc::Sender<Vec<u8>>),
}

impl Way {
    /// Sends a datagram; `false` if the endpoint is not there any more. A full queue loses it, as UDP may.
    pub(super) fn send(&self, datagram: &[u8]) -> bool {
        match self {
            Self::Near(server) => is_sent(&server.try_send(datagram)),
            Self::Far(inbox) => !matches!(inbox.try_send(datagram.to_vec()), Err(TrySendError::Closed(_))),
        }
    }
}

/// A full queue loses the datagram, as UDP may; any other error means that the endpoint is not there.
pub(super) fn is_sent(sent: &io::Result<usize>) -> bool {
    match sent {
        Ok(_) => true,
        Err(e) => e.kind() == io::ErrorKind::WouldBlock,
    }
}

/// To whom an endpoint's answers go.
pub(super) struct Answers {
    pub(super) client: Client,
    pub(super) listener: Arc<UdpSocket>,
    pub(super) silence: Arc<Silence>,
    pub(super) pick: Pick,
}

/// Carries answers of an endpoint that is dialled directly.
pub(super) struct Near {
    pub(super) server: Arc<UdpSocket>,
    pub(super) answers: Answers,
}

impl Near {
    pub(super) async fn carry(&self) {
        tokio::select! {
            () = self.carry_all() => {}
            () = self.answers.silence.lasts() => {}
        }
    }

    async fn carry_all(&self) {
        let Answers { client, listener, silence, pick } = &self.answers;
        while self.server.readable().await.is_ok() {
            let Ok(received) = datagrams::receive(&self.server) else { return pick.failed() };
            if let Some(datagram) = received {
                pick.succeeded();
                silence.broken();
                datagrams::answer(listener, *client, &datagram).await;
            }
            tokio::task::consume_budget().await;
        }
    }
}

/// Carries datagrams to an endpoint of another node and its answers back.
pub(super) struct Far {
    pub(super) shared: Arc<Shared>,
    pub(super) inbox: mpsc::Receiver<Vec<u8>>,
    pub(super) answers: Answers,
}

impl Far {
    /// Works until the flow ends. Returns what has not been sent if the endpoint cannot be reached.
    pub(super) async fn carry(mut self) -> Vec<Vec<u8>> {
        let pick = &self.answers.pick;
        let node = pick.node.as_deref().unwrap_or_default();
        let dialled = call(&self.shared, node, Protocol::Udp, self.answers.client.who, pick.address);
        let dialled = timeout(self.shared.config.patience, dialled).await.unwrap_or_else(|late| Err(late.into()));
        let Ok(stream) = dialled.inspect_err(|error| refused(pick, error)) else {
            return self.undelivered();
        };
        let Self { mut inbox, answers, .. } = self;
        tokio::select! {
            ended = exchange(stream, &mut inbox, &answers) => {
                if let Err(error) = ended {
                    tracing::debug!(endpoint = %answers.pick.address, %error, "a flow ended early");
                    answers.pick.failed();
                }
            }
            () = answers.silence.lasts() => {}
        }
        Vec::new()
    }

    fn undelivered(&mut self) -> Vec<Vec<u8>> {
        self.inbox.close();
        std::iter::from_fn(|| self.inbox.try_recv().ok()).collect()
    }
}

async fn exchange(stream: Stream, inbox: &mut mpsc::Receiver<Vec<u8>>, answers: &Answers) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let there = async {
        while let Some(datagram) = inbox.recv().await {
            datagrams::write(&mut writer, &datagram).await?;
        }
        Ok(())
    };
    let back = async {
        loop {
            let datagram = datagrams::read(&mut reader).await?;
            answers.pick.succeeded();
            answers.silence.broken();
            datagrams::answer(&answers.listener, answers.client, &datagram).await;
        }
    };
    tokio::select! {
        ended = there => ended,
        ended = back => ended,
    }
}
