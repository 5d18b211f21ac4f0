//! DNS resolution for a pod that is on networks.
//!
//! A name is looked up among the pod's links, then among the Services of its own namespace, and last among those of
//! other namespaces on its networks, where the namespace of the oldest Service wins. As in Swarm, `tasks.NAME` lists
//! the pods behind a name.

use std::net::Ipv4Addr;

use crate::answer::{Answer, Data, Kind, Question, Record, answer};
use crate::networks::{Client, NameHolder};
use crate::routes::Routes;

/// The link target that stands for the pod's node.
const HOST_GATEWAY: &str = "host-gateway";

/// The origin of a DNS query.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// The source address.
    pub address: Ipv4Addr,
    /// Whether this node's firewall forwards every port of a ClusterIP. Otherwise names resolve to pods.
    pub has_firewall: bool,
}

/// Answers a question from the networks of the pod that asks, or else like [`answer()`].
///
/// No question of a sealed pod leaves the cluster, and the names of its original namespace stand for its own.
pub fn answer_for(routes: &Routes, domain: &str, question: &Question, asker: Asker) -> Answer {
    let Some((scratch, seal)) = routes.policy.seal_of(asker.address) else {
        return answer_unsealed(routes, domain, question, asker);
    };
    let asked = question.name.trim_end_matches('.').to_ascii_lowercase();
    let short = asked.strip_suffix(&format!(".{}.svc.{domain}", seal.app));
    let own = Question { name: short.map_or(asked.clone(), |it| format!("{it}.{scratch}.svc.{domain}")), ..*question };
    match answer_unsealed(routes, domain, &own, asker) {
        Answer::Found { mut records, additional } => {
            records.iter_mut().filter(|it| it.name == own.name).for_each(|it| it.name.clone_from(&asked));
            Answer::Found { records, additional }
        }
        Answer::Empty => Answer::Empty,
        Answer::Unknown | Answer::External { .. } | Answer::Forward | Answer::Refused => Answer::Unknown,
    }
}

fn answer_unsealed(routes: &Routes, domain: &str, question: &Question, asker: Asker) -> Answer {
    let Some(client) = routes.networks.clients.get(&asker.address) else { return answer(routes, domain, question) };
    let lookup = Lookup { routes, domain, client, asker };
    let name = question.name.trim_end_matches('.').to_ascii_lowercase();
    // Resolvers append the first search domain; nginx and others do not.
    let searched = name.strip_suffix(&format!(".{}.svc.{domain}", client.namespace));
    match lookup.addresses(searched.unwrap_or(&name)) {
        Some(addresses) if question.kind == Kind::A && !addresses.is_empty() => {
            let record = |address| Record { name: name.clone(), data: Data::A(address) };
            Answer::Found { records: addresses.into_iter().map(record).collect(), additional: Vec::new() }
        }
        Some(_) => Answer::Empty,
        // The headless Service of that name would answer, whichever networks it is on.
        None if searched.is_some_and(|short| lookup.is_own(short)) => Answer::Unknown,
        None => match answer(routes, domain, question) {
            Answer::Forward if client.refuses_external => Answer::Refused,
            other => other,
        },
    }
}

struct Lookup<'a> {
    routes: &'a Routes,
    domain: &'a str,
    client: &'a Client,
    asker: Asker,
}

impl Lookup<'_> {
    /// Returns `None` if the client's networks do not have `name`.
    fn addresses(&self, name: &str) -> Option<Vec<Ipv4Addr>> {
        let name = match self.client.links.iter().find(|(alias, _)| alias == name) {
            Some((_, target)) if target == HOST_GATEWAY => return Some(Vec::from_iter(self.routes.machine.address)),
            Some((_, target)) => match target.parse() {
                Ok(address) => return Some(vec![address]),
                Err(_) => target,
            },
            None => name,
        };
        let tasks_of = name.strip_prefix("tasks.").filter(|_| self.visible(name).is_empty());
        let mut visible = self.visible(tasks_of.unwrap_or(name));
        // Beside a service with the alias example.com, tasks.example.com is still an outside name.
        if let Some(dotted) = tasks_of.filter(|service| service.contains('.')) {
            visible.retain(|holder| !self.holders(dotted).any(|other| other == *holder));
        }
        let namespace = match visible.iter().find(|holder| holder.namespace == self.client.namespace) {
            Some(own) => &own.namespace,
            None => &visible.first().filter(|_| !self.is_cluster_name(name))?.namespace,
        };
        let mut addresses = Vec::new();
        for holder in visible.iter().filter(|holder| holder.namespace == *namespace) {
            let tasks = tasks_of.and_then(|_| self.routes.networks.forwards.get(&holder.address));
            if let Some(pods) = holder.pods.as_ref().or(tasks) {
                addresses.extend(pods);
            } else if self.client.services.contains(&holder.address) {
                // Programs listen on the address of their own name.
                addresses.push(self.asker.address);
            } else if self.asker.has_firewall {
                addresses.push(holder.address);
            } else {
                addresses.extend(self.routes.networks.forwards.get(&holder.address).into_iter().flatten());
            }
        }
        addresses.sort_unstable();
        addresses.dedup();
        Some(addresses)
    }

    /// Lists the holders of `name` on the client's networks. `NAME.NETWORK` names those of one network.
    fn visible(&self, name: &str) -> Vec<&NameHolder> {
        let networks = &self.client.networks;
        let mut found: Vec<_> = self.holders(name).filter(|holder| networks.contains(&holder.network)).collect();
        for network in networks {
            let unscoped = network.rsplit('/').next().unwrap_or(network);
            if let Some(short) = name.strip_suffix(&format!(".{}", unscoped.to_ascii_lowercase())) {
                found.extend(self.holders(short).filter(|holder| holder.network == *network));
            }
        }
        found
    }

    fn holders(&self, name: &str) -> std::slice::Iter<'_, NameHolder> {
        self.routes.networks.names.get(name).map_or(&[][..], Vec::as_slice).iter()
    }

    /// Returns whether the client's namespace has `name` on any network.
    fn is_own(&self, name: &str) -> bool {
        self.holders(name).any(|holder| holder.namespace == self.client.namespace)
    }

    /// Returns whether `name` means something in the cluster domain, which another namespace must not take over.
    fn is_cluster_name(&self, name: &str) -> bool {
        let (domain, exists) = (self.domain, |name: String| self.routes.names.contains_key(&name));
        let is_in_domain = name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
        let is_qualified =
            name.contains('.') && (exists(format!("{name}.svc.{domain}")) || exists(format!("{name}.{domain}")));
        let is_local = !self.is_own(name) && exists(format!("{name}.{}.svc.{domain}", self.client.namespace));
        is_in_domain || is_qualified || is_local || name.ends_with(".arpa") || name == "localhost"
    }
}

#[cfg(test)]
#[path = "lookup_tests.rs"]
mod tests;
