//! Carries out a plan. Nothing that runs is touched until all data is on its nodes.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use skein_app::kept::names;
use skein_app::loss::Consent;
use skein_backup_policy::backups::images::Change;
use skein_backup_policy::restore::{Action, Hold, Item, Objects, Plan, Step, as_update, release_addresses};
use skein_base::ids::Uid;
use skein_host::clock;
use skein_object::kinds;
use skein_object::typed::{Metadata, Object, OwnerReference, Workload};

use super::volumes::{self, Staged};
use super::{Planned, Restored, directories, standby};
use crate::cluster::{Cluster, MANAGER, POLL_INTERVAL, collection, invalid_field, path, status_of, wait};
use crate::report::{Notice, Reporter};

/// Number of tries for a write that loses a race, or whose new CRD is not served yet.
const MAX_ATTEMPTS: usize = 50;

/// A restore whose data is on its nodes, and that has replaced nothing yet.
#[must_use]
pub struct Ready<'a> {
    planned: &'a Planned,
    staged: Vec<Staged<'a>>,
}

impl Planned {
    /// Copies the images and all data to the nodes, and saves the objects that will be deleted in the working directory.
    ///
    /// # Errors
    /// After any failure, nothing is replaced.
    pub fn stage(&self, _: &Consent) -> anyhow::Result<Ready<'_>> {
        let Self { cluster, plan, source, live, nodes, reporter, .. } = self;
        for step in written(plan).filter(|step| *step.item.key.kind == kinds::STORAGE_CLASS) {
            write(cluster, &step.item, reporter)?;
        }
        let copy = || {
            source.images.send(Change::Create, reporter)?;
            let began = Instant::now();
            let staged = volumes::stage_all(cluster, plan, source, reporter)?;
            standby::wait(cluster, plan, began.elapsed(), reporter)?;
            nodes.stage(plan, source, reporter)?;
            let checked = volumes::check_nodes(cluster, &staged);
            checked
                .and_then(|()| save_discarded(&plan.discarded(live), reporter))
                .inspect_err(|_| nodes.discard(plan))?;
            anyhow::Ok(Ready { planned: self, staged })
        };
        copy().context("nothing was replaced")
    }
}

impl Ready<'_> {
    /// Replaces the objects, and puts the staged data in place.
    ///
    /// # Errors
    /// After a failure the app may be stopped, or have only some of its data back. The replaced data is kept.
    pub fn replace(self) -> anyhow::Result<Restored> {
        switch(self.planned, &self.staged).context("the restore is incomplete, and can be run again")?;
        let Planned { request, plan, .. } = self.planned;
        let copy = plan.steps.iter().find(|step| step.item.source == request.target && request.is_copy());
        let claims = self.staged.iter().map(|it| it.claim().clone()).collect();
        Ok(Restored { object: request.title(), copy: copy.map(|step| step.item.key.clone()), claims })
    }
}

/// Lists the steps that write an object without data.
fn written(plan: &Plan) -> impl Iterator<Item = &Step> {
    plan.steps.iter().filter(|step| step.transfer.is_none() && !matches!(step.action, Action::Keep | Action::Delete))
}

fn switch(planned: &Planned, staged: &[Staged<'_>]) -> anyhow::Result<()> {
    let Planned { cluster, plan, source, live, nodes, reporter, .. } = planned;
    for step in written(plan).filter(|step| !step.item.key.kind.namespaced) {
        write(cluster, &step.item, reporter)?;
    }
    source.images.send(Change::Move, reporter)?;
    delete_replaced(cluster, plan, live, reporter)?;
    directories::guard(cluster, plan)?;
    nodes.swap(plan, reporter)?;
    volumes::swap(cluster, staged, reporter)?;
    plan.holds.iter().try_for_each(|hold| leave_record(cluster, hold, reporter))?;
    let mut failed = 0;
    for step in written(plan).filter(|step| step.item.key.kind.namespaced) {
        match write(cluster, &step.item, reporter) {
            Err(error) if !step.is_prerequisite() && status_of(&error).is_some() => {
                reporter.notice(Notice::ObjectRefused(error));
                failed += 1;
            }
            result => result?,
        }
    }
    volumes::keep_replaced(cluster, &Vec::from_iter(staged.iter().map(Staged::claim)), live, reporter)?;
    for step in plan.steps.iter().filter(|step| step.action != Action::Delete) {
        restore_ownership(cluster, &step.item, plan, &source.objects)?;
    }
    ensure!(failed == 0, "the server refused {failed} of the objects");
    Ok(())
}

/// Creates the rollback record that a held workload inherits. Its claims must exist, and the workload must not.
fn leave_record(cluster: &Cluster, hold: &Hold, reporter: &Reporter) -> anyhow::Result<()> {
    for lease in &hold.former {
        let what = format!("the last update of {} to end", hold.workload);
        wait(&what, &mut || Ok(cluster.get(lease)?.is_none()), reporter)?;
    }
    let mut claims = Vec::new();
    for key in &hold.claims {
        let claim = cluster.get(key)?.with_context(|| format!("{key} was deleted"))?;
        claims.extend(Metadata::of_object(&claim).uid().parse::<Uid>().ok());
    }
    let (key, lease) = hold.lease(Uid::random(rand::random()), claims, clock::now().wall);
    cluster.create(&key, &lease).with_context(|| format!("failed to hold {} to its images", hold.workload))
}

/// Writes the objects that are about to be deleted to a file, since their history goes with them.
fn save_discarded(objects: &[Value], reporter: &Reporter) -> anyhow::Result<()> {
    if objects.is_empty() {
        return Ok(());
    }
    let name = std::path::absolute(names::replaced_objects(jiff::Timestamp::now().as_millisecond()))?;
    let written = File::options().write(true).create_new(true).mode(0o600).open(&name).and_then(|mut file| {
        file.write_all(format!("{:#}\n", json!({"apiVersion": "v1", "kind": "List", "items": objects})).as_bytes())?;
        file.sync_all()?;
        File::open(".")?.sync_all()
    });
    written.with_context(|| format!("failed to save the present objects in {}", name.display()))?;
    reporter.notice(Notice::ObjectsSaved(name));
    Ok(())
}

fn delete_replaced(cluster: &Cluster, plan: &Plan, live: &Objects, reporter: &Reporter) -> anyhow::Result<()> {
    let steps =
        plan.steps.iter().filter(|it| it.transfer.is_none() && matches!(it.action, Action::Replace | Action::Delete));
    let doomed: Vec<_> = steps.filter_map(|step| live.get_key_value(&step.item.key)).collect();
    for (key, object) in &doomed {
        // Otherwise the StatefulSet's controller would adopt its claims again.
        if Workload::of(object).spec().claim_retention().when_deleted() == "Delete" {
            let spec = json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}});
            cluster.patch(key, &json!({"spec": spec}))?;
        }
        orphan_dependents(cluster, &key.namespace, Metadata::of_object(object).uid())?;
        cluster.delete(key, object)?;
    }
    doomed.iter().try_for_each(|(key, object)| {
        wait(&format!("{key} to be deleted"), &mut || cluster.is_gone(key, object), reporter)
    })
}

/// Keeps the garbage collector from deleting data and configuration with their owner.
fn orphan_dependents(cluster: &Cluster, namespace: &str, owner: &str) -> anyhow::Result<()> {
    let kinds = [&kinds::PERSISTENT_VOLUME_CLAIM, &kinds::CONFIG_MAP, &kinds::SECRET, &kinds::SERVICE];
    for (key, object) in cluster.list(&kinds, namespace)? {
        let owners = Metadata::of_object(&object).owner_references();
        // The claim of an ephemeral volume has to go with its pod.
        let others = owners.clone().filter(|it| it.uid() != owner || it.kind() == "Pod");
        let others: Vec<_> = others.map(OwnerReference::json).collect();
        if others.len() < owners.len() {
            cluster.patch(&key, &json!({"metadata": {"ownerReferences": others}}))?;
        }
    }
    Ok(())
}

/// Creates or updates an object. A controller may have created it since the plan was made.
fn write(cluster: &Cluster, Item { key, manifest, .. }: &Item, reporter: &Reporter) -> anyhow::Result<()> {
    let (mut manifest, mut attempts) = (manifest.clone(), 0);
    loop {
        let (method, path, object) = match cluster.find(&path(key, &manifest))? {
            Some(live) => (Method::PUT, path(key, &manifest), as_update(key, &manifest, &live)),
            None => (Method::POST, collection(key, &manifest), manifest.clone()),
        };
        let Err(error) = cluster.send(method, &format!("{path}?fieldManager={MANAGER}"), &object) else {
            return Ok(());
        };
        let is_transient = matches!(status_of(&error), Some(StatusCode::CONFLICT | StatusCode::NOT_FOUND));
        if let Some(address) = invalid_field(&error).and_then(|field| release_addresses(key, &mut manifest, field)) {
            reporter.notice(Notice::AddressReassigned { service: key.clone(), address });
        } else if is_transient && attempts < MAX_ATTEMPTS {
            attempts += 1;
            std::thread::sleep(POLL_INTERVAL);
        } else {
            return Err(error.context(format!("failed to write {key}")));
        }
    }
}

/// Gives a written object its saved owners, with their new uids, and its saved field managers. Without those, the next
/// server-side apply would conflict with the restore.
fn restore_ownership(cluster: &Cluster, item: &Item, plan: &Plan, backup: &Objects) -> anyhow::Result<()> {
    let find = |item: &Item| cluster.find(&path(&item.key, &item.manifest));
    let Some((saved, live)) = backup.get(&item.source).zip(find(item)?) else { return Ok(()) };
    let (saved, live) = (Metadata::of_object(saved), Object::of(&live));
    if live.metadata().managed_fields().all(|entry| entry.manager() != MANAGER) {
        return Ok(());
    }
    let mut owners = Vec::new();
    for former in saved.owner_references() {
        let is_owner =
            |it: &&Item| backup.get(&it.source).is_some_and(|it| Metadata::of_object(it).uid() == former.uid());
        if let Some(owner) = plan.steps.iter().map(|step| &step.item).find(is_owner).map(find).transpose()?.flatten() {
            let (mut reference, owner) = (former.json().clone(), Metadata::of_object(&owner));
            (reference["uid"], reference["name"]) = (owner.uid().into(), owner.name().into());
            owners.push(reference);
        }
    }
    let patch = |metadata| cluster.patch(&item.key, &json!({"apiVersion": live.api_version(), "metadata": metadata}));
    if !owners.is_empty() && live.metadata().owner_references().is_empty() {
        patch(json!({"ownerReferences": owners}))?;
    }
    // A list with one empty entry removes all managers.
    let managers = saved.managed_fields().json();
    patch(json!({"managedFields": if managers.is_empty() { json!([{}]) } else { json!(managers) }}))
}
