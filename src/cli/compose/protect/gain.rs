//! Finds the host paths whose copy would buy no failover, since something else keeps their services on the node.

use serde_json::Value;

use skein_app::place::is_on_every_host;
use skein_base::order::IntoMap as _;
use skein_compose::Project;
use skein_compose::convert::{Conversion, shown_path};
use skein_deploy::compose::objects::{self, CLAIM};
use skein_deploy::compose::target::Survey;
use skein_object::keys;
use skein_object::selector::Selector;
use skein_object::typed::{Metadata, Pod};

use super::binds::Root;

/// A project as it would be if all paths that may be copied were claims.
pub struct Outlook<'a> {
    pub project: &'a Project,
    pub conversion: &'a Conversion,
    pub survey: &'a Survey,
    /// The node that has the paths.
    pub node: &'a str,
}

impl Outlook<'_> {
    /// Returns what would still keep the services of `root` from another node, as a clause.
    pub fn obstacle(&self, root: &Root) -> Option<String> {
        let group = self.group(root);
        let first = |probe: &dyn Fn(&Value) -> Option<String>| group.iter().find_map(|workload| probe(workload));
        let is_task = group.iter().all(|it| objects::kind(it) == "Job");
        // A pin is also the effect of another service's host path, so the causes come first.
        first(&|it| self.host_path(it))
            .or_else(|| first(&|it| self.pin(it)))
            .or_else(|| first(&|it| self.volume_without_replica(it)))
            .or_else(|| is_task.then(|| "only services that run once use it".to_owned()))
    }

    /// Lists the workloads that have to move together with those of `root`, since they share claims.
    fn group(&self, root: &Root) -> Vec<&Value> {
        let workloads = self.conversion.objects.iter().filter(|it| objects::is_workload(it));
        let (mut group, mut others): (Vec<_>, Vec<_>) =
            workloads.partition(|it| root.workloads.contains(objects::name(it)));
        let mut next = 0;
        while let Some(&member) = group.get(next) {
            let shares = |other: &mut &Value| self.claims(member).any(|claim| objects::uses(other, claim));
            group.extend(others.extract_if(.., shares));
            next += 1;
        }
        group
    }

    fn host_path(&self, workload: &Value) -> Option<String> {
        let mut binds = self.conversion.binds.iter().filter(|it| it.claim.is_none() && !is_on_every_host(&it.path));
        let bind = binds.find(|it| self.conversion.services[&it.service].workload == objects::name(workload))?;
        Some(format!("{} keeps {} on this node", shown_path(self.project, &bind.path), bind.service))
    }

    fn pin(&self, workload: &Value) -> Option<String> {
        let name = objects::name(workload);
        if self.conversion.services.values().any(|it| it.workload == name && it.node.is_some()) {
            return Some(format!("{name} is pinned to this node by a device, an address or its settings"));
        }
        // A conversion writes at most one term.
        let term = Pod::of(objects::template(workload)).spec().affinity().node_affinity().required().terms().next()?;
        let selector = Selector::of_object(term.json()).ok()?;
        let fits = |node: &Value| {
            let labels =
                Metadata::of_object(node).labels().iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
            objects::name(node) != self.node && selector.matches(&labels.into_map())
        };
        (!self.survey.nodes.iter().any(fits)).then(|| format!("no other node meets the constraints of {name}"))
    }

    fn volume_without_replica(&self, workload: &Value) -> Option<String> {
        let stored =
            self.survey.contents.iter().filter(|it| objects::kind(it) == CLAIM.1 && objects::uses(workload, it));
        let claim =
            self.claims(workload).chain(stored).find(|it| objects::annotation(it, keys::COPIES) == Some("0"))?;
        let name = objects::annotation(claim, keys::COMPOSE_PATH).unwrap_or(objects::name(claim));
        Some(format!("{} needs {name}, which sets copies to 0", objects::name(workload)))
    }

    fn claims(&self, workload: &Value) -> impl Iterator<Item = &Value> {
        self.conversion.objects.iter().filter(move |it| objects::kind(it) == CLAIM.1 && objects::uses(workload, it))
    }
}
