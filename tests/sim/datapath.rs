//! A simulated data path per host. It outlives its agent and runs the real logic for standby endpoints, fencing and LAN
//! address election. Sockets and the firewall are modelled.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use skein_base::time::Mono;
use skein_base::transport::Protocol;
use skein_routing::fence::{self, Fence};
use skein_routing::lan::{AddressElection, LanAction, LanEvent};
use skein_routing::machine::Machine;
use skein_routing::standby::Standby;
use skein_routing::writers::{self, Writers};
use skein_routing::{self as routing, Routes};
use skein_state::reader::Reader;
use skein_topology::listen::Listen;

use crate::world::World;

/// The only LAN address, with its Service's port.
pub const LAN: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 240), 80);

/// Bugs injected to show that the invariants catch them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A data path learns of promotions only from its own agent.
    FenceQueriesSkipped,
    /// A pod whose agent is unreachable gets no traffic from other nodes.
    StandbyUnused,
    /// No node relays the holder's claim.
    ClaimNotRelayed,
}

struct DataPath {
    routes: Routes,
    standby: Standby,
    fence: Fence,
    election: Option<AddressElection>,
    /// The last time that its agent updated it.
    last_update: Duration,
}

/// The data paths of all hosts, and a client on the LAN that reaches them all.
pub struct DataPaths {
    paths: Vec<DataPath>,
    bug: Option<Bug>,
    /// The host in the client's ARP cache.
    pub holder: Option<usize>,
}

impl DataPaths {
    pub fn new(world: &World, bug: Option<Bug>) -> Self {
        let path = |name: &str| DataPath {
            routes: Routes::default(),
            standby: Standby::new(routing::Config::of(name)),
            fence: Fence::default(),
            election: None,
            last_update: world.now,
        };
        Self { paths: world.hosts.iter().map(|host| path(host.name())).collect(), bug, holder: None }
    }

    /// Lets the agents update their data paths, and the data paths exchange messages.
    pub fn step(&mut self, world: &World) {
        let hosts = 0..self.paths.len();
        hosts.clone().filter(|host| has_agent(world, *host)).for_each(|host| self.update_routes(world, host));
        for host in hosts.clone().filter(|_| self.bug != Some(Bug::FenceQueriesSkipped)) {
            let path = &self.paths[host];
            let query = path.fence.query(Mono(world.now), &path.routes, self.agent_away(world, host));
            // A member can only be dialled while its agent is up, since the agent owns the port.
            for member in hosts.clone().filter(|member| linked(world, host, *member) && has_agent(world, *member)) {
                let answer = fence::answer(&self.paths[member].routes, true, &query);
                self.paths[host].fence.on_answer(&answer);
            }
        }
        hosts.for_each(|host| self.elect(world, host));
    }

    /// Returns the host and address of the pod that serves a request arriving at `host` on the LAN address or a
    /// NodePort.
    pub fn route(&self, world: &World, host: usize) -> Option<(usize, Ipv4Addr)> {
        let backends = self.paths[host].routes.backends(Listen::Outer { protocol: Protocol::Tcp, address: LAN })?;
        backends.endpoints.iter().find_map(|endpoint| {
            let to = world.hosts.iter().position(|other| Some(other.name()) == endpoint.node.as_deref())?;
            (to == host || linked(world, host, to)).then_some((to, *endpoint.address.ip()))
        })
    }

    /// Returns whether a host's firewall lets packets through to a pod, on new and open connections alike.
    pub fn admits(&self, host: usize, pod: Ipv4Addr) -> bool {
        !self.paths[host].fence.addresses().contains(&pod)
    }

    fn agent_away(&self, world: &World, host: usize) -> Option<Duration> {
        (!has_agent(world, host)).then(|| world.now - self.paths[host].last_update)
    }

    fn update_routes(&mut self, world: &World, index: usize) {
        let (host, path) = (&world.hosts[index], &mut self.paths[index]);
        let compute = |reader: &Reader| {
            (Machine::of(reader, host.name()), Writers::of(reader, host.name()), writers::generations(reader))
        };
        let ((mut machine, writers, generations), _) = Reader::track(&host.view, compute);
        machine.pool = LAN.ip().to_string().parse().expect("valid address range");
        let (machine, writers, generations) = (Arc::new(machine), Arc::new(writers), Arc::new(generations));
        let mut routes = Routes { machine, writers, generations, ..Routes::clone(&host.routes) };
        let others = (0..world.hosts.len()).filter(|other| linked(world, index, *other));
        let connected: BTreeSet<String> = others
            .filter(|_| self.bug != Some(Bug::StandbyUnused))
            .map(|other| world.hosts[other].name().into())
            .collect();
        path.standby.apply(&mut routes, &host.view, &connected);
        path.fence.on_routes(Mono(world.now), &routes);
        (path.routes, path.last_update) = (routes, world.now);
    }

    fn elect(&mut self, world: &World, host: usize) {
        let (now, away) = (Mono(world.now), self.agent_away(world, host));
        let path = &mut self.paths[host];
        let Some(fitness) = path.routes.lan_fitness(path.fence.freshness(away)).remove(LAN.ip()) else {
            path.election = None;
            return;
        };
        let action =
            path.election.get_or_insert_with(|| AddressElection::new(now, 100 * host as u32)).tick(now, fitness);
        let event = match action {
            None => return,
            Some(LanAction::Probe) => LanEvent::Probe,
            Some(LanAction::Heartbeat(claim)) => LanEvent::Holder(claim),
            Some(LanAction::Announce(claim)) => {
                self.holder = Some(host);
                LanEvent::Holder(claim)
            }
        };
        (0..self.paths.len()).for_each(|to| self.send(world, host, to, event));
    }

    fn send(&mut self, world: &World, from: usize, to: usize, event: LanEvent) {
        let Some(election) = self.paths[to].election.as_mut().filter(|_| linked(world, from, to)) else { return };
        if let (LanEvent::Probe, Some(claim)) = (event, election.holds()) {
            return self.send(world, to, from, LanEvent::Holder(claim));
        }
        let relays = election.receive(Mono(world.now), [from as u8; 6], event);
        if self.bug != Some(Bug::ClaimNotRelayed) {
            for (mac, claim) in relays {
                self.send(world, to, mac[0].into(), LanEvent::Relayed(claim));
            }
        }
    }
}

/// Returns whether a host's agent is running and not stalled.
pub fn has_agent(world: &World, host: usize) -> bool {
    world.hosts[host].node.is_some() && world.hosts[host].stalled.is_none()
}

/// Returns whether two different hosts reach each other.
pub fn linked(world: &World, one: usize, other: usize) -> bool {
    one != other && world.network.is_open(one, other)
}
