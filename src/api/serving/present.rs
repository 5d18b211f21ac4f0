//! Renders objects in the encoding and view that the client negotiated.

use std::fmt::Write as _;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};

use skein_base::ids::Revision;
use skein_base::time::Wall;
use skein_object::custom::Version;
use skein_object::write::Rules;
use skein_object::{Kind, json, view};
use skein_state::store::Entry;

use crate::serving::negotiate::{Form, Negotiated, OBJECTS, View, negotiate};
use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::status::Status;
use crate::serving::table::{self, Include, custom};

/// Renders the objects of one kind for one request.
#[derive(Clone, Debug)]
pub struct Renderer {
    kind: &'static Kind,
    /// The served version, for a custom kind.
    version: Option<Arc<Version>>,
    negotiated: Negotiated,
    include: Include,
    /// The current time, for age columns.
    now: Wall,
}

/// The metadata of a list response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListMeta {
    /// The revision of the list's snapshot.
    pub revision: Revision,
    /// The continue token, if there are more items.
    pub token: Option<String>,
    /// The number of remaining items, if known.
    pub remaining: Option<usize>,
}

impl Renderer {
    /// Creates a renderer from the request's `Accept` header and `includeObject` parameter.
    ///
    /// # Errors
    /// 406 if no format is acceptable, 400 for an invalid `includeObject`.
    pub fn of(kind: &'static Kind, headers: &HeaderMap, params: &Params, now: Wall) -> Result<Self, Status> {
        Ok(Self {
            kind,
            version: None,
            negotiated: negotiate(headers, OBJECTS)?,
            include: Include::parse(params)?,
            now,
        })
    }

    /// Sets the version of a custom kind.
    #[must_use]
    pub fn of_version(self, version: Arc<Version>) -> Self {
        Self { version: Some(version), ..self }
    }

    /// Returns the rules for writing objects of the kind.
    pub fn rules(&self) -> Rules<'_> {
        self.version.as_deref().map_or_else(|| Rules::from(self.kind), Rules::from)
    }

    /// Returns whether the kind's CRD is terminating, so that no more objects can be created.
    pub fn is_crd_terminating(&self) -> bool {
        self.version.as_ref().is_some_and(|version| version.terminating)
    }

    /// Returns the kind's additional selectable field paths.
    pub fn selectable(&self) -> &[String] {
        self.version.as_ref().map_or(&[], |version| &version.selectable)
    }

    /// Parses an object, converting a custom resource to the requested version.
    pub fn value(&self, entry: &Entry) -> Value {
        let mut object = entry.value();
        if let Some(version) = &self.version {
            version.convert(&mut object);
        }
        object
    }

    fn row(&self, object: &Value) -> Value {
        match &self.version {
            Some(version) => table::of_cells(self.kind, custom::row(version, object, self.now), object, self.include),
            None => table::row(self.kind, object, self.include, self.now),
        }
    }

    fn table(&self, meta: &Value, rows: &[Value], columns: bool) -> Value {
        match &self.version {
            Some(version) if columns => table::with_columns(&custom::columns(version), meta, rows),
            _ => table::document(self.kind, meta, rows, columns),
        }
    }

    /// Appends a custom resource.
    fn write_version(&self, out: &mut Vec<u8>, entry: &Entry) {
        out.extend(json::write(&self.value(entry)));
    }

    /// Returns the served version, for a custom kind.
    pub fn version(&self) -> Option<&Arc<Version>> {
        self.version.as_ref()
    }

    /// Returns the kind that objects are rendered as.
    pub fn kind(&self) -> &'static Kind {
        self.kind
    }

    /// Returns the encoding.
    pub fn form(&self) -> Form {
        self.negotiated.form
    }

    /// Checks that the negotiated view suits the response to a read, which is a list or one object.
    ///
    /// # Errors
    /// As [`Negotiated::check_shape`].
    pub fn check_shape(&self, is_list: bool) -> Result<(), Status> {
        self.negotiated.check_shape(self.kind, is_list)
    }

    /// Builds a response with one object.
    pub fn object(&self, code: StatusCode, entry: &Entry) -> Response<Body> {
        let mut body = Vec::with_capacity(entry.json.len() + 1);
        self.write_entry(&mut body, entry, true);
        self.respond(code, body)
    }

    /// Builds a response with an object's Scale.
    pub fn scale(&self, code: StatusCode, entry: &Entry) -> Response<Body> {
        let scale = self.rules().scale(&self.value(entry));
        let document = match self.negotiated.view {
            View::Full => scale,
            View::Table => {
                let (columns, cells) = custom::scale(&scale, self.now);
                let meta = json!({"resourceVersion": scale["metadata"]["resourceVersion"]});
                table::with_columns(&columns, &meta, &[table::of_cells(self.kind, cells, &scale, self.include)])
            }
            View::Metadata | View::Aggregated => table::partial_metadata(&scale),
        };
        self.respond(code, self.write_view(document))
    }

    /// Builds a list response.
    pub fn list<'a>(&self, meta: &ListMeta, entries: impl Iterator<Item = &'a Entry>) -> Response<Body> {
        let mut body = Vec::new();
        match self.negotiated.view {
            View::Table => {
                let meta: Value = serde_json::from_str(&meta.json()).expect("list metadata is JSON");
                body = self.write_view(self.table(&meta, &[], true));
                // `rows` is the last field, so append to it directly and hold only one row at a time.
                body.truncate(body.len() - "]}".len());
                write_items(&mut body, entries, |out, e| {
                    let mut row = self.row(&self.value(e));
                    if let Some(object) = row.get_mut("object").filter(|_| self.negotiated.is_beta) {
                        table::to_v1beta1(object);
                    }
                    serde_json::to_writer(out, &row).expect("a JSON value serialises");
                });
            }
            View::Metadata => {
                let version = if self.negotiated.is_beta { "meta.k8s.io/v1beta1" } else { "meta.k8s.io/v1" };
                write_list_head(&mut body, "PartialObjectMetadataList", version, meta);
                write_items(&mut body, entries, |out, e| {
                    out.extend(self.write_view(table::partial_metadata(&e.value())));
                });
            }
            View::Full | View::Aggregated if let Some(version) = &self.version => {
                // Upstream's lists of custom resources always have a continue token, if only an empty one.
                let meta = ListMeta { token: Some(meta.token.clone().unwrap_or_default()), ..meta.clone() };
                write_list_head(&mut body, &version.list_kind, &self.kind.api_version(), &meta);
                write_items(&mut body, entries, |out, e| self.write_version(out, e));
            }
            View::Full | View::Aggregated if self.kind.is_view() => {
                let kind = format!("{}List", self.kind.kind);
                write_list_head(&mut body, &kind, &self.kind.api_version(), meta);
                let head = json::head(self.kind);
                write_items(&mut body, entries, |out, e| {
                    json::write_item(out, &head, &json::write(&view::from_stored(self.kind, e.value())));
                });
            }
            View::Full | View::Aggregated => {
                let kind = format!("{}List", self.kind.kind);
                write_list_head(&mut body, &kind, &self.kind.api_version(), meta);
                let head = json::head(self.kind);
                let entries: Vec<&Entry> = entries.collect();
                body.reserve(entries.iter().map(|e| e.json.len() + 1).sum());
                write_items(&mut body, entries.into_iter(), |out, e| json::write_item(out, &head, &e.json.get()));
            }
        }
        self.respond(StatusCode::OK, body)
    }

    /// Appends one object as JSON. `columns` is whether a table includes its column definitions.
    pub fn write_entry(&self, out: &mut Vec<u8>, entry: &Entry, columns: bool) {
        match &self.version {
            Some(_) if self.negotiated.view == View::Full => self.write_version(out, entry),
            None if self.negotiated.view == View::Full && !self.kind.is_view() => {
                out.extend_from_slice(&entry.json.get());
            }
            _ => self.write_object(out, &self.value(entry), columns),
        }
    }

    /// Appends one object that needs conversion or a different view.
    pub fn write_object(&self, out: &mut Vec<u8>, object: &Value, columns: bool) {
        out.extend(match self.negotiated.view {
            View::Full if self.kind.is_view() => json::write(&view::from_stored(self.kind, object.clone())),
            View::Full => json::write(object),
            View::Table => {
                let meta = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
                self.write_view(self.table(&meta, &[self.row(object)], columns))
            }
            View::Metadata | View::Aggregated => self.write_view(table::partial_metadata(object)),
        });
    }

    /// Serializes a Table or PartialObjectMetadata in the negotiated version of `meta.k8s.io`.
    fn write_view(&self, mut document: Value) -> Vec<u8> {
        if self.negotiated.is_beta {
            table::to_v1beta1(&mut document);
        }
        json::write(&document)
    }

    /// Updates the time used for age columns during a watch.
    pub fn set_time(&mut self, now: Wall) {
        self.now = now;
    }

    fn respond(&self, code: StatusCode, body: Vec<u8>) -> Response<Body> {
        respond::document(self.negotiated.form, code, body)
    }
}

impl ListMeta {
    fn json(&self) -> String {
        let mut text = format!(r#"{{"resourceVersion":"{}""#, self.revision);
        if let Some(token) = &self.token {
            // The token is base64: nothing in it needs an escape.
            let _ = write!(text, r#","continue":"{token}""#);
        }
        if let Some(remaining) = self.remaining {
            let _ = write!(text, r#","remainingItemCount":{remaining}"#);
        }
        text.push('}');
        text
    }
}

fn write_list_head(out: &mut Vec<u8>, kind: &str, api_version: &str, meta: &ListMeta) {
    let meta = meta.json();
    out.extend(format!(r#"{{"kind":"{kind}","apiVersion":"{api_version}","metadata":{meta},"items":["#).as_bytes());
}

fn write_items<'a>(
    out: &mut Vec<u8>,
    entries: impl Iterator<Item = &'a Entry>,
    mut write: impl FnMut(&mut Vec<u8>, &Entry),
) {
    for (at, entry) in entries.enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(out, entry);
    }
    out.extend(b"]}");
}
