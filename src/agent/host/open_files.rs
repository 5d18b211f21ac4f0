//! Open files: as many as the system lets this process have, and shared out, so that whatever others connect to leaves
//! some for the log, for Docker and for the members.

use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};

use skein_net::proxy;

/// Below this the agent says that it has few.
const ENOUGH: u64 = 4_096;

/// Raises the limit as far as it goes without being asked for more. Programs that the agent starts inherit it; those are
/// over in a moment and keep no tables of files, but for the warden ([`as_before`]).
pub fn raise() {
    let found = getrlimit(Resource::RLIMIT_NOFILE);
    let raised = found.and_then(|(_, most)| setrlimit(Resource::RLIMIT_NOFILE, most, most));
    if let Err(error) = raised {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
    let limit = limit();
    if limit < ENOUGH {
        tracing::warn!(
            limit,
            "few files may be open at once, so few connections too: raise `ulimit -Hn` or LimitNOFILE="
        );
    }
}

/// Gives a process that outlives the agent the limit that programs expect.
pub fn as_before() {
    const USUAL: rlim_t = 1_024;
    if let Ok((_, most)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // It needs a few files only: nothing to do about it.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, USUAL.min(most), most);
    }
}

fn limit() -> u64 {
    #[allow(clippy::useless_conversion, reason = "it has 32 bits on some machines")]
    getrlimit(Resource::RLIMIT_NOFILE).map_or(ENOUGH, |(limit, _)| limit.into())
}

/// How many files each may have that serves others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Connections to the API.
    pub api: usize,
    /// Connections to Services, two files each.
    pub connections: usize,
    /// Flows of UDP.
    pub flows: usize,
    /// Connections from other nodes to pods of this one.
    pub exits: usize,
}

impl Shares {
    /// Shares out what this process may open.
    pub fn now() -> Self {
        Self::of(limit())
    }

    /// Three sixteenths are left in either process. A connection takes two files of the data path, and one of the agent at most.
    fn of(limit: u64) -> Self {
        let part = |of: u64| usize::try_from(limit / of).unwrap_or(usize::MAX);
        let most = proxy::Config::default();
        Self {
            api: part(8),
            connections: part(4).min(most.connections),
            flows: part(16).min(most.flows),
            exits: part(4).min(most.exits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_are_left_for_the_agent() {
        for limit in [256, 1_024, 20_000, 65_536, u64::MAX] {
            let Shares { api, connections, flows, exits } = Shares::of(limit);
            let shared = u64::try_from(api.min(1 << 20).max(connections) + connections + flows + exits).unwrap();
            assert!(shared <= limit / 16 * 13, "{shared} of {limit}");
            assert!(api >= 32 && connections >= 64 && flows >= 16 && exits >= 32);
        }
        let most = proxy::Config::default();
        assert_eq!(Shares::of(65_536).connections, most.connections, "an ordinary machine has enough for all");
    }
}
