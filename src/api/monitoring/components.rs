//! `componentstatuses`. The scheduler and the controllers run on the leader, so they are healthy while there is one.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, Response, StatusCode};
use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_node::leads;
use skein_object::kinds::NODE;
use skein_object::{Key, json as text};
use skein_state::store::Entry;

use crate::discovery::unstored::COMPONENT_STATUS;
use crate::serving::negotiate::{OBJECTS, View, negotiate};
use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::serving::table::{self, Include};
use crate::verbs::filter::Filter;

const COMPONENTS: [&str; 2] = ["scheduler", "controller-manager"];

/// Handles a list, or a get of the component `name`.
///
/// # Errors
/// 404 for an unknown component, 405 for any other verb.
pub fn read(api: &Api, name: Option<&str>, head: &Parts, params: &Params) -> Result<Response<Body>, Status> {
    if head.method != Method::GET || params.flag("watch") {
        return Err(Status::method_not_allowed());
    }
    let (negotiated, include) = (negotiate(&head.headers, OBJECTS)?, Include::parse(params)?);
    let (view, filter) = (api.handle.snapshot(), Filter::parse(&COMPONENT_STATUS, params)?);
    let has_leader = view.list(&NODE, None).any(|node| leads(&view, &node.key.name));
    let named = COMPONENTS.into_iter().filter(|component| name.is_none_or(|name| name == *component));
    let selected = named.filter(|name| filter.matches(&entry(name)));
    let mut objects: Vec<Value> = selected.map(|name| object(name, has_leader)).collect();
    if let (Some(name), true) = (name, objects.is_empty()) {
        return Err(Status::not_found(&Key::cluster(&COMPONENT_STATUS, name)));
    }
    let (kind, api_version) = if negotiated.view == View::Metadata {
        objects = objects.iter().map(table::partial_metadata).collect();
        ("PartialObjectMetadataList", "meta.k8s.io/v1")
    } else {
        ("ComponentStatusList", "v1")
    };
    let document = match (negotiated.view, name) {
        (View::Table, _) => as_table(&objects, include),
        (_, Some(_)) => objects.swap_remove(0),
        (_, None) => json!({"kind": kind, "apiVersion": api_version, "metadata": {}, "items": objects}),
    };
    Ok(respond::document(negotiated.form, StatusCode::OK, text::write(&document)))
}

/// Returns a component in the form that selectors match.
fn entry(name: &str) -> Entry {
    let object = json!({"metadata": {"name": name, "uid": Uid::derived(&[name.as_bytes()])}});
    Entry::of(Key::cluster(&COMPONENT_STATUS, name), Revision::default(), &object)
}

fn object(name: &str, is_healthy: bool) -> Value {
    let (status, message) = if is_healthy { ("True", "ok") } else { ("False", "this node knows no leader") };
    json!({"kind": COMPONENT_STATUS.kind, "apiVersion": "v1", "metadata": {"name": name},
        "conditions": [{"type": "Healthy", "status": status, "message": message}]})
}

fn as_table(objects: &[Value], include: Include) -> Value {
    let columns = ["Name", "Status", "Message", "Error"].map(|name| {
        json!({"name": name, "type": "string", "format": if name == "Name" { "name" } else { "" }, "description": "", "priority": 0})
    });
    let row = |object: &Value| {
        let condition = &object["conditions"][0];
        let status = if condition["status"] == "True" { "Healthy" } else { "Unhealthy" };
        let cells = vec![object["metadata"]["name"].clone(), status.into(), condition["message"].clone(), "".into()];
        table::of_cells(&COMPONENT_STATUS, cells, object, include)
    };
    table::with_columns(&json!(columns), &json!({}), &objects.iter().map(row).collect::<Vec<_>>())
}
