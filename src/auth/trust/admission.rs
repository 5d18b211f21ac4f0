//! Admission: what somebody who wants to join says, and what the leader makes of it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;
use skein_object::validation::names;

use super::invitation::Presented;
use super::member::{ClusterSettings, Member, Members, Role, SignedMember};
use super::token::{BadToken, Token};

/// The most characters of a node's name, a suffix included.
const MAX_NAME: usize = 63;

/// Why somebody is not admitted, as a sentence for whoever asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The text is no token.
    #[error(transparent)]
    Token(#[from] BadToken),
    /// The token is for somewhere else.
    #[error("the join token is for cluster {token}, but this is cluster {here}", token = short(token), here = short(here))]
    Cluster {
        /// The token's cluster.
        token: ClusterId,
        /// The cluster that was asked.
        here: ClusterId,
    },
    /// Nobody here has made the token.
    #[error(
        "the join token was made by {0:?}, which is no member of this cluster: make another with `agent token create`"
    )]
    Issuer(NodeId),
    /// Too late.
    #[error("the join token has expired at {0}: make another with `agent token create`")]
    Expired(Wall),
    /// Its maker may not invite.
    #[error("the join token was made by node {0}, which is a worker: make another on a node that is not")]
    Worker(String),
    /// It is for another machine.
    #[error("the join token is for a machine in {0}, and this one comes from {1}")]
    Address(Ipv4Net, String),
    /// The key is worth nothing any more.
    #[error("this machine's key is that of node {0}, which was removed: join with an empty data folder")]
    Removed(String),
    /// Somebody was quicker.
    #[error("the join token has been used by node {0}: make another with `agent token create`")]
    Used(String),
    /// The name is no name for a node.
    #[error("{name:?} is no name for a node: {reason}")]
    Name {
        /// The name.
        name: String,
        /// Why not.
        reason: String,
    },
    /// The token assigns a name that a member has.
    #[error("the join token is for the name {0}, which a member has: remove that node first")]
    NameTaken(String),
    /// The proof was addressed to a machine that may not admit.
    #[error("the join token was proved to {0:?}, which is no trusted member of this cluster")]
    Intermediary(NodeId),
    /// There is no room for another node.
    #[error("the cluster is full: the pods' range {0} has no share left for another node")]
    Full(Ipv4Net),
    /// Who was asked is not a member itself.
    #[error("the node that was asked is no member of the cluster itself")]
    Stranger,
}

/// Why somebody is not admitted, as it is told from node to node and to whoever asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declined {
    /// The sentence.
    pub reason: String,
    /// Whether asking again, here or elsewhere, may help.
    pub passing: bool,
}

impl Declined {
    /// Declines for a reason that passes.
    pub fn for_now(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), passing: true }
    }

    /// Declines for good.
    pub fn for_good(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), passing: false }
    }
}

impl From<Refused> for Declined {
    fn from(refused: Refused) -> Self {
        Self::for_good(refused.to_string())
    }
}

fn short(cluster: &ClusterId) -> String {
    cluster.to_string()[..16].to_owned()
}

/// Who wants in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// A bearer token, or the proof of a token: see [`super::Invitation::present`].
    pub token: String,
    /// The joiner's key, which the connection has proven.
    pub id: NodeId,
    /// The name that its host would like.
    pub name: String,
    /// The feature level of its agent; builds of the first level do not tell.
    #[serde(default = "first_level")]
    pub level: u32,
    /// Where its connection comes from; earlier builds do not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
}

fn first_level() -> u32 {
    1
}

impl std::fmt::Debug for JoinRequest {
    /// Secrets are not printed.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinRequest").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}

/// What a new member has to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// Its own record.
    #[serde(with = "super::base64_text::one")]
    pub member: SignedMember,
    /// All records, its own included.
    #[serde(with = "super::base64_text::many")]
    pub members: Vec<SignedMember>,
    /// The cluster's settings.
    pub settings: ClusterSettings,
}

impl Members {
    /// Decides whether `request` is granted, and if so with which record, not signed yet: the name gets a suffix if it
    /// is taken, tag and pod range are the lowest free ones. Who is a member already, as the
    /// connection has proven, gets its record as it is, and the token is not spent. `by` is the member that decides and signs.
    ///
    /// # Errors
    /// [`Refused`]: the token is malformed, another cluster's, forged, expired or used; the pod range is exhausted.
    pub fn admit(
        &self,
        settings: &ClusterSettings,
        request: &JoinRequest,
        by: NodeId,
        now: Wall,
    ) -> Result<Member, Refused> {
        let judge = self.get(&by).ok_or(Refused::Stranger)?;
        let Presented { token, name, member: intermediary } = Presented::verify(&request.token, &request.id)?;
        if token.cluster != judge.cluster {
            return Err(Refused::Cluster { token: token.cluster, here: judge.cluster });
        }
        if let Some(known) = self.get(&request.id) {
            return Ok(known.clone());
        }
        if let Some((former, _)) = self.removal(&request.id) {
            return Err(Refused::Removed(former.name.clone()));
        }
        self.check(&token, now)?;
        if let Some(intermediary) = intermediary.filter(|member| !self.is_trusted(member)) {
            return Err(Refused::Intermediary(intermediary));
        }
        if let Some(taken) = name.as_deref().and_then(|name| self.named(name)) {
            return Err(Refused::NameTaken(taken.name.clone()));
        }
        if let Some(wanted) = token.from.filter(|wanted| !request.address.is_some_and(|at| wanted.contains(&at))) {
            return Err(Refused::Address(
                wanted,
                request.address.map_or("who knows where".into(), |at| at.to_string()),
            ));
        }
        Ok(Member {
            cluster: judge.cluster,
            id: request.id,
            name: self.free_name(name.as_deref().unwrap_or(&request.name), token.role)?,
            tag: self.free_tag().ok_or(Refused::Full(settings.pods))?,
            pod_range: self
                .free_range(settings.pods, judge.pod_range.prefix_len())
                .ok_or(Refused::Full(settings.pods))?,
            joined: now,
            token: Some(token.id),
            by,
            role: token.role,
        })
    }

    /// Returns whether a removed member was called `name`.
    pub fn had_name(&self, name: &str) -> bool {
        self.removed().any(|(member, _)| member.name == name)
    }

    fn check(&self, token: &Token, now: Wall) -> Result<(), Refused> {
        let issuer = self.get(&token.issuer).ok_or(Refused::Issuer(token.issuer))?;
        if !self.is_trusted(&issuer.id) {
            return Err(Refused::Worker(issuer.name.clone()));
        }
        if let Some(user) = self.past_and_present().find(|m| m.token == Some(token.id)) {
            return Err(Refused::Used(user.name.clone()));
        }
        if now >= token.expires {
            return Err(Refused::Expired(token.expires));
        }
        Ok(())
    }

    /// Returns the name, with the lowest suffix from `-2` on if it is taken; shortened if there is no room for that.
    /// A worker's suffix also skips the names of removed members, which may come with their volumes and pods.
    fn free_name(&self, wish: &str, role: Role) -> Result<String, Refused> {
        check_name(wish)?;
        if self.named(wish).is_none() {
            return Ok(wish.to_owned());
        }
        let suffixed = |n: usize| {
            let suffix = format!("-{n}");
            let stem = &wish[..wish.len().min(MAX_NAME - suffix.len())];
            format!("{}{suffix}", stem.trim_end_matches(['-', '.']))
        };
        let is_free = |name: &String| self.named(name).is_none() && !(role == Role::Worker && self.had_name(name));
        let free = (2..).map(suffixed).find(is_free);
        Ok(free.expect("there are more numbers than members"))
    }

    fn past_and_present(&self) -> impl Iterator<Item = &Member> {
        self.iter().chain(self.removed().map(|(member, _)| member))
    }

    /// Clients may still hold versions that a former member gave them.
    fn free_tag(&self) -> Option<u16> {
        let taken: BTreeSet<u16> = self.past_and_present().map(|m| m.tag).collect();
        (1..=u16::MAX).find(|tag| !taken.contains(tag))
    }

    /// Every share is as large as that of the member that decides.
    fn free_range(&self, pods: Ipv4Net, prefix: u8) -> Option<Ipv4Net> {
        let overlap = |share: &Ipv4Net, m: &Member| share.contains(&m.pod_range) || m.pod_range.contains(share);
        pods.subnets(prefix).ok()?.find(|share| !self.iter().any(|m| overlap(share, m)))
    }
}

/// Checks that `name` is valid for a node.
///
/// # Errors
/// [`Refused::Name`].
pub fn check_name(name: &str) -> Result<(), Refused> {
    let too_long = (name.len() > MAX_NAME).then(|| format!("it has more than {MAX_NAME} characters"));
    match too_long.or_else(|| names::dns_subdomain(name).into_iter().next()) {
        Some(reason) => Err(Refused::Name { name: name.chars().take(MAX_NAME).collect(), reason }),
        None => Ok(()),
    }
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;
