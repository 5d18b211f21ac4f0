//! The keys of Secrets in a backup. They are sealed with a key that is in the backup too, unless its maker keeps that apart.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};

use skein_auth::trust::Ring;
use skein_auth::trust::ring::json;
use skein_base::crypto::{Seal, SealId};
use skein_node::keys_in;
use skein_state::store::Keys;

use crate::agent::admin::invite;
use crate::agent::bootstrap::genesis;
use crate::disk::identity::REGISTERS;
use crate::disk::{FolderFiles, registry};

const LABEL: &str = "backup";

/// What a backup's header has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enclosed {
    /// The ring without the authority, hexadecimal.
    sealed: String,
    /// The name of what opens it.
    name: SealId,
    /// That itself.
    key: Option<Seal>,
}

/// Reads the keys that a data folder has.
pub(crate) fn keys(folder: &Path) -> anyhow::Result<(Option<Ring>, Keys)> {
    let key = genesis::key_of(&invite::identity(folder)?.key)?;
    let files = FolderFiles::open(folder.to_owned()).with_context(|| folder.display().to_string())?;
    Ok(keys_in(&registry::read(&files, REGISTERS)?.unwrap_or_default().registers, &key))
}

/// `apart`: a file with the key, which is made if it is not there.
pub(super) fn enclose(ring: Ring, apart: Option<&Path>) -> anyhow::Result<Enclosed> {
    let mut key = Seal(rand::random());
    match apart {
        Some(file) if file.exists() => key = read(file)?,
        Some(file) => write(file, &key).with_context(|| format!("{} cannot be written", file.display()))?,
        None => {}
    }
    let sealed = hex::encode(key.close(LABEL, &json(&Ring { authority: None, ..ring })));
    Ok(Enclosed { sealed, name: key.id(), key: apart.is_none().then_some(key) })
}

pub(super) fn disclose(enclosed: &Enclosed, apart: Option<&Path>) -> anyhow::Result<Ring> {
    let key = match (enclosed.key, apart) {
        (Some(key), _) => key,
        (None, Some(file)) => read(file)?,
        (None, None) => {
            bail!("its Secrets take the key that `agent backup --key` was given: name that file with --key")
        }
    };
    let text = hex::decode(&enclosed.sealed).ok().and_then(|sealed| key.open(LABEL, &sealed));
    let text = text.with_context(|| format!("its Secrets take the key {}, and this is {}", enclosed.name, key.id()))?;
    Ok(serde_json::from_slice(&text)?)
}

fn write(file: &Path, key: &Seal) -> std::io::Result<()> {
    let mut out = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
    writeln!(out, "{}", hex::encode(key.0))?;
    out.sync_all()?;
    std::fs::File::open(std::path::absolute(file)?.parent().unwrap_or(file))?.sync_all()
}

/// It may have been through a password manager and an editor.
fn read(file: &Path) -> anyhow::Result<Seal> {
    let bytes = std::fs::read(file).with_context(|| file.display().to_string())?;
    let digits: Vec<u8> = bytes.into_iter().filter(u8::is_ascii_graphic).collect();
    let key = hex::decode(digits).ok().and_then(|key| key.try_into().ok());
    key.map(Seal).with_context(|| format!("{} is no key of a backup: one has 64 hexadecimal digits", file.display()))
}
