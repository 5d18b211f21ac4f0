//! Rules in iptables chains that belong to other programs, such as Docker.

use tokio::process::Command;

/// Allows traffic from and to `link` through the FORWARD chain, whose policy Docker sets to DROP.
///
/// # Errors
/// Returns a [`FirewallError`] if iptables fails.
pub async fn allow_forwarding(link: &str) -> Result<(), FirewallError> {
    let [out, back] = forward_rules(link);
    match out.ensure().await.and(back.ensure().await) {
        // Docker 29 and later can run without iptables, and then drops nothing.
        Err(FirewallError::Missing(error)) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns whether iptables reports that the rule of [`allow_forwarding`] is gone.
pub async fn is_forward_rule_missing(link: &str) -> bool {
    forward_rules(link)[0].iptables("-C").await.is_ok_and(|found| !found.status.success())
}

/// Undoes [`allow_forwarding`].
///
/// # Errors
/// Returns [`FirewallError::Missing`] if iptables cannot be run.
pub async fn revoke_forwarding(link: &str) -> Result<(), FirewallError> {
    let [out, back] = forward_rules(link);
    out.remove().await.and(back.remove().await)
}

fn forward_rules(link: &str) -> [Rule; 2] {
    ["-o", "-i"].map(|direction| Rule::new("filter", "FORWARD", &format!("{direction} {link} -j ACCEPT")))
}

/// An iptables rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    table: &'static str,
    chain: &'static str,
    spec: Vec<String>,
}

/// An error installing an iptables rule.
#[derive(Debug, thiserror::Error)]
pub enum FirewallError {
    /// iptables could not be run.
    #[error("failed to run iptables: {0}")]
    Missing(#[from] std::io::Error),
    /// iptables exited with an error.
    #[error("iptables {args}: {message}")]
    Refused {
        /// The command's arguments.
        args: String,
        /// The command's error output.
        message: String,
    },
}

impl Rule {
    /// Creates a rule from iptables arguments, such as `-i br0 -o br0 -j ACCEPT`.
    pub fn new(table: &'static str, chain: &'static str, spec: &str) -> Self {
        Self { table, chain, spec: spec.split_whitespace().map(str::to_owned).collect() }
    }

    /// Inserts the rule at the head of its chain unless it is already present.
    ///
    /// # Errors
    /// Returns a [`FirewallError`] if iptables is missing or fails.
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

    /// Removes the rule from its chain, if present.
    ///
    /// # Errors
    /// Returns [`FirewallError::Missing`] if iptables cannot be run.
    pub async fn remove(&self) -> Result<(), FirewallError> {
        self.iptables("-D").await.map(drop)
    }

    async fn iptables(&self, verb: &str) -> Result<std::process::Output, FirewallError> {
        let mut command = Command::new("iptables");
        command.args(["-w", "5", "-t", self.table, verb, self.chain]).args(&self.spec);
        Ok(command.output().await?)
    }
}
