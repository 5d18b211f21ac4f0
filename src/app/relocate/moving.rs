//! Plans a move. It is refused as a whole if a part of the app could not follow.

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use serde_json::json;

use skein_base::features::Feature;
use skein_object::{Quantity, fit, keys, kinds};
use skein_scheduler::{Reason, View};
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::requests::Move;
use skein_state::storage::{Claim, VolumeBinding, limits, pairing, replicas, synchronous, users};
use skein_update_policy::checkpoint::replicas as checkpoints;

use super::{Departure, Outcome, check_rights, lasting, pins, request_holder};
use crate::parts::{Parts, Service, Volume};
use crate::quorum::lacks_leader;
use crate::replica_volumes::Fate;
use crate::{App, Plan, Scope, join_names};

/// Plans the move of an app to the node `to`.
pub fn move_to(scope: &Scope<'_>, app: &App, to: &str) -> Plan {
    plan(scope, app, to).unwrap_or_else(|why| Plan::refused(format!("cannot move {} to {to:?}: {why}", app.name)))
}

/// Plans the end of the move that is under way in the app's namespace.
pub fn cancel_move(scope: &Scope<'_>, app: &App) -> Plan {
    let mut plan = Plan::default();
    match (request_holder(scope, app), Move::of(scope.snapshot, &app.namespace)) {
        (Err(why), _) => return Plan::refused(why),
        (Ok(_), None) => plan.effects.push(format!("{} is not being moved.", app.name)),
        (Ok(namespace), Some(request)) => {
            plan.effects.push(format!(
                "Ends the move to {}. Each service runs where its volumes are now. Nothing is moved back.",
                request.to
            ));
            let mut claims = request.claims.iter().filter_map(|uid| Claim::by_uid(scope.snapshot, *uid));
            let stays = |claim: &Claim| {
                let is_there = replicas::known(claim).iter().any(|it| it.node == request.to && it.is_synchronous);
                synchronous::is_wanted(scope.snapshot, claim) && (is_there || !can_seed(scope, claim))
            };
            if claims.any(|it| stays(&it)) {
                plan.warnings.push(format!(
                    "The synchronous replica may already be on {}. It stays there if that node is allowed to have it, \
                     and is otherwise copied to another. `agent apps {}` says whether the app can fail over.",
                    request.to,
                    app.arguments()
                ));
            }
            plan.patch(namespace, json!({"metadata": {"annotations": {keys::MOVE: null}}}));
        }
    }
    plan
}

fn plan(scope: &Scope<'_>, app: &App, to: &str) -> Result<Plan, String> {
    check_rights(scope, app)?;
    let (namespace, target, parts) = (request_holder(scope, app)?, target(scope, to)?, Parts::of(scope, app));
    let services = Vec::from_iter(parts.services.iter().filter(|it| is_movable(it)));
    let mut volumes = Vec::from_iter(parts.volumes.iter().filter_map(|it| Some((it, lasting(scope, it)?))));
    let workloads = services.iter().map(|it| it.entry.uid).collect();
    let claims = volumes.iter().map(|(it, _)| it.claim.entry.uid).collect();
    let is_synchronous = |claim: &&Claim| replicas::known(claim).iter().any(|it| it.is_synchronous);
    let mirrored = Vec::from_iter(volumes.iter().map(|(it, _)| &it.claim).filter(is_synchronous));
    let clears_bitmaps = !mirrored.is_empty() && mirrored.iter().all(|claim| can_seed(scope, claim));
    let request = Move { to: to.to_owned(), workloads, claims, clears_bitmaps, switchover: None };
    let synchronous = volumes.iter().filter(|(it, binding)| stays_synchronous(scope, &it.claim, binding, to));
    let synchronous = synchronous.map(|(it, _)| it.claim.entry.key.name.clone()).collect();
    volumes.retain(|(_, binding)| binding.primary != to);
    let outcome = Outcome {
        services: services.iter().filter(|it| !it.is_stopped()).map(|it| it.name.clone()).collect(),
        volumes: volumes.iter().map(|(volume, binding)| Departure::of(volume, binding, to)).collect(),
        stranded: Vec::new(),
        synchronous,
    };
    let mut plan = Plan { outcome: Some(outcome), ..Plan::default() };
    if let Some(other) = Move::of(scope.snapshot, &app.namespace) {
        if other.to != to || other.workloads != request.workloads {
            let cancel = format!("agent move {} --cancel", app.arguments());
            return Err(format!("a move to {} is under way in its namespace; `{cancel}` ends that", other.to));
        }
        plan.effects.push(format!("{} is already moving to {to}.", app.name));
        return Ok(plan);
    }
    let planner = Planner { scope, parts: &parts, target, request, volumes };
    planner.check_services()?;
    planner.check_volumes()?;
    planner.check_room()?;
    if planner.describe(&mut plan) {
        plan.patch(namespace, json!({"metadata": {"annotations": {keys::MOVE: json!(planner.request).to_string()}}}));
    }
    Ok(plan)
}

fn target(scope: &Scope<'_>, name: &str) -> Result<StorageNode, String> {
    let Some(node) = StorageNode::of(scope.snapshot, name) else {
        let names = Vec::from_iter(scope.list(&kinds::NODE, None).into_iter().map(|it| &it.key.name));
        return Err(format!("there is no such node; the cluster has {}", join_names(&names)));
    };
    let obstacle = match () {
        () if lacks_leader(scope) => "the cluster has no leader",
        () if !node.is_reachable() => "that node is unreachable",
        () if node.is_cordoned() => "that node is cordoned",
        () if node.wal_failure().is_some() => "that node cannot write to its disk",
        () if node.runtime_failure().is_some() => "Docker is down on that node",
        () => return Ok(node),
    };
    Err(obstacle.into())
}

/// Returns the binding as it is once the volume is on node `to`.
fn moved(binding: &VolumeBinding, to: &str) -> VolumeBinding {
    let handed_over_by = Some(binding.primary.clone());
    VolumeBinding { handed_over_by, ..VolumeBinding::new(&binding.volume, binding.kind, binding.claim, to) }
}

/// Returns the working node that holds the synchronous replica once the volume is on node `to`.
fn next_replica(scope: &Scope<'_>, claim: &Claim, binding: &VolumeBinding, to: &str) -> Option<String> {
    replicas::wanted_synchronous(scope.snapshot, claim, &moved(binding, to), scope.now)
        .filter(|node| disk::is_reachable(scope.snapshot, node))
}

/// Returns whether the next replica of a synchronous volume is filled while the present one stays in sync.
fn can_seed(scope: &Scope<'_>, claim: &Claim) -> bool {
    Feature::BlockCopies.is_enabled(scope.trust.level) && !replicas::has(claim, limits::OLDER_HELPER)
}

fn stays_synchronous(scope: &Scope<'_>, claim: &Claim, binding: &VolumeBinding, to: &str) -> bool {
    replicas::known(claim).iter().any(|it| it.is_synchronous && !it.is_failing)
        && next_replica(scope, claim, binding, to).is_some()
}

/// Returns whether a deleted pod of the service is replaced by one that the scheduler places.
fn is_movable(service: &Service<'_>) -> bool {
    [&kinds::DEPLOYMENT, &kinds::STATEFUL_SET].contains(&service.entry.key.kind)
}

struct Planner<'a> {
    scope: &'a Scope<'a>,
    parts: &'a Parts<'a>,
    target: StorageNode,
    request: Move,
    /// The volumes that are not on the target.
    volumes: Vec<(&'a Volume, &'a VolumeBinding)>,
}

impl Planner<'_> {
    fn is_elsewhere(&self, service: &Service<'_>) -> bool {
        service.pods.iter().any(|pod| pod.node.as_ref() != Some(&self.request.to))
    }

    fn check_services(&self) -> Result<(), String> {
        // Otherwise the app would stop here and not start there.
        let mut running = self.parts.services.iter().filter(|it| is_movable(it) && self.is_elsewhere(it));
        if let Some(limit) = running.find_map(|it| crate::displaced_image::describe(self.scope, it.entry)) {
            return Err(limit);
        }
        let to = self.target.name();
        let mut causes = Vec::from_iter(self.parts.services.iter().filter(|it| is_movable(it)).filter_map(|service| {
            let spec = skein_object::json::typed::<PodSpec>(service.template().spec().json()).unwrap_or_default();
            if !fit::matches_node(&spec, &self.target.node) || spec.node_name.is_some_and(|node| node != to) {
                return Some(pins::placement(self.parts, service, to));
            }
            // Nothing pins it, so it would start on whatever the target has at those paths.
            let paths = pins::data_paths(self.parts, service);
            (!paths.is_empty() && self.is_elsewhere(service))
                .then(|| format!("{} mounts {}, which would stay behind", service.name, join_names(&paths)))
        }));
        if causes.is_empty() {
            return Ok(());
        }
        if self.parts.remembered_paths().next().is_some() {
            causes.push(format!(
                "`agent protect {}` turns the project's directories into volumes",
                self.parts.app.arguments()
            ));
        }
        Err(causes.join("; "))
    }

    fn check_volumes(&self) -> Result<(), String> {
        let (view, app) = (self.scope.snapshot, self.parts.app);
        let is_needed_there = self.parts.services.iter().any(|it| is_movable(it) && self.is_elsewhere(it));
        if let Some(volume) = self.parts.volumes.iter().find(|it| is_needed_there && it.is_host_path(self.scope)) {
            return Err(format!("the volume {} is a directory of its node, which would stay behind", volume.name));
        }
        for (Volume { name, claim, .. }, binding) in self.volumes.iter().copied() {
            if !binding.is_served(view) {
                let (node, command) = (&binding.primary, format!("agent failover {}", app.arguments()));
                return Err(format!("the volume {name} is on {node}, which cannot serve it; see `{command}`"));
            }
            if replicas::known(claim).iter().any(|it| it.node == self.request.to && it.is_failing) {
                return Err(format!(
                    "syncs of the volume {name} to that node fail; see `agent why {}`",
                    app.arguments()
                ));
            }
            let mut users = users::of(view, &app.namespace, &claim.entry.key.name).into_iter().map(|it| it.entry);
            let request = &self.request;
            if let Some(user) =
                users.find(|it| !request.workloads.contains(&it.uid) && request.workload_of(view, it).is_none())
            {
                return Err(format!(
                    "{} also uses the volume {name}, and would not move",
                    skein_object::text::name(&user.key)
                ));
            }
        }
        let needed = self.volumes.iter().map(|(it, _)| it.claim.size()).fold(0, i64::saturating_add);
        let free = disk::free(view, &self.target.node).max(0);
        if needed > free {
            let [needed, free] = [needed, free].map(Quantity::binary);
            return Err(format!("its volumes ask for {needed}, and that node has {free} left"));
        }
        Ok(())
    }

    /// Asks the scheduler whether the pods fit the target, one after the other.
    fn check_room(&self) -> Result<(), String> {
        let (mut view, to) = (View::of(self.scope.snapshot), &self.request.to);
        for service in self.parts.services.iter().filter(|it| is_movable(it)) {
            for entry in service.pods.iter().filter(|pod| pod.node.as_ref() != Some(to)) {
                let mut pod: Pod = entry.typed().unwrap_or_default();
                let spec = pod.spec.get_or_insert_default();
                // The pods that it must be near move too, and its replacement gets new ephemeral volumes.
                spec.affinity.iter_mut().for_each(|it| it.pod_affinity = None);
                spec.volumes.iter_mut().for_each(|all| all.retain(|it| it.ephemeral.is_none()));
                let reasons = skein_scheduler::misfits_after_move(&view, &pod, &self.request).unwrap_or_default();
                if let Some(reason) = reasons.iter().find(|it| **it != Reason::ClaimInUse) {
                    return Err(format!("{} does not fit there: {reason}", service.name));
                }
                view.assume(entry, to);
            }
        }
        Ok(())
    }

    /// Says if the volume would be less protected on the target, or its commits slower.
    fn replica_warning(&self, name: &str, claim: &Claim, binding: &VolumeBinding) -> Option<String> {
        let (view, now, to) = (self.scope.snapshot, self.scope.now, &self.request.to);
        let moved = moved(binding, to);
        let (possible, wanted) =
            (replicas::wanted(view, claim, &moved, now).len(), claim.replica_policy(view).replicas);
        if possible < wanted {
            let cause = "too few other nodes match its copies-on and have room";
            return Some(format!(
                "On {to}, the volume {name} can keep only {possible} of {wanted} replicas current: {cause}."
            ));
        }
        let replica = StorageNode::of(view, &replicas::wanted_synchronous(view, claim, &moved, now)?)?;
        (replica.entry.labels.get(keys::SITE)? != self.target.entry.labels.get(keys::SITE)?)
            .then(|| format!("Each commit to the volume {name} will wait for {}, at another site.", replica.name()))
    }

    /// Says if the volume has a checkpoint that may stay behind. A move must not wait for a full disk for ever.
    fn checkpoint_warning(&self, name: &str, binding: &VolumeBinding) -> Option<String> {
        let to = &self.request.to;
        let is_missing = checkpoints::wanted(binding).into_iter().any(|key| !checkpoints::holds(binding, key, to));
        is_missing.then(|| {
            format!(
                "The volume {name} has a checkpoint from before an update, which {to} lacks. If that node has no room \
                 for it, or the copy takes too long, the volume moves without it, and the update can no longer be \
                 rolled back with its data."
            )
        })
    }

    /// Returns whether the target is sure to be filled beside the present replica. An older replica there is overwritten
    /// in place if its disk has no room for two.
    fn is_seeded(&self, claim: &Claim) -> bool {
        let has_older = replicas::known(claim).iter().any(|it| it.node == self.request.to && it.is_synchronous);
        can_seed(self.scope, claim) && !has_older
    }

    /// Names the times in which a synchronous volume has no replica in sync.
    fn unprotected_times(&self, name: &str, claim: &Claim, binding: &VolumeBinding) -> Vec<String> {
        let (from, to) = (&binding.primary, &self.request.to);
        let risk = |primary: &str, old: &str| {
            format!(
                "If {primary} is lost during that copy, it takes `agent failover` to go on from {old}, without the \
                 writes since the copy began."
            )
        };
        let before = match &binding.sync.in_sync {
            Some(old) if old == to || self.is_seeded(claim) => None,
            Some(old) if self.parts.services.iter().all(|it| it.pods.is_empty()) => Some(format!(
                "The synchronous replica of {name} first moves from {old} to {to}. Start the app only after the move."
            )),
            Some(old) => Some(format!(
                "The synchronous replica of {name} first moves from {old} to {to}. {} To risk no write, stop the app \
                 first, or move it to {old}.",
                risk(from, old)
            )),
            None => synchronous::is_wanted(self.scope.snapshot, claim).then(|| {
                format!(
                    "The volume {name} has no replica in sync, and cannot fail over by itself until {to} has all of it."
                )
            }),
        };
        // A worker may not name itself as in sync when it hands over.
        let is_trusted = StorageNode::of(self.scope.snapshot, from).is_some_and(|it| !fit::is_worker(&it.node));
        let stays_in_sync = is_trusted && Feature::BlockCopies.is_enabled(self.scope.trust.level);
        let next = next_replica(self.scope, claim, binding, to).filter(|next| next != from && !stays_in_sync);
        let after = next.map(|next| {
            format!("After the move, the synchronous replica of {name} is built on {next}. {}", risk(to, from))
        });
        before.into_iter().chain(after).collect()
    }

    /// Adds the effects and the warnings. Returns whether anything moves.
    fn describe(&self, plan: &mut Plan) -> bool {
        let to = &self.request.to;
        for (Volume { name, claim, .. }, binding) in self.volumes.iter().copied() {
            plan.effects.push(format!("Moves the volume {name} from {} to {to}, with every write.", binding.primary));
            if let Some(old) = binding.sync.in_sync.as_ref().filter(|old| *old != to && self.is_seeded(claim)) {
                plan.effects.push(format!(
                    "Its replica on {old} stays in sync while {to} gets the data. If the last writes then take over 5 s, \
                     it cannot fail over by itself until {to} has them."
                ));
            }
            plan.warnings.extend(self.replica_warning(name, claim, binding));
            plan.warnings.extend(self.unprotected_times(name, claim, binding));
            plan.warnings.extend(self.checkpoint_warning(name, binding));
            if synchronous::is_wanted(self.scope.snapshot, claim) {
                let risk = pairing::risk(self.scope.snapshot, &binding.primary, to);
                plan.warnings.extend(risk.map(|risk| format!("Volume {name}: {risk}")));
            }
        }
        let mut names = Vec::new();
        for service in self.parts.services.iter().filter(|it| self.is_elsewhere(it)) {
            let (name, count) = (&service.name, service.pods.len());
            if is_movable(service) {
                names.push(name.as_str());
                service.replica_losses(Fate::Replaced).into_iter().for_each(|loss| plan.give_up(loss));
                let stays = service.pods.iter().any(|pod| pod.node.as_ref() == Some(to));
                if stays {
                    plan.warnings.push(format!("All {count} replicas of {name} end up on one node."));
                } else if count > 1 {
                    plan.warnings.push(format!("All {count} replicas of {name} stop at once, and end up on one node."));
                }
            } else if service.pods.iter().any(|pod| self.request.has_claim_of(self.scope.snapshot, pod)) {
                plan.warnings.push(format!("The move waits until {name} has finished."));
            } else {
                plan.warnings.push(format!("{name} stays where it is, since it is a {}.", service.entry.key.kind.kind));
            }
        }
        if !names.is_empty() {
            plan.effects.push(format!("Restarts {} on {to}.", names.join(", ")));
            plan.warnings.push("Files that the containers wrote outside volumes are lost.".into());
        } else if self.volumes.is_empty() {
            plan.effects.push(format!("{} has nothing to move to {to}.", self.parts.app.name));
            return false;
        }
        true
    }
}
