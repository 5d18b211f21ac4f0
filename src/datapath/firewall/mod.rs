//! The sole owner of the host's firewall rules: one nftables table that is replaced atomically.
//!
//! The table outlives the process, so policies stay enforced and pods keep outbound access. Only `allow_forwarding`
//! and [`firewalld`] write elsewhere, because no other table can accept what the chains of Docker, ufw or firewalld
//! drop.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod carrier;
mod conntrack;
pub mod firewalld;
mod generation;
mod iptables;
pub mod redirect;
mod table;

use std::io;
use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use skein_topology::listen::Listen;

pub use carrier::Carrier;
pub use generation::generation;
pub use table::{Config, DnatTarget, Rules, stand_in};

/// Exists while the kernel can filter bridged traffic.
const BRIDGE_SETTINGS: &str = "/proc/sys/net/bridge";

/// Maximum number of virtual addresses that the kernel forwards. The proxy listens on all of them and handles the rest.
/// Every change rewrites the whole table, which takes 0.05 s at this size and a second with 5,000.
const MAX_KERNEL_VIPS: usize = 256;

/// The nftables table of one node.
#[derive(Debug)]
pub struct Firewall {
    config: Config,
    /// The last rules that were applied, and the result.
    last: Option<(Rules, Result<(), String>)>,
}

impl Firewall {
    /// Creates the table's owner. An existing table is left untouched until rules are applied.
    pub fn new(config: Config) -> Self {
        Self { config, last: None }
    }

    /// Applies `rules`.
    ///
    /// # Errors
    /// Returns a message if they could not be applied. Pods keep outbound access through an iptables fallback.
    pub async fn apply(&mut self, mut rules: Rules) -> Result<(), String> {
        let mut count = 0;
        rules.dnat.retain(|listen, _| {
            count += usize::from(matches!(listen, Listen::Virtual { .. }));
            count <= MAX_KERNEL_VIPS || !matches!(listen, Listen::Virtual { .. })
        });
        if let Some((_, outcome)) = self.last.as_ref().filter(|(last, _)| *last == rules) {
            return outcome.clone();
        }
        let outcome = async {
            filter_bridges().await?;
            nft(&table::script(&self.config, &rules)).await.map(drop)
        }
        .await;
        let before = self.last.take();
        if before.as_ref().is_none_or(|(_, last)| last.is_ok() != outcome.is_ok()) {
            iptables::masquerade(&self.config, outcome.is_err()).await;
        }
        if outcome.is_ok() {
            let before = before.filter(|(_, last)| last.is_ok()).map(|(rules, _)| rules).unwrap_or_default();
            conntrack::delete_stale(&before, &rules).await;
        }
        self.last = Some((rules, outcome.clone()));
        outcome
    }

    /// Makes the next [`Firewall::apply`] rewrite the table if the last one failed or the table was flushed. Returns
    /// whether all rules are in place.
    pub async fn recheck(&mut self) -> bool {
        let forwards = iptables::repair(&self.config).await;
        // `flush table` keeps the chains but removes their rules.
        let listed = nft(&format!("list chain inet {} output", self.config.table)).await;
        if matches!(self.last, Some((_, Err(_)))) || !listed.is_ok_and(|chain| chain.contains("jump places")) {
            self.last = None;
        }
        forwards && self.last.is_some()
    }

    /// Deletes the table.
    pub async fn remove(self) {
        // The table may not exist.
        nft(&format!("delete table inet {}", self.config.table)).await.ok();
    }
}

/// Loads `br_netfilter`, without which traffic between pods on one bridge would bypass all rules.
async fn filter_bridges() -> Result<(), String> {
    let settings = Path::new(BRIDGE_SETTINGS);
    if settings.exists() {
        return Ok(());
    }
    Command::new("modprobe").arg("br_netfilter").output().await.ok();
    // By default the module filters all bridges, which would cut off the host's virtual machines. Our bridge enables
    // filtering individually.
    let off = |family| std::fs::write(settings.join(format!("bridge-nf-call-{family}tables")), "0");
    ["ip", "ip6", "arp"].into_iter().try_for_each(off).map_err(|_| "the kernel lacks the module br_netfilter".into())
}

/// Runs an nft script and returns its output.
async fn nft(script: &str) -> Result<String, String> {
    let ran = async {
        let mut nft = Command::new("nft")
            .args(["-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut input = nft.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        // Ignore write errors: if nft stops reading, its stderr explains why.
        tokio::join!(async move { input.write_all(script.as_bytes()).await }, nft.wait_with_output()).1
    };
    match ran.await {
        Ok(done) if done.status.success() => Ok(String::from_utf8_lossy(&done.stdout).into()),
        Ok(done) => Err(format!(
            "nft: {}",
            String::from_utf8_lossy(&done.stderr).lines().take(2).collect::<Vec<_>>().join(": ")
        )),
        Err(error) => Err(format!("failed to run nft: {error}; install nftables")),
    }
}
