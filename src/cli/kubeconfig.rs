//! `agent kubeconfig`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{anyhow, bail};

/// Reads the kubeconfig that the agent wrote to its data directory.
///
/// # Errors
/// Fails if no agent has run there or the file is unreadable.
pub fn read(dir: &Path) -> anyhow::Result<String> {
    let path = dir.join("kubeconfig");
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(text),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            skein_agent::admin::join_token::ensure_trusted(dir)?;
            bail!(
                "{} does not exist: start the agent first (agent up), or pass its data directory with --data",
                path.display()
            )
        }
        Err(error) => Err(anyhow!("{}: {error}", path.display())),
    }
}

/// Prints the kubeconfig.
pub fn run(dir: &Path) -> anyhow::Result<()> {
    print!("{}", read(dir)?);
    Ok(())
}
