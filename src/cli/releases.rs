//! Downloads the binaries of a version, as named by `packaging/build`: `RELEASES/vVERSION/agent-MACHINE`, its
//! `.minisig`, and `SHA256SUMS`.

use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use sha2::{Digest as _, Sha256};

use skein_agent::admin::upgrade::signature::{self, ReleaseKeys};

use super::progress;

/// Returns the version, if the arguments are a single version instead of files.
pub fn version_in(given: &[PathBuf]) -> Option<&str> {
    let [one] = given else { return None };
    let version = one.to_str().filter(|_| !one.exists())?.trim_start_matches('v');
    (version.starts_with(|first: char| first.is_ascii_digit()) && is_plain(version)).then_some(version)
}

fn is_plain(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_alphanumeric() || ".-+_".contains(c))
}

/// Hashes a file in chunks, since a binary is as large as an idle agent's entire memory use.
fn sha256_of(file: &Path) -> io::Result<String> {
    let (mut file, mut chunk, mut hasher) = (std::fs::File::open(file)?, vec![0; 64 << 10], Sha256::new());
    while let length @ 1.. = file.read(&mut chunk)? {
        hasher.update(&chunk[..length]);
    }
    Ok(hex::encode(hasher.finalize()))
}

/// A version on the release server, with a temporary directory for its downloaded files.
pub struct Download {
    dir: PathBuf,
    url: String,
    version: String,
    keys: ReleaseKeys,
}

impl Download {
    /// Validates the settings. Downloads nothing yet.
    pub fn of(releases: Option<&str>, version: &str, keys: &[String]) -> anyhow::Result<Self> {
        let releases = releases.or(option_env!("SKEIN_RELEASES")).filter(|releases| !releases.is_empty());
        let releases = releases.context("this build has no release URL: pass --releases URL, or a file")?;
        ensure!(releases.starts_with("https://"), "--releases {releases:?} must begin with https://");
        let keys = ReleaseKeys::load(keys)?;
        let dir = std::env::temp_dir().join(format!("skein-{:032x}", rand::random::<u128>()));
        std::fs::DirBuilder::new().mode(0o700).create(&dir).with_context(|| dir.display().to_string())?;
        Ok(Self { dir, url: format!("{}/v{version}", releases.trim_end_matches('/')), version: version.into(), keys })
    }

    /// Downloads and verifies the binary for an architecture. Its signature is stored next to the returned file.
    pub fn binary(&self, machine: &str) -> anyhow::Result<PathBuf> {
        // `machine` is reported by a node and becomes part of a path, so validate it.
        ensure!(is_plain(machine), "there is no release for the machine type {machine:?}");
        let (name, sums) = (format!("agent-{machine}"), std::fs::read_to_string(self.fetch("SHA256SUMS")?)?);
        let (file, url) = (self.fetch(&name)?, format!("{}/{name}", self.url));
        let line = format!("{}  {name}", sha256_of(&file)?);
        ensure!(sums.lines().any(|listed| listed == line), "{url} does not match SHA256SUMS");
        self.fetch(&format!("{name}.minisig"))
            .context("failed to fetch the signature, which every version requires")?;
        let signature = signature::read_sidecar(&file)?.unwrap_or_default();
        let version = self.keys.verify(&file, &signature, machine).with_context(|| format!("{url} is refused"))?;
        ensure!(version == self.version, "{url} is refused: it is signed as version {version}");
        Ok(file)
    }

    /// Downloads a file with curl, which honors the machine's proxy settings and CA certificates.
    fn fetch(&self, name: &str) -> anyhow::Result<PathBuf> {
        let (url, file) = (format!("{}/{name}", self.url), self.dir.join(name));
        let mut curl = Command::new("curl");
        curl.args([
            "-fsSLg",
            "--proto",
            "=https",
            "--connect-timeout",
            "20",
            "--speed-time",
            "60",
            "--speed-limit",
            "1",
            "-o",
        ]);
        let done = progress::during(&format!("Downloading {name}"), || curl.arg(&file).arg(&url).output());
        let done = done.context("failed to run curl: install it, or pass a file")?;
        ensure!(
            done.status.success(),
            "{url}: {}",
            String::from_utf8_lossy(&done.stderr).lines().next().unwrap_or_default()
        );
        Ok(file)
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.dir).ok();
    }
}
