//! Carries out the plans of [`skein_backup_policy::undelete`].
//!
//! ```text
//! clear -> fill -> finish        a deleted volume or a kept directory gets a claim
//! clear -> swap_back             a replaced volume gets its claim again
//! ```

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use skein_app::kept::Kept;
use skein_app::loss::Consent;
use skein_backup_policy::restore::{Objects, staging, volume_of};
use skein_backup_policy::undelete::{Clearance, Keeper, Pending, Refusal, Step, shown};
use skein_object::cause::Cause;
use skein_object::replication::LOCAL;
use skein_object::typed::{Claim, Metadata, Volume};
use skein_object::{Key, keys, kinds};
use skein_state::storage::class;
use skein_volume_manager::trash::{Request, Survey};

use crate::cluster::{Cluster, POLL_INTERVAL, cause_of};
use crate::report::{Notice, Reporter};
use crate::restore::volumes::{delete_claims, keep_replaced};

/// Timeout for a volume to reach the trash, for a namespace to finish terminating, and for a claim to be bound.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request to a node.
pub type Ask<'a> = &'a dyn Fn(&str, Request) -> anyhow::Result<()>;

/// One run of an undelete.
pub struct Undelete<'a> {
    /// The API.
    pub cluster: &'a Cluster,
    /// The nodes' data, from which the plan was made.
    pub survey: &'a Survey,
    /// The objects from which it was made.
    pub live: &'a Objects,
    /// The way to the nodes.
    pub ask: Ask<'a>,
    /// The receiver of reports.
    pub reporter: &'a Reporter,
}

/// A claim that has its data, and is not [finished](Undelete::finish) yet.
pub struct Filled {
    /// The claim.
    pub claim: Key,
    /// The node of the data.
    pub node: String,
    /// The PersistentVolume that has the data now.
    pub new_volume: String,
}

/// Reads the objects that a plan for `namespace` depends on.
///
/// # Errors
/// Fails if the server does.
pub fn read(cluster: &Cluster, namespace: &str) -> anyhow::Result<Objects> {
    cluster.list(&[&kinds::NODE, &kinds::PERSISTENT_VOLUME, &kinds::PERSISTENT_VOLUME_CLAIM, &kinds::POD], namespace)
}

/// Repeats a check until it holds. Returns `false` after [`SETTLE_TIMEOUT`].
///
/// # Errors
/// Fails if the check does.
pub fn poll(check: &mut dyn FnMut() -> anyhow::Result<bool>) -> anyhow::Result<bool> {
    let started = Instant::now();
    while !check()? {
        if started.elapsed() > SETTLE_TIMEOUT {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

impl Undelete<'_> {
    /// Deletes the claims that are in the way, and keeps their volumes. All are gone before the first new one is
    /// created, so no pod gets a mix.
    ///
    /// # Errors
    /// Fails if the server refuses, or if pods do not stop.
    pub fn clear(&self, clearance: &Clearance, _: &Consent) -> anyhow::Result<()> {
        let mut doomed = Vec::new();
        for (key, claim) in clearance.claims.iter().filter_map(|key| self.live.get_key_value(key)) {
            // It may have been bound, deleted or replaced since the plan.
            let now =
                self.cluster.list(&[&kinds::PERSISTENT_VOLUME_CLAIM, &kinds::PERSISTENT_VOLUME], &key.namespace)?;
            let is_same =
                now.get(key).is_none_or(|it| Metadata::of_object(it).uid() == Metadata::of_object(claim).uid());
            ensure!(is_same, "claim {} has been created again meanwhile: repeat this command", shown(key));
            if let Some(volume) = volume_of(&now, key) {
                self.cluster.patch(&volume_key(volume), &staging::retain(volume))?;
            }
            doomed.push((key, claim));
        }
        delete_claims(self.cluster, &doomed, self.reporter)
    }

    /// Gives each claim its data, and each volume that has made way a claim of its own.
    ///
    /// # Errors
    /// Fails if the server or a node refuses.
    pub fn fill(&self, steps: &[Step<'_>]) -> anyhow::Result<Vec<Filled>> {
        let filled = steps.iter().map(|step| self.fill_one(step)).collect();
        // After a failure these claims are the way back. They come second, since a quota may lack room for both.
        let claims = Vec::from_iter(steps.iter().map(|step| &step.claim));
        let kept = keep_replaced(self.cluster, &claims, self.live, self.reporter);
        kept.and(filled)
    }

    fn fill_one(&self, step: &Step<'_>) -> anyhow::Result<Filled> {
        let key = &step.claim;
        if let Some(source) = step.source {
            self.ensure_namespace(&key.namespace)?;
            self.cluster.create(key, &self.manifest(step, source)?)?;
        }
        let claim = self.cluster.get(key)?.with_context(|| format!("claim {} was deleted", shown(key)))?;
        let pending = Pending::of(&claim).filter(|pending| step.source.is_none_or(|source| pending.is_for(source)));
        let pending = pending.ok_or_else(|| Refusal::Exists(shown(key)))?;
        let is_silent = self.survey.inventory.silent.iter().any(|node| node == pending.node);
        if is_silent && !Claim::of(&claim).is_bound() {
            return Err(Refusal::WaitsForNode { claim: shown(key), node: pending.node.to_owned() }.into());
        }
        let new_volume = format!("pvc-{}", Metadata::of_object(&claim).uid());
        if let Some(source) = step.source {
            let request = Request::Undelete(source.name.clone(), new_volume.clone());
            (self.ask)(&source.node, request).with_context(|| not_ready(key))?;
        }
        self.await_bound(key)?;
        Ok(Filled { claim: key.clone(), node: pending.node.to_owned(), new_volume })
    }

    /// Ends the undelete of a claim. Until then, another run takes it up again.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub fn finish(&self, filled: &Filled) -> anyhow::Result<()> {
        self.cluster.patch(&filled.claim, &Pending::end())
    }

    /// Gives a replaced volume to the claim from which it was taken, once that has been [cleared](Self::clear).
    ///
    /// # Errors
    /// Fails if the server refuses, or if somebody else creates that claim meanwhile.
    pub fn swap_back(&self, kept: &Kept, keeper: &Keeper<'_>) -> anyhow::Result<()> {
        let Keeper { original, volume, .. } = keeper;
        let record = self.survey.original_of(kept).map(|item| &item.claim).or(self.survey.claim_of(kept));
        let mut manifest = record.context("its node has not listed it")?.manifest(&original.namespace, &original.name);
        manifest["spec"] = staging::kept_spec(volume);
        let name = Metadata::of_object(volume).name();
        // Once the original is bound, the handle means nothing, and no repeat could do this.
        keep_replaced(self.cluster, &[original], self.live, self.reporter)?;
        if staging::holder(volume) != *original {
            let policy = Metadata::of_object(volume).annotation(keys::REPLACED);
            let policy = policy.or(Volume::of(volume).spec().reclaim_policy()).unwrap_or("Retain");
            self.cluster.patch(&volume_key(volume), &staging::reserve(original, policy))?;
        }
        let advice = || format!("volume {name} is reserved for claim {}: repeat this command", shown(original));
        let keeper_claim = keeper.claim.map(|claim| (&keeper.key, claim));
        match self.cluster.create(original, &manifest) {
            // A quota may lack room for three claims. The volume is reserved, so it outlives its keeper, and a repeat
            // finds it by the same handle.
            Err(error) if matches!(cause_of(&error), Some(Cause::QuotaExceeded { .. })) => {
                delete_claims(self.cluster, keeper_claim.as_slice(), self.reporter)?;
                let is_created = poll(&mut || Ok(self.cluster.create(original, &manifest).is_ok()))?;
                ensure!(is_created, error.context(advice()));
            }
            created => created.with_context(advice)?,
        }
        let claim = self.await_bound(original)?;
        ensure!(Claim::of(&claim).spec().volume_name() == name, Refusal::Exists(shown(original)));
        keeper_claim.into_iter().try_for_each(|(key, claim)| self.cluster.delete(key, claim))?;
        // A quota may have refused it before.
        keep_replaced(self.cluster, &[original], self.live, self.reporter)
    }

    fn manifest(&self, step: &Step<'_>, source: &Kept) -> anyhow::Result<Value> {
        let record = self.survey.claim_of(source).context("its node has not listed it")?;
        let mut manifest = record.manifest(&step.claim.namespace, &step.claim.name);
        step.request(source, &mut manifest);
        let class = self.cluster.get(&Key::cluster(&kinds::STORAGE_CLASS, &record.class))?;
        let is_local = class.map_or(record.class == class::ALIAS, |it| Provider::of(&it).provisioner() == LOCAL);
        if !is_local {
            self.reporter.notice(Notice::ClassMissing { class: record.class.clone(), instead: class::BUILT_IN });
            manifest["spec"]["storageClassName"] = class::BUILT_IN.into();
        }
        Ok(manifest)
    }

    fn ensure_namespace(&self, name: &str) -> anyhow::Result<()> {
        let key = Key::cluster(&kinds::NAMESPACE, name);
        let is_usable = poll(&mut || {
            if let Some(namespace) = self.cluster.get(&key)? {
                return Ok(!Metadata::of_object(&namespace).is_terminating());
            }
            self.cluster.create(&key, &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}))?;
            self.reporter.notice(Notice::NamespaceCreated(name.to_owned()));
            Ok(true)
        })?;
        ensure!(is_usable, "namespace {name:?} is still terminating: wait, or use --to-namespace");
        Ok(())
    }

    fn await_bound(&self, key: &Key) -> anyhow::Result<Value> {
        let mut claim = Value::Null;
        let is_bound = poll(&mut || {
            claim = self.cluster.get(key)?.with_context(|| format!("claim {} was deleted", shown(key)))?;
            Ok(Claim::of(&claim).is_bound())
        })?;
        ensure!(is_bound, not_ready(key));
        Ok(claim)
    }
}

skein_object::views! {
    /// A StorageClass.
    struct Provider {
        "provisioner" => provisioner: &'a str,
    }
}

fn volume_key(volume: &Value) -> Key {
    Key::cluster(&kinds::PERSISTENT_VOLUME, Metadata::of_object(volume).name())
}

fn not_ready(claim: &Key) -> String {
    format!(
        "claim {} is not ready: see `kubectl describe pvc`, then repeat this command or delete the claim",
        shown(claim)
    )
}
