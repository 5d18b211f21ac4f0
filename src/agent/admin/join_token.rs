//! `agent token create`: issues a join token from the data directory, without involving the agent.

use std::net::SocketAddrV4;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};

use skein_auth::trust::{Invitation, Members, Role, Token, TokenId, admission, advertised, member};
use skein_base::features::Feature;
use skein_base::ids::NodeId;
use skein_consensus::election::Registers;

use crate::agent::bootstrap::node_identity;
use crate::agent::host::clock;
use crate::agent::peer::address_book::AddressBook;
use crate::disk::identity::{IDENTITY, REGISTERS};
use crate::disk::{DirFiles, Identity, checksummed, registry};

/// Maximum number of advertised IPv4 addresses in a token. The remaining room is for machines on the issuer's network.
const MAX_ADVERTISED_IPV4: usize = 6;

/// Creates a token that is valid for `ttl`, optionally restricted to machines in the range `from` and to the node name
/// `name`.
///
/// # Errors
/// Fails if no agent has run in the data directory or it is unreadable.
pub fn create(
    dir: &Path,
    ttl: Duration,
    role: Role,
    from: Option<ipnet::Ipv4Net>,
    name: Option<&str>,
) -> anyhow::Result<String> {
    let (identity, address_book) = (identity(dir)?, AddressBook::read(dir));
    ensure_not_worker(&identity)?;
    let Some(address_book) = address_book else { bail!(no_agent_message(dir)) };
    let (members, has_proofs) = (members(dir)?, Feature::JoinProofs.is_enabled(level(dir)?));
    let (addresses, hints) = addresses_and_hints(&address_book, &members);
    // Bearer tokens cannot hold hints.
    if addresses.is_empty() && (hints.is_empty() || !has_proofs) {
        bail!("this host has no address yet at which another machine could reach it: connect it to the network first");
    }
    if !clock::is_set() {
        bail!(
            "the clock is not set (it reads {}): set it first, because a token has an expiry date",
            clock::now().wall
        );
    }
    let key = node_identity::key_of(&identity.key)?;
    let token = Token {
        cluster: node_identity::cluster_of(&identity)?,
        issuer: NodeId(key.verifying_key().to_bytes()),
        id: TokenId(rand::random()),
        expires: clock::now().wall + ttl,
        addresses,
        role,
        from: from.filter(|from| from.prefix_len() > 0).map(|from| from.trunc()),
    };
    if !has_proofs {
        let needed = Feature::JoinProofs.level();
        anyhow::ensure!(name.is_none(), "--name needs feature level {needed}: upgrade all members first");
        return Ok(token.text(&key));
    }
    if let Some(name) = name {
        admission::check_name(name)?;
    }
    // Only the first few members are pinned, so prefer those at the token's addresses.
    let mut pinned: Vec<NodeId> = members.trusted().map(|member| member.id).collect();
    let rank = |id: &NodeId| token.addresses.iter().position(|address| address_book.owners.get(address) == Some(id));
    let advertised_rank = |id: &NodeId| address_book.advertised.iter().position(|(_, owner)| owner == id);
    pinned.sort_by_cached_key(|id| [advertised_rank(id), rank(id)].map(|rank| rank.unwrap_or(usize::MAX)));
    Ok(Invitation::issue_with_hints(&token, name, &pinned, &hints, &key))
}

/// Returns a token's IPv4 addresses and its other ones, best first. Those that trusted members advertise lead.
fn addresses_and_hints(book: &AddressBook, members: &Members) -> (Vec<SocketAddrV4>, Vec<String>) {
    let trusted = book.advertised.iter().filter(|(_, owner)| members.is_trusted(owner)).map(|(address, _)| address);
    let (mut addresses, mut hints) = (Vec::new(), Vec::new());
    for text in advertised::distinct(book.own_advertised.iter().chain(trusted).cloned().collect()) {
        match text.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => hints.push(text),
        }
    }
    addresses.truncate(MAX_ADVERTISED_IPV4);
    let mut hosts = book.all();
    hosts.retain(|address| !addresses.contains(address));
    // A token holds only a few addresses, so put workers, which cannot admit nodes, last.
    hosts.sort_by_key(|address| book.owners.get(address).is_some_and(|owner| !members.is_trusted(owner)));
    addresses.extend(hosts);
    (addresses, hints)
}

/// Reads the cluster's members from a data directory.
///
/// # Errors
/// See [`create`].
pub fn members(dir: &Path) -> anyhow::Result<Members> {
    let (cluster, registers) = (node_identity::cluster_of(&identity(dir)?)?, registers(dir)?);
    let records = registers.iter().filter(|(name, _)| name.starts_with(member::REGISTERS));
    Ok(Members::of(cluster, records.map(|(_, register)| register.value.as_slice())))
}

/// Checks that the data directory belongs to a trusted member.
///
/// # Errors
/// Fails if the node is a worker or has been removed.
pub fn ensure_trusted(dir: &Path) -> anyhow::Result<()> {
    if let Some(message) = super::removal::read(dir) {
        bail!(message);
    }
    identity(dir).map_or(Ok(()), |identity| ensure_not_worker(&identity))
}

pub(crate) fn ensure_not_worker(identity: &Identity) -> anyhow::Result<()> {
    let is_worker = node_identity::role_of(identity) == Role::Worker;
    anyhow::ensure!(
        !is_worker,
        "node {} is a worker and cannot administer the cluster: run this on a node that is not a worker",
        identity.name
    );
    Ok(())
}

/// Returns the id of the cluster that a data directory belongs to.
///
/// # Errors
/// See [`create`].
pub fn cluster(dir: &Path) -> anyhow::Result<String> {
    Ok(identity(dir)?.cluster)
}

/// Returns the cluster's feature level, as last known to the node in a data directory.
///
/// # Errors
/// See [`create`].
pub fn level(dir: &Path) -> anyhow::Result<u32> {
    identity(dir)?;
    Ok(node_identity::level_of(&registers(dir)?))
}

fn registers(dir: &Path) -> anyhow::Result<Registers> {
    let files = DirFiles::open(dir.to_owned()).with_context(|| dir.display().to_string())?;
    let registry = registry::read(&files, REGISTERS).with_context(|| dir.display().to_string())?;
    Ok(registry.unwrap_or_default().registers)
}

/// Reads the identity from a data directory.
///
/// # Errors
/// See [`create`].
pub(crate) fn identity(dir: &Path) -> anyhow::Result<Identity> {
    // Opening the files would create the directory.
    if !dir.exists() {
        bail!(no_agent_message(dir));
    }
    if let Some(message) = super::removal::read(dir) {
        bail!(message);
    }
    let files = DirFiles::open(dir.to_owned()).with_context(|| dir.display().to_string())?;
    let identity = checksummed::read(&files, IDENTITY).with_context(|| dir.display().to_string())?;
    identity.with_context(|| no_agent_message(dir))
}

fn no_agent_message(dir: &Path) -> String {
    format!(
        "no agent has started with the data directory {}: start it first (agent up), or pass its directory with \
         --data",
        dir.display()
    )
}

#[cfg(test)]
mod tests {
    use crate::config::Settings;

    use super::*;

    #[test]
    fn fails_for_dir_without_agent() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("x");
        assert!(
            create(&missing, Duration::from_secs(1), Role::Voter, None, None)
                .unwrap_err()
                .to_string()
                .contains("no agent has started")
        );
        assert!(!missing.exists());
        assert!(
            create(dir.path(), Duration::from_secs(1), Role::Voter, None, None)
                .unwrap_err()
                .to_string()
                .contains("no agent has started")
        );
    }

    #[test]
    fn token_contains_identity_and_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = DirFiles::open(dir.path().to_owned()).unwrap();
        let config = Settings::default().complete("n1").unwrap();
        let boot = node_identity::load(&mut files, &config, clock::now().wall).unwrap();
        std::fs::write(dir.path().join("addresses"), r#"{"own":"192.0.2.1:7443","others":["192.0.2.2:7443"]}"#)
            .unwrap();
        let text = create(dir.path(), Duration::from_secs(60), Role::Voter, None, None).unwrap();
        let token = Token::parse(&text).unwrap();
        assert_eq!((token.cluster, token.issuer), (boot.cluster, boot.node_id()));
        assert_eq!(token.addresses.len(), 2);
        assert!(token.expires > clock::now().wall);
        let named = create(dir.path(), Duration::from_secs(60), Role::Worker, None, Some("till"));
        assert!(named.unwrap_err().to_string().contains("--name needs feature level 8"));
        assert_eq!(cluster(dir.path()).unwrap(), boot.cluster.to_string());
        std::fs::write(dir.path().join("addresses"), r#"{"own":"127.0.0.1:0","others":[]}"#).unwrap();
        assert!(
            create(dir.path(), Duration::from_secs(60), Role::Voter, None, None)
                .unwrap_err()
                .to_string()
                .contains("no address yet")
        );
    }
}
