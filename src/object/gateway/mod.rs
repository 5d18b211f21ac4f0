//! The Gateway API kinds. They are served from built-in CRDs that are not stored, so upstream's CRDs can be installed
//! over them at any time without affecting existing objects.

use serde_json::{Value, json};

use super::Kind;
use super::custom::{self, KindNames};
use super::kinds::Subresource;

/// API group of the Gateway API.
pub const GROUP: &str = "gateway.networking.k8s.io";

/// Each kind with its resource name and the older version served alongside `v1`.
const KINDS: [(&str, &str, Option<&str>); 9] = [
    ("BackendTLSPolicy", "backendtlspolicies", Some("v1alpha3")),
    ("GRPCRoute", "grpcroutes", None),
    ("Gateway", "gateways", Some("v1beta1")),
    ("GatewayClass", "gatewayclasses", Some("v1beta1")),
    ("HTTPRoute", "httproutes", Some("v1beta1")),
    ("ReferenceGrant", "referencegrants", Some("v1beta1")),
    ("TCPRoute", "tcproutes", Some("v1alpha2")),
    ("TLSRoute", "tlsroutes", Some("v1alpha2")),
    ("UDPRoute", "udproutes", Some("v1alpha2")),
];

/// Returns the Gateway API kind called `name`.
///
/// # Panics
/// If `name` is not a Gateway API kind.
pub fn kind(name: &str) -> &'static Kind {
    let (kind, plural, _) = KINDS.iter().find(|(kind, ..)| *kind == name).expect("the name is a Gateway API kind");
    let subresources: &[Subresource] = if name == "ReferenceGrant" { &[] } else { &[Subresource::Status] };
    let names =
        KindNames { group: GROUP, version: "v1", plural, kind, namespaced: name != "GatewayClass", subresources };
    custom::kind(names).expect("Gateway API kinds are interned at startup, before the kind table can fill up")
}

/// Iterates over the built-in CRDs of the Gateway API, building each on demand.
pub fn definitions() -> impl Iterator<Item = Value> {
    let all: Value = serde_yaml_ng::from_str(include_str!("schemas.yaml")).expect("schemas.yaml is valid YAML");
    KINDS.into_iter().map(move |(name, plural, older)| {
        let (given, kind) = (&all[name], kind(name));
        let mut status = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        if let Some(names) = given["pending"].as_array() {
            status["default"] = json!({"conditions": names.iter().map(pending).collect::<Value>()});
        }
        let schema = json!({"type": "object", "required": ["spec"], "properties": {"spec": expand(&given["spec"]), "status": status}});
        let columns = given["columns"].as_array().into_iter().flatten();
        let columns = columns.map(|column| json!({"name": column[0], "type": "string", "jsonPath": column[1]}));
        let columns: Value = columns.chain([json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"})]).collect();
        let subresources = if kind.subresources.is_empty() { json!({}) } else { json!({"status": {}}) };
        let version = |name| json!({"name": name, "served": true, "storage": name == "v1", "subresources": subresources,
            "additionalPrinterColumns": columns, "schema": {"openAPIV3Schema": schema}});
        json!({
            // Newer than any stored CRD, so that a stored CRD wins the name conflict.
            "metadata": {"name": format!("{plural}.{GROUP}"), "creationTimestamp": "9999-01-01T00:00:00Z"},
            "spec": {
                "group": GROUP, "scope": if kind.namespaced { "Namespaced" } else { "Cluster" },
                "names": {"kind": name, "plural": plural, "shortNames": given["short"], "categories": ["gateway-api"]},
                "versions": std::iter::once("v1").chain(older).map(version).collect::<Value>(),
            },
        })
    })
}

/// Returns the initial value of a condition that no controller has set yet.
fn pending(name: &Value) -> Value {
    json!({"type": name, "status": "Unknown", "reason": "Pending", "message": "Waiting for controller",
        "lastTransitionTime": "1970-01-01T00:00:00Z"})
}

/// Expands the shorthand described at the top of `schemas.yaml` into an OpenAPI schema.
fn expand(short: &Value) -> Value {
    let mut schema = match short {
        Value::String(name) => return json!({"type": name}),
        Value::Array(list) => return json!({"type": "array", "items": expand(&list[0]), "maxItems": list[1]}),
        _ => json!({"type": if short.get("$enum").or(short.get("$pattern")).is_some() { "string" } else { "object" }}),
    };
    let mut required = Vec::new();
    for (name, value) in short.as_object().into_iter().flatten() {
        match name.strip_prefix('$') {
            Some("items") => schema["items"] = expand(value),
            Some("rules") => schema["x-kubernetes-validations"] = value.clone(),
            Some(keyword) => schema[keyword] = value.clone(),
            None => schema["properties"][name.trim_end_matches('!')] = expand(value),
        }
        required.extend(name.strip_suffix('!'));
    }
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

#[cfg(test)]
mod tests {
    use crate::custom::Definition;

    use super::*;

    /// Returns the validation errors and the defaulted object for a `spec` given in YAML.
    fn validate_spec(kind: &str, spec: &str) -> (String, Value) {
        let definition = definitions().find(|definition| definition["spec"]["names"]["kind"] == kind).unwrap();
        let definition = Definition::of(&definition).unwrap();
        let schema = definition.versions[0].schema();
        let mut object: Value = serde_yaml_ng::from_str(&format!("spec: {{{spec}}}")).unwrap();
        custom::defaults(&mut object, schema);
        let mut causes = custom::validate(&object, schema);
        causes.extend(custom::validate_rules(&object, None, schema, &causes));
        (causes.iter().map(ToString::to_string).collect(), object)
    }

    #[test]
    fn invalid_specs_are_rejected() {
        let listener =
            |more: &str| ("Gateway", format!("gatewayClassName: a, listeners: [{{name: l, port: 1, {more}}}]"));
        let rule = |rule: &str| ("HTTPRoute", format!("rules: [{{{rule}}}]"));
        let policy = |more: &str| ("BackendTLSPolicy", format!("targetRefs: [], validation: {{hostname: a, {more}}}"));
        let prefix = "{path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}";
        let rewrite = format!("filters: [{{type: URLRewrite, urlRewrite: {prefix}}}]");
        let redirect = format!("filters: [{{type: RequestRedirect, requestRedirect: {prefix}}}]");
        for ((kind, spec), expected) in [
            (listener("protocol: HTTPS, hostname: a, tls: {certificateRefs: [{name: s}]}"), ""),
            (listener("protocol: HTTP, tls: {certificateRefs: [{name: s}]}"), "tls must not be specified"),
            (listener("protocol: HTTPS, tls: {mode: Passthrough}"), "tls mode must be Terminate"),
            (listener("protocol: TCP, hostname: a"), "hostname must not be specified"),
            (
                rule(&format!(
                    "{rewrite}, backendRefs: [{{name: a, port: 1}}], timeouts: {{request: 0s, backendRequest: 1s}}"
                )),
                "",
            ),
            (rule(&redirect), ""),
            (rule("backendRefs: [{name: a}]"), "Must have port"),
            (rule(&format!("{redirect}, backendRefs: [{{name: a, port: 1}}]")), "must not be used together"),
            (rule(&format!("{rewrite}, matches: [{{path: {{type: Exact}}}}]")), "URLRewrite filter with path"),
            (rule(&format!("{redirect}, matches: [{{}}, {{}}]")), "RequestRedirect filter with path"),
            (rule("matches: [{path: {value: a}}]"), "must be an absolute path"),
            (rule("timeouts: {request: 500ms, backendRequest: 1s}"), "cannot be longer"),
            (("TCPRoute", "rules: [{backendRefs: [{name: a}]}]".into()), "Must have port"),
            (policy("wellKnownCACertificates: System"), ""),
            (policy("caCertificateRefs: []"), "must specify either"),
            (
                policy("wellKnownCACertificates: System, caCertificateRefs: [{group: '', kind: a, name: a}]"),
                "must not contain both",
            ),
        ] {
            let (errors, _) = validate_spec(kind, &spec);
            assert!(errors.contains(expected) && errors.is_empty() == expected.is_empty(), "{spec}: {errors}");
        }
    }

    #[test]
    fn gateway_class_without_controller_is_pending() {
        let (errors, class) = validate_spec("GatewayClass", "controllerName: a.test/b");
        assert_eq!((&*errors, &class["status"]["conditions"][0]["reason"]), ("", &json!("Pending")));
    }
}
