//! Finds this host's addresses, and starts the tasks that follow them.

use std::net::{Ipv4Addr, SocketAddrV4};

use tokio::sync::watch;

use skein_config::PortMapping;
use skein_host::address_book::{self, AddressBook, AddressSources};
use skein_host::port_mapping::PortMapper;
use skein_host::{address, dialable, host_info, ipv6, observed};
use skein_kubelet::action::DnsSpec;
use skein_mesh::{Directory, Mesh};
use skein_node::DiscoveredAddresses;
use skein_pki::node_certs::extra_names;
use skein_state::store::Snapshot;

use super::startup::{StartupContext, Watched};

impl StartupContext<'_> {
    /// Returns this host's addresses and the seed addresses of members. Outside addresses start as they last were, so
    /// that a restart changes no annotation.
    pub(super) fn find_addresses(&self) -> (Ipv4Addr, DiscoveredAddresses, Vec<SocketAddrV4>) {
        let stored =
            AddressBook::read(self.dir.path()).map(|book| (Some(*book.own.ip()), book.discovered, book.others));
        let (last, mut discovered, seen) = stored.unwrap_or_default();
        let seeds = self.seeds(&seen);
        let found = address::find(self.config.address, &seeds, last);
        let address = found.unwrap_or(dialable::NO_ADDRESS);
        discovered.ipv6 =
            ipv6::find(address, self.config.mesh_port, discovered.ipv6).filter(|_| self.config.publishes_ipv6());
        discovered.mapped.take_if(|_| self.config.port_mapping == PortMapping::Off);
        if found.is_none() && discovered.ipv6.is_none() {
            address::warn_no_address(self.config.api_port);
        }
        (address, discovered, seeds)
    }

    /// Returns the seed addresses: the one that admitted this node, where members were last seen, and the rest of its
    /// token's.
    fn seeds(&self, seen: &[SocketAddrV4]) -> Vec<SocketAddrV4> {
        let (joined, mut listed) = (&self.boot.identity.seeds, std::collections::BTreeSet::new());
        joined.iter().take(1).chain(seen).chain(joined).copied().filter(|seed| listed.insert(*seed)).collect()
    }

    /// Creates the watch channels, with the addresses that were found at startup.
    pub(super) fn watched(&self, address: Ipv4Addr, discovered: DiscoveredAddresses) -> Watched {
        let own = dialable::to_dial(address, self.config.mesh_port, self.config.address);
        let had_ipv4 = own.port() != 0
            || AddressBook::read(&self.config.data).is_some_and(|last| last.had_ipv4 || last.own.port() != 0);
        Watched {
            address: watch::Sender::new(address),
            directory: watch::Sender::default(),
            discovered: watch::Sender::new(discovered.clone()),
            address_book: watch::Sender::new(AddressBook {
                discovered,
                had_ipv4,
                ..AddressBook::of(own, &Directory::default())
            }),
        }
    }

    /// Returns a function that lists the extra names of the API certificate.
    pub(super) fn api_names(&self, watched: &Watched) -> impl Fn(&Snapshot) -> Vec<String> + Send + Sync + use<> {
        let (given, node) = (self.config.certificate_names(), self.config.node_name.clone());
        let (address, discovered) = (watched.address.subscribe(), watched.discovered.subscribe());
        move |view| {
            let ipv6 = discovered.borrow().ipv6.filter(|_| *address.borrow() == dialable::NO_ADDRESS);
            ipv6.map(|own| own.ip().to_string()).into_iter().chain(extra_names(&given, view, &node)).collect()
        }
    }

    /// Starts the tasks that follow this host's addresses and name servers, and store the address book.
    pub(super) fn follow_addresses(&self, watched: Watched, mesh: &Mesh, resolver: watch::Sender<DnsSpec>) {
        let Watched { address, discovered, directory, address_book } = watched;
        let known = address_book.subscribe();
        let dir = self.dir.path().to_owned();
        let (status, port_mapping) = watch::channel(String::new());
        let sources = AddressSources {
            host: address.subscribe(),
            discovered: discovered.subscribe(),
            port_mapping,
            directory: directory.subscribe(),
        };
        self.until_shutdown(observed::follow(mesh.surroundings(), discovered.clone()));
        if self.config.publishes_ipv6() && ipv6::is_supported() {
            self.until_shutdown(ipv6::follow(self.config.mesh_port, address.subscribe(), discovered.clone()));
        }
        if self.config.port_mapping != PortMapping::Off {
            let (protocol, key) = (self.config.port_mapping, self.boot.key.clone());
            let listen = SocketAddrV4::new(self.config.listen, self.config.mesh_port);
            let mapper = PortMapper { protocol, listen, key, surroundings: mesh.surroundings(), discovered, status };
            self.tasks.spawn(mapper.run(self.shutdown.clone()));
        }
        let own = (self.config.address, self.config.mesh_port, self.config.advertised.clone());
        self.tasks.spawn(address_book::maintain(dir, own, sources, address_book, self.shutdown.clone()));
        let (given, api) = (self.config.address, self.config.api_port);
        // Both poll at the same instant. As two tasks, they would wake a second thread.
        self.tasks.spawn(futures_util::future::join(
            address::follow(given, api, known, address, self.shutdown.clone()),
            host_info::follow_resolver(self.config.dns_address(), resolver, self.shutdown.clone()),
        ));
    }
}
