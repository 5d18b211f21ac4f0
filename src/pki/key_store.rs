//! Stores the machine key in a systemd credential, encrypted with the TPM or with the installation's host secret.

use std::io::Write as _;
use std::process::{Command, Stdio};

use skein_config::KeyStorage;

const STORES: [(KeyStorage, &str, &str); 2] = [(KeyStorage::Host, "host:", "host"), (KeyStorage::Tpm, "tpm:", "tpm2")];

/// Returns the key store that the identity's `key` field refers to.
pub fn place_of(stored: &str) -> KeyStorage {
    STORES.into_iter().find(|(_, prefix, _)| stored.starts_with(prefix)).map_or(KeyStorage::File, |(place, ..)| place)
}

/// Converts a hexadecimal key into the value of the identity's `key` field for `place`.
pub fn lock(seed: &str, place: KeyStorage) -> Result<String, String> {
    let Some((_, prefix, with)) = STORES.into_iter().find(|(known, ..)| *known == place) else {
        return Ok(seed.into());
    };
    // Bind to no PCRs: a firmware update must not cost a remote machine its membership.
    let locked = run(&["encrypt", &format!("--with-key={with}"), "--tpm2-pcrs="], seed)?;
    let stored = format!("{prefix}{}", locked.split_whitespace().collect::<String>());
    if unlock(&stored)? == seed {
        Ok(stored)
    } else {
        Err("systemd-creds returned a different key than it was given".into())
    }
}

/// Reverses [`lock`] and returns the key in hexadecimal.
pub fn unlock(stored: &str) -> Result<String, String> {
    match stored.split_once(':') {
        Some((_, locked)) => run(&["decrypt"], locked),
        None => Ok(stored.into()),
    }
}

fn run(arguments: &[&str], input: &str) -> Result<String, String> {
    let done = (|| {
        let mut command = Command::new("systemd-creds");
        command.args(arguments).args(["--name=skein", "-", "-"]).env_remove("NOTIFY_SOCKET");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // If the process has already exited, its error is reported below.
        child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        child.wait_with_output()
    })();
    let done = done.map_err(|error| format!("systemd-creds: {error}"))?;
    if done.status.success() {
        Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
    } else {
        Err(format!(
            "systemd-creds: {}",
            String::from_utf8_lossy(&done.stderr).lines().last().unwrap_or("failed without an error message")
        ))
    }
}
