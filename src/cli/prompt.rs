//! Asks the user before a command changes anything.

use std::io::{self, IsTerminal as _};

use anyhow::ensure;

/// Fails unless the user answers `question` with yes. Without a terminal, the error is `no_terminal`.
pub fn confirm(question: &str, no_terminal: &str) -> anyhow::Result<()> {
    ensure!(io::stdin().is_terminal(), "{no_terminal}");
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    ensure!(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"), "nothing was changed");
    Ok(())
}

/// Like [`confirm`], but a script goes on, as it does with kubectl.
pub fn confirm_at_terminal(question: &str) -> anyhow::Result<()> {
    if io::stdin().is_terminal() { confirm(question, "") } else { Ok(()) }
}
