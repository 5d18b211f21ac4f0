//! OpenAPI v2: one document for the built-in kinds, custom resources and extension servers, as JSON or protobuf.
//!
//! With many CRDs it has tens of megabytes. It is therefore compressed piece by piece as it is built, one build runs at
//! a time, and the result is kept only briefly.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;

use skein_io::task;
use skein_object::custom::Catalog;
use skein_object::openapi::{self, v2};
use skein_state::store::Snapshot;

use crate::discovery::version;
use crate::extensions::crds::CachedCatalog;
use crate::extensions::servers::Aggregated;
use crate::serving::negotiate::{FULL_ONLY, negotiate};
use crate::serving::params::Params;
use crate::serving::status::Status;

use super::document::Document;
use super::{custom, gnostic};

/// The media type that client-go requests.
const REQUEST_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The media type of the response. With `@` it would be invalid, and client-go would reject it.
const RESPONSE_MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
/// Time for which a built document is kept.
const CACHE_TIME: Duration = Duration::from_secs(60);

/// The recently built documents: JSON, then protobuf.
#[derive(Debug, Default)]
pub struct Swagger(Arc<Mutex<[Option<Document>; 2]>>);

/// Everything that a document is built from.
struct Sources {
    is_protobuf: bool,
    view: Snapshot,
    crds: Arc<CachedCatalog>,
    /// The paths and definitions of each extension server, as JSON.
    extensions: Vec<Bytes>,
}

impl Swagger {
    /// Serves the document.
    ///
    /// # Errors
    /// 406 if the client accepts neither JSON nor gnostic's protobuf.
    pub async fn serve(
        &self,
        headers: &HeaderMap,
        view: Snapshot,
        crds: Arc<CachedCatalog>,
        aggregated: &Aggregated,
    ) -> Result<Response<Body>, Status> {
        let mut accepts = headers.get_all(ACCEPT).iter().filter_map(|v| v.to_str().ok());
        let is_protobuf = accepts.any(|a| a.contains(REQUEST_MEDIA_TYPE) || a.contains(RESPONSE_MEDIA_TYPE));
        if !is_protobuf {
            negotiate(headers, FULL_ONLY)?;
        }
        let extensions = aggregated.active().iter().filter_map(|one| one.observed.load().openapi_v2.clone()).collect();
        let document = self.get(Sources { is_protobuf, view, crds, extensions }).await?;
        document.serve_as(
            if is_protobuf { RESPONSE_MEDIA_TYPE } else { "application/json" },
            headers,
            &Params::default(),
        )
    }

    async fn get(&self, sources: Sources) -> Result<Document, Status> {
        let (hash, slot) = (sources.hash(), usize::from(sources.is_protobuf));
        let mut cache = Arc::clone(&self.0).lock_owned().await;
        if let Some(document) = cache[slot].as_ref().filter(|document| document.hash == hash) {
            return Ok(document.clone());
        }
        let shared = Arc::clone(&self.0);
        // The build owns the lock, so that it stays the only one if its client disconnects.
        let build = tokio::task::spawn_blocking(move || {
            let document = Document { gzipped: sources.build()?.into(), hash: hash.clone() };
            cache[slot] = Some(document.clone());
            task::spawn(async move {
                tokio::time::sleep(CACHE_TIME).await;
                shared.lock().await[slot].take_if(|document| document.hash == hash);
            });
            io::Result::Ok(document)
        });
        build.await.map_err(Status::internal)?.map_err(Status::internal)
    }
}

impl Sources {
    fn hash(&self) -> String {
        let mut hasher = Sha256::new_with_prefix(format!("{} {}\n", version::document(), self.is_protobuf));
        for (group, version) in group_versions(&self.crds.catalog) {
            hasher.update(custom::hash(&self.crds.catalog, group, version));
        }
        self.extensions.iter().for_each(|part| hasher.update(part));
        hex::encode_upper(hasher.finalize())
    }

    /// Returns the gzipped document.
    fn build(&self) -> io::Result<Vec<u8>> {
        let catalog = &self.crds.catalog;
        let custom = || group_versions(catalog).flat_map(|(group, version)| catalog.in_version(group, version));
        let extensions: Vec<Value> =
            self.extensions.iter().filter_map(|part| serde_json::from_slice(part).ok()).collect();
        let of_extensions = |section| {
            extensions.iter().filter_map(move |part: &Value| part.get::<&str>(section)?.as_object()).flatten()
        };
        let mut writer = Writer::new(self.is_protobuf);
        writer.begin(r#","paths":{"#, gnostic::path);
        for kind in openapi::kinds().chain(custom().map(|(_, version)| version.kind)) {
            v2::paths(kind).iter().for_each(|(path, item)| writer.add(path, item));
        }
        of_extensions("paths").for_each(|(path, item)| writer.add(path, item));
        writer.begin(r#"},"definitions":{"#, gnostic::definition);
        v2::for_each_definition(|name, schema| writer.add(name, schema));
        for (definition, version) in custom() {
            let schema = custom::schema(&self.view, &definition.name, version.kind.version);
            let definitions = v2::custom_definitions(version.kind, &definition.list_kind, schema);
            definitions.iter().for_each(|(name, schema)| writer.add(name, schema));
        }
        of_extensions("definitions").for_each(|(name, schema)| writer.add(name, schema));
        writer.finish()
    }
}

fn group_versions(catalog: &Catalog) -> impl Iterator<Item = (&str, &str)> {
    catalog.groups().into_iter().flat_map(|(group, versions)| versions.into_iter().map(move |version| (group, version)))
}

/// Compresses a document as its entries are added.
struct Writer {
    out: io::Result<GzEncoder<Vec<u8>>>,
    is_protobuf: bool,
    /// Encodes an entry of the current section as protobuf.
    encode: fn(&str, &Value) -> Vec<u8>,
    /// The names in the current section.
    names: BTreeSet<String>,
}

impl Writer {
    fn new(is_protobuf: bool) -> Self {
        let out = Ok(GzEncoder::new(Vec::new(), Compression::new(3)));
        let mut writer = Self { out, is_protobuf, encode: gnostic::path, names: BTreeSet::new() };
        let info = json!({"title": "Kubernetes", "version": version::document()["gitVersion"]});
        let head =
            if is_protobuf { gnostic::head(&info) } else { format!(r#"{{"swagger":"2.0","info":{info}"#).into() };
        writer.write(&head);
        writer
    }

    /// Starts a section, which in JSON opens with `text`.
    fn begin(&mut self, text: &str, encode: fn(&str, &Value) -> Vec<u8>) {
        self.encode = encode;
        self.names.clear();
        if !self.is_protobuf {
            self.write(text.as_bytes());
        }
    }

    /// Adds an entry, unless the section has one of that name.
    fn add(&mut self, name: &str, value: &Value) {
        let comma = if self.names.is_empty() { "" } else { "," };
        if self.names.insert(name.to_owned()) {
            let json = || format!("{comma}{}:{value}", json!(name)).into_bytes();
            self.write(&if self.is_protobuf { (self.encode)(name, value) } else { json() });
        }
    }

    fn finish(mut self) -> io::Result<Vec<u8>> {
        if !self.is_protobuf {
            self.write(b"}}");
        }
        self.out?.finish()
    }

    fn write(&mut self, bytes: &[u8]) {
        if let Ok(Err(error)) = self.out.as_mut().map(|out| out.write_all(bytes)) {
            self.out = Err(error);
        }
    }
}
