//! The OpenAPI paths of a kind: the URLs at which it is served and their operations.

use serde_json::{Map, Value, json};

use skein_base::order::IntoMap as _;

use crate::Kind;
use crate::kinds::Subresource;

use super::{parameters, root, unstored};

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
const BINDING: &str = "io.k8s.api.core.v1.Binding";
const EVICTION: &str = "io.k8s.api.policy.v1.Eviction";
const SCALE: &str = "io.k8s.api.autoscaling.v1.Scale";
const TOKEN: &str = "io.k8s.api.authentication.v1.TokenRequest";

/// Returns every path of `kind` with its operations. `shape` is the name of its schema.
pub(super) fn of(kind: &'static Kind, shape: &str) -> Vec<(String, Value)> {
    let root = root(kind.group, kind.version);
    let all = format!("/{root}/{}", kind.plural);
    let list = if kind.namespaced { format!("/{root}/namespaces/{{namespace}}/{}", kind.plural) } else { all.clone() };
    let one = format!("{list}/{{name}}");
    let scope = if kind.namespaced { "Namespaced" } else { "" };
    let at = |part| OperationTarget { kind, scope, part, shape };
    if unstored::CREATE_ONLY.contains(kind) {
        return vec![(list.clone(), item(&list, vec![("post", create(&at("")))]))];
    }
    if *kind == unstored::COMPONENT_STATUS {
        let (all, single) =
            (item(&list, vec![("get", list_operation(&at("")))]), item(&one, vec![("get", read(&at("")))]));
        return vec![(list, all), (one, single)];
    }
    let mut paths = vec![(list.clone(), collection(&list, &at(""))), (one.clone(), object(&one, &at("")))];
    if kind.namespaced {
        let everywhere = OperationTarget { scope: "", part: "ForAllNamespaces", ..at("") };
        paths.push((all.clone(), item(&all, vec![("get", list_operation(&everywhere))])));
    }
    for subresource in kind.subresources {
        let (name, target) = match subresource {
            Subresource::Status => ("status", at("Status")),
            Subresource::Approval => ("approval", at("Approval")),
            Subresource::Finalize => ("finalize", at("Finalize")),
            Subresource::Scale => ("scale", OperationTarget { shape: SCALE, ..at("Scale") }),
            Subresource::Log => ("log", at("Log")),
            Subresource::Exec => ("exec", at("Exec")),
            Subresource::Attach => ("attach", at("Attach")),
            Subresource::PortForward => ("portforward", at("Portforward")),
            Subresource::EphemeralContainers => ("ephemeralcontainers", at("Ephemeralcontainers")),
            Subresource::Resize => ("resize", at("Resize")),
            Subresource::Eviction => ("eviction", OperationTarget { shape: EVICTION, ..at("Eviction") }),
            Subresource::Binding => ("binding", OperationTarget { shape: BINDING, ..at("Binding") }),
            Subresource::Proxy => ("proxy", at("Proxy")),
            Subresource::Token => ("token", OperationTarget { shape: TOKEN, ..at("Token") }),
        };
        let path = format!("{one}/{name}");
        let operations = match subresource {
            Subresource::Log => vec![("get", log(&target))],
            Subresource::Finalize => vec![("put", replace(&target))],
            Subresource::Eviction | Subresource::Binding => vec![("post", create(&target))],
            Subresource::Token => vec![("post", create(&target))],
            Subresource::Exec | Subresource::Attach | Subresource::PortForward => {
                vec![("get", connect("Get", &target)), ("post", connect("Post", &target))]
            }
            Subresource::Proxy => {
                METHODS.iter().map(|method| (*method, connect(&capitalize(method), &target))).collect()
            }
            Subresource::Status
            | Subresource::Scale
            | Subresource::Approval
            | Subresource::EphemeralContainers
            | Subresource::Resize => {
                vec![("get", read(&target)), ("put", replace(&target)), ("patch", patch(&target))]
            }
        };
        let operations = item(&path, operations);
        paths.push((path, operations));
    }
    paths
}

/// HTTP methods supported by the `proxy` subresource.
const METHODS: [&str; 7] = ["get", "put", "post", "delete", "options", "head", "patch"];

/// The resource or subresource that an operation acts on.
#[derive(Clone, Copy)]
struct OperationTarget<'a> {
    kind: &'static Kind,
    /// `Namespaced` or empty; part of the operation ID.
    scope: &'static str,
    /// The subresource; part of the operation ID.
    part: &'static str,
    /// Schema name of the request and response bodies.
    shape: &'a str,
}

impl OperationTarget<'_> {
    /// Builds an operation ID, such as `readAppsV1NamespacedDeploymentStatus`.
    fn id(&self, verb: &str, what: &str) -> String {
        let group: String = self.group_words().map(capitalize).collect();
        let version = capitalize(self.kind.version);
        format!("{verb}{group}{version}{what}{}{}{}", self.scope, self.kind.kind, self.part)
    }

    /// Returns the labels of the group name without `.k8s.io`, such as `rbac` and `authorization`.
    fn group_words(&self) -> impl Iterator<Item = &'static str> {
        let group = if self.kind.group.is_empty() { "core" } else { self.kind.group };
        group.strip_suffix(".k8s.io").unwrap_or(group).split('.')
    }

    /// Returns the fields common to all operations. The caller adds the rest.
    fn operation(&self, action: &str, id: &str, description: &str) -> Map<String, Value> {
        let words = self.group_words().enumerate();
        let group: String = words.map(|(at, word)| if at == 0 { word.to_owned() } else { capitalize(word) }).collect();
        let tag = format!("{group}_{}", self.kind.version);
        let (group, version, kind) = match self.shape {
            SCALE => ("autoscaling", "v1", "Scale"),
            BINDING => ("", "v1", "Binding"),
            EVICTION => ("policy", "v1", "Eviction"),
            TOKEN => ("authentication.k8s.io", "v1", "TokenRequest"),
            _ => (self.kind.group, self.kind.version, self.kind.kind),
        };
        let operation = json!({
            "description": description,
            "operationId": id,
            "tags": [tag],
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": {"group": group, "version": version, "kind": kind},
        });
        match operation {
            Value::Object(members) => members,
            _ => Map::new(),
        }
    }

    fn text(&self, before: &str) -> String {
        match self.part {
            "" | "ForAllNamespaces" => format!("{before} {}", self.kind.kind),
            part => format!("{before} {} of the specified {}", part.to_lowercase(), self.kind.kind),
        }
    }
}

fn capitalize(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

fn item(path: &str, operations: Vec<(&str, Value)>) -> Value {
    let mut item: Map<String, Value> = operations.into_iter().map(|(method, o)| (method.to_owned(), o)).into_map();
    item.insert("parameters".into(), parameters::shared(path));
    item.into()
}

fn collection(path: &str, target: &OperationTarget<'_>) -> Value {
    let operations =
        vec![("get", list_operation(target)), ("post", create(target)), ("delete", delete_collection(target))];
    item(path, operations)
}

fn object(path: &str, target: &OperationTarget<'_>) -> Value {
    let operations =
        vec![("get", read(target)), ("put", replace(target)), ("patch", patch(target)), ("delete", delete(target))];
    item(path, operations)
}

fn list_operation(target: &OperationTarget<'_>) -> Value {
    let id = target.id("list", "");
    let mut list = target.operation("list", &id, &target.text("list or watch objects of kind"));
    let shape = format!("{}List", target.shape);
    list.insert("parameters".into(), parameters::query(parameters::LIST));
    list.insert("responses".into(), responses(&[("200", "OK")], &shape, LIST_MEDIA_TYPES));
    list.into()
}

fn create(target: &OperationTarget<'_>) -> Value {
    let mut post = target.operation("post", &target.id("create", ""), &target.text("create a"));
    post.insert("parameters".into(), parameters::query(parameters::WRITE));
    post.insert("requestBody".into(), body(&["*/*"], target.shape, true));
    let codes = [("200", "OK"), ("201", "Created"), ("202", "Accepted")];
    post.insert("responses".into(), responses(&codes, target.shape, MEDIA_TYPES));
    post.into()
}

fn delete_collection(target: &OperationTarget<'_>) -> Value {
    let id = target.id("delete", "Collection");
    let mut delete = target.operation("deletecollection", &id, &target.text("delete collection of"));
    delete.insert("parameters".into(), parameters::query(parameters::DELETE_COLLECTION));
    delete.insert("requestBody".into(), body(&["*/*"], &format!("{META}.DeleteOptions"), false));
    delete.insert("responses".into(), responses(&[("200", "OK")], &format!("{META}.Status"), MEDIA_TYPES));
    delete.into()
}

fn read(target: &OperationTarget<'_>) -> Value {
    let mut get = target.operation("get", &target.id("read", ""), &target.text("read the specified"));
    get.insert("responses".into(), responses(&[("200", "OK")], target.shape, MEDIA_TYPES));
    get.into()
}

fn replace(target: &OperationTarget<'_>) -> Value {
    let mut put = target.operation("put", &target.id("replace", ""), &target.text("replace the specified"));
    put.insert("parameters".into(), parameters::query(parameters::WRITE));
    put.insert("requestBody".into(), body(&["*/*"], target.shape, true));
    put.insert("responses".into(), responses(&[("200", "OK"), ("201", "Created")], target.shape, MEDIA_TYPES));
    put.into()
}

fn patch(target: &OperationTarget<'_>) -> Value {
    const PATCHES: &[&str] = &[
        "application/apply-patch+yaml",
        "application/json-patch+json",
        "application/merge-patch+json",
        "application/strategic-merge-patch+json",
    ];
    let mut patch = target.operation("patch", &target.id("patch", ""), &target.text("partially update the specified"));
    patch.insert("parameters".into(), parameters::query(parameters::PATCH));
    let patches = if target.kind.is_custom() { &PATCHES[..3] } else { PATCHES };
    patch.insert("requestBody".into(), body(patches, &format!("{META}.Patch"), true));
    patch.insert("responses".into(), responses(&[("200", "OK"), ("201", "Created")], target.shape, MEDIA_TYPES));
    patch.into()
}

fn delete(target: &OperationTarget<'_>) -> Value {
    let status = format!("{META}.Status");
    let shape = if target.kind.returns_deleted_object { target.shape } else { &status };
    let mut delete = target.operation("delete", &target.id("delete", ""), &target.text("delete a"));
    delete.insert("parameters".into(), parameters::query(parameters::DELETE));
    delete.insert("requestBody".into(), body(&["*/*"], &format!("{META}.DeleteOptions"), false));
    delete.insert("responses".into(), responses(&[("200", "OK"), ("202", "Accepted")], shape, MEDIA_TYPES));
    delete.into()
}

fn log(target: &OperationTarget<'_>) -> Value {
    let mut get = target.operation("get", &target.id("read", ""), &target.text("read"));
    get.insert("parameters".into(), parameters::query(parameters::LOG));
    let text = json!({"text/plain": {"schema": {"type": "string"}}});
    let ok = json!({"description": "OK", "content": text});
    get.insert("responses".into(), json!({"200": ok, "401": {"description": "Unauthorized"}}));
    get.into()
}

/// Builds a `connect` operation, for streaming and proxy subresources.
fn connect(method: &str, target: &OperationTarget<'_>) -> Value {
    let id = target.id("connect", method);
    let mut operation = target.operation("connect", &id, &format!("connect {method} requests to {}", target.text("")));
    let part = if target.part == "Portforward" { "PortForward" } else { target.part };
    operation["x-kubernetes-group-version-kind"]["kind"] = format!("{}{part}Options", target.kind.kind).into();
    operation.insert("parameters".into(), parameters::query(parameters::SESSION));
    let text = json!({"*/*": {"schema": {"type": "string"}}});
    let ok = json!({"description": "OK", "content": text});
    operation.insert("responses".into(), json!({"200": ok, "401": {"description": "Unauthorized"}}));
    operation.into()
}

const MEDIA_TYPES: &[&str] = &["application/json", "application/yaml"];
const LIST_MEDIA_TYPES: &[&str] = &["application/json", "application/json;stream=watch", "application/yaml"];

fn schema(definition: &str) -> Value {
    json!({"schema": {"$ref": format!("#/components/schemas/{definition}")}})
}

fn body(media_types: &[&str], definition: &str, required: bool) -> Value {
    let content: Map<String, Value> =
        media_types.iter().map(|media_type| ((*media_type).to_owned(), schema(definition))).collect();
    if required { json!({"content": content, "required": true}) } else { json!({"content": content}) }
}

fn responses(codes: &[(&str, &str)], definition: &str, media_types: &[&str]) -> Value {
    let content: Map<String, Value> =
        media_types.iter().map(|media_type| ((*media_type).to_owned(), schema(definition))).collect();
    let mut responses: Map<String, Value> = codes
        .iter()
        .map(|(code, text)| ((*code).to_owned(), json!({"description": text, "content": content})))
        .into_map();
    responses.insert("401".into(), json!({"description": "Unauthorized"}));
    responses.into()
}
