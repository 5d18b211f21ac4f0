//! Tests of stalled and idle watches: their memory cost and their bookmarks.

use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use serde_json::json;
use tokio::io::AsyncReadExt as _;

use skein_object::kinds::CONFIG_MAP;
use skein_state::store::snapshot::HISTORY_PER_KIND;

use crate::serving::clock::now;
use crate::serving::params::Params;
use crate::serving::present::Renderer;
use crate::serving::server::SEND_TIMEOUT;
use crate::verbs::filter::Filter;
use crate::verbs::watch::{self, Options, Scope};

use super::connections::serving;
use super::watches::Lines;
use super::{Cluster, MAPS};

impl Cluster {
    /// Starts a ConfigMap watch with a bookmark every 10 ms.
    fn watch_with_bookmarks(&self, query: &str) -> Lines {
        let params = Params::parse(&format!("allowWatchBookmarks=true&{query}"));
        let options = Options::parse(&params).unwrap().with_bookmarks_every(Duration::from_millis(10));
        let renderer = Renderer::of(&CONFIG_MAP, &HeaderMap::new(), &params, now()).unwrap();
        let scope = Scope { kind: &CONFIG_MAP, namespace: None, filter: Filter::parse(&CONFIG_MAP, &params).unwrap() };
        Lines::reading(watch::watch(&self.api.hub, scope, options, renderer, self.shutdown.clone()))
    }

    /// Patches a ConfigMap with about 20 kB of data.
    async fn large_map(&self, name: &str, round: usize) {
        let text = "x".repeat(20_000);
        let data = json!({"data": {"round": round.to_string(), "text": text}});
        let (code, answer) = self.patch("merge", &format!("{MAPS}/{name}"), &data).await;
        assert_eq!(code, 200, "{answer}");
    }
}

#[tokio::test]
async fn idle_watch_gets_resumable_bookmarks() {
    let cluster = Cluster::new().await;
    cluster.config_map("a", "x").await;
    let mut quiet = cluster.watch_with_bookmarks("labelSelector=app%3Dnone");
    for round in 0..3 {
        // One change of the same kind but out of scope, then one of another kind.
        cluster.config_map(&format!("b{round}"), "x").await;
        let namespace = json!({"kind": "Namespace", "apiVersion": "v1", "metadata": {"name": format!("n{round}")}});
        cluster.post("/api/v1/namespaces", &namespace).await;
        let newest = cluster.handle.snapshot().revision().to_string();
        let found = async { while quiet.next().await.unwrap()["object"]["metadata"]["resourceVersion"] != newest {} };
        tokio::time::timeout(Duration::from_secs(10), found).await.expect("a bookmark of the newest revision");
        let mut next = Lines::of(&cluster, &format!("resourceVersion={newest}")).await;
        cluster.config_map(&format!("c{round}"), "x").await;
        assert_eq!(next.next().await.unwrap()["object"]["metadata"]["name"], format!("c{round}"));
    }
}

#[tokio::test]
async fn a_watch_gets_events_after_a_time_without_any_watch() {
    let stall_timeout = Duration::from_secs(1);
    let cluster = Cluster::with_stall_timeout(stall_timeout).await;
    for name in ["a", "b"] {
        cluster.config_map(&format!("before-{name}"), "x").await;
        let mut watch = Lines::of(&cluster, &format!("resourceVersion={}", cluster.handle.snapshot().revision())).await;
        let (event, _) = tokio::join!(watch.next(), cluster.config_map(name, "x"));
        assert_eq!(event.unwrap()["object"]["metadata"]["name"], name);
        drop(watch);
        tokio::time::sleep(stall_timeout / 3).await;
    }
}

#[tokio::test]
async fn stalled_watch_is_closed_and_buffers_nothing() {
    let served = serving(Cluster::with_stall_timeout(Duration::from_millis(300)).await).await;
    let cluster = &served.cluster;
    cluster.config_map("a", "x").await;
    let mut slow = served.send_get(&format!("{MAPS}?watch=true")).await;
    let mut first = [0; 16];
    slow.read_exact(&mut first).await.unwrap();
    assert!(first.starts_with(b"HTTP/1.1 200"));
    let watcher = cluster.api.hub.all().pop().expect("a watch");
    // Write more than the sockets and buffers hold, so that the watch stalls.
    let started = Instant::now();
    let (mut round, mut peak) = (0, 0);
    // A busy machine may need longer to write that much.
    while (round < 2_000 || started.elapsed() < Duration::from_secs(30)) && !watcher.is_ended() {
        cluster.large_map("a", round).await;
        (round, peak) = (round + 1, peak.max(watcher.pending_len()));
    }
    assert!(watcher.is_ended(), "the watch is still open after {round} events");
    assert!(peak <= HISTORY_PER_KIND, "{peak} lines were held");
    assert_eq!(watcher.pending_len(), 1, "only the error line remains");
    drop(watcher);
    // A client that finally reads gets the sent data, then the error, then the end of the stream.
    let mut rest = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(20), async {
        let mut chunk = vec![0; 1 << 16];
        while !rest.ends_with(b"0\r\n\r\n") {
            let count = slow.read(&mut chunk).await.unwrap();
            assert!(count > 0, "the stream ended without a final chunk");
            rest.extend_from_slice(&chunk[..count]);
        }
    });
    read.await.expect("the response ends in time");
    let tail = String::from_utf8_lossy(&rest[rest.len().saturating_sub(600)..]).into_owned();
    assert!(tail.contains(r#""type":"ERROR""#) && tail.contains("\"code\":410"), "{tail}");
}

/// Returns the process's anonymous resident memory in bytes.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux");
    1024 * line.trim().trim_end_matches(" kB").parse::<usize>().expect("a number")
}

#[tokio::test]
#[ignore = "long: waits for more than a minute; measures memory, so alone in its process"]
async fn long_two_hundred_sockets_that_do_not_read_cost_little_and_are_closed() {
    const STALLED_CLIENTS: usize = 200;
    let served = serving(Cluster::with_stall_timeout(Duration::from_secs(5)).await).await;
    let cluster = &served.cluster;
    for at in 0..500 {
        cluster.config_map(&format!("m{at}"), "x").await;
        cluster.large_map(&format!("m{at}"), 0).await;
    }
    let before = resident();
    let mut slow = Vec::new();
    for _ in 0..STALLED_CLIENTS {
        slow.push(served.send_get(&format!("{MAPS}?watch=true")).await);
    }
    let mut peak = 0;
    for round in 0..2_000 {
        cluster.large_map(&format!("m{}", round % 500), round).await;
        peak = peak.max(resident().saturating_sub(before));
    }
    println!(
        "{STALLED_CLIENTS} sockets that do not read, 10 MB each to begin with and 40 MB later: at most {} MB",
        peak >> 20
    );
    assert!(peak < 200 << 20, "{peak} bytes");
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert!(cluster.api.hub.all().iter().all(|watcher| watcher.is_ended() && watcher.pending_len() <= 1));
    // Wait for the kernel's send timeout. Its probes can take a little longer.
    tokio::time::sleep(SEND_TIMEOUT * 2).await;
    assert_eq!(cluster.api.hub.all().len(), 0, "their connections are closed");
}
