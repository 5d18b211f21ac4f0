//! Pod IP allocation from the node's pod CIDR. Released addresses are reused as late as possible.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use skein_base::ids::Uid;

/// Allocator for the addresses of the node's pod CIDR.
#[derive(Debug)]
pub(super) struct Addresses {
    range: Ipv4Net,
    allocated: BTreeMap<Ipv4Addr, Uid>,
    last: u32,
}

impl Addresses {
    /// Creates an allocator with all addresses free.
    pub fn new(range: Ipv4Net) -> Self {
        let range = range.trunc();
        Self { range, allocated: BTreeMap::new(), last: u32::from(range.network()) + 1 }
    }

    /// Allocates an address for `pod`; `None` if the range is exhausted. The search starts after the last allocated
    /// address, which delays reuse: peers may still have a freed address in their caches.
    pub fn allocate(&mut self, pod: Uid) -> Option<Ipv4Addr> {
        let (first, end) = self.bounds();
        let from = if (first..end).contains(&(self.last + 1)) { self.last + 1 } else { first };
        let free =
            (from..end).chain(first..from.min(end)).map(Ipv4Addr::from).find(|a| !self.allocated.contains_key(a))?;
        self.reserve(free, pod);
        Some(free)
    }

    /// Returns the half-open range of allocatable addresses. It excludes the network address, the gateway (the first
    /// host) and the broadcast address.
    fn bounds(&self) -> (u32, u32) {
        (u32::from(self.range.network()) + 2, u32::from(self.range.broadcast()))
    }

    /// Returns an error message if the range is exhausted.
    pub fn shortage(&self) -> Option<String> {
        let (first, end) = self.bounds();
        let held = self.allocated.keys().filter(|address| (first..end).contains(&u32::from(**address))).count();
        let full = held >= usize::try_from(end.saturating_sub(first)).unwrap_or(usize::MAX);
        full.then(|| format!("no free address in {}: {held} pods have one", self.range))
    }

    /// Returns whether `address` can be allocated.
    pub fn is_free(&self, address: Ipv4Addr) -> bool {
        let (first, end) = self.bounds();
        (first..end).contains(&u32::from(address)) && !self.allocated.contains_key(&address)
    }

    /// Marks `address` as used by `pod`, also if an earlier agent allocated it.
    pub fn reserve(&mut self, address: Ipv4Addr, pod: Uid) {
        self.allocated.insert(address, pod);
        if self.range.contains(&address) {
            self.last = address.into();
        }
    }

    /// Releases the address of `pod`.
    pub fn release(&mut self, pod: Uid) {
        self.allocated.retain(|_, holder| *holder != pod);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(n: u8) -> Uid {
        Uid([n; 16])
    }

    fn range(text: &str) -> Addresses {
        Addresses::new(text.parse().unwrap())
    }

    #[test]
    fn allocates_each_address_once_and_skips_reserved_ones() {
        let mut addresses = range("10.0.0.0/29");
        let allocated: Vec<String> = (0..6).filter_map(|n| addresses.allocate(pod(n))).map(|a| a.to_string()).collect();
        assert_eq!(allocated, ["10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "10.0.0.6"]);
    }

    #[test]
    fn freed_address_is_reused_last() {
        let mut addresses = range("10.0.0.0/29");
        let first = addresses.allocate(pod(1)).unwrap();
        addresses.release(pod(1));
        for n in 2..6 {
            assert_ne!(addresses.allocate(pod(n)), Some(first));
        }
        assert_eq!(addresses.allocate(pod(6)), Some(first));
    }

    #[test]
    fn adopted_address_is_not_reallocated() {
        let mut addresses = range("10.0.0.0/24");
        addresses.reserve("10.0.0.3".parse().unwrap(), pod(9));
        for n in 0..252 {
            let allocated = addresses.allocate(pod(n));
            assert_ne!(allocated, Some("10.0.0.3".parse().unwrap()));
            assert_eq!(allocated.is_some(), n < 252, "252 are left");
        }
        assert_eq!(addresses.allocate(pod(253)), None);
        assert_eq!(addresses.shortage().as_deref(), Some("no free address in 10.0.0.0/24: 253 pods have one"));
        addresses.release(pod(9));
        assert_eq!(addresses.shortage(), None);
    }

    #[test]
    fn range_without_host_addresses_allocates_nothing() {
        assert_eq!(range("10.0.0.0/31").allocate(pod(1)), None);
        assert_eq!(range("10.0.0.0/30").allocate(pod(1)), Some("10.0.0.2".parse().unwrap()));
    }
}
