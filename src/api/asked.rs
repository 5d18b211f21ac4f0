//! What a request asks for, as rules and the audit log name it.

use axum::http::Method;

use skein_auth::authorization::Attributes;
use skein_object::Key;
use skein_object::kinds::NAMESPACE;

use super::params::Params;
use super::routes::{Route, subresource_name};

/// What a request asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// `get`, `list`, `create`; for a path the method in small letters.
    pub verb: String,
    /// API group; empty for core.
    pub group: &'static str,
    /// Its version.
    pub version: &'static str,
    /// The resource's plural name.
    pub resource: &'static str,
    /// The part of it.
    pub subresource: String,
    /// The namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// A path that is no resource.
    pub path: Option<String>,
}

impl Asked {
    /// Reads what a request asks for. What is served nowhere is a path.
    pub fn of(route: Option<&Route>, method: &Method, path: &str, params: &Params) -> Self {
        match route {
            Some(Route::Collection { kind, namespace }) => Self {
                verb: collection_verb(method, params).to_owned(),
                // What is created has the name that its body says, whatever the query selects.
                name: if *method == Method::POST { String::new() } else { named(params) },
                namespace: namespace.clone().unwrap_or_default(),
                ..Self::on(kind.group, kind.version, kind.plural)
            },
            Some(Route::Object(key)) => Self::of_key(object_verb(method), key),
            Some(Route::Sub(key, subresource)) => Self {
                subresource: subresource_name(*subresource).to_owned(),
                ..Self::of_key(object_verb(method), key)
            },
            Some(Route::Review(review, namespace)) => Self {
                verb: object_verb(method).to_owned(),
                namespace: namespace.clone().unwrap_or_default(),
                ..Self::on(review.group, review.version, review.plural)
            },
            // Each is named, so that whoever adds a route says here what it asks for.
            None
            | Some(
                Route::Root
                | Route::Health(_)
                | Route::Version
                | Route::Recover
                | Route::Partitions
                | Route::OpenIdConfiguration
                | Route::OpenIdKeys
                | Route::CoreVersions
                | Route::Groups
                | Route::Group(_)
                | Route::Resources { .. }
                | Route::OpenApiV2
                | Route::OpenApiIndex
                | Route::OpenApiDocument { .. },
            ) => Self { verb: method.as_str().to_lowercase(), path: Some(path.to_owned()), ..Self::default() },
        }
    }

    fn on(group: &'static str, version: &'static str, resource: &'static str) -> Self {
        Self { group, version, resource, ..Self::default() }
    }

    /// What is asked of one object.
    pub fn of_key(verb: &str, key: &Key) -> Self {
        // Upstream counts a namespace as being within itself, so that a Role in it can be about it.
        let namespace = if *key.kind == NAMESPACE { &key.name } else { &key.namespace };
        Self {
            verb: verb.to_owned(),
            namespace: namespace.clone(),
            name: key.name.clone(),
            ..Self::on(key.kind.group, key.kind.version, key.kind.plural)
        }
    }

    /// As the rules read it.
    pub fn attributes(&self) -> Attributes<'_> {
        Attributes {
            verb: &self.verb,
            group: self.group,
            resource: self.resource,
            subresource: &self.subresource,
            namespace: &self.namespace,
            name: &self.name,
            path: self.path.as_deref(),
        }
    }
}

fn collection_verb(method: &Method, params: &Params) -> &'static str {
    match *method {
        Method::GET | Method::HEAD if params.flag("watch") => "watch",
        Method::GET | Method::HEAD => "list",
        Method::DELETE => "deletecollection",
        _ => object_verb(method),
    }
}

fn object_verb(method: &Method) -> &'static str {
    match *method {
        Method::GET | Method::HEAD => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        // No rule names such a verb, so only who may do everything is told that it is not allowed here.
        _ => "",
    }
}

/// A list of one name is a list of that object: who may see one may watch it.
fn named(params: &Params) -> String {
    let selector = params.text("fieldSelector").unwrap_or_default();
    let name = selector.split(',').find_map(|one| one.strip_prefix("metadata.name="));
    name.map(|name| name.trim_start_matches('=').to_owned()).unwrap_or_default()
}
