//! Gathers the facts about the cluster that a conversion depends on.

use std::net::IpAddr;

use serde_json::Value;

use skein_client::Client;
use skein_compose::Project;
use skein_compose::convert::{Node, Target};
use skein_object::{keys, typed};
use skein_topology::members::hides_clients;
use skein_topology::pool::Pool;
use skein_topology::settings::{self, Setting};

use super::namespace::{Namespace, list_everywhere, list_if_allowed};
use super::objects::{self, CLAIM};
use super::snapshot::Snapshot;
use super::{floating, record};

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

    /// Returns the target of a conversion. `local_node` is the node whose disk the files are on.
    pub fn target(&self, project: &Project, local_node: Option<String>) -> Target {
        let nodes = self.nodes.iter().map(describe).collect();
        let mut target = Target { local_node, nodes, ..Target::default() };
        let claims = self.contents.iter().filter(|object| objects::kind(object) == CLAIM.1);
        claims.chain(&self.snapshot.workloads).for_each(|object| target.observe(object));
        let pool = self.setting(Setting::LanAddresses).map(|ranges| ranges.parse::<Pool>().unwrap_or_default());
        target.lan_range = pool.map(|pool| pool.iter().collect());
        let hides = |node: &&Value| hides_clients(typed::Node::of(node).metadata().annotation(keys::DATA_PATH));
        target.hiding_clients = self.nodes.iter().filter(hides).map(|node| objects::name(node).to_owned()).collect();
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
