//! Checks an extension server as upstream does: its Service, its endpoints, and then its discovery document.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use skein_base::ids::Revision;
use skein_node::leads;
use skein_object::adapter::Registration;
use skein_object::kinds::ENDPOINT_SLICE;
use skein_object::{Key, Selector};
use skein_routing::slices::SERVICE_NAME;
use skein_state::store::Snapshot;

use crate::extensions::builtin_objects::Condition;
use crate::extensions::servers::{Extension, Observed};
use crate::serving::state::Api;

use super::documents;

/// Interval between looks at the Service, its endpoints and the APIService's status.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between requests to a server that works, and the limit of the backoff for one that does not.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between downloads of a server's OpenAPI documents.
const OPENAPI_INTERVAL: Duration = Duration::from_secs(60);

/// The reason and message of a failed check.
type Failure = (&'static str, String);

/// Checks `extension` forever. While `node` leads, it writes the result to the APIService at `key`.
pub async fn run(api: Arc<Api>, key: Key, extension: Arc<Extension>, node: String) {
    let (mut checked, mut result) = (None, Ok(()));
    let (mut check_at, mut download_at, mut pause) = (Instant::now(), Instant::now(), POLL_INTERVAL);
    loop {
        let endpoints = check_endpoints(&api.handle.snapshot(), &extension.registration);
        let has_changed = checked.as_ref() != Some(&endpoints);
        if has_changed || Instant::now() >= check_at {
            result = check(&api, &extension, endpoints.clone()).await;
            pause = match result {
                Ok(()) => CHECK_INTERVAL,
                Err(_) if has_changed => POLL_INTERVAL,
                Err(_) => (pause * 2).min(CHECK_INTERVAL),
            };
            (checked, check_at) = (Some(endpoints), Instant::now() + pause);
        }
        let view = api.handle.snapshot();
        if let Some(entry) = view.get(&key).filter(|_| leads(&view, &node)) {
            condition(&extension, &result).write(&api.handle, entry).await;
        }
        drop(view);
        if result.is_err() {
            download_at = Instant::now();
        } else if Instant::now() >= download_at {
            documents::refresh_openapi(&api, &extension).await;
            download_at = Instant::now() + OPENAPI_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Requests the discovery document if the server has `endpoints`, and publishes the result on this node.
async fn check(api: &Api, extension: &Extension, endpoints: Result<Revision, Failure>) -> Result<(), Failure> {
    let result = match endpoints {
        Ok(_) => documents::discover(api, &extension.registration).await.map_err(|why| ("FailedDiscoveryCheck", why)),
        Err(failure) => Err(failure),
    };
    let observed = result.clone().map(|resources| Observed {
        is_available: true,
        resources,
        ..Observed::clone(&extension.observed.load())
    });
    extension.observed.store(Arc::new(observed.unwrap_or_default()));
    result.map(drop)
}

fn condition(extension: &Extension, result: &Result<(), Failure>) -> Condition {
    let (holds, reason, message) = match result {
        _ if extension.yields_to_built_in() => {
            let why = result.as_ref().err().map_or("its discovery document is invalid", |(_, why)| why);
            (true, "Local", format!("the built-in metrics API answers instead of the Service: {why}"))
        }
        Ok(()) => (true, "Passed", "all checks passed".to_owned()),
        Err((reason, message)) => (false, *reason, message.clone()),
    };
    Condition { name: "Available", holds, reason, message }
}

/// Checks that the Service has a ready endpoint. Returns the revision of the last change of its endpoints.
fn check_endpoints(view: &Snapshot, Registration { service, port, .. }: &Registration) -> Result<Revision, Failure> {
    let which = format!("service/{} in {:?}", service.name, service.namespace);
    let entry = view.get(service).ok_or_else(|| ("ServiceNotFound", format!("{which} is not present")))?;
    let spec = entry.value()["spec"].take();
    if spec["type"] == "ExternalName" {
        return Ok(entry.revision);
    }
    let found = items(&spec["ports"]).find(|one| one["port"] == *port);
    let found = found.ok_or_else(|| ("ServicePortError", format!("{which} is not listening on port {port}")))?;
    let name = found["name"].as_str().unwrap_or_default();
    let own = Selector::of_labels([(SERVICE_NAME, &service.name)]);
    let slices = view.selected(&ENDPOINT_SLICE, Some(&service.namespace), &own);
    let revision = slices.iter().map(|slice| slice.revision).max();
    let revision = revision.ok_or_else(|| ("EndpointsNotFound", format!("cannot find endpointslices for {which}")))?;
    let is_ready = |slice: Value| {
        items(&slice["ports"]).any(|port| port["name"].as_str().unwrap_or_default() == name)
            && items(&slice["endpoints"]).any(|endpoint| endpoint["conditions"]["ready"] != false)
    };
    if slices.iter().any(|slice| is_ready(slice.value())) {
        return Ok(revision);
    }
    Err(("MissingEndpoints", format!("endpointslices for {which} have no addresses with port name {name:?}")))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
