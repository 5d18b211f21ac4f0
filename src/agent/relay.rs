//! A worker's API port. A trusted member ends the clients' TLS, so the worker sees neither credentials nor Secrets, and nobody
//! has to take its word for who asked.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::handle::{Call, Calls, Handle, Stream};

/// How many clients a worker has at once. Those that say nothing are ended by the member that serves them.
const CLIENTS: usize = 256;
/// How long a member may take to take one.
const PATIENCE: Duration = Duration::from_secs(2);

/// Passes clients on for ever.
pub(super) async fn run(listener: TcpListener, handle: Handle, calls: Arc<dyn Calls>) {
    let (room, mut clients) = (Arc::new(Semaphore::new(CLIENTS)), JoinSet::new());
    // Always the same first, since a client should see its own writes; another for each worker.
    let first = rand::random::<u32>() as usize;
    while let Ok(place) = Arc::clone(&room).acquire_owned().await {
        while clients.try_join_next().is_some() {}
        let Ok((mut client, _)) = listener.accept().await else {
            sleep(PATIENCE / 10).await;
            continue;
        };
        let mut names: Vec<String> = handle.roll().members.trusted().map(|member| member.name.clone()).collect();
        let (calls, by) = (Arc::clone(&calls), first % names.len().max(1));
        names.rotate_left(by);
        clients.spawn(async move {
            client.set_nodelay(true).ok();
            for name in names {
                let taken = async {
                    let mut stream = calls.call(&name, Call::Api).await?;
                    stream.read_u8().await.map(|_| stream)
                };
                if let Ok(Ok(mut stream)) = timeout(PATIENCE, taken).await {
                    copy_bidirectional(&mut client, &mut stream).await.ok();
                    break;
                }
            }
            drop(place);
        });
    }
}

/// Serves one, by the API that listens `at`.
pub(super) async fn serve(at: SocketAddrV4, mut stream: Stream) -> std::io::Result<()> {
    let host = if at.ip().is_unspecified() { Ipv4Addr::LOCALHOST } else { *at.ip() };
    let mut api = TcpStream::connect((host, at.port())).await?;
    api.set_nodelay(true)?;
    stream.write_u8(1).await?;
    stream.flush().await?;
    copy_bidirectional(&mut stream, &mut api).await.map(drop)
}
