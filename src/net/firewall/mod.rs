//! The one owner of the host's firewall: one table of nftables, replaced as a whole and at once.
//!
//! It stays when the process ends, so that policies hold and pods reach the world. Only [`skein_io::iptables`] and [`firewalld`] write
//! elsewhere: what Docker's, ufw's or firewalld's chains drop no other table can accept.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod firewalld;
mod flows;
mod iptables;
pub mod redirect;
mod table;

use std::io;
use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use skein_routing::routes::Listen;

pub use table::{Config, Rules, Shortcut, stand_in};

/// Is there while the kernel can filter what stays within a bridge.
const BRIDGE_SETTINGS: &str = "/proc/sys/net/bridge";

/// How many virtual addresses the kernel carries; the proxy listens at all of them and gets the rest. Every change writes the whole
/// table, which takes 0.05 s with so many and a second with 5,000.
const MOST_VIRTUAL: usize = 256;

/// The table of one node.
#[derive(Debug)]
pub struct Firewall {
    config: Config,
    /// What was last asked for, and what became of it.
    last: Option<(Rules, Result<(), String>)>,
}

impl Firewall {
    /// Makes the owner of a table, which is left as it is until there are rules.
    pub fn new(config: Config) -> Self {
        Self { config, last: None }
    }

    /// Puts rules in force.
    ///
    /// # Errors
    /// One sentence on why they are not. Pods reach the world all the same.
    pub async fn apply(&mut self, mut rules: Rules) -> Result<(), String> {
        let mut count = 0;
        rules.shortcuts.retain(|listen, _| {
            count += usize::from(matches!(listen, Listen::Virtual { .. }));
            count <= MOST_VIRTUAL || !matches!(listen, Listen::Virtual { .. })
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
            flows::forget_stale(&before.shortcuts, &rules.shortcuts).await;
        }
        self.last = Some((rules, outcome.clone()));
        outcome
    }

    /// Has the next [`Firewall::apply`] write again if that has failed, or somebody has flushed the table.
    pub async fn doubt(&mut self) {
        iptables::mend(&self.config).await;
        // `flush table` leaves the chains, without their rules.
        let listed = nft(&format!("list chain inet {} output", self.config.table)).await;
        if matches!(self.last, Some((_, Err(_)))) || !listed.is_ok_and(|chain| chain.contains("jump places")) {
            self.last = None;
        }
    }

    /// Takes the table away.
    pub async fn remove(self) {
        // There may be none.
        nft(&format!("delete table inet {}", self.config.table)).await.ok();
    }
}

/// Without `br_netfilter` the pods of one bridge would pass all rules.
async fn filter_bridges() -> Result<(), String> {
    let settings = Path::new(BRIDGE_SETTINGS);
    if settings.exists() {
        return Ok(());
    }
    Command::new("modprobe").arg("br_netfilter").output().await.ok();
    // The module begins by filtering all bridges, which would cut off the host's virtual machines. Ours asks for it by itself.
    let off = |family| std::fs::write(settings.join(format!("bridge-nf-call-{family}tables")), "0");
    ["ip", "ip6", "arp"].into_iter().try_for_each(off).map_err(|_| "the kernel lacks the module br_netfilter".into())
}

/// Returns what it prints.
async fn nft(script: &str) -> Result<String, String> {
    let ran = async {
        let mut nft = Command::new("nft")
            .args(["-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut input = nft.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        // If it does not read all, it says why.
        tokio::join!(async move { input.write_all(script.as_bytes()).await }, nft.wait_with_output()).1
    };
    match ran.await {
        Ok(done) if done.status.success() => Ok(String::from_utf8_lossy(&done.stdout).into()),
        Ok(done) => Err(format!(
            "nft: {}",
            String::from_utf8_lossy(&done.stderr).lines().take(2).collect::<Vec<_>>().join(": ")
        )),
        Err(error) => Err(format!("nft cannot be run (install nftables): {error}")),
    }
}
