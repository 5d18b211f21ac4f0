//! Keeps a machine's key in a credential of systemd: locked by the TPM, or by a secret of the installation.

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::config::KeyPlace;

const PLACES: [(KeyPlace, &str, &str); 2] = [(KeyPlace::Host, "host:", "host"), (KeyPlace::Tpm, "tpm:", "tpm2")];

/// Tells where a key is, by what the identity has.
pub fn place_of(kept: &str) -> KeyPlace {
    PLACES.into_iter().find(|(_, prefix, _)| kept.starts_with(prefix)).map_or(KeyPlace::File, |(place, ..)| place)
}

/// Returns what the identity is to have for a key in hexadecimal.
pub fn lock(seed: &str, place: KeyPlace) -> Result<String, String> {
    let Some((_, prefix, with)) = PLACES.into_iter().find(|(known, ..)| *known == place) else {
        return Ok(seed.into());
    };
    // Bound to no measurement of the firmware: an update of that must not cost a box in a shop its membership.
    let locked = run(&["encrypt", &format!("--with-key={with}"), "--tpm2-pcrs="], seed)?;
    let kept = format!("{prefix}{}", locked.split_whitespace().collect::<String>());
    if unlock(&kept)? == seed { Ok(kept) } else { Err("systemd-creds does not give back what it was given".into()) }
}

/// Returns the key in hexadecimal.
pub fn unlock(kept: &str) -> Result<String, String> {
    match kept.split_once(':') {
        Some((_, locked)) => run(&["decrypt"], locked),
        None => Ok(kept.into()),
    }
}

fn run(arguments: &[&str], input: &str) -> Result<String, String> {
    let done = (|| {
        let mut command = Command::new("systemd-creds");
        command.args(arguments).args(["--name=skein", "-", "-"]).env_remove("NOTIFY_SOCKET");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // One that has ended already says why below.
        child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        child.wait_with_output()
    })();
    let done = done.map_err(|error| format!("systemd-creds: {error}"))?;
    if done.status.success() {
        Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
    } else {
        Err(format!(
            "systemd-creds: {}",
            String::from_utf8_lossy(&done.stderr).lines().last().unwrap_or("it has failed")
        ))
    }
}
