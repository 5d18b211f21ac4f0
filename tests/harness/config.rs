//! Node configurations for tests.

use std::net::Ipv4Addr;

use ed25519_dalek::SigningKey;

use skein_auth::trust::{ClusterSettings, Issuer, Member};
use skein_base::ids::{ClusterId, NodeId, Term};
use skein_base::time::Wall;
use skein_consensus::election::{Ballot, Register, Stamp, Voters};
use skein_kubelet as kubelet;
use skein_kubelet::action::DnsSpec;
use skein_node as node;
use skein_routing as routing;
use skein_state::store;

/// Builds the configuration of `n1`, the cluster's first node, for its start number `incarnation`.
pub fn config(incarnation: u64, seed: [u8; 32]) -> node::Config {
    let key = SigningKey::from_bytes(&[1; 32]);
    let id = NodeId(key.verifying_key().to_bytes());
    let member = Member {
        cluster: ClusterId::created_by(id),
        id,
        name: "n1".into(),
        tag: 1,
        pod_range: "10.240.0.0/24".parse().expect("a range"),
        joined: Wall(1_700_000_000_000_000),
        token: None,
        by: id,
        role: Default::default(),
    };
    let register = Register { stamp: Stamp::default(), value: member.sign(&key) };
    let mut config = config_of(&member, key, incarnation, seed);
    config.ballot.term = Term(incarnation);
    config.ballot.voters = Voters { term: Term(0), version: 1, members: [id].into(), ..Voters::default() };
    config.registers = [(Member::register(&id), register)].into();
    config
}

/// Builds the configuration of any member, with an empty hard state and no registers.
pub fn config_of(member: &Member, key: SigningKey, incarnation: u64, seed: [u8; 32]) -> node::Config {
    let service_range = "10.96.0.0/16".parse().expect("a range");
    let [high, low] = member.tag.to_be_bytes();
    let address = Ipv4Addr::new(192, 0, 2 + high, low);
    let name = member.name.clone();
    node::Config {
        name: name.clone(),
        address,
        api_port: 6443,
        api_address: "10.96.0.1".parse().expect("an address"),
        pod_range: member.pod_range,
        cluster: member.cluster,
        settings: ClusterSettings { pods: "10.240.0.0/12".parse().expect("a range"), services: service_range },
        mesh_port: 7443,
        ballot: Ballot::default(),
        registers: [].into(),
        watermark_interval: std::time::Duration::from_secs(86_400),
        tombstone_threshold: 2_000,
        leases: [].into(),
        seeds: Vec::new(),
        advertised_seeds: Vec::new(),
        advertised: Vec::new(),
        discovered: Default::default(),
        level: skein_base::features::LEVEL,
        witness: false,
        pod_security: None,
        dir: "/var/lib/skein".into(),
        ca_certificate: "a certificate".into(),
        store: store::Config {
            node: member.id,
            key: key.clone(),
            tag: member.tag,
            incarnation,
            seed,
            service_range,
            reserved_addresses: Vec::new(),
            node_ports: 30_000..=32_767,
            list_keys: skein_object::schema::list_map_keys,
        },
        kubelet: kubelet::Config {
            node: name.clone(),
            pod_range: member.pod_range,
            host_address: address,
            dns: "10.96.0.10".parse().expect("an address"),
            cluster_domain: "cluster.local".into(),
            upstream_dns: DnsSpec::default(),
            max_pods: 110,
            level: skein_base::features::FIRST_LEVEL,
            version: "v1.37.0".into(),
            port: 6443,
            machine: kubelet::Machine::default(),
            issuer: Some(Issuer::new(key)),
            options: kubelet::Options::default(),
        },
        routing: routing::Config { node: name, cluster_domain: "cluster.local".into(), service_range },
    }
}
