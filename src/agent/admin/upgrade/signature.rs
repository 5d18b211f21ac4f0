//! Minisign signatures of builds (<https://jedisct1.github.io/minisign/>).
//!
//! The trusted comment, which the signature covers, is `skein VERSION MACHINE`. It keeps a release server from passing off
//! one signed build as another.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use minisign_verify::{PublicKey, Signature};

/// Maximum size of a signature file. Minisign writes about 300 bytes.
const MAX_SIGNATURE_BYTES: u64 = 16 << 10;

/// The public keys that releases may be signed with; never empty.
#[derive(Clone, Debug)]
pub struct ReleaseKeys(Vec<PublicKey>);

impl ReleaseKeys {
    /// Loads the `given` keys, each in base64 or as the path of a `minisign.pub`. If there are none, loads the keys
    /// from `SKEIN_RELEASE_KEY` at build time.
    ///
    /// # Errors
    /// Fails if there is no key or one cannot be read.
    pub fn load(given: &[String]) -> anyhow::Result<Self> {
        Self::load_or(given, option_env!("SKEIN_RELEASE_KEY").unwrap_or_default())
    }

    fn load_or(given: &[String], built_in: &str) -> anyhow::Result<Self> {
        let mut keys: Vec<&str> = given.iter().map(|key| key.trim()).filter(|key| !key.is_empty()).collect();
        if keys.is_empty() {
            keys.extend(built_in.split(',').map(str::trim).filter(|key| !key.is_empty()));
        }
        ensure!(
            !keys.is_empty(),
            "this build has no release key to verify signatures with: give --release-key with the publisher's \
             minisign public key or its file"
        );
        let read = |key: &str| {
            let loaded = PublicKey::from_base64(key).or_else(|_| PublicKey::from_file(key));
            loaded.map_err(|why| {
                anyhow!("release-key {key:?} is neither a minisign public key nor a file that contains one: {why}")
            })
        };
        keys.into_iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Verifies that `file` is a signed build for `machine`, and returns the version it is signed as.
    ///
    /// # Errors
    /// Fails if the signature is invalid or for another machine. The message refers to the file as "it".
    pub fn verify(&self, file: &Path, signature: &str, machine: &str) -> anyhow::Result<String> {
        let signature = Signature::decode(signature).map_err(|why| anyhow!("its signature is malformed: {why}"))?;
        let verifier = self.0.iter().find_map(|key| key.verify_stream(&signature).ok());
        let mut verifier = verifier.context("it is not signed with a release key, in minisign's prehashed format")?;
        let (mut file, mut chunk) = (std::fs::File::open(file)?, vec![0; 64 << 10]);
        while let length @ 1.. = file.read(&mut chunk)? {
            verifier.update(&chunk[..length]);
        }
        ensure!(verifier.finalize().is_ok(), "it does not match its signature");
        let comment = signature.trusted_comment();
        let ["skein", version, signed_for] = comment.split(' ').collect::<Vec<_>>()[..] else {
            bail!("its signature has the trusted comment {comment:?}, not \"skein VERSION {machine}\"");
        };
        ensure!(signed_for == machine, "it is signed for {signed_for}, not {machine}");
        Ok(version.to_owned())
    }
}

/// Reads `FILE.minisig`, where minisign puts the signature of `file`. Returns `None` if it does not exist.
///
/// # Errors
/// Fails if it exists but cannot be read.
pub fn read_sidecar(file: &Path) -> anyhow::Result<Option<String>> {
    let mut path = PathBuf::from(file);
    path.as_mut_os_string().push(".minisig");
    match std::fs::File::open(&path).and_then(|file| std::io::read_to_string(file.take(MAX_SIGNATURE_BYTES))) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("failed to read {}", path.display())),
    }
}

/// Rejects a version older than the `running` one, since old releases with known bugs remain validly signed. Compares
/// only `MAJOR.MINOR.PATCH`.
pub(super) fn refuse_downgrade(version: &str, running: &str) -> anyhow::Result<()> {
    let numbers = |version: &str| {
        let core = version.split(['-', '+']).next().unwrap_or_default();
        let numbers = core.split('.').map(str::parse).collect::<Result<Vec<u64>, _>>();
        numbers.with_context(|| format!("{version:?} is not a valid version"))
    };
    ensure!(numbers(version)? >= numbers(running)?, "it is signed as version {version}, older than {running}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    // Written by minisign 0.11 for the content "a build", with keys that were then discarded.
    const KEY: &str = "RWSbEbVcIJSDIEK4A8VymzhWVrWVlLxWpTAt6zKxlK8DiSxG8XLnnfDR";
    const OTHER_KEY: &str = "RWTrigFo/48tnQ4qH+ZzJM9oBH7BMjzmwvB/jzrGnCbMZAV0pdYV1JDX";
    const SIGNATURE: &str = "untrusted comment: sig\n\
        RUSbEbVcIJSDIBLI+lkU4PyY/g3RPW0TdMEmk9G4kSUewbQcnsLHV8zSqip3kU7aP032qgFg9PcMxYC8LGaq9YkL1HQZXuDgsw8=\n\
        trusted comment: skein 1.2.3 arm64\n\
        AeTpvd1DIwgFJGOO0nDFfX2mjr52wbk9wvFfn8hvDXUZFLJyAV/d0eOVsTjbxpRsR18DAzMprsjsgcVKwyRcAA==";
    const DEFAULT_COMMENT: &str = "untrusted comment: sig\n\
        RUSbEbVcIJSDIBLI+lkU4PyY/g3RPW0TdMEmk9G4kSUewbQcnsLHV8zSqip3kU7aP032qgFg9PcMxYC8LGaq9YkL1HQZXuDgsw8=\n\
        trusted comment: timestamp:1798274866\tfile:f\thashed\n\
        8SeRcP7/unm+OktnG6JgvQXLMxIQkHF44ToxAQM8hf6jxSzXssw7vTE6KWVfx9WUjx8bedzI+bcoMoTf+4qtCw==";

    fn verify(keys: &[&str], content: &str, signature: &str, machine: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        let keys = ReleaseKeys::load_or(&[], &keys.join(",")).unwrap();
        keys.verify(file.path(), signature, machine).map_err(|why| why.to_string())
    }

    #[test]
    fn a_signature_binds_content_version_and_machine() {
        assert_eq!(verify(&[OTHER_KEY, KEY], "a build", SIGNATURE, "arm64").as_deref(), Ok("1.2.3"));
        for (refused, why) in [
            (verify(&[KEY], "a build!", SIGNATURE, "arm64"), "does not match"),
            (verify(&[KEY], "a build", &SIGNATURE.replace("1.2.3", "9.2.3"), "arm64"), "does not match"),
            (verify(&[KEY], "a build", SIGNATURE, "x86_64"), "is signed for arm64"),
            (verify(&[OTHER_KEY], "a build", SIGNATURE, "arm64"), "not signed with a release key"),
            (verify(&[KEY], "a build", DEFAULT_COMMENT, "arm64"), "has the trusted comment"),
            (verify(&[KEY], "a build", "", "arm64"), "malformed"),
        ] {
            assert!(refused.as_ref().is_err_and(|text| text.contains(why)), "{why}: {refused:?}");
        }
    }

    #[test]
    fn given_keys_replace_the_built_in_ones_and_none_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("untrusted comment: key\n{OTHER_KEY}\n")).unwrap();
        let keys = ReleaseKeys::load_or(&[file.path().display().to_string()], KEY).unwrap();
        assert_eq!(keys.0, [PublicKey::from_file(&file).unwrap()]);
        assert!(ReleaseKeys::load_or(&[], "").unwrap_err().to_string().contains("give --release-key"));
        assert!(ReleaseKeys::load_or(&["RWtypo".into()], KEY).unwrap_err().to_string().contains("\"RWtypo\""));
    }

    #[test]
    fn older_versions_are_refused() {
        for (version, is_accepted) in [("0.10.0", true), ("0.9.1-rc.1", true), ("0.9.0", false), ("new", false)] {
            assert_eq!(refuse_downgrade(version, "0.9.1").is_ok(), is_accepted, "{version}");
        }
    }
}
