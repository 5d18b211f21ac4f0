//! Address allocation for load balancers: from the LAN pool or, without a pool, the nodes' own addresses.
//!
//! Object statuses are the only state. An object keeps the address in its status. If two objects have the same address
//! after a partition, the older one keeps it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::listen::Listen;
use super::members::{LAN_ADDRESSES, Member};

/// Condition reason of a load balancer whose ports are opened on all nodes.
pub const ON_NODES: &str = "NodeAddresses";

/// Maximum number of addresses in one range. Each address in use costs three broadcasts per second.
const MAX_RANGE_SIZE: u32 = 1_024;

/// A set of inclusive IPv4 address ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool(BTreeSet<(Ipv4Addr, Ipv4Addr)>);

impl FromStr for Pool {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            let net = text.parse().ok().and_then(|net: Ipv4Net| net.hosts().next().zip(net.hosts().next_back()));
            let ends = net.or_else(|| first.trim().parse().ok().zip(last.trim().parse().ok()));
            let (first, last) = ends.ok_or("expected a range such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28")?;
            match last.to_bits().checked_sub(first.to_bits()) {
                None => Err("the range ends before it starts"),
                Some(MAX_RANGE_SIZE..) => Err("a range may have at most 1024 addresses"),
                _ if first.is_loopback() || first.is_unspecified() || last.is_multicast() => {
                    Err("loopback, unspecified and multicast addresses are not allowed")
                }
                _ => Ok((first, last)),
            }
        };
        text.split(',').map(str::trim).map(range).collect::<Result<_, _>>().map(Self)
    }
}

impl Pool {
    /// Returns the union of all nodes' `--lan-addresses` ranges.
    pub(super) fn of(members: &[Member]) -> Self {
        let given = members.iter().filter_map(|member| member.annotation(LAN_ADDRESSES)?.parse::<Self>().ok());
        Self(given.flat_map(|pool| pool.0).collect())
    }

    /// Returns whether `address` is in the pool.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    /// Iterates over all addresses in the pool.
    pub fn iter(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.0.iter().flat_map(|(first, last)| *first..=*last)
    }
}

/// A request for a load balancer address.
#[derive(Debug, Default)]
pub(super) struct AddressRequest {
    pub owner: String,
    /// The requested ports, expressed as node ports.
    pub ports: Vec<Listen>,
    /// The specific address requested, if any.
    pub requested: Option<String>,
    /// Whether the request stays on the nodes' own addresses although there is a pool.
    pub stays_on_nodes: bool,
    /// The allocation currently in the object's status.
    pub current: Option<Allocation>,
    /// Sharing key. Requests with the same key share an address if their ports differ.
    pub sharing: Option<String>,
    /// The pods that must run on the announcing node. Requests that need different pods cannot share an address.
    pub needs_pods: Option<String>,
    /// Whether this is for the gateway, which routes by host name and yields to Services on the nodes' addresses.
    pub is_web: bool,
}

impl AddressRequest {
    /// Returns whether the address of `member` satisfies the request.
    pub fn accepts(&self, member: &Member) -> bool {
        self.requested.as_ref().is_none_or(|requested| requested.parse() == Ok(member.address))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Allocation {
    Nodes,
    Lan(Ipv4Addr),
}

/// Returns an allocation or an error message for each request. `requests` must be sorted oldest first.
pub(super) fn allocate(requests: &[AddressRequest], members: &[Member]) -> Vec<Result<Allocation, String>> {
    let mut allocator = Allocator { pool: Pool::of(members), members, assigned: BTreeMap::new() };
    let mut results = vec![Ok(Allocation::Nodes); requests.len()];
    let mut rest = Vec::new();
    for (request, result) in requests.iter().zip(&mut results) {
        match allocator.reusable(request) {
            Some(existing) => *result = Ok(allocator.assign(request, existing)),
            None => rest.push((request, result)),
        }
    }
    // Serve requests for a specific address first.
    rest.sort_by_key(|(request, _)| request.requested.is_none());
    for (request, result) in rest {
        *result = allocator.find(request).map(|found| allocator.assign(request, found));
    }
    results
}

struct Allocator<'a> {
    pool: Pool,
    members: &'a [Member],
    assigned: BTreeMap<Allocation, Vec<&'a AddressRequest>>,
}

impl<'a> Allocator<'a> {
    fn assign(&mut self, request: &'a AddressRequest, allocation: Allocation) -> Allocation {
        self.assigned.entry(allocation).or_default().push(request);
        allocation
    }

    fn reusable(&self, request: &AddressRequest) -> Option<Allocation> {
        let is_right = match request.current? {
            Allocation::Nodes => self.is_for_nodes(request) && request.requested.is_none(),
            Allocation::Lan(_) if request.stays_on_nodes && request.requested.is_none() => false,
            Allocation::Lan(has) => {
                self.is_usable(has) && request.requested.as_ref().is_none_or(|requested| requested.parse() == Ok(has))
            }
        };
        self.fits(request, request.current?).ok().filter(|_| is_right)
    }

    fn find(&self, request: &AddressRequest) -> Result<Allocation, String> {
        if let Some(requested) = &request.requested {
            return match requested.parse() {
                Ok(address) if self.is_usable(address) => self.fits(request, Allocation::Lan(address)),
                Ok(address) if self.is_node(address) => self.fits(request, Allocation::Nodes),
                _ if requested.contains(',') => Err(format!("only one of the addresses {requested:?} can be assigned")),
                _ => Err(format!("the address {requested:?} is neither a node address nor within --lan-addresses")),
            };
        }
        if self.is_for_nodes(request) {
            return self.fits(request, Allocation::Nodes);
        }
        let shared = self
            .assigned
            .iter()
            .filter(|(_, all)| request.sharing.is_some() && all.iter().any(|o| o.sharing == request.sharing));
        let free = self
            .pool
            .iter()
            .filter(|a| self.is_usable(*a))
            .map(Allocation::Lan)
            .filter(|a| !self.assigned.contains_key(a));
        let found = shared
            .map(|(allocation, _)| *allocation)
            .chain(free)
            .find_map(|allocation| self.fits(request, allocation).ok());
        found.ok_or_else(|| "all addresses in --lan-addresses are taken".to_owned())
    }

    fn is_for_nodes(&self, request: &AddressRequest) -> bool {
        self.pool.0.is_empty() || request.stays_on_nodes
    }

    fn is_node(&self, address: Ipv4Addr) -> bool {
        self.members.iter().any(|member| member.address == address)
    }

    fn is_usable(&self, address: Ipv4Addr) -> bool {
        self.pool.contains(address) && !self.is_node(address)
    }

    fn fits(&self, request: &AddressRequest, allocation: Allocation) -> Result<Allocation, String> {
        for other in self.assigned.get(&allocation).into_iter().flatten() {
            let at = match allocation {
                Allocation::Nodes if request.is_web || other.is_web => continue,
                Allocation::Nodes => "the nodes' addresses".to_owned(),
                Allocation::Lan(address) => address.to_string(),
            };
            if let Some(port) = request.ports.iter().find(|port| other.ports.contains(port)) {
                return Err(format!("{port} of {at} is taken by {}", other.owner));
            }
            if allocation != Allocation::Nodes && request.needs_pods != other.needs_pods {
                return Err(format!(
                    "{at} is taken by {}: with externalTrafficPolicy Local, only Services that select the same \
                     pods can share an address",
                    other.owner
                ));
            }
        }
        Ok(allocation)
    }
}
