//! Removes the names of other namespaces' objects from messages, which every viewer of a namespace can read.

use serde_json::Value;

use skein_gateway::traefik::ingress_route;
use skein_object::{Key, gateway, kinds};
use skein_state::store::Entry;

/// Lists the objects that a message names as `Kind namespace/name`.
pub fn mentions(message: &str) -> Vec<Key> {
    let words: Vec<&str> = message.split(' ').collect();
    let key = |pair: &[&str]| {
        let kind = match pair[0] {
            "Service" => &kinds::SERVICE,
            "Secret" => &kinds::SECRET,
            "Ingress" => &kinds::INGRESS,
            ingress_route::KIND => ingress_route::kinds().next()?,
            "NetworkPolicy" => &kinds::NETWORK_POLICY,
            name @ ("Gateway" | "HTTPRoute" | "GRPCRoute" | "TLSRoute" | "TCPRoute" | "UDPRoute"
            | "BackendTLSPolicy") => gateway::kind(name),
            _ => return None,
        };
        let (namespace, name) = pair[1].trim_end_matches([',', ':', ';']).split_once('/')?;
        Some(Key::new(kind, namespace, name))
    };
    words.windows(2).filter_map(key).collect()
}

/// Replaces the name of `key` in `message`, and its namespace where a remedy names it.
pub fn hide(message: &str, Key { kind, namespace, name }: &Key) -> String {
    let (title, hidden) = (format!("{} {namespace}/{name}", kind.kind), format!("another namespace's {}", kind.kind));
    message.replacen(&title, &hidden, 1).replace(&format!(" in {namespace} "), " in that namespace ")
}

/// Redacts a message about an object. It keeps the names that the object itself refers to.
pub(super) fn redact(about: &Entry, message: &str) -> String {
    let own = &about.key.namespace;
    let is_hidden = |key: &Key| !own.is_empty() && key.namespace != *own && !refers_to(&about.value()["spec"], key);
    mentions(message).into_iter().filter(is_hidden).fold(message.to_owned(), |message, key| hide(&message, &key))
}

fn refers_to(value: &Value, key: &Key) -> bool {
    match value {
        Value::Object(_) if value["namespace"] == key.namespace && value["name"] == key.name => true,
        Value::Object(fields) => fields.values().any(|field| refers_to(field, key)),
        Value::Array(items) => items.iter().any(|item| refers_to(item, key)),
        _ => false,
    }
}
