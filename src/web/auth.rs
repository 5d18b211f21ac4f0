//! Logging in with a code or a token, and verifying a session for as long as it is used.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use skein_api::{MAX_SESSION_LIFETIME, Proof, ProofVerifier, SESSION_LIFETIME, now};
use skein_auth::trust::User;
use skein_io::{Call, Calls, Stream};
use skein_node_handle::Handle;
use skein_object::kinds::{NODE, POD, SECRET, SERVICE_ACCOUNT};

use super::backend::Failure;
use super::logins::{CODE_LIFETIME, Login, Logins, new_secret};
use super::stored_sessions::StoredSessions;

/// Maximum interval between checks of an open stream's credential, since expiry produces no event.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Minimum interval between those checks.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for asking another member for a code that it issued.
const REDEEM_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of such calls at once. Anybody can trigger them.
const MAX_REDEEM_CALLS: usize = 2;
/// Maximum bytes of that member's answer.
const MAX_PROOF_BYTES: u64 = 256 * 1024;
/// Maximum bytes of a code: a secret, a lifetime and a node's name.
const MAX_CODE_BYTES: usize = 320;
/// Interval at which the certificates behind long sessions are extended.
const EXTENSION_INTERVAL: Duration = Duration::from_hours(1);
/// Delay before a failed extension is repeated.
const EXTENSION_RETRY_DELAY: Duration = Duration::from_secs(15);

/// The codes and sessions of this node.
pub struct Auth {
    node: String,
    handle: Handle,
    verifier: ProofVerifier,
    calls: Arc<dyn Calls>,
    redeem_permits: Semaphore,
    codes: Logins,
    sessions: Arc<StoredSessions>,
}

impl Auth {
    /// Creates the state for the node named `node`, with the sessions that are stored in its data directory `dir`.
    pub fn new(node: String, dir: &Path, handle: Handle, verifier: ProofVerifier, calls: Arc<dyn Calls>) -> Self {
        let sessions = Arc::new(StoredSessions::open(dir, handle.clone()));
        let redeem_permits = Semaphore::new(MAX_REDEEM_CALLS);
        Self { node, handle, verifier, calls, redeem_permits, codes: Logins::default(), sessions }
    }

    /// Keeps the stored sessions under the current key, and their certificates valid. It does not return.
    pub async fn maintain(&self) {
        tokio::join!(self.sessions.follow_keys(), self.extend_certificates());
    }

    async fn extend_certificates(&self) {
        loop {
            let mut pause = EXTENSION_INTERVAL;
            for (_, session) in self.sessions.table.live(now()) {
                if self.verifier.extend(&session.proof, session.expires).await.is_err() {
                    pause = EXTENSION_RETRY_DELAY;
                    break;
                }
            }
            sleep(pause).await;
        }
    }

    /// Issues a code for a session of `lifetime`. It names this node, so that it works at any member that can reach
    /// this one.
    pub(crate) fn issue(&self, user: &User, proof: Proof, lifetime: Duration) -> String {
        // As a part of the secret the lifetime cannot be changed, and it reaches the member at which the code is used.
        let suffix = if lifetime == SESSION_LIFETIME { String::new() } else { format!("-{}", lifetime.as_secs()) };
        let secret = new_secret() + &suffix;
        self.codes.add(&secret, Login::new(user.clone(), proof, now() + CODE_LIFETIME), now());
        format!("{secret}.{}", self.node)
    }

    /// Hands a code of this node over to the trusted member at which it was entered.
    ///
    /// # Errors
    /// Fails if the stream does.
    pub async fn serve_code(&self, secret: &str, mut stream: Stream) -> std::io::Result<()> {
        let proof = self.codes.take(secret, now()).map(|code| code.proof.clone());
        stream.write_all(&serde_json::to_vec(&proof)?).await?;
        stream.shutdown().await
    }

    /// Spends a code, and returns the credential and the session's lifetime for which it was issued.
    pub(crate) async fn redeem(&self, code: &str) -> Result<(Proof, Duration), Failure> {
        let spent = || unauthorized("This link has been used or has expired. Run `agent ui` for a new one.");
        let (secret, node) = code.split_once('.').filter(|_| code.len() <= MAX_CODE_BYTES).ok_or_else(spent)?;
        let lifetime = match secret.split_once('-') {
            Some((_, seconds)) => Duration::from_secs(seconds.parse().map_err(|_| spent())?).min(MAX_SESSION_LIFETIME),
            None => SESSION_LIFETIME,
        };
        if node == self.node {
            return self.codes.take(secret, now()).map(|code| (code.proof.clone(), lifetime)).ok_or_else(spent);
        }
        if !self.handle.trust_state().members.trusted().any(|member| member.name == node) {
            return Err(spent());
        }
        let answer = timeout(REDEEM_TIMEOUT, self.fetch_code(node, secret)).await.ok().and_then(Result::ok);
        let lost = "The node that issued this link does not answer. Run `agent ui` against this node.";
        answer.ok_or_else(|| unauthorized(lost))?.map(|proof| (proof, lifetime)).ok_or_else(spent)
    }

    async fn fetch_code(&self, node: &str, secret: &str) -> std::io::Result<Option<Proof>> {
        let _permit = self.redeem_permits.acquire().await;
        let (stream, mut answer) = (self.calls.call(node, Call::UiLogin(secret.into())).await?, Vec::new());
        stream.take(MAX_PROOF_BYTES).read_to_end(&mut answer).await?;
        Ok(serde_json::from_slice(&answer)?)
    }

    /// Starts a session. Returns its user and its secret.
    pub(crate) async fn log_in(&self, proof: Proof, lifetime: Duration) -> Result<(User, String), Failure> {
        let refused = || unauthorized("The token or certificate is invalid, expired or revoked.");
        let user = self.verifier.verify(&proof).await.ok_or_else(refused)?;
        let secret = new_secret();
        self.sessions.table.add(&secret, Login::new(user.clone(), proof, now() + lifetime), now());
        self.sessions.save().await;
        Ok((user, secret))
    }

    /// Ends a session, and with it its streams and terminals.
    pub(crate) async fn log_out(&self, secret: &str) {
        self.sessions.table.take(secret, now());
        self.sessions.save().await;
    }

    /// Returns the session of a secret, if its credential is still valid.
    pub(crate) async fn session(&self, secret: &str) -> Result<Arc<Login>, Failure> {
        let is_unread = self.sessions.is_unread();
        match self.sessions.table.get(secret, now()) {
            Some(session) if self.is_valid(&session).await => Ok(session),
            // A 401 would make the browser forget a secret that may be in the file.
            None if is_unread => {
                let waiting = "This machine needs the other machines to read its logins. Wait, or run `agent ui`.";
                Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, waiting))
            }
            _ => Err(unauthorized("Your session has ended. Log in again.")),
        }
    }

    /// Waits until a session is logged out, expires or loses its credential.
    pub(crate) async fn ended(&self, session: &Login) {
        let watch = async {
            while self.is_valid(session).await {
                let changed = timeout(RECHECK_INTERVAL, self.credentials_changed(session));
                let _ = tokio::join!(changed, sleep(MIN_RECHECK_INTERVAL));
            }
        };
        session.ended.run_until_cancelled(watch).await;
    }

    /// Waits for a change of the trust state, or of a kind that a token may be bound to.
    async fn credentials_changed(&self, session: &Login) {
        let (mut trust_states, mut snapshots) = (self.handle.trust_states(), self.handle.snapshots());
        trust_states.mark_unchanged();
        let kinds = [&SERVICE_ACCOUNT, &SECRET, &POD, &NODE];
        let before = kinds.map(|kind| snapshots.borrow().last_change(kind));
        let bound = async { snapshots.wait_for(|now| kinds.map(|kind| now.last_change(kind)) != before).await.is_ok() };
        tokio::select! {
            _ = trust_states.changed() => {}
            _ = bound, if matches!(session.proof, Proof::Token(_)) => {}
        }
    }

    async fn is_valid(&self, session: &Login) -> bool {
        // After a restart with other OIDC settings, the same token may stand for another name or other groups.
        let is_same_user = self.verifier.verify(&session.proof).await.is_some_and(|user| user == session.user);
        let is_valid = is_same_user && now() < session.expires;
        if !is_valid && !session.ended.is_cancelled() {
            session.ended.cancel();
            drop(self.sessions.start_saving());
        }
        is_valid
    }
}

fn unauthorized(message: &str) -> Failure {
    Failure::new(StatusCode::UNAUTHORIZED, message)
}
