//! Chooses a synchronous or an asynchronous replica for each volume.
//!
//! A synchronous one stops the writes of a node that is cut off. That pays only if another node can then take over.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use skein_base::features::Feature;
use skein_base::order::IntoMap as _;
use skein_object::keys;
use skein_object::keys::OTHER_SITE;
use skein_object::kinds;
use skein_object::replication::{PREFIX, ReplicaPolicy};
use skein_object::text::duration;
use skein_object::typed::Metadata;
use skein_state::storage::conversion;
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::replicas::{self, site_of};
use skein_state::storage::synchronous::{self, ASYNC, SYNC};
use skein_state::storage::{Claim, VolumeKind, pairing, users};
use skein_update_policy::rollback::{Phase, Record};

use super::super::Plan;
use super::super::parts::{Parts, Service, Volume};
use super::Copies;
use crate::members::SelfManaged;
use crate::quorum::keeps_leader;
use crate::replica_volumes::Fate;
use crate::{Scope, candidates, tie_breaker};

/// A local volume, or a host path that is about to become one.
struct Data<'a> {
    name: &'a str,
    claim: Option<&'a Claim>,
    node: Option<&'a str>,
    policy: ReplicaPolicy,
    annotations: Value,
    /// The long-running services that mount it.
    users: Vec<&'a Service<'a>>,
    /// The reason why it is left as it is.
    exemption: Option<SelfManaged>,
}

/// Adds the replicas of all volumes to `plan`.
pub fn add<'a>(scope: &Scope<'_>, parts: &'a Parts<'a>, copies: &'a Copies, members: bool, plan: &mut Plan) {
    let mut all = Vec::from_iter(parts.volumes.iter().filter_map(|it| Data::of_volume(scope, parts, it, plan)));
    for data in all.iter_mut().filter(|_| !members) {
        data.exemption = data.claim.and_then(|it| SelfManaged::of(scope, &it.entry)).filter(SelfManaged::is_replicated);
    }
    for (name, workloads) in &copies.paths {
        let users =
            parts.services.iter().filter(|it| !it.is_task() && workloads.contains(&it.entry.key.name)).collect();
        let annotations = json!(copies.annotations);
        let policy = ReplicaPolicy::of(&annotations, &Value::Null);
        all.push(Data { name, claim: None, node: copies.node.as_deref(), policy, annotations, users, exemption: None });
    }
    let (mut converts, mut lags) = (false, false);
    for (data, obstacle) in all.iter().zip(obstacles(scope, &all, copies, cluster_obstacle(scope).as_deref())) {
        if data.is_synchronous(scope) {
            plan.effects.push(format!("Volume {} is synchronous already.", data.name));
            plan.warnings.extend(data.pairing_risk(scope));
        } else if let Some(reason) = &data.exemption {
            let warning = format!("{} Only `agent protect --members` gives them replicas.", reason.sentence());
            if !plan.warnings.contains(&warning) {
                plan.warnings.push(warning);
            }
        } else if data.annotation(keys::COPIES) == Some("0") {
            plan.warnings.push(format!("Volume {} gets no replica, since it sets copies to 0.", data.name));
        } else {
            converts |= obstacle.is_none();
            lags |= obstacle.is_some() && data.policy.promote_after.is_none();
            data.replicate(scope, obstacle.as_deref(), plan);
        }
    }
    if converts {
        let cost = "With a synchronous replica, a node that is cut off from the others stops writing, and each commit \
                    waits for two disks. The volume's containers restart once for the change, one after the other.";
        plan.warnings.push(cost.into());
    }
    if converts || !copies.paths.is_empty() {
        plan.warnings.push("Files that the restarted containers wrote outside volumes and folders are lost.".into());
    }
    // A change of the mode keeps the pod and its anonymous volumes, but a new mount needs a new pod.
    let is_replaced = |it: &&Service<'_>| copies.paths.iter().any(|(_, users)| users.contains(&it.entry.key.name));
    for service in parts.services.iter().filter(is_replaced) {
        service.replica_losses(Fate::Replaced).into_iter().for_each(|loss| plan.give_up(loss));
    }
    if lags {
        let cost = "An asynchronous replica lacks the latest writes, so it takes over only after `agent failover`.";
        plan.warnings.push(cost.into());
    }
    if tie_breaker::is_wanting(scope) {
        let mut own = all.iter().zip(obstacles(scope, &all, copies, None));
        plan.lacks_tie_breaker = own.any(|(_, obstacle)| obstacle.is_none());
    }
    if plan.lacks_tie_breaker {
        plan.warnings.push(format!(
            "Two nodes are enough for a synchronous replica that takes over by itself, if the target of a backup \
             schedule breaks their ties. Run `{}`, and then protect the app again.",
            tie_breaker::COMMAND
        ));
    }
    let is_updated =
        |it: &&Service<'_>| Record::of(scope.snapshot, it.entry.uid).is_some_and(|it| it.phase() != Phase::Idle);
    if let Some(service) = parts.services.iter().find(is_updated).filter(|_| converts || !copies.paths.is_empty()) {
        let name = &service.name;
        plan.refusal =
            Some(format!("the update of {name} has no verdict yet, and a restart could roll it back: try later"));
    }
}

/// Returns the reason why no volume of the cluster should become synchronous.
fn cluster_obstacle(scope: &Scope<'_>) -> Option<String> {
    if !Feature::Grants.is_enabled(scope.trust.level) {
        return Some("a synchronous one needs a newer Skein on every node".into());
    }
    if scope.snapshot.list(&kinds::NODE, None).all(|node| keeps_leader(scope, &node.key.name)) {
        return None;
    }
    let reason = match tie_breaker::status(scope.snapshot) {
        Some(_) => "since the tie-breaker is not in force now. Protect the app again once it is",
        None if tie_breaker::is_wanting(scope) => "which takes a tie-breaker or three working voters",
        None => "which takes three working voters",
    };
    Some(format!("the loss of one node could leave no quorum, {reason}"))
}

/// Returns for each volume the reason why it must not become synchronous. `of_cluster` applies to all.
fn obstacles(scope: &Scope<'_>, all: &[Data<'_>], copies: &Copies, of_cluster: Option<&str>) -> Vec<Option<String>> {
    let own = |data: &Data<'_>| of_cluster.map(str::to_owned).or_else(|| data.obstacle(scope, copies));
    let mut found = Vec::from_iter(all.iter().map(|data| own(data).filter(|_| !data.is_synchronous(scope))));
    // Volumes that share a service fail over all or none.
    let mut pending = Vec::from_iter((0..all.len()).filter(|&index| found[index].is_some()));
    while let Some(stuck) = pending.pop().map(|index| &all[index]) {
        for (index, data) in all.iter().enumerate() {
            let shared = data.users.iter().find(|it| stuck.users.iter().any(|other| other.entry.uid == it.entry.uid));
            if let Some(user) = shared.filter(|_| found[index].is_none()) {
                found[index] =
                    Some(format!("{} also needs {}, which cannot fail over by itself", user.name, stuck.name));
                pending.push(index);
            }
        }
    }
    found
}

impl<'a> Data<'a> {
    fn of_volume(scope: &Scope<'_>, parts: &'a Parts<'a>, volume: &'a Volume, plan: &mut Plan) -> Option<Self> {
        let (view, Volume { name, claim, local }) = (scope.snapshot, volume);
        let is_ephemeral = claim.entry.controller.is_some_and(|uid| view.by_uid_of(&kinds::POD, uid).is_some());
        if is_ephemeral || claim.entry.terminating {
            return None;
        }
        let will_be_local = claim.volume_name().is_none()
            && claim.class(view).is_some_and(|class| class.provisions() == Some(VolumeKind::Local));
        if local.is_none() && !will_be_local {
            plan.warnings.push(format!("Volume {name} gets no replica, since it is not of the class local."));
            return None;
        }
        let mounts = |service: &&Service<'_>| {
            service.template().spec().claims().any(|it| it.claim_name() == claim.entry.key.name)
                || service.pods.iter().any(|pod| pod.ties.contains(&claim.entry.key.name))
        };
        let users = parts.services.iter().filter(|it| !it.is_task()).filter(mounts).collect();
        let node = local.as_ref().map(|it| it.primary.as_str());
        let annotations = Metadata::of_object(&claim.object).annotations().json().clone();
        Some(Self {
            annotations,
            name,
            claim: Some(claim),
            node,
            policy: claim.replica_policy(view),
            users,
            exemption: None,
        })
    }

    fn obstacle(&self, scope: &Scope<'_>, copies: &Copies) -> Option<String> {
        let view = scope.snapshot;
        if self.annotation(keys::COPY_MODE) == Some(ASYNC) || self.annotation(keys::COPIES) == Some("0") {
            return Some("its own settings say so".into());
        }
        if self.exemption.is_some() {
            return Some("it is left as it is".into());
        }
        let Some(primary) = self.node.filter(|node| disk::is_reachable(view, node)) else {
            return Some("it is on no working node now".into());
        };
        let stop = self.claim.and_then(|claim| conversion::obstacle(view, claim, scope.now));
        if let Some(forbidden @ conversion::Obstacle::BudgetForbids(_)) = stop {
            return Some(forbidden.to_string());
        }
        let is_near = |node: &str| site_of(scope.snapshot, node) == site_of(scope.snapshot, primary);
        let away = self.claim.iter().flat_map(|it| replicas::known(it)).filter(|it| !is_near(&it.node)).count();
        let mut hosts = Vec::from_iter(StorageNode::eligible(view).filter(|it| it.name() != primary));
        if self.policy.replicas <= 1 {
            hosts.retain(|host| self.selects(host, is_near(host.name())));
        }
        let may_be_away =
            self.policy.replicas <= 1 && self.is_placed(scope) && !hosts.iter().all(|it| is_near(it.name()));
        if may_be_away || away >= self.policy.replicas.max(1) {
            return Some("it is or may be at another site".into());
        }
        hosts.retain(|host| is_near(host.name()));
        if hosts.is_empty() {
            return Some("no other node on its LAN can hold it".into());
        }
        for user in self.users.iter().filter(|user| !copies.unpinned.contains(&user.entry.key.name)) {
            hosts.retain(|host| can_move(user, host));
            if hosts.is_empty() {
                return Some(format!("{} could not follow it to another node on its LAN", user.name));
            }
        }
        let own = StorageNode::of(view, primary)?;
        hosts.retain(|host| !pairing::is_mixed(&own, host));
        if hosts.is_empty() {
            return Some("a synchronous one would pair a trusted node with a worker".into());
        }
        // The scheduler would judge the templates that the caller is about to unpin.
        let claim = self.claim.filter(|_| copies.unpinned.is_empty())?;
        let misfits: Option<Vec<_>> = hosts.iter().map(|host| candidates::misfit(view, claim, host)).collect();
        let example = crate::explain_pin(scope, misfits?.first()?, hosts[0].name());
        Some(format!("no other node could take over, as {example}"))
    }

    fn pairing_risk(&self, scope: &Scope<'_>) -> Option<String> {
        let replica = replicas::known(self.claim?).into_iter().find(|it| it.is_synchronous)?;
        Some(format!("Volume {}: {}", self.name, pairing::risk(scope.snapshot, self.node?, &replica.node)?))
    }

    fn replicate(&self, scope: &Scope<'_>, obstacle: Option<&str>, plan: &mut Plan) {
        let (name, count, mut added) = (self.name, self.policy.replicas, BTreeMap::new());
        added.extend((count == 0).then(|| (keys::COPIES.to_owned(), "1".to_owned())));
        if let Some(obstacle) = obstacle {
            let (verb, pause) = (if count == 0 { "gets an" } else { "keeps its" }, duration(self.policy.sync_interval));
            plan.effects.push(format!("Volume {name} {verb} asynchronous replica, synced every {pause}: {obstacle}."));
        } else {
            added.insert(keys::COPY_MODE.to_owned(), SYNC.to_owned());
            // Otherwise a lost replica could be rebuilt at another site.
            if count <= 1
                && !self.is_placed(scope)
                && self.node.is_some_and(|node| site_of(scope.snapshot, node).is_some())
            {
                added.insert(keys::COPIES_ON.to_owned(), format!("!{OTHER_SITE}"));
            }
            plan.effects.push(format!("Volume {name} gets a synchronous replica, which takes over by itself."));
        }
        if let Some(claim) = self.claim.filter(|_| !added.is_empty()) {
            plan.patch(&claim.entry, json!({"metadata": {"annotations": added}}));
        }
        let settings = added.into_iter().map(|(key, value)| (key.trim_start_matches(PREFIX).to_owned(), value));
        plan.volume_settings.insert(name.to_owned(), settings.into_map());
    }

    /// Returns whether the claim or its class chooses the nodes of its replicas.
    fn is_placed(&self, scope: &Scope<'_>) -> bool {
        let selects = |host: StorageNode| self.selects(&host, true) && self.selects(&host, false);
        self.annotation(keys::COPIES_ON).is_some() || !StorageNode::eligible(scope.snapshot).all(selects)
    }

    fn selects(&self, host: &StorageNode, is_near: bool) -> bool {
        self.policy.node_selector.matches(&replicas::selectable_labels(&host.entry, !is_near))
    }

    fn is_synchronous(&self, scope: &Scope<'_>) -> bool {
        self.claim.map_or(self.annotation(keys::COPY_MODE) == Some(SYNC), |claim| {
            synchronous::is_wanted(scope.snapshot, claim)
        })
    }

    fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.get(name)?.as_str()
    }
}

/// Returns whether a service would start on `host`, with all its files.
fn can_move(service: &Service<'_>, host: &StorageNode) -> bool {
    let spec = service.template().spec();
    *service.entry.key.kind != kinds::DAEMON_SET
        && (spec.node_name().is_none() || service.entry.controller.is_some())
        && service.places().all(|(place, _)| place.host_path().is_none())
        && skein_object::json::typed::<PodSpec>(spec.json()).is_some_and(|it| users::selects(&it, host))
}
