//! Node admission: the join request, and the leader's decision on it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;
use skein_object::validation::names;

use super::invitation::Presented;
use super::member::{ClusterSettings, Member, Members, SignedMember};
use super::role::Role;
use super::token::{BadToken, Token};

/// Maximum length of a node name, including any suffix.
const MAX_NAME_LEN: usize = 63;

/// The reason a join request is refused. The message is shown to the joining user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] BadToken),
    /// The token is for another cluster.
    #[error("the join token is for cluster {token}, but this is cluster {here}", token = short(token), here = short(here))]
    Cluster {
        /// The token's cluster.
        token: ClusterId,
        /// This cluster.
        here: ClusterId,
    },
    /// The token's issuer is not a member.
    #[error(
        "the join token was issued by {0:?}, which is not a member of this cluster: create another with `agent \
         token create`"
    )]
    Issuer(NodeId),
    /// The token has expired.
    #[error("the join token has expired at {0}: create another with `agent token create`")]
    Expired(Wall),
    /// The token's issuer is a worker, which may not invite nodes.
    #[error("the join token was issued by node {0}, which is a worker: create another on a node that is not a worker")]
    Worker(String),
    /// The machine's address is outside the token's range.
    #[error("the join token is for a machine in {0}, and this one comes from {1}")]
    Address(IpNet, String),
    /// The machine's key belongs to a removed member.
    #[error("this machine's key belongs to node {0}, which was removed: join with an empty data directory")]
    Removed(String),
    /// Another node has already used the token.
    #[error("the join token has been used by node {0}: create another with `agent token create`")]
    Used(String),
    /// The node name is invalid.
    #[error("{name:?} is not a valid node name: {reason}")]
    Name {
        /// The name.
        name: String,
        /// The reason it is invalid.
        reason: String,
    },
    /// The token assigns a name that a member already has.
    #[error("the join token is for the name {0}, which a member already has: remove that node first")]
    NameTaken(String),
    /// The proof was addressed to a machine that may not admit nodes.
    #[error("the join token was presented to {0:?}, which is not a trusted member of this cluster")]
    Intermediary(NodeId),
    /// The cluster has no pod range or tag left for another node.
    #[error("the cluster is full: the pod range {0} has no subnet left for another node")]
    Full(Ipv4Net),
    /// The deciding node is not a member itself.
    #[error("the contacted node is not itself a member of the cluster")]
    NotAMember,
}

/// A refusal as sent between nodes and on to the requester.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declined {
    /// The message for the user.
    pub reason: String,
    /// Whether a retry, on this node or another, may succeed.
    #[serde(rename = "passing")]
    pub retryable: bool,
}

impl Declined {
    /// Creates a refusal that may be retried.
    pub fn transient(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), retryable: true }
    }

    /// Creates a final refusal.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), retryable: false }
    }
}

impl From<JoinRefusal> for Declined {
    fn from(refused: JoinRefusal) -> Self {
        Self::permanent(refused.to_string())
    }
}

fn short(cluster: &ClusterId) -> String {
    cluster.to_string()[..16].to_owned()
}

/// A machine's request to join the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// A bearer token, or the proof of a token: see [`super::Invitation::present`].
    pub token: String,
    /// The joiner's id, authenticated by the connection.
    pub id: NodeId,
    /// The requested node name.
    pub name: String,
    /// The feature level of the joiner's agent. Builds of the first level do not send it.
    #[serde(default = "first_level")]
    pub level: u32,
    /// The source address of the joiner's connection. Older builds do not send it, or read only IPv4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

fn first_level() -> u32 {
    1
}

impl std::fmt::Debug for JoinRequest {
    /// Omits the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinRequest").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}

/// The data that a new member needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The new member's record.
    #[serde(with = "super::base64_text::one")]
    pub member: SignedMember,
    /// All membership records, including the new one.
    #[serde(with = "super::base64_text::many")]
    pub members: Vec<SignedMember>,
    /// The cluster's settings.
    pub settings: ClusterSettings,
}

impl Members {
    /// Decides on `request` and returns the new member's unsigned record. `by` is the member that decides and will
    /// sign.
    ///
    /// The name gets a suffix if it is taken, and the tag and pod range are the lowest free ones. A machine that is
    /// already a member gets its existing record, and the token is not spent.
    ///
    /// # Errors
    /// Returns a [`JoinRefusal`] if the token is malformed, forged, expired, used or for another cluster, or the pod
    /// range is exhausted.
    pub fn admit(
        &self,
        settings: &ClusterSettings,
        request: &JoinRequest,
        by: NodeId,
        now: Wall,
    ) -> Result<Member, JoinRefusal> {
        let decider = self.get(&by).ok_or(JoinRefusal::NotAMember)?;
        let Presented { token, name, member: intermediary } = Presented::verify(&request.token, &request.id)?;
        if token.cluster != decider.cluster {
            return Err(JoinRefusal::Cluster { token: token.cluster, here: decider.cluster });
        }
        if let Some(known) = self.get(&request.id) {
            return Ok(known.clone());
        }
        if let Some((former, _)) = self.removal(&request.id) {
            return Err(JoinRefusal::Removed(former.name.clone()));
        }
        self.check(&token, now)?;
        if let Some(intermediary) = intermediary.filter(|member| !self.is_trusted(member)) {
            return Err(JoinRefusal::Intermediary(intermediary));
        }
        if let Some(taken) = name.as_deref().and_then(|name| self.named(name)) {
            return Err(JoinRefusal::NameTaken(taken.name.clone()));
        }
        if let Some(wanted) = token.from.filter(|wanted| !request.address.is_some_and(|at| wanted.contains(&at))) {
            return Err(JoinRefusal::Address(
                wanted,
                request.address.map_or("an unknown address".into(), |at| at.to_string()),
            ));
        }
        Ok(Member {
            cluster: decider.cluster,
            id: request.id,
            name: self.free_name(name.as_deref().unwrap_or(&request.name), token.role)?,
            tag: self.free_tag().ok_or(JoinRefusal::Full(settings.pods))?,
            pod_range: self
                .free_range(settings.pods, decider.pod_range.prefix_len())
                .ok_or(JoinRefusal::Full(settings.pods))?,
            joined: now,
            token: Some(token.id),
            by,
            role: token.role,
        })
    }

    /// Returns whether a removed member was named `name`.
    pub fn had_name(&self, name: &str) -> bool {
        self.removed().any(|(member, _)| member.name == name)
    }

    fn check(&self, token: &Token, now: Wall) -> Result<(), JoinRefusal> {
        let issuer = self.get(&token.issuer).ok_or(JoinRefusal::Issuer(token.issuer))?;
        if !self.is_trusted(&issuer.id) {
            return Err(JoinRefusal::Worker(issuer.name.clone()));
        }
        if let Some(used_by) = self.past_and_present().find(|m| m.token == Some(token.id)) {
            return Err(JoinRefusal::Used(used_by.name.clone()));
        }
        if now >= token.expires {
            return Err(JoinRefusal::Expired(token.expires));
        }
        Ok(())
    }

    /// Returns `requested` if it is free, or else with the lowest free suffix from `-2` on, truncated to fit.
    ///
    /// A worker's suffix also skips the names of removed members, whose volumes and pods it could otherwise inherit.
    fn free_name(&self, requested: &str, role: Role) -> Result<String, JoinRefusal> {
        check_name(requested)?;
        if self.named(requested).is_none() {
            return Ok(requested.to_owned());
        }
        let suffixed = |n: usize| {
            let suffix = format!("-{n}");
            let stem = &requested[..requested.len().min(MAX_NAME_LEN - suffix.len())];
            format!("{}{suffix}", stem.trim_end_matches(['-', '.']))
        };
        let is_free = |name: &String| self.named(name).is_none() && !(role == Role::Worker && self.had_name(name));
        let free = (2..).map(suffixed).find(is_free);
        Ok(free.expect("there are more numbers than members"))
    }

    fn past_and_present(&self) -> impl Iterator<Item = &Member> {
        self.iter().chain(self.removed().map(|(member, _)| member))
    }

    /// Returns the lowest tag never used. Clients may still hold resourceVersions from former members.
    fn free_tag(&self) -> Option<u16> {
        let taken: BTreeSet<u16> = self.past_and_present().map(|m| m.tag).collect();
        (1..=u16::MAX).find(|tag| !taken.contains(tag))
    }

    /// Returns the lowest free subnet of `pods` with the given prefix length, which is that of the deciding member's
    /// range.
    fn free_range(&self, pods: Ipv4Net, prefix: u8) -> Option<Ipv4Net> {
        let overlap = |subnet: &Ipv4Net, m: &Member| subnet.contains(&m.pod_range) || m.pod_range.contains(subnet);
        pods.subnets(prefix).ok()?.find(|subnet| !self.iter().any(|m| overlap(subnet, m)))
    }
}

/// Checks that `name` is a valid node name.
///
/// # Errors
/// Returns [`JoinRefusal::Name`] if it is not.
pub fn check_name(name: &str) -> Result<(), JoinRefusal> {
    let too_long = (name.len() > MAX_NAME_LEN).then(|| format!("it has more than {MAX_NAME_LEN} characters"));
    match too_long.or_else(|| names::dns_subdomain(name).into_iter().next()) {
        Some(reason) => Err(JoinRefusal::Name { name: name.chars().take(MAX_NAME_LEN).collect(), reason }),
        None => Ok(()),
    }
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;
