//! What is written into others' chains, by iptables.

use tokio::process::Command;

use super::table::Config;

/// Lets what comes from a link or goes to it pass the chain FORWARD, whose policy Docker sets to DROP.
///
/// # Errors
/// [`FirewallError`] if iptables refuses.
pub async fn let_through(link: &str) -> Result<(), FirewallError> {
    let [out, back] = passage(link);
    match out.ensure().await.and(back.ensure().await) {
        // Docker from version 29 on can do without it, and drops nothing then.
        Err(FirewallError::Missing(error)) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Lets pods through again if somebody has emptied the chain, as firewalld does at each reload.
pub(super) async fn mend(Config { bridge, tunnel, .. }: &Config) {
    if passage(tunnel)[0].iptables("-C").await.is_ok_and(|found| !found.status.success()) {
        for link in [bridge, tunnel] {
            let_through(link).await.ok();
        }
    }
}

/// Undoes [`let_through`].
///
/// # Errors
/// [`FirewallError::Missing`] if iptables cannot be run.
pub async fn shut_out(link: &str) -> Result<(), FirewallError> {
    let [out, back] = passage(link);
    out.remove().await.and(back.remove().await)
}

fn passage(link: &str) -> [Rule; 2] {
    ["-o", "-i"].map(|way| Rule::new("filter", "FORWARD", &format!("{way} {link} -j ACCEPT")))
}

/// Gives what pods send to the world the host's address where the table cannot, or stops doing so.
pub(super) async fn masquerade(Config { bridge, own_pods, pods, services, .. }: &Config, wanted: bool) {
    // A rule holds one `! -d` only, so the second goes in front of the first.
    for spec in [format!("! -d {pods} ! -o {bridge} -j MASQUERADE"), format!("-d {services} -j RETURN")] {
        let rule = Rule::new("nat", "POSTROUTING", &format!("-s {own_pods} {spec}"));
        if !wanted {
            rule.remove().await.ok();
        } else if let Err(error) = rule.ensure().await {
            tracing::warn!(%error, "pods may not reach the world");
        }
    }
}

/// One iptables rule that has to be there.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    table: &'static str,
    chain: &'static str,
    spec: Vec<String>,
}

/// A rule could not be put in place.
#[derive(Debug, thiserror::Error)]
pub enum FirewallError {
    /// The program is not there.
    #[error("iptables cannot be run: {0}")]
    Missing(#[from] std::io::Error),
    /// It refused.
    #[error("iptables {args}: {message}")]
    Refused {
        /// What it was asked.
        args: String,
        /// What it said.
        message: String,
    },
}

impl Rule {
    /// Makes a rule of words as iptables takes them: `-i br0 -o br0 -j ACCEPT`.
    pub fn new(table: &'static str, chain: &'static str, spec: &str) -> Self {
        Self { table, chain, spec: spec.split_whitespace().map(str::to_owned).collect() }
    }

    /// Puts the rule at the head of its chain unless it is in the chain already.
    ///
    /// # Errors
    /// [`FirewallError`] if iptables is missing or refuses.
    pub async fn ensure(&self) -> Result<(), FirewallError> {
        if self.iptables("-C").await?.status.success() {
            return Ok(());
        }
        let inserted = self.iptables("-I").await?;
        if inserted.status.success() {
            return Ok(());
        }
        Err(FirewallError::Refused {
            args: format!("-t {} -I {} {}", self.table, self.chain, self.spec.join(" ")),
            message: String::from_utf8_lossy(&inserted.stderr).trim().to_owned(),
        })
    }

    /// Takes the rule out of its chain, if it is there.
    ///
    /// # Errors
    /// [`FirewallError::Missing`] if iptables cannot be run.
    pub async fn remove(&self) -> Result<(), FirewallError> {
        self.iptables("-D").await.map(drop)
    }

    async fn iptables(&self, verb: &str) -> Result<std::process::Output, FirewallError> {
        let mut command = Command::new("iptables");
        command.args(["-w", "5", "-t", self.table, verb, self.chain]).args(&self.spec);
        Ok(command.output().await?)
    }
}
