//! The request for a page, and the URLs of pages.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::StatusCode;
use maud::Markup;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use url::form_urlencoded;

use skein_api::Access;
use skein_app::App;
use skein_object::{Key, Kind, kinds};
use skein_state::store::Entry;

use crate::backend::Failure;
use crate::viewer::Viewer;

/// The path segment that stands for the namespace of a cluster-scoped object.
const NO_NAMESPACE: &str = "_";
/// The characters that are escaped in a path segment.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The part of a page beside the navigation.
pub struct Content {
    /// The title of the browser's tab.
    pub title: String,
    /// The HTTP status.
    pub status: StatusCode,
    /// The contents of `<main>`.
    pub body: Markup,
}

impl Content {
    /// Creates the content of a page that was found.
    pub fn new(title: impl Into<String>, body: Markup) -> Self {
        Self { title: title.into(), status: StatusCode::OK, body }
    }
}

/// The fields of a query string or a form.
pub struct Fields(BTreeMap<String, String>);

impl Fields {
    /// Parses URL-encoded fields.
    pub fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    /// Returns a field, or an empty string if it is absent.
    pub fn get(&self, name: &str) -> &str {
        self.verbatim(name).trim()
    }

    /// Whether a field is present, even if it is empty.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns a field with the white space around it.
    pub fn verbatim(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

/// A request for a page.
pub struct Context<'a> {
    /// The cluster as the user may see it.
    pub viewer: &'a Viewer,
    /// The path, still percent-encoded.
    pub path: &'a str,
    /// The query string.
    pub query: Fields,
    /// The namespaces that the user may know of.
    pub namespaces: Vec<&'a str>,
    search_words: Vec<String>,
}

impl<'a> Context<'a> {
    /// Maximum number of words of a search that are used.
    const MAX_SEARCH_WORDS: usize = 8;

    /// Parses a request.
    pub fn new(viewer: &'a Viewer, path: &'a str, query: &str) -> Self {
        let query = Fields::parse(query);
        let words = query.get("q").split_whitespace().take(Self::MAX_SEARCH_WORDS);
        let search_words = words.map(str::to_lowercase).collect();
        Self { viewer, path, query, namespaces: viewer.namespaces(), search_words }
    }

    /// Returns the chosen namespace, or `None` for all.
    pub fn namespace(&self) -> Option<&str> {
        Some(self.query.get("ns")).filter(|name| !name.is_empty())
    }

    /// Returns whether the user may list a kind anywhere.
    pub fn can_list(&self, kind: &'static Kind) -> bool {
        let may = |namespace: &str| self.viewer.may("list", kind, "", namespace, "");
        may("") || kind.namespaced && self.namespaces.iter().copied().chain(self.namespace()).any(may)
    }

    /// Returns whether the user may read an object.
    pub fn can_read(&self, key: &Key) -> bool {
        self.may("get", key, "") || self.viewer.may("list", key.kind, "", &key.namespace, "")
    }

    /// Returns whether the user may perform a verb on an object or its subresource.
    pub fn may(&self, verb: &str, key: &Key, subresource: &str) -> bool {
        self.viewer.may(verb, key.kind, subresource, &key.namespace, &key.name)
    }

    /// Lists, in the chosen namespace, those of several kinds that the user may list.
    ///
    /// # Errors
    /// 403 if the user may list none of them.
    pub fn list_any(&self, kinds: &[&'static Kind]) -> Result<Vec<Arc<Entry>>, Failure> {
        // Asking only for allowed kinds keeps refusals that the user did not cause out of the audit log.
        let allowed = kinds.iter().filter(|kind| self.can_list(kind));
        let lists: Vec<_> = allowed.filter_map(|kind| self.viewer.list(kind, self.namespace()).ok()).collect();
        match kinds.first() {
            Some(kind) if lists.is_empty() => self.viewer.list(kind, self.namespace()),
            _ => Ok(lists.into_iter().flatten().collect()),
        }
    }

    /// Records a read of a kind through the Snapshot's indexes, which leave no audit event of their own.
    pub fn audit_list(&self, kind: &'static Kind, namespace: Option<&str>) {
        let namespace = namespace.filter(|name| kind.namespaced && !name.is_empty());
        match namespace {
            Some(name) if self.viewer.may("list", kind, "", name, "") => {
                let _ = self.viewer.authorize(&Access::to("list", kind, name, ""));
            }
            None if self.can_list(kind) => drop(self.viewer.list(kind, None)),
            _ => {}
        }
    }

    /// Returns whether each word of the search occurs in one of `texts`, ignoring case.
    pub fn matches(&self, texts: &[&str]) -> bool {
        if self.search_words.is_empty() {
            return true;
        }
        let text = texts.join(" ").to_lowercase();
        self.search_words.iter().all(|word| text.contains(word))
    }

    /// Returns whether a search or a filter other than the namespace is set.
    pub fn is_filtered(&self) -> bool {
        ["q", "kind", "show"].iter().any(|name| !self.query.get(name).is_empty())
    }

    /// Returns this page's URL with one parameter replaced.
    pub fn url_with(&self, name: &str, value: &str) -> String {
        let others = self.query.0.iter().filter(|(other, _)| *other != name);
        let pairs: Vec<_> = others.map(|(name, value)| (name.as_str(), value.as_str())).collect();
        url(self.path, &[pairs.as_slice(), &[(name, value)]].concat())
    }

    /// Returns the URL of another page in the chosen namespace.
    pub fn url_in_namespace(&self, path: &str) -> String {
        url(path, &[("ns", self.query.get("ns"))])
    }
}

/// Returns a path with those parameters that are not empty.
pub fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    let query = query.extend_pairs(parameters.iter().filter(|(_, value)| !value.is_empty())).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Returns the URL of an app's page.
pub fn app_url(app: &App) -> String {
    format!("/apps/{}/{}", utf8_percent_encode(&app.namespace, SEGMENT), utf8_percent_encode(&app.name, SEGMENT))
}

/// Returns the URL of an object's page.
pub fn object_url(key: &Key) -> String {
    if *key.kind == kinds::NODE {
        return format!("/nodes/{}", utf8_percent_encode(&key.name, SEGMENT));
    }
    reference_url(&key.kind.to_string(), &key.namespace, &key.name)
}

/// Returns the URL of the page of an object whose resource is given by name.
pub fn reference_url(resource: &str, namespace: &str, name: &str) -> String {
    let namespace = if namespace.is_empty() { NO_NAMESPACE } else { namespace };
    let [resource, namespace, name] = [resource, namespace, name].map(|part| utf8_percent_encode(part, SEGMENT));
    format!("/o/{resource}/{namespace}/{name}")
}

/// Splits a path into its decoded segments.
pub fn segments(path: &str) -> Vec<String> {
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    segments.map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned()).collect()
}
