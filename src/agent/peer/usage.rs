//! Resource usage and metrics of any node: local ones from the runtime, remote ones through that node's agent.
//!
//! Wire format: one JSON document, followed by the end of the stream.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use skein_io::stats::{Detail, NodeStats, Page, RuntimeMetrics};
use skein_io::{Call, Calls, Containers, Meters, PodFilter, Stream, Usage};

use super::cluster_containers::ClusterContainers;

/// Timeout for a remote measurement. Allows for the one-second sampling window and a slow runtime.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum size of a usage response, enough for thousands of containers or the history of hundreds of pods.
const MAX_USAGE_BYTES: u64 = 4 << 20;
/// Maximum size of a page, enough for 600 containers.
const MAX_PAGE_BYTES: u64 = 16 << 20;

impl Meters for ClusterContainers {
    fn usage(&self, node: &str) -> BoxFuture<'static, Result<Usage, String>> {
        if node == self.node {
            return self.local.usage(node);
        }
        let (calls, node) = (Arc::clone(&self.calls), node.to_owned());
        Box::pin(async move { decode(&node, &ask(&*calls, &node, Call::Usage, MAX_USAGE_BYTES).await?) })
    }

    fn recent_usage(&self, node: &str, pods: Option<PodFilter>) -> BoxFuture<'static, Result<Usage, String>> {
        if node == self.node {
            return self.local.recent_usage(node, pods);
        }
        let (calls, node) = (Arc::clone(&self.calls), node.to_owned());
        Box::pin(async move {
            let mut answer = ask(&*calls, &node, Call::RecentUsage { pods }, MAX_USAGE_BYTES).await?;
            if answer.is_empty() {
                answer = ask(&*calls, &node, Call::Usage, MAX_USAGE_BYTES).await?;
            }
            decode(&node, &answer)
        })
    }

    fn stats(&self, detail: Detail) -> BoxFuture<'static, Result<NodeStats, String>> {
        self.local.stats(detail)
    }

    fn runtime_metrics(&self) -> RuntimeMetrics {
        self.local.runtime_metrics()
    }

    fn scrape(&self, node: &str, page: Page) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        let (calls, node) = (Arc::clone(&self.calls), node.to_owned());
        Box::pin(async move {
            let answer = ask(&*calls, &node, Call::Scrape(page), MAX_PAGE_BYTES).await?;
            let declined = || format!("node {node} provides no metrics: it is busy, or its agent needs an upgrade");
            Some(answer).filter(|answer| !answer.is_empty()).ok_or_else(declined)
        })
    }
}

/// Makes a call and reads the whole answer. It is empty if the node closed the stream, as one does that lacks the call.
async fn ask(calls: &dyn Calls, node: &str, call: Call, max_bytes: u64) -> Result<Vec<u8>, String> {
    let exchange = async {
        let mut answer = Vec::new();
        match calls.call(node, call).await?.take(max_bytes + 1).read_to_end(&mut answer).await {
            Err(error) if !answer.is_empty() => Err(error),
            _ => Ok(answer),
        }
    };
    let no_response = || format!("node {node} does not answer");
    let answer = timeout(MEASURE_TIMEOUT, exchange).await.map_err(|_| no_response())?;
    let answer = answer.map_err(|e: io::Error| format!("{}: {e}", no_response()))?;
    if answer.len() as u64 > max_bytes {
        return Err(format!("the answer of node {node} exceeds {} MiB", max_bytes >> 20));
    }
    Ok(answer)
}

fn decode(node: &str, answer: &[u8]) -> Result<Usage, String> {
    serde_json::from_slice(answer).map_err(|e| format!("node {node} does not answer: {e}"))?
}

/// Sends this node's resource usage to another node.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn serve(local: &dyn Containers, stream: Stream) -> io::Result<()> {
    send(&local.usage("").await, stream).await
}

/// Sends this node's recent usage, with the history of `pods`, to another node.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn serve_recent(local: &dyn Containers, pods: Option<PodFilter>, stream: Stream) -> io::Result<()> {
    send(&local.recent_usage("", pods).await, stream).await
}

async fn send(measured: &Result<Usage, String>, mut stream: Stream) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(measured)?).await?;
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

    /// A peer that answers `Call::Usage` with half a core, and any other call with these bytes.
    struct Peer(Vec<u8>);

    impl Calls for Peer {
        fn call(&self, _: &str, call: Call) -> BoxFuture<'static, io::Result<Stream>> {
            let ((client, mut server), bytes) = (tokio::io::duplex(1 << 16), self.0.clone());
            tokio::spawn(async move {
                if call == Call::Usage { serve(&Half, Box::new(server)).await } else { server.write_all(&bytes).await }
            });
            Box::pin(async { Ok(Box::new(client) as Stream) })
        }
    }

    fn with_peer(answer: impl Into<Vec<u8>>) -> ClusterContainers {
        ClusterContainers { node: "n1".into(), local: Arc::new(Half), calls: Arc::new(Peer(answer.into())) }
    }

    #[tokio::test]
    async fn usage_round_trips() {
        assert_eq!(with_peer("").usage("n2").await, Half.usage("").await);
    }

    #[tokio::test]
    async fn an_older_peer_gives_its_usage_but_no_pages() {
        assert_eq!(with_peer("").recent_usage("n2", None).await, Half.usage("").await);
        assert!(with_peer("").scrape("n2", Page::Cadvisor).await.unwrap_err().contains("needs an upgrade"));
        let old = r#"{"Ok":{"at":1,"window":{"secs":1,"nanos":0},"node":{"nano_cores":1,"bytes":2},"containers":[]}}"#;
        assert_eq!(decode("n2", old.as_bytes()).unwrap().node.bytes, 2);
    }

    #[tokio::test]
    async fn a_malformed_or_oversized_response_is_an_error() {
        assert!(with_peer("{\"Ok\":7}").recent_usage("n2", None).await.is_err());
        let refused = with_peer(vec![b' '; 17 << 20]).scrape("n2", Page::Cadvisor).await.unwrap_err();
        assert_eq!(refused, "the answer of node n2 exceeds 16 MiB");
    }
}
