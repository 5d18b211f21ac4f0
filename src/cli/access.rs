//! `agent access`, `agent remove`, `agent leave` and `agent pace`.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::Subcommand;

use crate::agent::admin::orders::{self, Wish};
use crate::agent::admin::{farewell, invite};

use super::token;

/// How long a machine that leaves may take to hear of it and to end its pods.
const LEAVING: Duration = Duration::from_secs(90);

/// What to do about certificates and keys.
#[derive(Subcommand)]
pub enum Command {
    /// List the certificates that clients have shown, and the key of Secrets
    Ls,
    /// Refuse a certificate from now on, and end its connections
    Revoke {
        /// Its serial number, as `agent access ls` shows it or whole
        #[arg(required_unless_present = "user")]
        serial: Option<String>,
        /// All that this user has got so far
        #[arg(long, value_name = "NAME", conflicts_with = "serial")]
        user: Option<String>,
    },
    /// Replace the cluster's authority
    ///
    /// Nodes renew their certificates and kubeconfigs at once. Other kubeconfigs go on during the overlap.
    Rotate {
        /// For how long certificates of the former one hold: a number and s, m, h or d
        #[arg(long, default_value = "30d", value_parser = token::time, value_name = "TIME")]
        overlap: Duration,
    },
    /// Make a new key for Secrets, after which deleted ones cannot be had from any member's files
    Turn,
}

/// How often members speak to each other.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Pace {
    /// A dead machine is noticed in 2 s
    Quick,
    /// For metered links: it is noticed in a minute
    Slow,
}

impl From<Command> for Wish {
    fn from(command: Command) -> Self {
        match command {
            Command::Ls => Self::List,
            Command::Revoke { user: Some(user), .. } => Self::Bar(user),
            Command::Revoke { serial, .. } => Self::Revoke(serial.unwrap_or_default()),
            Command::Rotate { overlap } => Self::Rotate(overlap),
            Command::Turn => Self::Turn,
        }
    }
}

/// Has the agent do something, and prints its answer.
pub fn run(folder: &Path, wish: &Wish) -> anyhow::Result<()> {
    invite::trusted(folder)?;
    println!("{}", orders::ask(folder, wish)?);
    Ok(())
}

/// Takes this machine out, and waits until its agent has ended.
pub fn leave(folder: &Path) -> anyhow::Result<()> {
    // Asked first: a removed agent has no state left. One of an older build does not know the request.
    let held = orders::ask(folder, &Wish::HeldSecrets).unwrap_or_default();
    // The agent ends without an answer if it hears of its removal first.
    let asked = orders::ask(folder, &Wish::Remove { node: None, lost: false });
    let is_refused = asked.as_ref().is_err_and(|why| !why.is::<orders::Unanswered>());
    let end = Instant::now() + if is_refused { Duration::ZERO } else { LEAVING };
    while farewell::read(folder).is_none() || folder.join("identity").exists() {
        if Instant::now() >= end {
            asked?;
            anyhow::bail!("this machine is removed, and its agent has not ended within {} s", LEAVING.as_secs());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    println!("this machine has left its cluster: its pods, keys and state are gone; volumes are where they were");
    if !held.is_empty() {
        println!("{held}");
    }
    Ok(())
}
