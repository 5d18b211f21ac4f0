use std::sync::Arc;

use skein_base::transport::Protocol;
use skein_topology::listen::Endpoint;

use crate::routes::Backends;
use crate::writers::Writers;

use super::*;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 240, 1, 5);

fn writer(name: &str, generation: u32) -> Writer {
    Writer {
        uid: Uid::derived(&[name.as_bytes()]),
        address: Some(ADDRESS),
        containers: Vec::new(),
        terminating: false,
        volumes: at(generation),
    }
}

fn at(generation: u32) -> Generations {
    [("pvc-1".to_owned(), generation)].into()
}

fn with(pods: Vec<Writer>) -> Routes {
    let addresses = pods.iter().filter_map(|pod| pod.address).collect();
    Routes { writers: Arc::new(Writers { pods, addresses }), ..Routes::default() }
}

fn fenced() -> Fence {
    let mut fence = Fence::default();
    fence.on_routes(Mono::default(), &with(vec![writer("db", 0)]));
    fence.on_answer(&Answer { generations: at(1), outdated: false });
    fence
}

#[test]
fn only_newer_generation_fences_and_late_answer_is_ignored() {
    let mut fence = Fence::default();
    fence.on_routes(Mono::default(), &with(vec![writer("db", 2)]));
    for (generation, blocked) in [(1, 0), (2, 0), (3, 1), (2, 1)] {
        fence.on_answer(&Answer { generations: at(generation), outdated: false });
        assert_eq!(fence.addresses().len(), blocked, "after generation {generation}");
    }
    assert_eq!(fence.freshness(None), Freshness::Outdated);
}

#[test]
fn fence_survives_pod_deletion_and_handover_until_address_reuse() {
    let mut fence: Fence = serde_json::from_slice(&serde_json::to_vec(&fenced()).unwrap()).unwrap();
    let later = Mono(DELETED_POD_RETENTION * 2);
    for now in [Mono::default(), later] {
        fence.on_routes(now, &with(Vec::new()));
        assert_eq!(fence.addresses(), [ADDRESS].into());
    }
    assert_eq!(fence.freshness(None), Freshness::Current);
    assert_eq!(fence.query(later, &Routes::default(), None), Query::default());
    fence.on_routes(later, &with(vec![Writer { volumes: Generations::new(), ..writer("web", 0) }]));
    assert!(fence.addresses().is_empty());
}

#[test]
fn a_pod_that_was_deleted_before_the_promotion_is_fenced() {
    let mut fence = Fence::default();
    fence.on_routes(Mono::default(), &with(vec![writer("db", 0)]));
    fence.on_routes(Mono::default(), &with(Vec::new()));
    fence.on_routes(Mono::default(), &Routes { generations: Arc::new(at(1)), ..with(Vec::new()) });
    assert_eq!(fence.addresses(), [ADDRESS].into());
}

#[test]
fn a_fence_is_reported_only_once_it_is_in_force() {
    let mut fence = fenced();
    assert!(fence.query(Mono::default(), &Routes::default(), None).fenced.is_empty());
    fence.set_fenced(&[writer("db", 0).uid].into());
    assert_eq!(fence.query(Mono::default(), &Routes::default(), None).fenced, at(1));
}

#[test]
fn routes_are_outdated_when_a_service_has_only_other_endpoints() {
    let endpoint = |last| SocketAddrV4::new(Ipv4Addr::new(10, 240, 1, last), 80);
    let listen = Listen::Node { protocol: Protocol::Tcp, port: 80 };
    let query = Query { services: vec![(listen, vec![endpoint(1)])], ..Query::default() };
    let outdated = |ready: &[u8], has_agent| {
        let endpoints = ready.iter().map(|last| Endpoint { address: endpoint(*last), node: None }).collect();
        let mut routes = Routes::default();
        routes.listeners.insert(listen, Arc::new(Backends { endpoints, ..Backends::default() }));
        answer(&routes, has_agent, &query).outdated
    };
    assert_eq!([outdated(&[], true), outdated(&[1, 2], true), outdated(&[2], false)], [false; 3]);
    assert!(outdated(&[2], true));
}
