//! The sessions of this node, and the file by which they survive a restart of its agent.
//!
//! The file holds tokens, so it is encrypted with the cluster's key for Secrets, and follows that key's rotation. It is
//! no part of the cluster's state, so neither backups nor other nodes get it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use skein_api::{Proof, now};
use skein_auth::trust::KeyRing;
use skein_io::safe_fs::ignore_not_found;
use skein_io::task;
use skein_node_handle::Handle;

use super::logins::{Login, Logins, SecretHash};

/// The file's name in the data directory.
pub const LOGINS_FILE: &str = "logins";
/// The purpose of the derived key, and the format's version. It has no slash, so that it is no Secret's name.
const PURPOSE: &str = "logins to the web UI 1";
/// Maximum bytes of a credential that is stored, since each login rewrites the file. A session with more lasts only
/// until the agent stops.
const MAX_STORED_PROOF_BYTES: usize = 16 * 1024;
/// Maximum time for which a login or a logout waits for the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which expired sessions leave the file, and a failed write is repeated.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);

type Sessions = Vec<(SecretHash, Arc<Login>)>;

/// A table of sessions with a copy on disk.
pub struct StoredSessions {
    /// The sessions. A change reaches the disk with [`Self::save`].
    pub table: Logins,
    dir: PathBuf,
    handle: Handle,
    is_unread: AtomicBool,
    /// Held during a write, so that an older table never replaces a newer one.
    writing: Mutex<()>,
}

impl StoredSessions {
    /// Reads the sessions in the data directory `dir`. It blocks.
    pub fn open(dir: &Path, handle: Handle) -> Self {
        let is_unread = AtomicBool::new(true);
        let sessions = Self { table: Logins::default(), dir: dir.into(), handle, is_unread, writing: Mutex::default() };
        sessions.load(sessions.ring().as_ref());
        sessions
    }

    /// Returns whether the file waits for the keys, which a node that stopped during their rotation lacks at first.
    pub fn is_unread(&self) -> bool {
        self.is_unread.load(Ordering::SeqCst)
    }

    /// Writes the table to the disk. That goes on if the caller stops waiting.
    pub async fn save(self: &Arc<Self>) {
        timeout(SAVE_TIMEOUT, self.start_saving()).await.ok();
    }

    /// Writes the table to the disk in the background.
    pub fn start_saving(self: &Arc<Self>) -> JoinHandle<()> {
        let sessions = Arc::clone(self);
        task::spawn(async move {
            let _turn = sessions.writing.lock().await;
            let sessions = Arc::clone(&sessions);
            if let Ok(Err(error)) = task::blocking(move || sessions.sync()).await {
                tracing::warn!(%error, "failed to store the logins to the web UI; a restart may end them");
            }
        })
    }

    /// Encrypts the file again whenever the key changes, until the node's event loop exits.
    pub async fn follow_keys(self: &Arc<Self>) {
        let mut trust_states = self.handle.trust_states();
        loop {
            self.save().await;
            if matches!(timeout(SWEEP_INTERVAL, trust_states.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    fn ring(&self) -> Option<KeyRing> {
        self.handle.trust_state().ring.as_ref().map(|(ring, _)| ring.clone())
    }

    fn load(&self, ring: Option<&KeyRing>) {
        match (ignore_not_found(fs::read(self.dir.join(LOGINS_FILE))), ring) {
            (Ok(None), _) => {}
            (Ok(Some(_)), None) => return,
            (Ok(Some(bytes)), Some(ring)) => match decrypt(ring, &bytes) {
                Some(sessions) => self.table.restore(sessions),
                None => tracing::warn!("the stored logins to the web UI are damaged; run `agent ui` to log in again"),
            },
            (Err(error), _) => tracing::warn!(%error, "failed to read the stored logins to the web UI"),
        }
        self.is_unread.store(false, Ordering::SeqCst);
    }

    fn sync(&self) -> io::Result<()> {
        let ring = self.ring();
        if self.is_unread() {
            self.load(ring.as_ref());
        }
        if self.is_unread() {
            return Ok(());
        }
        let mut sessions = self.table.live(now());
        sessions.retain(|(_, login)| size_of_proof(&login.proof) <= MAX_STORED_PROOF_BYTES);
        let wanted = ring.filter(|_| !sessions.is_empty()).and_then(|ring| encrypt(&ring, &sessions));
        if ignore_not_found(fs::read(self.dir.join(LOGINS_FILE))).is_ok_and(|stored| stored == wanted) {
            return Ok(());
        }
        let Some(bytes) = wanted else { return self.remove() };
        // The old file could bring back a session that has been logged out, and a full disk still lets it be removed.
        self.replace(&bytes).or_else(|error| self.remove().and(Err(error)))
    }

    fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        let path = self.dir.join(LOGINS_FILE);
        let temp_path = path.with_extension("tmp");
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&temp_path)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(temp_path, path)?;
        File::open(&self.dir)?.sync_all()
    }

    fn remove(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.dir.join(LOGINS_FILE)))?;
        File::open(&self.dir)?.sync_all()
    }
}

fn size_of_proof(proof: &Proof) -> usize {
    match proof {
        Proof::Certificate(chain) => chain.iter().map(Vec::len).sum(),
        Proof::Token(token) => token.len(),
    }
}

/// Returns the file's content, or `None` while the cluster has no key in use.
fn encrypt(ring: &KeyRing, sessions: &[(SecretHash, Arc<Login>)]) -> Option<Vec<u8>> {
    let key = ring.secret_keys.iter().find(|key| Some(key.id()) == ring.current)?;
    Some(key.derive(PURPOSE).encrypt(PURPOSE, &serde_json::to_vec(sessions).ok()?))
}

fn decrypt(ring: &KeyRing, bytes: &[u8]) -> Option<Sessions> {
    let text = ring.secret_keys.iter().find_map(|key| key.derive(PURPOSE).decrypt(PURPOSE, bytes))?;
    serde_json::from_slice(&text).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_auth::trust::{TrustState, User};
    use skein_base::crypto::EncryptionKey;
    use skein_state::store::Snapshot;

    use super::*;
    use crate::logins::new_secret;

    fn ring(keys: &[u8], current: u8) -> KeyRing {
        let secret_keys = keys.iter().map(|key| EncryptionKey([*key; 32])).collect();
        KeyRing { secret_keys, current: Some(EncryptionKey([current; 32]).id()), ..KeyRing::default() }
    }

    /// A data directory.
    struct Dir(PathBuf);

    impl Dir {
        fn new() -> Self {
            let path = std::env::temp_dir().join(format!("skein-logins-{}", new_secret()));
            fs::create_dir(&path).unwrap();
            Self(path)
        }

        /// Starts an agent's sessions. Returns them with a function that gives the node other keys.
        fn start(&self, ring: Option<KeyRing>) -> (StoredSessions, impl Fn(Option<KeyRing>) + use<>) {
            let (handle, inbox) = skein_node_handle::channel(Snapshot::default());
            let set_ring = move |ring: Option<KeyRing>| {
                let trust_state = TrustState { ring: ring.map(|ring| (ring, Vec::new())), ..TrustState::default() };
                inbox.trust_state.send_replace(Arc::new(trust_state));
            };
            set_ring(ring);
            (StoredSessions::open(&self.0, handle), set_ring)
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).ok();
        }
    }

    fn log_in(sessions: &StoredSessions, secret: &str) {
        let login = Login::new(User::default(), Proof::Token("precious".into()), now() + Duration::from_hours(1));
        sessions.table.add(secret, login, now());
        sessions.sync().unwrap();
    }

    fn has(sessions: &StoredSessions, secret: &str) -> bool {
        sessions.table.get(secret, now()).is_some()
    }

    #[test]
    fn the_file_follows_the_key() {
        let dir = Dir::new();
        let (sessions, set_ring) = dir.start(Some(ring(&[1], 1)));
        log_in(&sessions, "a");
        assert!(!String::from_utf8_lossy(&fs::read(dir.0.join(LOGINS_FILE)).unwrap()).contains("precious"));
        assert!(has(&dir.start(Some(ring(&[1, 2], 2))).0, "a"));
        set_ring(Some(ring(&[1, 2], 2)));
        sessions.sync().unwrap();
        assert_eq!([1, 2].map(|key| has(&dir.start(Some(ring(&[key], key))).0, "a")), [false, true]);
    }

    #[test]
    fn a_node_that_starts_without_keys_keeps_the_file_until_they_come() {
        let dir = Dir::new();
        log_in(&dir.start(Some(ring(&[1], 1))).0, "before");
        let (sessions, set_ring) = dir.start(None);
        log_in(&sessions, "meanwhile");
        assert!(sessions.is_unread());
        set_ring(Some(ring(&[1], 1)));
        sessions.sync().unwrap();
        let (next, _) = dir.start(Some(ring(&[1], 1)));
        assert!(!sessions.is_unread() && has(&next, "before") && has(&next, "meanwhile"));
    }

    #[test]
    fn a_logout_that_cannot_be_written_does_not_come_back() {
        let dir = Dir::new();
        let (sessions, _) = dir.start(Some(ring(&[1], 1)));
        log_in(&sessions, "a");
        log_in(&sessions, "b");
        fs::create_dir(dir.0.join("logins.tmp")).unwrap();
        sessions.table.take("a", now());
        assert!(sessions.sync().is_err());
        assert!(has(&sessions, "b") && !has(&dir.start(Some(ring(&[1], 1))).0, "a"));
    }

    #[test]
    fn the_first_format_stays_readable() {
        let user = json!({"name": "jane", "uid": "", "groups": ["g"], "extra": {}});
        let hash = [7_u8; 32];
        let text = json!([[hash, {"user": user, "proof": {"token": "t"}, "expires": 5}]]).to_string();
        let label = "logins to the web UI 1";
        let bytes = EncryptionKey([1; 32]).derive(label).encrypt(label, text.as_bytes());
        let sessions = decrypt(&ring(&[1], 1), &bytes).unwrap();
        assert_eq!((sessions[0].1.user.name.as_str(), sessions[0].1.expires.0), ("jane", 5));
    }
}
