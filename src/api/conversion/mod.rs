//! Conversion of custom resources between versions.
//!
//! Only the API server converts, and only for the request that needs it. The store and the controllers see each object
//! in its stored version, so neither garbage collection nor the deletion of a namespace or CRD waits for a webhook.

mod call;

use std::sync::Arc;

use serde_json::Value;

use skein_handle::Handle;
use skein_io::Containers;
use skein_object::custom::{self, Version};
use skein_object::{Kind, kinds};
use skein_state::store::Entry;

use super::present::Renderer;
use super::state::Api;
use super::status::Status;

/// Approximate maximum size of the objects in one ConversionReview, in bytes. Its response must fit a request body.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// Converts the objects of one CRD for a request or a watch in one version.
#[derive(Clone)]
pub struct Converter {
    handle: Handle,
    containers: Arc<dyn Containers>,
    version: Arc<Version>,
}

impl Api {
    fn converter_to(&self, version: &Arc<Version>) -> Converter {
        Converter {
            handle: self.handle.clone(),
            containers: Arc::clone(&self.containers),
            version: Arc::clone(version),
        }
    }

    /// Returns the converter to the renderer's version, if its CRD has a conversion webhook.
    pub(super) fn converter(&self, renderer: &Renderer) -> Option<Converter> {
        renderer.version().filter(|version| version.storage.webhook.is_some()).map(|version| self.converter_to(version))
    }

    /// Returns `entry` in a version that `renderer` can present.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(super) async fn converted(&self, renderer: &Renderer, entry: &Arc<Entry>) -> Result<Arc<Entry>, Status> {
        let Some(converter) = self.converter(renderer) else { return Ok(Arc::clone(entry)) };
        Ok(converter.entries(std::slice::from_ref(entry)).await?.swap_remove(0))
    }

    /// Like [`Api::converted`], for many entries.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(super) async fn converted_all(
        &self,
        renderer: &Renderer,
        entries: Vec<Arc<Entry>>,
    ) -> Result<Vec<Arc<Entry>>, Status> {
        match self.converter(renderer) {
            Some(converter) => converter.entries(&entries).await,
            None => Ok(entries),
        }
    }

    /// Converts an admitted object, which replaces `entry` if there is one, to the storage version. A CRD records its
    /// storage version instead. Returns whether the object and its status must be written together.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(super) async fn to_storage(
        &self,
        renderer: &Renderer,
        entry: Option<&Entry>,
        object: &mut Value,
    ) -> Result<bool, Status> {
        if *renderer.kind() == kinds::CUSTOM_RESOURCE_DEFINITION {
            return Ok(entry.is_some() && custom::record_storage_version(object));
        }
        let Some(version) = renderer.version() else { return Ok(false) };
        let to = version.storage.api_version();
        let is_converted = object["apiVersion"] != to;
        self.converter_to(version).convert(std::slice::from_mut(object), to).await?;
        // A webhook may move data between the status and the rest, and both must be in one version.
        let differs = |entry: &Entry| is_converted || entry.value()["apiVersion"] != to;
        Ok(version.storage.webhook.is_some() && entry.is_some_and(differs))
    }

    /// Converts a custom object from the version that it names to `kind`. Null stays null.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails, 404 if the CRD has just been deleted.
    pub(super) async fn convert_to(&self, kind: &'static Kind, mut object: Value) -> Result<Value, Status> {
        if object.is_object() {
            let version = self.crds().catalog.version(kind).cloned().ok_or_else(Status::no_such_path)?;
            self.converter_to(&version).convert(std::slice::from_mut(&mut object), &kind.api_version()).await?;
        }
        Ok(object)
    }
}

impl Converter {
    /// Returns one converted entry for each of `entries`.
    ///
    /// # Errors
    /// 500 if the webhook fails.
    pub async fn entries(&self, mut entries: &[Arc<Entry>]) -> Result<Vec<Arc<Entry>>, Status> {
        let (mut converted, to) = (Vec::with_capacity(entries.len()), self.version.kind.api_version());
        while !entries.is_empty() {
            let mut bytes = 0;
            let is_full = |entry: &Arc<Entry>| {
                bytes += entry.json.len();
                bytes > MAX_BATCH_BYTES
            };
            let (batch, rest) = entries.split_at(entries.iter().position(is_full).unwrap_or(entries.len()).max(1));
            let mut objects: Vec<Value> = batch.iter().map(|entry| self.stored(entry)).collect();
            self.convert(&mut objects, &to).await?;
            let pairs = batch.iter().zip(&objects);
            converted
                .extend(pairs.map(|(entry, object)| Arc::new(Entry::of(entry.key.clone(), entry.revision, object))));
            entries = rest;
        }
        Ok(converted)
    }

    fn stored(&self, entry: &Entry) -> Value {
        let mut object = entry.value();
        self.version.storage.read(&mut object);
        self.version.storage.prune(&mut object);
        object
    }

    /// Converts and prunes those of `objects` that are not in the version `to`.
    async fn convert(&self, objects: &mut [Value], to: &str) -> Result<(), Status> {
        let storage = &self.version.storage;
        let mut others: Vec<&mut Value> = objects.iter_mut().filter(|object| object["apiVersion"] != to).collect();
        if let Some(webhook) = storage.webhook.as_ref().filter(|_| !others.is_empty()) {
            let originals: Vec<Value> = others.iter_mut().map(|object| object.take()).collect();
            let converted = self.review(webhook, &originals, to).await.map_err(failure)?;
            others.iter_mut().zip(converted).for_each(|(object, converted)| **object = converted);
        }
        for object in others {
            object["apiVersion"] = to.into();
            storage.prune(object);
        }
        Ok(())
    }
}

/// Returns the status of a failed conversion, which has no reason upstream.
fn failure(message: String) -> Status {
    Status { reason: "", ..Status::internal_error(message) }
}
