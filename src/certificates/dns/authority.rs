//! Finds where a challenge's record belongs, and sees it as a CA would: at the authoritative servers.
//!
//! Resolvers only name the servers of the nearest ancestor that they know. Referrals are followed from there, so a
//! resolver that hides a zone, as a Pi-hole with local records does, is no obstacle. Only if no authoritative server
//! can be reached are the resolvers asked for the record itself.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::time::{sleep, timeout};

use skein_gateway::certificates::{DnsApi, DnsSettings};

use super::{rfc2136, wire};

const DNS_PORT: u16 = 53;
const MAX_CNAMES: usize = 8;
const MAX_REFERRALS: usize = 6;
/// Maximum number of a zone's servers, and of resolvers, that are asked.
const MAX_SERVERS: usize = 6;
/// Time for finding a record's place. After that, it is assumed not to be delegated any further.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A label that no zone has, so that only a wildcard answers for it.
const PROBE_LABEL: &str = "_skein-wildcard-probe";

/// The place of a challenge's record.
pub(super) struct Target {
    name: Name,
    /// The authoritative servers that can be reached.
    servers: Vec<SocketAddr>,
    /// Whether a CNAME leads here.
    pub is_delegated: bool,
}

impl Target {
    pub fn name(&self) -> String {
        self.name.to_ascii().trim_end_matches('.').to_ascii_lowercase()
    }
}

pub(super) struct Resolvers {
    addresses: Vec<SocketAddr>,
    /// Whether the provider can create a record in place of a wildcard's CNAME.
    overrides_wildcards: bool,
}

impl Resolvers {
    /// Takes the configured resolvers, or else the host's. A server for dynamic updates knows its zones best.
    pub async fn of(settings: &DnsSettings) -> Self {
        let mut addresses = settings.resolvers.clone();
        if addresses.is_empty() {
            if let DnsApi::Rfc2136(server, _) = &settings.api {
                addresses = rfc2136::addresses(server).await;
            }
            let file = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
            let listed = file.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
            addresses.extend(listed.filter_map(|it| Some(SocketAddr::new(it.parse().ok()?, DNS_PORT))));
        }
        addresses.truncate(MAX_SERVERS);
        Self { addresses, overrides_wildcards: !matches!(settings.api, DnsApi::AcmeDns(..)) }
    }

    /// Returns `_acme-challenge` below `host`, or the end of the CNAMEs that start there.
    pub async fn locate(&self, host: &str) -> Target {
        let name = wire::name(&format!("_acme-challenge.{}", host.trim_start_matches("*."))).unwrap_or_else(Name::root);
        let mut target = Target { name, servers: Vec::new(), is_delegated: false };
        timeout(LOCATE_TIMEOUT, self.follow(&mut target)).await.ok();
        target
    }

    async fn follow(&self, target: &mut Target) {
        for _ in 0..MAX_CNAMES {
            target.servers = self.authorities(&target.name).await;
            let Some(alias) = self.alias(&target.servers, &target.name).await else { return };
            // Many homes point `*.example.com` at a dynamic DNS name, which delegates nothing.
            if self.overrides_wildcards
                && let Ok(probe) = target.name.base_name().prepend_label(PROBE_LABEL.as_bytes())
                && self.alias(&target.servers, &probe).await.as_ref() == Some(&alias)
            {
                return;
            }
            *target = Target { name: alias, servers: Vec::new(), is_delegated: true };
        }
    }

    async fn alias(&self, servers: &[SocketAddr], name: &Name) -> Option<Name> {
        let answer = match servers.first() {
            Some(server) => wire::query(*server, name, RecordType::CNAME, false).await.ok()?,
            None => self.resolve(name, RecordType::CNAME).await?,
        };
        answer.answers.iter().find_map(|record| match &record.data {
            RData::CNAME(alias) if record.name == *name => Some(alias.0.clone()),
            _ => None,
        })
    }

    /// Returns the servers that answer for `name` with authority.
    async fn authorities(&self, name: &Name) -> Vec<SocketAddr> {
        let mut servers = self.nearest_servers(name).await;
        for _ in 0..MAX_REFERRALS {
            let answers = ask_all(&servers, name, RecordType::CNAME).await;
            let found: Vec<_> = answers.iter().filter(|(_, it)| it.metadata.authoritative).map(|(at, _)| *at).collect();
            let is_referral = |it: &Record| it.record_type() == RecordType::NS && it.name.zone_of(name);
            match answers.iter().find(|(_, it)| it.authorities.iter().any(is_referral)) {
                Some((_, referral)) if found.is_empty() => {
                    servers = self.addresses_of(&referral.authorities, &referral.additionals).await;
                }
                _ => return found,
            }
        }
        Vec::new()
    }

    /// Returns the servers of the nearest zone above `name`. The name itself is not looked up, because a resolver would
    /// remember that it does not exist.
    async fn nearest_servers(&self, name: &Name) -> Vec<SocketAddr> {
        for zone in wire::ancestors(name).into_iter().skip(1) {
            if let Some(answer) = self.resolve(&zone, RecordType::NS).await
                && answer.answers.iter().any(|it| it.record_type() == RecordType::NS && it.name == zone)
            {
                return self.addresses_of(&answer.answers, &answer.additionals).await;
            }
        }
        Vec::new()
    }

    /// Returns the addresses of the servers that the NS records among `records` name.
    async fn addresses_of(&self, records: &[Record], glue: &[Record]) -> Vec<SocketAddr> {
        let hosts = records.iter().filter_map(|it| if let RData::NS(host) = &it.data { Some(&host.0) } else { None });
        let (hosts, mut found) = (Vec::from_iter(hosts.take(MAX_SERVERS)), Vec::new());
        for host in hosts {
            for kind in [RecordType::A, RecordType::AAAA] {
                let known = glue.iter().find(|it| it.name == *host && it.record_type() == kind).and_then(address);
                found.extend(match known {
                    None => self.resolve(host, kind).await.and_then(|it| it.answers.iter().find_map(address)),
                    known => known,
                });
            }
        }
        found.into_iter().map(|address| SocketAddr::new(address, DNS_PORT)).collect()
    }

    /// Returns the first resolver's answer that is neither a refusal nor a referral.
    async fn resolve(&self, name: &Name, kind: RecordType) -> Option<Message> {
        for resolver in &self.addresses {
            if let Ok(answer) = wire::query(*resolver, name, kind, true).await
                && matches!(answer.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
                && (answer.metadata.authoritative || answer.metadata.recursion_available || !answer.answers.is_empty())
            {
                return Some(answer);
            }
        }
        None
    }

    /// Waits until the target has `value` everywhere. After the time `limit`, returns where it is missing.
    pub async fn wait_for(&self, target: &Target, value: &str, limit: Duration) -> Result<(), String> {
        let started = Instant::now();
        loop {
            match self.check(target, value).await {
                Err(_) if started.elapsed() < limit => sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    async fn check(&self, target: &Target, value: &str) -> Result<(), String> {
        let has_value = |answer: &Message| {
            answer
                .answers
                .iter()
                .any(|it| matches!(&it.data, RData::TXT(txt) if txt.txt_data.concat() == value.as_bytes()))
        };
        let mut answers = ask_all(&target.servers, &target.name, RecordType::TXT).await;
        answers.retain(|(_, answer)| answer.metadata.authoritative);
        if let Some((server, _)) = answers.iter().find(|(_, answer)| !has_value(answer)) {
            return Err(format!("the name server {}", server.ip()));
        }
        if !answers.is_empty() || self.resolve(&target.name, RecordType::TXT).await.as_ref().is_some_and(has_value) {
            return Ok(());
        }
        Err("the resolvers (no authoritative server answers)".into())
    }
}

/// Asks all servers at once, and returns the answers of those that give one.
async fn ask_all(servers: &[SocketAddr], name: &Name, kind: RecordType) -> Vec<(SocketAddr, Message)> {
    let answers = join_all(servers.iter().map(|server| wire::query(*server, name, kind, false))).await;
    servers.iter().zip(answers).filter_map(|(server, answer)| Some((*server, answer.ok()?))).collect()
}

fn address(record: &Record) -> Option<IpAddr> {
    match &record.data {
        RData::A(address) => Some(address.0.into()),
        RData::AAAA(address) => Some(address.0.into()),
        _ => None,
    }
}
