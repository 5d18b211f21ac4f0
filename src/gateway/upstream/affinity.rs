//! Cookie affinity and consistent hashing, by rendezvous hashing. Neither keeps state, so all nodes choose alike.

use std::cmp::Reverse;
use std::net::SocketAddrV4;

use skein_topology::listen::{Endpoint, Listen};

use super::backend::{BackendAddress, Upstream};
use super::options::Affinity;

/// Maximum number of keys drawn in search of one that hashes to a given endpoint.
const MAX_KEY_DRAWS: u64 = 512;

/// The content of an affinity cookie. Endpoint and backend are salted hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    key: u64,
    endpoint: u64,
    backend: u64,
}

impl Session {
    fn parse(value: &str) -> Option<Self> {
        let number = |at: usize| u64::from_str_radix(value.get(at..at + 16)?, 16).ok();
        Some(Self { key: number(0)?, endpoint: number(16)?, backend: number(32)? })
    }
}

impl Affinity {
    /// Finds the session for the backend `to` in a `Cookie` header. Browsers send one cookie of a name per path.
    pub fn session(&self, cookies: &str, to: &Upstream) -> Option<Session> {
        let backend = self.backend_hash(to)?;
        self.sessions(cookies).find(|session| session.backend == backend)
    }

    /// Derives a session for `to` from the key in another backend's cookie. Backends whose cookies have the same name
    /// and path overwrite each other's, and the shared key keeps the client at one endpoint of each.
    pub fn adopted(&self, cookies: &str, to: &Upstream, endpoints: &[Endpoint]) -> Option<Session> {
        let other = self.backend_hash(to).and(self.sessions(cookies).next())?;
        Some(Session { endpoint: self.endpoint_hash(owner(other.key, endpoints)?), ..other })
    }

    fn sessions(&self, cookies: &str) -> impl Iterator<Item = Session> {
        let pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
        pairs.filter(|(name, _)| *name == self.name).filter_map(|(_, value)| Session::parse(value))
    }

    /// Returns the endpoint of a session, or `None` if the one that last served it is not ready.
    pub fn endpoint(&self, session: Session, endpoints: &[Endpoint]) -> Option<SocketAddrV4> {
        let mut addresses = endpoints.iter().map(|endpoint| endpoint.address);
        let last = addresses.find(|address| self.endpoint_hash(*address) == session.endpoint)?;
        if self.persistent { Some(last) } else { owner(session.key, endpoints) }
    }

    /// Returns the session that the client needs after `served` has answered, or `None` if its cookie is still right.
    pub fn renewed(
        &self,
        old: Option<Session>,
        (to, endpoints): (&Upstream, &[Endpoint]),
        served: SocketAddrV4,
        random: u64,
    ) -> Option<Session> {
        let endpoint = self.endpoint_hash(served);
        let stays = self.persistent && old.is_some_and(|old| old.endpoint == endpoint);
        let fits = |key: &u64| stays || owner(*key, endpoints) == Some(served);
        let drawn = (0..MAX_KEY_DRAWS).map(|draw| mix(random.wrapping_add(draw)));
        let key = old.map(|old| old.key).into_iter().chain(drawn).find(fits).unwrap_or(random);
        let new = Session { key, endpoint, backend: self.backend_hash(to)? };
        (Some(new) != old).then_some(new)
    }

    /// Formats the `Set-Cookie` header for a session.
    pub fn cookie(&self, session: Session, now: jiff::Timestamp, user_agent: &str, is_https: bool) -> String {
        let Session { key, endpoint, backend } = session;
        let mut cookie = format!("{}={key:016x}{endpoint:016x}{backend:016x}", self.name);
        let end =
            self.expires.and_then(|seconds| jiff::Timestamp::from_second(now.as_second() + i64::from(seconds)).ok());
        cookie.extend(end.map(|end| end.strftime("; Expires=%a, %d %b %Y %H:%M:%S GMT").to_string()));
        cookie.push_str(&self.attributes);
        if self.secure_on_https && is_https {
            cookie.push_str("; Secure");
        }
        let is_rejected = |value: &str| self.conditional_same_site && value == "None" && rejects_none(user_agent);
        cookie
            .extend(self.same_site.iter().filter(|value| !is_rejected(value)).flat_map(|value| ["; SameSite=", value]));
        cookie
    }

    fn backend_hash(&self, to: &Upstream) -> Option<u64> {
        let name = match &to.destination {
            _ if self.except.as_ref().is_some_and(|canary| canary.destination == to.destination) => return None,
            BackendAddress::Service(Listen::Nowhere { service, port, .. }) => format!("{service}:{port}"),
            BackendAddress::Service(listen) => listen.to_string(),
            _ => return None,
        };
        Some(hash(&[self.salt.as_bytes(), name.as_bytes()]))
    }

    fn endpoint_hash(&self, address: SocketAddrV4) -> u64 {
        hash(&[self.salt.as_bytes(), &number(address).to_be_bytes()])
    }
}

/// Returns whether a browser mishandles `SameSite=None`: Chrome 40 to 69, iOS 12, and Safari on macOS 10.14.
fn rejects_none(user_agent: &str) -> bool {
    let has = |part: &str| user_agent.contains(part);
    ["Chrome/4", "Chrome/5", "Chrome/6", "CPU iPhone OS 12", "iPad; CPU OS 12"].into_iter().any(has)
        || has("Intel Mac OS X 10_14") && has("Safari") && !has("Chrome")
}

/// Returns the endpoints for `key` in order of preference: all of them, or one subset that starts at a random member.
pub fn rank(key: &str, subset: usize, endpoints: &[Endpoint], random: usize) -> Vec<SocketAddrV4> {
    let key = hash(&[key.as_bytes()]);
    let mut all: Vec<_> = endpoints.iter().map(|endpoint| endpoint.address).collect();
    if subset <= 1 || all.is_empty() {
        all.sort_by_cached_key(|address| Reverse(score(key, number(*address))));
        return all;
    }
    // The last subset is filled up with the first endpoints.
    let size = subset.min(all.len());
    let chosen = (0..all.len().div_ceil(size)).max_by_key(|index| score(key, *index as u64)).unwrap_or(0);
    (0..size).map(|at| all[(chosen * size + (at + random % size) % size) % all.len()]).collect()
}

fn owner(key: u64, endpoints: &[Endpoint]) -> Option<SocketAddrV4> {
    endpoints.iter().map(|endpoint| endpoint.address).max_by_key(|address| score(key, number(*address)))
}

fn score(key: u64, candidate: u64) -> u64 {
    mix(key ^ mix(candidate))
}

fn number(address: SocketAddrV4) -> u64 {
    u64::from(address.ip().to_bits()) << 16 | u64::from(address.port())
}

/// Scrambles a number with the output function of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

fn hash(parts: &[&[u8]]) -> u64 {
    let (mut hasher, mut bytes) = (blake3::Hasher::new(), [0; 8]);
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize_xof().fill(&mut bytes);
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use skein_base::transport::Protocol;

    use super::*;

    fn endpoints(count: u8) -> Vec<Endpoint> {
        let endpoint = |last| Endpoint { address: SocketAddrV4::new([10, 240, 0, last].into(), 80), node: None };
        (1..=count).map(endpoint).collect()
    }

    fn service(last: u8) -> Upstream {
        let address = SocketAddrV4::new([10, 96, 0, last].into(), 80);
        let destination = BackendAddress::Service(Listen::Virtual { protocol: Protocol::Tcp, address });
        Upstream { destination, h2: false, tls: None }
    }

    fn affinity(persistent: bool) -> Affinity {
        Affinity { name: "route".into(), salt: "salt".into(), persistent, ..Affinity::default() }
    }

    #[test]
    fn only_balanced_sessions_move_to_new_endpoints() {
        let (three, four, to) = (endpoints(3), endpoints(4), service(1));
        for (persistent, expected) in [(true, 0..1), (false, 40..110)] {
            let (affinity, mut moved) = (affinity(persistent), 0);
            for client in 0..300 {
                let served = three[client % 3].address;
                let session = affinity.renewed(None, (&to, &three), served, mix(client as u64)).unwrap();
                assert_eq!(affinity.endpoint(session, &three), Some(served));
                assert_eq!(affinity.renewed(Some(session), (&to, &three), served, 7), None);
                let now = affinity.endpoint(session, &four).unwrap();
                assert!(now == served || now == four[3].address);
                moved += usize::from(now != served);
            }
            assert!(expected.contains(&moved), "{moved}");
        }
    }

    #[test]
    fn session_of_a_gone_endpoint_is_replaced() {
        let (all, to) = (endpoints(3), service(1));
        for affinity in [affinity(true), affinity(false)] {
            let old = affinity.renewed(None, (&to, &all), all[0].address, 1).unwrap();
            assert_eq!(affinity.endpoint(old, &all[1..]), None);
            let new = affinity.renewed(Some(old), (&to, &all[1..]), all[2].address, 2).unwrap();
            assert_eq!(affinity.endpoint(new, &all[1..]), Some(all[2].address));
        }
    }

    #[test]
    fn cookie_counts_only_for_its_backend_and_salt() {
        let (all, affinity) = (endpoints(2), Affinity { expires: Some(60), ..affinity(true) });
        let session = affinity.renewed(None, (&service(1), &all), all[0].address, 1).unwrap();
        let cookie = affinity.cookie(session, jiff::Timestamp::UNIX_EPOCH, "", false);
        let (pair, attributes) = cookie.split_once("; ").unwrap();
        assert_eq!(attributes, "Expires=Thu, 01 Jan 1970 00:01:00 GMT");
        let sent = format!("a=b; route={}; route=; {pair}", "aé".repeat(20));
        assert_eq!(affinity.session(&sent, &service(1)), Some(session));
        assert_eq!(affinity.session(&sent, &service(2)), None);
        assert_eq!(Affinity { salt: "other".into(), ..affinity }.session(&sent, &service(1)), None);
    }

    #[test]
    fn keys_spread_and_keep_their_endpoint_when_another_leaves() {
        let (all, mut used) = (endpoints(5), BTreeSet::new());
        for key in (0..100).map(|key| key.to_string()) {
            let (before, after) = (rank(&key, 1, &all, 0), rank(&key, 1, &all[1..], 9));
            assert_eq!(after[0], before[usize::from(before[0] == all[0].address)]);
            used.insert(before[0]);
        }
        assert_eq!(used.len(), 5);
    }

    #[test]
    fn key_stays_within_one_subset() {
        for (count, size, expected) in [(7, 3, 3), (2, 3, 2), (0, 3, 0)] {
            let firsts = (0..20).filter_map(|random| rank("key", size, &endpoints(count), random).first().copied());
            assert_eq!(firsts.collect::<BTreeSet<_>>().len(), expected);
        }
    }
}
