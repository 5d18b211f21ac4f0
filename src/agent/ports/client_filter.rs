//! Chooses the clients of the API's ports and of the web UI by their address.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use tokio::sync::watch;

use skein_api::ClientFilter;
use skein_config::ApiClients;
use skein_insight::doctor::facts::is_private;
use skein_mesh::Directory;

/// Returns the filter that admits `clients`.
pub fn of(clients: ApiClients, pods: Ipv4Net, members: watch::Receiver<Arc<Directory>>) -> ClientFilter {
    match clients {
        ApiClients::Any => Arc::new(|_| true),
        ApiClients::Private => Arc::new(move |client| {
            let (Ok(own), Ok(from)) = (client.local_addr(), client.peer_addr()) else { return false };
            own.ip() == from.ip() || is_nearby(from.ip(), pods, &members.borrow())
        }),
    }
}

fn is_nearby(client: IpAddr, pods: Ipv4Net, members: &Directory) -> bool {
    is_private(client)
        || matches!(client, IpAddr::V4(client) if pods.contains(&client))
        || members.values().flat_map(|member| &member.addresses).any(|address| *address.ip() == client)
}

#[cfg(test)]
mod tests {
    use skein_base::ids::NodeId;
    use skein_mesh::Peer;

    use super::*;

    #[test]
    fn a_public_address_is_served_only_if_it_is_a_pod_or_a_member() {
        let member =
            Peer { name: "n2".into(), addresses: vec!["203.0.113.2:7443".parse().unwrap()], ..Peer::default() };
        let (members, pods) = (Directory::from([(NodeId([2; 32]), member)]), "198.18.0.0/15".parse().unwrap());
        for (client, is_served) in [
            ("192.168.1.9", true),
            ("100.70.0.1", true),
            ("198.18.0.5", true),
            ("203.0.113.2", true),
            ("203.0.113.3", false),
            ("fd00::1", true),
            ("2001:db8::1", false),
        ] {
            assert_eq!(is_nearby(client.parse().unwrap(), pods, &members), is_served, "{client}");
        }
    }
}
