//! Conversion of custom resources between versions.
//!
//! Only the API server converts, and only for the request that needs it. The store and the controllers see each object
//! in its stored version, so neither garbage collection nor the deletion of a namespace or CRD waits for a webhook.

use std::sync::Arc;

use serde_json::Value;

use skein_object::custom::{self, Version};
use skein_object::write::Part;
use skein_object::{Kind, kinds};
use skein_state::store::Entry;

use crate::extensions::conversion_webhook::Converter;
use crate::serving::present::Renderer;
use crate::serving::state::Api;
use crate::serving::status::Status;

impl Api {
    fn converter_to(&self, version: &Arc<Version>) -> Converter {
        let converter = Converter::new(self.handle.clone(), Arc::clone(&self.containers), Arc::clone(version));
        if self.is_simulated() { converter.without_webhook() } else { converter }
    }

    /// Returns the converter to the renderer's version, if its CRD has a conversion webhook.
    pub(crate) fn converter(&self, renderer: &Renderer) -> Option<Converter> {
        renderer.version().filter(|version| version.storage.webhook.is_some()).map(|version| self.converter_to(version))
    }

    /// Returns `entry` in a version that `renderer` can present.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(crate) async fn converted(&self, renderer: &Renderer, entry: &Arc<Entry>) -> Result<Arc<Entry>, Status> {
        let Some(converter) = self.converter(renderer) else { return Ok(Arc::clone(entry)) };
        Ok(converter.entries(std::slice::from_ref(entry)).await?.swap_remove(0))
    }

    /// Like [`Api::converted`], for many entries.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(crate) async fn converted_all(
        &self,
        renderer: &Renderer,
        entries: Vec<Arc<Entry>>,
    ) -> Result<Vec<Arc<Entry>>, Status> {
        match self.converter(renderer) {
            Some(converter) => converter.entries(&entries).await,
            None => Ok(entries),
        }
    }

    /// Like [`Api::to_storage`], for a write of `part` that replaces `entry`. A CRD records its storage version, unless
    /// the client writes `storedVersions` itself.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(crate) async fn update_to_storage(
        &self,
        renderer: &Renderer,
        entry: &Entry,
        part: Part,
        object: &mut Value,
    ) -> Result<bool, Status> {
        if *renderer.kind() != kinds::CUSTOM_RESOURCE_DEFINITION {
            return self.to_storage(renderer, Some(entry), object).await;
        }
        if !part.is_status() {
            return Ok(custom::record_storage_version(object));
        }
        if object["status"]["storedVersions"][0].is_null() {
            custom::record_storage_version(object);
        }
        Ok(false)
    }

    /// Converts an admitted custom object, which replaces `entry` if there is one, to the storage version. Returns
    /// whether the object and its status must be written together.
    ///
    /// # Errors
    /// 500 if the conversion webhook fails.
    pub(crate) async fn to_storage(
        &self,
        renderer: &Renderer,
        entry: Option<&Entry>,
        object: &mut Value,
    ) -> Result<bool, Status> {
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
    pub(crate) async fn convert_to(&self, kind: &'static Kind, mut object: Value) -> Result<Value, Status> {
        if object.is_object() {
            let version = self.crds().catalog.version(kind).cloned().ok_or_else(Status::no_such_path)?;
            self.converter_to(&version).convert(std::slice::from_mut(&mut object), &kind.api_version()).await?;
        }
        Ok(object)
    }
}
