//! Opens streams to other nodes: over a tunnel connection, or else relayed through both agents. The relay serves older
//! agents, and nodes that can dial this one but cannot be dialled.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::net::UnixStream;

use skein_io::{Call, Calls, Stream};

use crate::mesh::tunnel::TunnelConns;

use super::wire::{receive, send};

#[derive(Clone)]
pub(super) struct NodeDialer {
    pub tunnel_conns: Arc<TunnelConns>,
    pub agent: Arc<PathBuf>,
}

impl Calls for NodeDialer {
    fn call(&self, node: &str, call: Call) -> BoxFuture<'static, io::Result<Stream>> {
        let (Self { tunnel_conns, agent }, node) = (self.clone(), node.to_owned());
        async move {
            if matches!(call, Call::For { .. } | Call::Packets | Call::Fence)
                && let Some(stream) = tunnel_conns.call(&node, &call).await
            {
                return Ok(stream);
            }
            let mut stream = UnixStream::connect(&*agent).await.or(Err(io::ErrorKind::NotConnected))?;
            send(&mut stream, &(node, call)).await?;
            receive::<Result<(), String>>(&mut stream)
                .await?
                .map_err(|why| io::Error::new(io::ErrorKind::NotConnected, why))?;
            Ok(Box::new(stream) as Stream)
        }
        .boxed()
    }
}

/// The agent's end of the relay: makes the requested call through `mesh` and copies the stream.
pub(super) async fn relay(mut data_path: UnixStream, mesh: &dyn Calls) -> io::Result<()> {
    let (node, call): (String, Call) = receive(&mut data_path).await?;
    let remote = mesh.call(&node, call).await;
    send(&mut data_path, &remote.as_ref().map(drop).map_err(io::Error::to_string)).await?;
    tokio::io::copy_bidirectional(&mut data_path, &mut remote?).await.map(drop)
}
