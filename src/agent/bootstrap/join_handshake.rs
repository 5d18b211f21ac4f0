//! The join handshake, for both the joining machine and the member that admits it.
//!
//! Authentication is mutual. The member goes first: it sends the chain of signed membership records from itself up to
//! the cluster's first node, whose key hash is in the join token. The token may also pin the acceptable members. Only
//! then does the joiner prove that it holds the token, so an impostor never sees it. Both sides state their protocol
//! version.
//!
//! ```text
//!   joiner                                 member
//!      │ <──── Hello: membership chain ──────│
//!      │ ───── Application: token proof ───> │
//!      │ <──── JoinResponse ─────────────────│
//! ```

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use skein_auth::trust::{
    Admission, ClusterSettings, Declined, Invitation, JoinRequest, Member, Members, Role, SignedMember, TrustState,
};
use skein_base::features;
use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;
use skein_host::clock;
use skein_io::{Stream, json_codec};

/// The protocol version. Incremented for every change to member messages that older agents cannot understand.
pub const PROTOCOL: u32 = 1;
/// Maximum cluster size at which a new member still receives the CA key. In so small a cluster, any member may be the
/// last survivor.
const MAX_KEY_HOLDERS: usize = 3;
/// Timeout for the joiner to send its application.
const APPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The response to a [`JoinRequest`].
pub type JoinResult = Result<Admission, Declined>;

/// The member's opening message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    protocol: u32,
    /// The chain of membership records from this member up to the cluster's first node, in hexadecimal.
    chain: Vec<String>,
    /// The cluster's ranges.
    settings: ClusterSettings,
    /// If the caller has been removed, the records that prove it, in hexadecimal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removal: Vec<String>,
    /// The current time, for a board whose clock is not set.
    #[serde(default)]
    time: Option<Wall>,
}

/// The joiner's request.
#[derive(Serialize, Deserialize)]
struct Application {
    protocol: u32,
    token: String,
    name: String,
    #[serde(default = "first_level")]
    level: u32,
}

fn first_level() -> u32 {
    features::FIRST_LEVEL
}

/// The member's response to an `Application`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum JoinResponse {
    Admitted(Box<Admitted>),
    Refused(Declined),
}

/// The data sent to a newly admitted member.
#[derive(Serialize, Deserialize)]
pub struct Admitted {
    /// The new membership.
    pub admission: Admission,
    /// The CA certificate, in PEM.
    #[serde(rename = "authority")]
    pub ca_cert: String,
    /// The CA key in PEM, sent only in a small cluster.
    #[serde(rename = "authority_key")]
    pub ca_key: Option<String>,
    /// The members' addresses.
    pub addresses: Vec<SocketAddrV4>,
}

/// The member's side of the join handshake.
pub struct JoinServer {
    /// This member's chain of membership records, in hexadecimal.
    pub chain: Vec<String>,
    /// The cluster's ranges.
    pub settings: ClusterSettings,
    /// The CA certificate in PEM, used while the trust state has none.
    pub ca_cert: String,
    /// The CA key in PEM, if it is in this member's identity file.
    pub ca_key: Option<String>,
    /// The current trust state.
    pub trust_state: watch::Receiver<Arc<TrustState>>,
    /// Forwards join requests to the node.
    pub joins: mpsc::Sender<(JoinRequest, oneshot::Sender<JoinResult>)>,
}

impl JoinServer {
    /// Serves one join call. `addresses` are passed on to the new member.
    ///
    /// # Errors
    /// Returns any I/O error on the stream.
    pub async fn serve(
        &self,
        from: (NodeId, Option<IpAddr>),
        addresses: Vec<SocketAddrV4>,
        mut stream: Stream,
    ) -> io::Result<()> {
        let trust_state = Arc::clone(&self.trust_state.borrow());
        let removal = trust_state
            .records
            .iter()
            .filter(|_| trust_state.members.removal(&from.0).is_some())
            .map(hex::encode)
            .collect();
        let hello = Hello {
            protocol: PROTOCOL,
            chain: self.chain.clone(),
            settings: self.settings.clone(),
            removal,
            time: Some(clock::now().wall),
        };
        json_codec::write(&mut stream, &hello).await?;
        let application: Application = timeout(APPLICATION_TIMEOUT, json_codec::read(&mut stream)).await??;
        let response = self.decide(from, application, addresses).await;
        json_codec::write(&mut stream, &response).await
    }

    async fn decide(
        &self,
        (id, address): (NodeId, Option<IpAddr>),
        application: Application,
        addresses: Vec<SocketAddrV4>,
    ) -> JoinResponse {
        if application.protocol != PROTOCOL {
            return JoinResponse::Refused(Declined::permanent(other_version(PROTOCOL, application.protocol)));
        }
        let Application { token, name, level, .. } = application;
        let request = JoinRequest { token, id, name, level, address };
        let (result_tx, result_rx) = oneshot::channel();
        let stopping = || JoinResponse::Refused(Declined::transient("the agent is shutting down: try again"));
        if self.joins.send((request, result_tx)).await.is_err() {
            return stopping();
        }
        match result_rx.await {
            Err(_) => stopping(),
            Ok(Err(declined)) => JoinResponse::Refused(declined),
            Ok(Ok(admission)) => {
                // Once the CA key is in the key ring, it is delivered in a key envelope instead.
                let ca_bundle = self.trust_state.borrow().ca_bundle().cloned();
                let is_trusted = Member::read(&admission.member).is_ok_and(|member| member.role != Role::Worker);
                let is_holder = ca_bundle.is_none() && is_trusted && admission.members.len() <= MAX_KEY_HOLDERS;
                let ca_key = self.ca_key.clone().filter(|_| is_holder);
                let ca_cert = ca_bundle.map_or_else(|| self.ca_cert.clone(), |all| all.current);
                JoinResponse::Admitted(Box::new(Admitted { admission, ca_cert, ca_key, addresses }))
            }
        }
    }
}

/// The reason a join attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// Another member, or the same one later, may succeed.
    Transient(String),
    /// An agent answered and then hung up, as it does while too many machines are joining.
    Busy(String),
    /// Retrying cannot help.
    Permanent(String),
}

impl From<io::Error> for JoinError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            Self::Busy(error.to_string())
        } else {
            Self::Transient(error.to_string())
        }
    }
}

/// The joiner's side of the handshake.
pub struct JoinClient<'a> {
    /// The parsed join token.
    pub invitation: &'a Invitation,
    /// This machine's node id.
    pub id: NodeId,
    /// The requested node name.
    pub name: &'a str,
}

impl JoinClient<'_> {
    /// Reads the [`Hello`] of `member`, whose id the connection has authenticated, and checks that it may admit this
    /// machine.
    ///
    /// # Errors
    /// Returns a [`JoinError`] that says whether to retry. Only a member that the token accepts can end the join.
    pub async fn greet(&self, member: NodeId, stream: &mut Stream) -> Result<Hello, JoinError> {
        match read_hello(json_codec::read(stream).await?, self.invitation.token.cluster, member) {
            hello if self.invitation.accepts(&member) => hello,
            Ok(_) => Err(JoinError::Transient("it is not one of the members that the token names".into())),
            Err(JoinError::Transient(reason) | JoinError::Busy(reason) | JoinError::Permanent(reason)) => {
                Err(JoinError::Transient(reason))
            }
        }
    }

    /// Completes the handshake after [`Self::greet`]. `check_settings` may reject the cluster's ranges before the token
    /// is presented.
    ///
    /// # Errors
    /// Returns a [`JoinError`] that says whether to retry.
    pub async fn apply(
        &self,
        member: NodeId,
        hello: Hello,
        mut stream: Stream,
        check_settings: impl Fn(&ClusterSettings) -> Result<(), String>,
    ) -> Result<Admitted, JoinError> {
        hello.time.into_iter().for_each(clock::on_peer_time);
        check_settings(&hello.settings).map_err(JoinError::Permanent)?;
        let (token, name) = (self.invitation.present(&self.id, &member), self.name.to_owned());
        let level = features::LEVEL;
        json_codec::write(&mut stream, &Application { protocol: PROTOCOL, token, name, level }).await?;
        match json_codec::read(&mut stream).await? {
            JoinResponse::Admitted(admitted) => Ok(*admitted),
            JoinResponse::Refused(Declined { reason, retryable: true }) => Err(JoinError::Transient(reason)),
            JoinResponse::Refused(Declined { reason, retryable: false }) => Err(JoinError::Permanent(reason)),
        }
    }
}

/// Reads a member's `Hello` and returns its proof that the caller was removed, which is empty if it was not.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn read_removal(mut stream: Stream) -> io::Result<Vec<SignedMember>> {
    let hello: Hello = json_codec::read(&mut stream).await?;
    Ok(hello.removal.iter().filter_map(|text| hex::decode(text).ok()).collect())
}

/// Parses a `Hello` and verifies that its sender is a trusted member. Checks the protocol version first, since other
/// versions may have other fields.
fn read_hello(hello: serde_json::Value, cluster: ClusterId, member: NodeId) -> Result<Hello, JoinError> {
    let protocol = hello["protocol"].as_u64().and_then(|p| u32::try_from(p).ok());
    if let Some(theirs) = protocol
        && theirs != PROTOCOL
    {
        return Err(JoinError::Permanent(other_version(theirs, PROTOCOL)));
    }
    let malformed = |e: serde_json::Error| JoinError::Transient(format!("it sent a malformed hello: {e}"));
    let hello: Hello = serde_json::from_value(hello).map_err(malformed)?;
    let records: Vec<Vec<u8>> = hello.chain.iter().filter_map(|text| hex::decode(text).ok()).collect();
    let members = Members::of(cluster, records.iter().map(Vec::as_slice));
    if members.get(&member).is_some_and(|member| member.role == Role::Worker) {
        // A worker could use the token itself.
        return Err(JoinError::Transient("it is a worker, so the token was not sent to it".into()));
    }
    if members.get(&member).is_none() {
        let actual = records.iter().find_map(|raw| Some(Member::read(raw).ok()?.cluster));
        let actual = actual.map_or_else(|| "no cluster".to_owned(), |id| format!("cluster {}", &id.to_string()[..16]));
        let expected = &cluster.to_string()[..16];
        return Err(JoinError::Transient(format!("it is a member of {actual}, the token is for cluster {expected}")));
    }
    Ok(hello)
}

fn other_version(member: u32, joiner: u32) -> String {
    format!(
        "the cluster's agents use protocol version {member}, but this one uses version {joiner}: run the same \
         version on all machines"
    )
}

/// Joins the failures of all addresses into one message.
pub fn format_failures(failures: &BTreeMap<String, String>) -> String {
    let each: Vec<String> = failures.iter().map(|(address, reason)| format!("{address}: {reason}")).collect();
    each.join("; ")
}

#[cfg(test)]
#[path = "join_handshake_tests.rs"]
mod tests;
