//! Resource usage of any node: local usage from the runtime, remote usage through that node's agent.
//!
//! Wire format: one JSON document, followed by the end of the stream.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use skein_io::{Call, Containers, Meters, Stream, Usage};

use super::cluster_containers::ClusterContainers;

/// Timeout for a remote measurement. Allows for the one-second sampling window and a slow runtime.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum size of a response, enough for thousands of containers.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

impl Meters for ClusterContainers {
    fn usage(&self, node: &str) -> BoxFuture<'static, Result<Usage, String>> {
        if node == self.node {
            return self.local.usage(node);
        }
        let call = self.calls.call(node, Call::Usage);
        let node = node.to_owned();
        Box::pin(async move {
            let response = timeout(MEASURE_TIMEOUT, async { receive(call.await?).await }).await;
            let no_response = || format!("node {node} does not answer");
            response.map_err(|_| no_response())?.map_err(|e| format!("{}: {e}", no_response()))?
        })
    }
}

async fn receive(stream: Stream) -> io::Result<Result<Usage, String>> {
    let mut text = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut text).await?;
    Ok(serde_json::from_slice(&text)?)
}

/// Sends this node's resource usage to another node.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn serve(local: &dyn Containers, mut stream: Stream) -> io::Result<()> {
    let measured = local.usage("").await;
    stream.write_all(&serde_json::to_vec(&measured)?).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use skein_io::{LogOptions, LogStream, Logs, ResourceUsage, Session, SessionChannel, Sessions};

    use super::*;

    /// A node that uses half a core.
    struct Half;

    impl Logs for Half {
        fn open(&self, _: &str, _: &str, _: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
            Box::pin(async { Err("meters only".to_owned()) })
        }
    }

    impl Sessions for Half {
        fn start_session(&self, _: &str, _: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
            Box::pin(async { Err("meters only".to_owned()) })
        }
    }

    impl Meters for Half {
        fn usage(&self, _: &str) -> BoxFuture<'static, Result<Usage, String>> {
            let node = ResourceUsage { nano_cores: 500_000_000, bytes: 1 };
            Box::pin(async move { Ok(Usage { node, window: Duration::from_millis(1500), ..Usage::default() }) })
        }
    }

    #[tokio::test]
    async fn usage_round_trips() {
        let (client, server) = tokio::io::duplex(64);
        let serving = tokio::spawn(async move { serve(&Half, Box::new(server)).await });
        assert_eq!(receive(Box::new(client)).await.unwrap(), Half.usage("").await);
        serving.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn malformed_response_is_an_error() {
        let (client, mut server) = tokio::io::duplex(64);
        server.write_all(b"{\"Ok\":7}").await.unwrap();
        drop(server);
        assert!(receive(Box::new(client)).await.is_err());
    }
}
