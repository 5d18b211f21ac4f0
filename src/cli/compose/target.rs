//! Gathers the facts about this machine and the cluster that a conversion depends on.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use serde_json::Value;

use skein_agent::admin::join_token;
use skein_client::Client;
use skein_compose::Project;
use skein_compose::convert::{Node, Target};
use skein_object::typed;
use skein_topology::pool::Pool;
use skein_topology::settings::{self, Setting};

use super::namespace::{Namespace, list_everywhere, list_if_allowed};
use super::objects::{self, CLAIM};
use super::snapshot::Snapshot;
use super::{floating, record};

/// The kernel's identifier of this boot, which a node on this machine reports too.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The state of the cluster before a command changes it.
pub struct Survey {
    /// The project's Namespace.
    pub namespace: Option<Value>,
    /// The objects in it that are of the kinds that a project can have.
    pub contents: Vec<Value>,
    /// Its workloads and pods.
    pub snapshot: Snapshot,
    /// The cluster's nodes, if the user may read them.
    pub nodes: Vec<Value>,
    /// The Namespace with the cluster's settings, if the user may read it.
    pub settings: Option<Value>,
}

impl Survey {
    /// Reads the cluster.
    ///
    /// # Errors
    /// Fails if the server refuses, or the namespace is not the project's.
    pub async fn read(namespace: &Namespace<'_>) -> anyhow::Result<Self> {
        let (object, nodes) = tokio::try_join!(namespace.object(), list_if_allowed(namespace.client, "/api/v1/nodes"))?;
        let (contents, snapshot) = match object {
            Some(_) => tokio::try_join!(namespace.contents(), Snapshot::read(namespace))?,
            None => Default::default(),
        };
        let system = format!("/api/v1/namespaces?fieldSelector=metadata.name%3D{}", settings::NAMESPACE);
        let settings = list_if_allowed(namespace.client, &system).await?.pop();
        Ok(Self { namespace: object, contents, snapshot, nodes, settings })
    }

    /// Returns a setting of the cluster, which is empty if it is unset, if the user may read it.
    pub fn setting(&self, setting: Setting) -> Option<&str> {
        self.settings.as_ref().map(|namespace| setting.stored(namespace).unwrap_or_default())
    }

    /// Returns the target of a conversion. `data_dir` is that of this machine's agent, if it has one.
    pub fn target(&self, project: &Project, data_dir: &Path) -> Target {
        let nodes = self.nodes.iter().map(describe).collect();
        let mut target = Target { local_node: local_node(&self.nodes, data_dir), nodes, ..Target::default() };
        let claims = self.contents.iter().filter(|object| objects::kind(object) == CLAIM.1);
        claims.chain(&self.snapshot.workloads).for_each(|object| target.observe(object));
        let pool = self.setting(Setting::LanAddresses).map(|ranges| ranges.parse::<Pool>().unwrap_or_default());
        target.lan_range = pool.map(|pool| pool.iter().collect());
        target.protection = floating::recall(&self.contents);
        target.seed = Some(rand::random());
        target.observe_salts(&self.contents);
        target.recall(project, record::read(&self.contents, record::HOST_PATHS));
        target
    }
}

/// Returns [`Target::others`], if the project needs them and the user may list Namespaces.
pub async fn others(client: &Client, project: &Project) -> anyhow::Result<Option<Vec<Value>>> {
    if !project.view().services().json().to_string().to_lowercase().contains("traefik") {
        return Ok(None);
    }
    let lists =
        list_everywhere(client, &[objects::NAMESPACE, objects::INGRESS, objects::MIDDLEWARE, objects::SERVICE]).await?;
    Ok(lists[0].is_some().then(|| lists.into_iter().flatten().flatten().collect()))
}

/// Describes a Node.
pub fn describe(node: &Value) -> Node {
    let view = typed::Node::of(node);
    let is_tainted = view.spec().taints().any(|taint| taint.effect() != "PreferNoSchedule");
    let schedulable = view.is_ready() && !view.spec().unschedulable() && !is_tainted;
    Node { name: objects::name(node).to_owned(), addresses: addresses(node), schedulable }
}

fn addresses(node: &Value) -> Vec<IpAddr> {
    typed::Node::of(node).status().addresses().filter_map(|entry| entry.address().parse().ok()).collect()
}

/// Returns the node that runs on this machine. Containers and network namespaces share a kernel, so it must also be the
/// one in `data_dir`, or have an address that this process has.
fn local_node(nodes: &[Value], data_dir: &Path) -> Option<String> {
    let boot_id = std::fs::read_to_string(BOOT_ID).ok()?;
    let boot_of = |node| typed::Node::of(node).status().node_info().boot_id();
    let candidates = || nodes.iter().filter(|node| boot_of(*node) == Some(boot_id.trim()));
    candidates().next()?;
    let identity = join_token::identity(data_dir).ok();
    let by_name = candidates().find(|node| identity.as_ref().is_some_and(|own| own.name == objects::name(node)));
    let is_own = |address: IpAddr| UdpSocket::bind((address, 0)).is_ok();
    let by_address = || candidates().find(|node| addresses(node).into_iter().any(is_own));
    by_name.or_else(by_address).map(|node| objects::name(node).to_owned())
}
