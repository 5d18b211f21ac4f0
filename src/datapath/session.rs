//! The data path's talk with its agent.

use std::io;
use std::sync::Arc;

use tokio::net::UnixStream;
use tokio::sync::{Mutex, mpsc, watch};

use crate::mesh::trunk::Trunks;
use crate::proxy::Troubles;
use crate::routing::Routes;

use super::wire::{Order, Report, receive, send};

/// So many reports wait for an agent that is away.
const WAITING: usize = 256;

/// Takes what the agent is to be told. What is written to it goes into the agent's log.
#[derive(Clone)]
pub struct Voice {
    said: mpsc::Sender<Report>,
    /// Locked by the agent that is attached.
    heard: Arc<Mutex<mpsc::Receiver<Report>>>,
}

impl Default for Voice {
    fn default() -> Self {
        let (said, heard) = mpsc::channel(WAITING);
        Self { said, heard: Arc::new(Mutex::new(heard)) }
    }
}

impl Voice {
    pub(super) fn say(&self, report: Report) {
        self.said.try_send(report).ok();
    }

    pub(super) fn is_heard(&self) -> bool {
        self.heard.try_lock().is_err()
    }
}

impl io::Write for Voice {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.say(Report::Log(String::from_utf8_lossy(line).into()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct Session {
    pub voice: Voice,
    pub trunks: Arc<Trunks>,
    pub routes: watch::Sender<Arc<Routes>>,
    pub applied: watch::Receiver<(Arc<Routes>, Troubles)>,
    /// Whether it has a tunnel.
    pub takes_packets: bool,
}

impl Session {
    /// Lasts as long as the agent.
    pub async fn run(&self, mut agent: UnixStream) -> io::Result<()> {
        let mut reports = self.voice.heard.lock().await;
        send(&mut agent, &true).await?;
        send(&mut agent, &Report::Tunnel(self.takes_packets)).await?;
        let (mut reader, mut writer) = agent.split();
        let obey = async {
            let mut routes = Routes::default();
            loop {
                match receive(&mut reader).await? {
                    Order::Members(directory) => self.trunks.set_directory(directory),
                    Order::Routes(delta) => {
                        routes = delta.apply(routes);
                        let new = Arc::new(routes.clone());
                        self.routes.send_replace(Arc::clone(&new));
                        self.applied
                            .clone()
                            .wait_for(|(applied, _)| Arc::ptr_eq(applied, &new))
                            .await
                            .map_err(io::Error::other)?;
                        self.voice.said.send(Report::Applied).await.ok();
                    }
                }
            }
        };
        let tell = async {
            let (mut applied, mut told) = (self.applied.clone(), None);
            loop {
                let troubles =
                    async { applied.wait_for(|(_, now)| Some(now) != told.as_ref()).await.map(|now| now.1.clone()) };
                let report = tokio::select! {
                    Some(report) = reports.recv() => report,
                    Ok(troubles) = troubles => Report::Troubles(told.insert(troubles).clone()),
                };
                send(&mut writer, &report).await?;
            }
        };
        tokio::select! {
            ended = obey => ended,
            ended = tell => ended,
        }
    }
}
