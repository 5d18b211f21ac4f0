//! The aggregation layer: proxies the group versions that APIServices register to their extension servers.
//!
//! Every node checks every extension server in a task of its own (`availability`) and keeps the results. Discovery and
//! OpenAPI read only those, so they never wait for a server.

mod availability;
mod documents;
mod proxy;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use skein_auth::trust::ca::FRONT_PROXY_CLIENT;
use skein_base::order::IntoMap as _;
use skein_io::task;
use skein_object::Key;
use skein_object::adapter::Registration;
use skein_object::kinds::{API_SERVICE, CONFIG_MAP};

use crate::extensions::builtin_objects;
use crate::extensions::servers::Extension;
use crate::serving::state::Api;
use crate::serving::tls::ApiError;

pub use proxy::{request_info, serve};

/// The certificates of the front proxy, all in PEM.
pub struct FrontProxy {
    /// The client certificate, for the name [`FRONT_PROXY_CLIENT`].
    pub certificate: String,
    /// Its private key.
    pub key: String,
    /// The CA that signed it, and that signs nothing else.
    pub ca: String,
    /// The CAs of users' client certificates.
    pub client_ca: String,
}

impl Api {
    /// Sets the front proxy's certificate, and publishes the ConfigMap with which extension servers verify it.
    ///
    /// # Errors
    /// [`ApiError::Tls`] if the certificate or the key is invalid.
    pub async fn set_front_proxy(&self, front_proxy: &FrontProxy) -> Result<(), ApiError> {
        self.aggregated.front_proxy.set(&front_proxy.certificate, &front_proxy.key)?;
        let list = |item: &str| json!([item]).to_string();
        let data = json!({"data": {
            "client-ca-file": front_proxy.client_ca,
            "requestheader-client-ca-file": front_proxy.ca,
            "requestheader-allowed-names": list(FRONT_PROXY_CLIENT),
            "requestheader-username-headers": list("X-Remote-User"),
            "requestheader-uid-headers": list("X-Remote-Uid"),
            "requestheader-group-headers": list("X-Remote-Group"),
            "requestheader-extra-headers-prefix": list("X-Remote-Extra-"),
        }});
        if let Some(created) = builtin_objects::cluster_creation_time(&self.handle).await {
            let key = Key::new(&CONFIG_MAP, "kube-system", "extension-apiserver-authentication");
            self.handle.project(vec![builtin_objects::projection(key, &created, data)]).await;
        }
        Ok(())
    }

    /// Publishes the built-in APIServices and flow control objects, and checks extension servers. While `node` leads,
    /// it also writes the statuses of these kinds. Returns when the event loop stops.
    pub async fn run_aggregator(self: Arc<Self>, node: String) {
        tokio::join!(builtin_objects::run(&self.handle, &node), self.follow_api_services(&node));
    }

    /// Keeps one checking task for each APIService that names an extension server.
    async fn follow_api_services(self: &Arc<Self>, node: &str) {
        let mut seen = None;
        let mut running: BTreeMap<String, (Arc<Extension>, AbortOnDropHandle<()>)> = BTreeMap::new();
        while let Some(view) = self.handle.wait_until(|view| seen != Some(view.last_change(&API_SERVICE))).await {
            seen = Some(view.last_change(&API_SERVICE));
            let mut before = std::mem::take(&mut running);
            for entry in view.list(&API_SERVICE, None) {
                let Some(registration) = Registration::of(&entry.value()) else { continue };
                let unchanged = before.remove(&entry.key.name).filter(|(known, _)| known.registration == registration);
                let start = || {
                    let extension = Arc::new(Extension::new(registration));
                    let (api, key) = (Arc::clone(self), entry.key.clone());
                    let task = task::spawn(availability::run(api, key, Arc::clone(&extension), node.to_owned()));
                    (extension, AbortOnDropHandle::new(task))
                };
                running.insert(entry.key.name.clone(), unchanged.unwrap_or_else(start));
            }
            let extensions = running.iter().map(|(name, (extension, _))| (name.clone(), Arc::clone(extension)));
            self.aggregated.extensions.store(Arc::new(extensions.into_map()));
        }
    }
}
