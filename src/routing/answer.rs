//! Cluster DNS resolution: answers cluster names from the routes and marks all other names for forwarding.
//!
//! Follows *Kubernetes DNS-Based Service Discovery* 1.1.0, and CoreDNS where the specification is silent.

use std::net::Ipv4Addr;

use super::routes::{Name, Routes};

/// Time to live of answers, in seconds.
pub const TTL: u32 = 5;
/// Version of the specification, as served in the `dns-version` TXT record.
const SCHEMA_VERSION: &str = "1.1.0";
/// Maximum number of CNAMEs followed within the cluster before a loop is assumed.
const MAX_CNAME_DEPTH: usize = 8;

/// A DNS question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The queried name. Case and a trailing dot are ignored.
    pub name: String,
    /// The queried record type.
    pub kind: Kind,
}

/// The DNS record types that the resolver distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An IPv4 address.
    A,
    /// An IPv6 address. No cluster name has one.
    Aaaa,
    /// An alias.
    Cname,
    /// A reverse lookup.
    Ptr,
    /// The zone's start of authority.
    Soa,
    /// A named port.
    Srv,
    /// A text record.
    Txt,
    /// Any other type. No cluster name has such records.
    Other,
}

/// A DNS resource record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The owner name, in lower case and without the trailing dot.
    pub name: String,
    /// The record data.
    pub data: Data,
}

/// The data of a [`Record`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    /// An IPv4 address.
    A(Ipv4Addr),
    /// The canonical name.
    Cname(String),
    /// The name that an address maps to.
    Ptr(String),
    /// The zone's start of authority. The server fills in the fields.
    Soa,
    /// Target and port. All targets have equal priority and weight.
    Srv(String, u16),
    /// A single text string.
    Txt(&'static str),
}

/// The result of resolving a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The name has matching records.
    Found {
        /// The answer section.
        records: Vec<Record>,
        /// The additional section, which saves the client a follow-up query.
        additional: Vec<Record>,
    },
    /// A CNAME chain that leaves the cluster. The server appends the upstream answer for `target`.
    External {
        /// The CNAME records that lead to `target`.
        records: Vec<Record>,
        /// A name outside the cluster.
        target: String,
    },
    /// The name exists but has no record of this type (NOERROR without answers).
    Empty,
    /// The name does not exist (NXDOMAIN).
    Unknown,
    /// The name is outside the cluster and must be forwarded upstream.
    Forward,
    /// The name is outside the cluster, and the client must ask another server (REFUSED).
    Refused,
}

/// Answers a question within the cluster domain `domain`, or a reverse lookup of a cluster address.
pub fn answer(routes: &Routes, domain: &str, question: &Question) -> Answer {
    let name = question.name.trim_end_matches('.').to_ascii_lowercase();
    if name.ends_with(".in-addr.arpa") {
        return pointer(routes, &name, question.kind);
    }
    let Some(within) = labels_within(&name, domain) else { return Answer::Forward };
    match within {
        "" if question.kind == Kind::Soa => found(vec![Record { name, data: Data::Soa }]),
        "" | "svc" | "pod" => Answer::Empty,
        "dns-version" if question.kind == Kind::Txt => found(vec![Record { name, data: Data::Txt(SCHEMA_VERSION) }]),
        "dns-version" => Answer::Empty,
        _ => match within.strip_suffix(".pod") {
            Some(pod) => pod_address(routes, domain, pod, &name, question.kind),
            None => service(routes, domain, name, question.kind),
        },
    }
}

/// Returns the part of `name` before `domain`: empty for the domain itself, `None` if `name` is outside the domain.
fn labels_within<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    match name.strip_suffix(domain)? {
        "" => Some(""),
        rest => rest.strip_suffix('.'),
    }
}

fn found(records: Vec<Record>) -> Answer {
    if records.is_empty() { Answer::Empty } else { Answer::Found { records, additional: Vec::new() } }
}

/// Answers a reverse lookup. Unknown addresses are forwarded, since upstream may have a name for them.
fn pointer(routes: &Routes, name: &str, kind: Kind) -> Answer {
    match routes.names.get(name).map(|n| &**n) {
        Some(Name::Pointer(target)) if kind == Kind::Ptr => {
            found(vec![Record { name: name.to_owned(), data: Data::Ptr(target.clone()) }])
        }
        Some(_) => Answer::Empty,
        None => Answer::Forward,
    }
}

/// Resolves a name like `10-240-0-5.shop.pod`. The name encodes the address, so only the namespace must exist.
fn pod_address(routes: &Routes, domain: &str, within: &str, name: &str, kind: Kind) -> Answer {
    let (host, namespace) = match within.rsplit_once('.') {
        Some((host, namespace)) => (Some(host), namespace),
        None => (None, within),
    };
    if !routes.names.contains_key(&format!("{namespace}.svc.{domain}")) {
        return Answer::Unknown;
    }
    let Some(host) = host else { return Answer::Empty };
    match host.replace('-', ".").parse() {
        Ok(address) if !host.contains('.') && kind == Kind::A => {
            found(vec![Record { name: name.to_owned(), data: Data::A(address) }])
        }
        Ok(Ipv4Addr { .. }) if !host.contains('.') => Answer::Empty,
        _ => Answer::Unknown,
    }
}

/// Resolves a Service name or one of its subdomains, following CNAMEs within the cluster.
fn service(routes: &Routes, domain: &str, mut name: String, kind: Kind) -> Answer {
    let mut records = Vec::new();
    for _ in 0..MAX_CNAME_DEPTH {
        let Some(name_data) = routes.names.get(&name) else {
            // A dangling CNAME is still an answer.
            return if records.is_empty() { Answer::Unknown } else { found(records) };
        };
        let Name::Alias(target) = &**name_data else {
            let mut answer = records_of(routes, &name, name_data, kind);
            if let Answer::Found { records: own, .. } = &mut answer {
                records.append(own);
                *own = records;
                return answer;
            }
            return found(records);
        };
        records.push(Record { name, data: Data::Cname(target.clone()) });
        if kind == Kind::Cname {
            return found(records);
        }
        if labels_within(target, domain).is_none() {
            return Answer::External { records, target: target.clone() };
        }
        name = target.clone();
    }
    found(records)
}

fn records_of(routes: &Routes, name: &str, name_data: &Name, kind: Kind) -> Answer {
    let record = |data| Record { name: name.to_owned(), data };
    match (name_data, kind) {
        (Name::Addresses(addresses), Kind::A) => found(addresses.iter().map(|a| record(Data::A(*a))).collect()),
        (Name::Service(targets), Kind::Srv) if !targets.is_empty() => Answer::Found {
            records: targets.iter().map(|(target, port)| record(Data::Srv(target.clone(), *port))).collect(),
            additional: targets.iter().flat_map(|(target, _)| addresses_of(routes, target)).collect(),
        },
        _ => Answer::Empty,
    }
}

fn addresses_of(routes: &Routes, name: &str) -> Vec<Record> {
    match routes.names.get(name).map(|n| &**n) {
        Some(Name::Addresses(addresses)) => {
            addresses.iter().map(|a| Record { name: name.to_owned(), data: Data::A(*a) }).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
#[path = "answer_tests.rs"]
mod tests;
