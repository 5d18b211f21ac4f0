//! Asks the user before a command changes anything.

use std::io::{self, IsTerminal as _};

use anyhow::{bail, ensure};

use skein_app::loss::{Audience, Consent, Decision, Loss, Operation};
use skein_object::text::printable;

/// Prints `losses`, and asks if the table says so. `yes` is the flag `--yes`.
///
/// # Errors
/// Fails if the user declines, or if the operation needs an answer and there is no terminal.
pub fn consent(operation: Operation, losses: &[Loss], yes: bool) -> anyhow::Result<Consent> {
    show(losses);
    match operation.decide(losses, audience(yes)) {
        Decision::Go(consent) => Ok(consent),
        Decision::Refuse(message) => bail!("{message}"),
        Decision::Ask(question) => {
            eprint!("{} [y/N] ", question.text());
            let mut answer = String::new();
            io::stdin().read_line(&mut answer)?;
            ensure!(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"), "nothing was changed");
            Ok(question.agreed())
        }
    }
}

/// Asks whether to take a precaution, which is the default. Returns `None` without a terminal.
///
/// # Errors
/// Fails if the answer cannot be read, or the input ends.
pub fn offer(question: &str) -> anyhow::Result<Option<bool>> {
    if !matches!(audience(false), Audience::Terminal) {
        return Ok(None);
    }
    loop {
        eprint!("{question} [Y/n] ");
        let mut answer = String::new();
        ensure!(io::stdin().read_line(&mut answer)? > 0, "nothing was changed");
        match answer.trim().to_ascii_lowercase().as_str() {
            "" | "y" | "yes" => return Ok(Some(true)),
            "n" | "no" => return Ok(Some(false)),
            _ => {}
        }
    }
}

/// Prints `losses` for a dry run, which needs no [`consent`].
pub fn show(losses: &[Loss]) {
    losses.iter().for_each(|loss| eprintln!("warning: {}", printable(&loss.to_string())));
}

/// Names the way back to Docker, before a command after which this machine can no longer take it.
pub fn mention_eject() {
    eprintln!(
        "note: Docker does not have what Compose projects have written to volumes in the cluster. To run one on this \
         machine's Docker with its present data, run `agent compose eject` in its folder first"
    );
}

fn audience(yes: bool) -> Audience {
    match (io::stdin().is_terminal(), io::stderr().is_terminal()) {
        _ if yes => Audience::Agreed,
        (true, true) => Audience::Terminal,
        (true, false) => Audience::Captured,
        (false, _) => Audience::Script,
    }
}
