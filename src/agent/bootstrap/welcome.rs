//! Both ends of a call to be admitted. The member shows first that it is one, then the stranger proves its token.
//!
//! ```text
//!   stranger                         member
//!      │ <──── Hello: chain of records ──│   each says its version; the chain leads to the founder's key,
//!      │ ───── Application: proof ─────> │   of which the token holds the hash; the token pins the member too
//!      │ <──── Answer ───────────────────│
//! ```

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use skein_auth::trust::{
    Admission, ClusterSettings, Declined, Invitation, JoinRequest, Member, Members, Role, Roll, SignedMember,
};
use skein_base::features;
use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;
use skein_io::Stream;

use crate::agent::driver::Verdict;
use crate::agent::host::clock;
use crate::agent::peer::wire;

/// Grows with every change of what members say to each other that an older one does not understand.
pub const PROTOCOL: u32 = 1;
/// How many members a cluster may have so that a new one still gets the authority's key: any of so few may be the last.
const KEY_HOLDERS: usize = 3;
/// How long a stranger may take over its application.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a member says first.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    protocol: u32,
    /// The member's record, then its signer's, up to the founder's, hexadecimal.
    chain: Vec<String>,
    /// The cluster's ranges.
    settings: ClusterSettings,
    /// For a caller that was removed: the records that prove it, hexadecimal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removal: Vec<String>,
    /// What time it is, for a board that does not know.
    #[serde(default)]
    time: Option<Wall>,
}

/// What the stranger says then.
#[derive(Serialize, Deserialize)]
struct Application {
    protocol: u32,
    token: String,
    name: String,
    #[serde(default = "first_level")]
    level: u32,
}

fn first_level() -> u32 {
    features::FIRST
}

/// What it is answered.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Answer {
    Admitted(Box<Admitted>),
    Refused(Declined),
}

/// What a new member is told.
#[derive(Serialize, Deserialize)]
pub struct Admitted {
    /// Its membership.
    pub admission: Admission,
    /// The authority's certificate, PEM.
    pub authority: String,
    /// The authority's key, PEM, in a small cluster.
    pub authority_key: Option<String>,
    /// Where members are.
    pub addresses: Vec<SocketAddrV4>,
}

/// The member's end.
pub struct Welcome {
    /// This member's chain of records, hexadecimal.
    pub chain: Vec<String>,
    /// The cluster's ranges.
    pub settings: ClusterSettings,
    /// The authority's certificate, PEM, as long as the roll names none.
    pub authority: String,
    /// Its key, PEM, if this member has it in its identity.
    pub authority_key: Option<String>,
    /// Who is who.
    pub roll: watch::Receiver<Arc<Roll>>,
    /// Where applications go.
    pub joins: mpsc::Sender<(JoinRequest, oneshot::Sender<Verdict>)>,
}

impl Welcome {
    /// Serves a call. `addresses`: where members are.
    ///
    /// # Errors
    /// The stream's.
    pub async fn serve(
        &self,
        from: (NodeId, Option<Ipv4Addr>),
        addresses: Vec<SocketAddrV4>,
        mut stream: Stream,
    ) -> io::Result<()> {
        let roll = Arc::clone(&self.roll.borrow());
        let removal =
            roll.records.iter().filter(|_| roll.members.removal(&from.0).is_some()).map(hex::encode).collect();
        let hello = Hello {
            protocol: PROTOCOL,
            chain: self.chain.clone(),
            settings: self.settings.clone(),
            removal,
            time: Some(clock::now().wall),
        };
        wire::write(&mut stream, &hello).await?;
        let application: Application = timeout(PATIENCE, wire::read(&mut stream)).await??;
        let answer = self.judge(from, application, addresses).await;
        wire::write(&mut stream, &answer).await
    }

    async fn judge(
        &self,
        (id, address): (NodeId, Option<Ipv4Addr>),
        application: Application,
        addresses: Vec<SocketAddrV4>,
    ) -> Answer {
        if application.protocol != PROTOCOL {
            return Answer::Refused(Declined::for_good(other_version(PROTOCOL, application.protocol)));
        }
        let Application { token, name, level, .. } = application;
        let request = JoinRequest { token, id, name, level, address };
        let (verdict_in, verdict) = oneshot::channel();
        let stopping = || Answer::Refused(Declined::for_now("the agent is shutting down: try again"));
        if self.joins.send((request, verdict_in)).await.is_err() {
            return stopping();
        }
        match verdict.await {
            Err(_) => stopping(),
            Ok(Err(declined)) => Answer::Refused(declined),
            Ok(Ok(admission)) => {
                // Once the ring has the key, it comes in a parcel.
                let authorities = self.roll.borrow().authorities().cloned();
                let is_trusted = Member::read(&admission.member).is_ok_and(|member| member.role != Role::Worker);
                let is_holder = authorities.is_none() && is_trusted && admission.members.len() <= KEY_HOLDERS;
                let authority_key = self.authority_key.clone().filter(|_| is_holder);
                let authority = authorities.map_or_else(|| self.authority.clone(), |all| all.current);
                Answer::Admitted(Box::new(Admitted { admission, authority, authority_key, addresses }))
            }
        }
    }
}

/// Why an application has come to nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Another member, or the same one later, may do.
    Passing(String),
    /// Nobody will do.
    Final(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Passing(error.to_string())
    }
}

/// Who applies.
pub struct Applicant<'a> {
    /// The invitation.
    pub invitation: &'a Invitation,
    /// This machine's key.
    pub id: NodeId,
    /// The name that the host would like.
    pub name: &'a str,
}

impl Applicant<'_> {
    /// The stranger's end: applies to `member`, which the connection has proven. `look` sees the cluster's ranges and
    /// may refuse them before the token is shown.
    ///
    /// # Errors
    /// [`Failure`].
    pub async fn apply(
        &self,
        member: NodeId,
        mut stream: Stream,
        look: impl Fn(&ClusterSettings) -> Result<(), String>,
    ) -> Result<Admitted, Failure> {
        let hello: serde_json::Value = wire::read(&mut stream).await?;
        let hello = read_hello(hello, self.invitation.token.cluster, member)?;
        if !self.invitation.accepts(&member) {
            return Err(Failure::Passing("it is none of the members that the token names".into()));
        }
        hello.time.into_iter().for_each(clock::hear);
        look(&hello.settings).map_err(Failure::Final)?;
        let (token, name) = (self.invitation.present(&self.id, &member), self.name.to_owned());
        let level = features::LEVEL;
        wire::write(&mut stream, &Application { protocol: PROTOCOL, token, name, level }).await?;
        match wire::read(&mut stream).await? {
            Answer::Admitted(admitted) => Ok(*admitted),
            Answer::Refused(Declined { reason, passing: true }) => Err(Failure::Passing(reason)),
            Answer::Refused(Declined { reason, passing: false }) => Err(Failure::Final(reason)),
        }
    }
}

/// Reads what a member says first for what it says of the caller's removal: nothing if there is none.
///
/// # Errors
/// The stream's.
pub async fn removal(mut stream: Stream) -> io::Result<Vec<SignedMember>> {
    let hello: Hello = wire::read(&mut stream).await?;
    Ok(hello.removal.iter().filter_map(|text| hex::decode(text).ok()).collect())
}

/// Reads what a member says first, and whether it is one. What another version says besides is not looked at.
fn read_hello(hello: serde_json::Value, cluster: ClusterId, member: NodeId) -> Result<Hello, Failure> {
    let protocol = hello["protocol"].as_u64().and_then(|p| u32::try_from(p).ok());
    if let Some(theirs) = protocol
        && theirs != PROTOCOL
    {
        return Err(Failure::Final(other_version(theirs, PROTOCOL)));
    }
    let malformed = |e: serde_json::Error| Failure::Passing(format!("it does not speak as a member does: {e}"));
    let hello: Hello = serde_json::from_value(hello).map_err(malformed)?;
    let records: Vec<Vec<u8>> = hello.chain.iter().filter_map(|text| hex::decode(text).ok()).collect();
    let members = Members::of(cluster, records.iter().map(Vec::as_slice));
    if members.get(&member).is_some_and(|member| member.role == Role::Worker) {
        // It could join with the token itself.
        return Err(Failure::Passing("it is a worker, and is not shown the token".into()));
    }
    if members.get(&member).is_none() {
        let there = records.iter().find_map(|raw| Some(Member::read(raw).ok()?.cluster));
        let there = there.map_or_else(|| "no cluster".to_owned(), |id| format!("cluster {}", &id.to_string()[..16]));
        let here = &cluster.to_string()[..16];
        return Err(Failure::Passing(format!("it is a member of {there}, the token is for cluster {here}")));
    }
    Ok(hello)
}

fn other_version(member: u32, stranger: u32) -> String {
    format!(
        "the cluster's agents speak version {member} of their protocol, this one version {stranger}: \
         run the same version on all machines"
    )
}

/// Gathers failures by what they say, for one sentence.
pub fn sentence(failures: &BTreeMap<SocketAddrV4, String>) -> String {
    let each: Vec<String> = failures.iter().map(|(address, reason)| format!("{address}: {reason}")).collect();
    each.join("; ")
}

#[cfg(test)]
#[path = "welcome_tests.rs"]
mod tests;
