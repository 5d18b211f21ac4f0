//! Imports the data into staging claims, and swaps their volumes in. [`staging`] explains the steps.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use hyper::Method;
use serde_json::{Value, json};

use skein_backup_policy::restore::{Item, Objects, Plan, Replaced, Transfer, pods_using, staging, volume_of};
use skein_base::ids::{Revision, Uid};
use skein_deploy::compose::import::Placement;
use skein_deploy::meter::Meter;
use skein_object::typed::{Claim, Metadata, Reference, Volume};
use skein_object::{Key, keys, kinds};
use skein_state::storage::disk::StorageNode;
use skein_state::store::Entry;

use super::source::Source;
use crate::cluster::{Cluster, wait};
use crate::report::{Activity, KeptData, KeptPlace, Notice, Reporter};

/// A claim whose data is complete on a node.
pub struct Staged<'a> {
    item: &'a Item,
    transfer: &'a Transfer,
    /// The new PersistentVolume.
    volume: Key,
}

impl Staged<'_> {
    /// Returns the claim that gets the data.
    pub fn claim(&self) -> &Key {
        &self.item.key
    }
}

/// Copies all data of a plan to the nodes. After a failure, the complete copies stay for the next attempt.
pub fn stage_all<'a>(
    cluster: &Cluster,
    plan: &'a Plan,
    source: &Source,
    reporter: &Reporter,
) -> anyhow::Result<Vec<Staged<'a>>> {
    let mut staged = Vec::new();
    for (item, transfer) in plan.steps.iter().filter_map(|step| Some((&step.item, step.transfer.as_ref()?))) {
        let volume = stage(cluster, item, transfer, source, reporter);
        if volume.is_err() && !staged.is_empty() {
            let selector = format!("{}={}", keys::RESTORING, item.key.namespace);
            reporter.notice(Notice::CopiesKept { selector });
        }
        let volume = volume.with_context(|| format!("failed to copy the data of {}", item.source))?;
        reporter.notice(Notice::DataCopied(item.source.to_string()));
        staged.push(Staged { item, transfer, volume });
    }
    Ok(staged)
}

fn stage(
    cluster: &Cluster,
    item: &Item,
    transfer: &Transfer,
    source: &Source,
    reporter: &Reporter,
) -> anyhow::Result<Key> {
    let (key, node) = (staging::key(&item.key), transfer.node.as_deref());
    let origin = format!("{} from {}, for {}", item.source, source.name, node.unwrap_or("any node"));
    if let Some(volume) = resume(cluster, &key, &origin, reporter)? {
        return Ok(volume);
    }
    let import = format!("/skein.dev/import/{}/{}", key.namespace, key.name);
    let query = [("class", Claim::of(&item.manifest).spec().storage_class_name()), ("node", node)]
        .map(|(name, value)| value.map(|value| format!("{name}={value}")).unwrap_or_default());
    let placed = cluster.send(Method::GET, &format!("{import}?{}", query.join("&")), &Value::Null)?;
    let plain = staging::claim(&item.key, &item.manifest, &origin, Placement::of(&placed).node());
    cluster.create(&key, &transfer.standby.iter().fold(plain, staging::with_standby))?;
    let own = |claim: Option<Value>| {
        let claim = claim.filter(|claim| Metadata::of_object(claim).annotation(keys::IMPORT) == Some(origin.as_str()));
        claim.context("another restore of this claim is running")
    };
    let claim = own(cluster.get(&key)?)?;
    let copy = |meter: &Meter| cluster.import(&import, meter.watch(source.archive(&transfer.volume)?));
    let size = source.volume_size(&transfer.volume);
    if let Err(error) = reporter.copying(Activity::CopyingData(item.source.to_string()), size, copy) {
        // If this fails too, the next attempt deletes it.
        cluster.delete(&key, &claim).ok();
        return Err(error);
    }
    Ok(volume_key(&own(Some(await_bound(cluster, &key, reporter)?))?))
}

/// Returns the volume that an interrupted restore has staged from `origin`, if no pod can have used it. Deletes any
/// other staging claim at `key`.
fn resume(cluster: &Cluster, key: &Key, origin: &str, reporter: &Reporter) -> anyhow::Result<Option<Key>> {
    let Some(claim) = cluster.get(key)? else { return Ok(None) };
    let (volume, metadata) = (volume_key(&claim), Metadata::of_object(&claim));
    let found = if volume.name.is_empty() { None } else { cluster.get(&volume)? };
    let is_unused = |volume: &Value| {
        let holder = Volume::of(volume).spec().claim_ref().map_or("", Reference::uid);
        holder.is_empty() || holder == metadata.uid()
    };
    if let Some(found) = found.filter(is_unused) {
        if metadata.annotation(keys::IMPORT) == Some(origin) && !metadata.is_terminating() {
            return Ok(Some(volume));
        }
        // Take back its reservation, so that it goes with the staging claim.
        let mut patch = staging::reserve(key, "Delete");
        patch["spec"]["claimRef"]["uid"] = metadata.uid().into();
        patch["metadata"]["resourceVersion"] = Metadata::of_object(&found).resource_version().into();
        cluster.patch(&volume, &patch)?;
    }
    delete_claims(cluster, &[(key, &claim)], reporter).map(|()| None)
}

/// Fails if a copy's node is going away. The copy may have no replica yet, whereas the present volume may fail over.
pub fn check_nodes(cluster: &Cluster, staged: &[Staged<'_>]) -> anyhow::Result<()> {
    staged.iter().map(Staged::claim).try_for_each(|claim| {
        let copy = cluster.get(&staging::key(claim))?.with_context(|| format!("the copy for {claim} was deleted"))?;
        check_node(cluster, claim, &copy)
    })
}

/// Like [`check_nodes`], for the staging claim `copy` of `claim`.
pub fn check_node(cluster: &Cluster, claim: &Key, copy: &Value) -> anyhow::Result<()> {
    let Some(name) = staging::node(copy) else { return Ok(()) };
    let key = Key::cluster(&kinds::NODE, name);
    let entry = cluster.get(&key)?.map(|node| Arc::new(Entry::of(key, Revision(0), &node)));
    let node = entry.as_ref().and_then(StorageNode::read);
    ensure!(
        node.is_some_and(|it| it.is_reachable() && !it.is_shutting_down()),
        "the data for {claim} was copied to node {name}, which is shutting down or unreachable. Run this again once the \
         app has failed over, or the node is back"
    );
    Ok(())
}

/// Replaces the claims by ones with the staged volumes. All present claims are gone before the first new one is
/// created, so no pod gets a mix.
pub fn swap(cluster: &Cluster, staged: &[Staged<'_>], reporter: &Reporter) -> anyhow::Result<()> {
    let live = storage(cluster, staged)?;
    let present = staged.iter().filter_map(|staged| live.get_key_value(&staged.item.key));
    let (bound, unbound): (Vec<_>, Vec<_>) = present.partition(|(key, _)| volume_of(&live, key).is_some());
    // These would take the reserved volume with them.
    delete_claims(cluster, &unbound, reporter)?;
    for Staged { item, transfer, volume } in staged {
        if let Some((claim, present)) = live.get(&item.key).zip(volume_of(&live, &item.key)) {
            ensure!(volume_key(claim) != *volume, "another restore has replaced {}", item.key);
            cluster.patch(&volume_key(claim), &staging::retain(present))?;
        }
        let mut patch = staging::reserve(&item.key, &transfer.reclaim_policy);
        patch["spec"]["capacity"] = json!({"storage": Claim::of(&item.manifest).requested_size()});
        cluster.patch(volume, &patch)?;
    }
    delete_claims(cluster, &bound, reporter)?;
    staged.iter().try_for_each(|staged| bind(cluster, staged, reporter))
}

fn bind(
    cluster: &Cluster,
    Staged { item: Item { key, manifest, .. }, volume, .. }: &Staged<'_>,
    reporter: &Reporter,
) -> anyhow::Result<()> {
    let mut claim = manifest.clone();
    claim["spec"]["volumeName"] = json!(volume.name);
    cluster.create(key, &claim)?;
    ensure!(
        volume_key(&await_bound(cluster, key, reporter)?) == *volume,
        "{key} was created with another volume meanwhile"
    );
    // Its StatefulSet may have been quicker to create it.
    cluster.patch(key, &json!({"metadata": Metadata::of_object(manifest).json()}))?;
    let staging = staging::key(key);
    cluster.get(&staging)?.map_or(Ok(()), |claim| cluster.delete(&staging, &claim))
}

/// Gives each replaced volume a claim of its own, also those of interrupted restores. So does one whose node has left,
/// since that machine may return with its disk.
pub fn keep_replaced(cluster: &Cluster, claims: &[&Key], live: &Objects, reporter: &Reporter) -> anyhow::Result<()> {
    if claims.is_empty() {
        return Ok(());
    }
    let command = Uid::random(rand::random());
    for (key, volume) in &cluster.list(&[&kinds::PERSISTENT_VOLUME], "")? {
        let (former, kept) = (staging::holder(volume), staging::kept_key(volume));
        let policy = Metadata::of_object(volume).annotation(keys::REPLACED);
        let Some(policy) = policy.filter(|_| claims.contains(&&former)) else { continue };
        let place = match cluster.create(&kept, &staging::kept_claim(volume, command)) {
            Ok(()) => {
                cluster.patch(key, &staging::reserve(&kept, policy))?;
                KeptPlace::Claim(kept.name)
            }
            Err(error) => KeptPlace::Volume(key.clone(), error),
        };
        let data = match Replaced::of(live, &former, volume) {
            Replaced::Departed(node) => KeptData::Departed(node.into()),
            Replaced::Damaged => KeptData::Damaged,
            Replaced::Intact => KeptData::Intact,
        };
        reporter.notice(Notice::VolumeKept { claim: former, data, place });
    }
    Ok(())
}

/// Lists the volumes, and the claims of the namespace that is restored.
fn storage(cluster: &Cluster, staged: &[Staged<'_>]) -> anyhow::Result<Objects> {
    let Some(first) = staged.first() else { return Ok(Objects::new()) };
    cluster.list(&[&kinds::PERSISTENT_VOLUME_CLAIM, &kinds::PERSISTENT_VOLUME], &first.item.key.namespace)
}

/// Deletes claims and then their pods, whose replacements are not scheduled while a claim is being deleted.
pub fn delete_claims(cluster: &Cluster, claims: &[(&Key, &Value)], reporter: &Reporter) -> anyhow::Result<()> {
    claims.iter().try_for_each(|(key, claim)| cluster.delete(key, claim))?;
    for (key, claim) in claims {
        let mut is_gone = || {
            // Listed first, so that none of them can belong to the next claim of this name.
            let pods = cluster.list(&[&kinds::POD], &key.namespace)?;
            if cluster.is_gone(key, claim)? {
                return Ok(true);
            }
            let mut running = pods_using(&pods, key).filter(|(_, pod)| !Metadata::of_object(pod).is_terminating());
            running.try_for_each(|(key, pod)| cluster.delete(key, pod)).map(|()| false)
        };
        wait(&format!("the pods of {key} to stop"), &mut is_gone, reporter)?;
    }
    Ok(())
}

fn await_bound(cluster: &Cluster, key: &Key, reporter: &Reporter) -> anyhow::Result<Value> {
    let mut claim = Value::Null;
    let mut is_bound = || {
        claim = cluster.get(key)?.with_context(|| format!("{key} was deleted"))?;
        Ok(Claim::of(&claim).is_bound())
    };
    wait(&format!("{key} to be bound"), &mut is_bound, reporter)?;
    Ok(claim)
}

fn volume_key(claim: &Value) -> Key {
    Key::cluster(&kinds::PERSISTENT_VOLUME, Claim::of(claim).spec().volume_name())
}
