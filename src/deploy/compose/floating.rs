//! Keeps a project's floating address the same, also through `down` and when a service is renamed.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};

use skein_compose::convert::{Protection, Target};
use skein_object::keys;
use skein_object::typed::{Condition, Metadata, Object, Service};

use super::namespace::Namespace;
use super::objects::{self, SERVICE};
use super::record;
use super::snapshot::Poll;

/// The time that the leader gets to assign an address.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(30);

skein_object::views! {
    /// A Service of the type `LoadBalancer`.
    struct Balanced {
        "spec" => spec: BalancedSpec<'a>,
    }

    /// The spec of a [`Balanced`].
    struct BalancedSpec {
        "loadBalancerIP" => requested: &'a str,
    }
}

/// Returns the recorded protection, and what the Services among `contents` add to it. Those keep their address
/// without asking for it.
pub fn recall(contents: &[Value]) -> Protection {
    let mut protection = recorded(contents);
    for service in floating(contents) {
        protection.floats = true;
        protection.site = objects::annotation(service, keys::SITE).map(str::to_owned);
    }
    protection
}

/// Records the address of the Services among `contents`. Returns it, or else the one that was recorded.
pub async fn remember(namespace: &Namespace<'_>, contents: &[Value]) -> anyhow::Result<Option<Ipv4Addr>> {
    let protection = current(contents);
    store(namespace, contents, &protection).await.map(|()| protection.address)
}

/// Like [`recall`], with the address that the Services have.
pub(super) fn current(contents: &[Value]) -> Protection {
    let recalled = recall(contents);
    Protection { address: floating(contents).find_map(address).or(recalled.address), ..recalled }
}

/// Has the `wanted` Services ask for their present address when a port goes from one Service to another. For a moment,
/// or as long as an orphan stays, both have the port, and one that asked for none would get another address.
pub(super) fn keep_address(wanted: &mut [Value], contents: &[Value], target: &Target) {
    let present = Vec::from_iter(floating(contents));
    let is_kept =
        |old: &Value| wanted.iter().any(|new| objects::is_same(old, new) && ports(old).is_subset(&ports(new)));
    let frees_port = present.iter().any(|old| !is_kept(old));
    for service in wanted.iter_mut().filter(|it| is_floating(it) && !asks(it)) {
        let own = present.iter().copied().find(|old| objects::is_same(old, service));
        let changes_ports = own.is_none_or(|old| ports(old) != ports(service));
        // One that asks goes on asking, since it may still be waiting for the port.
        if !(frees_port && changes_ports || own.is_some_and(asks)) {
            continue;
        }
        let predecessors = present.iter().copied().filter(|old| !ports(old).is_disjoint(&ports(service)));
        let kept = own.into_iter().chain(predecessors).chain(present.iter().copied()).find_map(address);
        if let Some(kept) = kept.filter(|it| target.may_assign(*it)) {
            service["spec"]["loadBalancerIP"] = kept.to_string().into();
        }
    }
}

fn asks(service: &Value) -> bool {
    !Balanced::of(service).spec().requested().is_empty()
}

pub(super) fn ports(service: &Value) -> BTreeSet<(Option<u64>, &str)> {
    Service::of(service).spec().ports().map(|it| (it.port(), it.protocol())).collect()
}

/// Whether a Service has an address, or asks for it.
pub(super) fn holds(service: &Value, wanted: Ipv4Addr) -> bool {
    address(service) == Some(wanted) || Balanced::of(service).spec().requested().parse() == Ok(wanted)
}

/// Forgets the address.
pub async fn forget(namespace: &Namespace<'_>, contents: &[Value]) -> anyhow::Result<()> {
    store(namespace, contents, &Protection { paths: recorded(contents).paths, ..Protection::default() }).await
}

/// Waits until each floating Service has its address.
pub async fn wait(namespace: &Namespace<'_>) -> anyhow::Result<()> {
    let poll = Poll::start();
    while let Some(open) = namespace.list(&[SERVICE]).await?.iter().find(|it| is_floating(it) && address(it).is_none())
    {
        let reason = Object::of(open).condition(keys::LOAD_BALANCER).map_or("there is no leader", Condition::message);
        ensure!(poll.elapsed() < ALLOCATION_TIMEOUT, "{} has no address: {reason}", objects::title(open));
        poll.tick().await;
    }
    Ok(())
}

async fn store(namespace: &Namespace<'_>, contents: &[Value], protection: &Protection) -> anyhow::Result<()> {
    if *protection == recorded(contents) {
        return Ok(());
    }
    record::write(namespace, record::PROTECTION, &json!(protection)).await
}

fn recorded(contents: &[Value]) -> Protection {
    serde_json::from_value(record::read(contents, record::PROTECTION)).unwrap_or_default()
}

fn floating(contents: &[Value]) -> impl Iterator<Item = &Value> {
    contents.iter().filter(|it| is_floating(it) && objects::is_managed(it))
}

fn is_floating(object: &Value) -> bool {
    Service::of(object).spec().kind() == "LoadBalancer" && Metadata::of_object(object).label(keys::FLOATING).is_some()
}

fn address(service: &Value) -> Option<Ipv4Addr> {
    Service::of(service).status().load_balancer().ingress().next()?.ip()?.parse().ok()
}
