//! OpenAPI v3: the index and one document per group version. The single v2 document is in `v2`.
//!
//! `kubectl apply` and `create` fetch the document of each kind they send. The documents are expensive to build and
//! never change while the process runs. They are therefore built once, on first use, and kept gzipped at a fifteenth of
//! their size. Every client accepts gzip.

mod custom;
mod document;
mod gnostic;
mod v2;

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::{HeaderMap, Response, StatusCode};
use bytes::Bytes;
use serde_json::Value;
use tokio::sync::OnceCell;

use skein_base::order::IntoMap as _;
use skein_io::task;
use skein_object::custom::Catalog;
use skein_object::{json, openapi};

use crate::extensions::servers::Aggregated;
use crate::serving::negotiate::{FULL_ONLY, negotiate};
use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::status::Status;

use document::Document;

pub use custom::Documents;
pub use v2::Swagger;

/// The lazily built documents of the built-in kinds.
#[derive(Debug, Default)]
pub struct OpenApi(OnceCell<Built>);

#[derive(Debug)]
struct Built {
    index: Bytes,
    documents: BTreeMap<(&'static str, &'static str), Document>,
}

impl OpenApi {
    /// Serves the index.
    ///
    /// # Errors
    /// 406 if the client does not accept JSON.
    pub async fn index(
        &self,
        headers: &HeaderMap,
        crds: &Catalog,
        aggregated: &Aggregated,
    ) -> Result<Response<Body>, Status> {
        negotiate(headers, FULL_ONLY)?;
        let built = self.built().await?;
        let mut index: Value = serde_json::from_slice(&built.index).map_err(Status::internal)?;
        Documents::add_to_index(&mut index, crds);
        for extension in aggregated.active().iter().filter(|extension| extension.observed.load().has_openapi_v3) {
            let root = extension.registration.root();
            index["paths"][&root[1..]] = serde_json::json!({"serverRelativeURL": format!("/openapi/v3{root}")});
        }
        Ok(respond::with_type(StatusCode::OK, "application/json", json::write(&index)))
    }

    /// Serves the document of a built-in group version.
    ///
    /// # Errors
    /// 404 if the group version is not served, 406 if the client does not accept JSON.
    pub async fn document(
        &self,
        group: &'static str,
        version: &'static str,
        headers: &HeaderMap,
        params: &Params,
    ) -> Result<Response<Body>, Status> {
        let built = self.built().await?;
        built.documents.get(&(group, version)).ok_or_else(Status::no_such_path)?.serve(headers, params)
    }

    async fn built(&self) -> Result<&Built, Status> {
        let init = || async { task::blocking(build).await.map_err(Status::internal)? };
        self.0.get_or_try_init(init).await
    }
}

fn build() -> Result<Built, Status> {
    let mut documents = BTreeMap::new();
    for (group, version) in openapi::group_versions() {
        let text = openapi::document(group, version)
            .ok_or_else(|| Status::internal("no OpenAPI document for a served group"))?;
        let Document { gzipped, .. } = Document::compress(&text, String::new())?;
        documents.insert((group, version), (text, gzipped));
    }
    let index = openapi::index(|group, version| documents[&(group, version)].0.as_str());
    let hash = |group: &str, version: &str| {
        let root = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
        let url = index["paths"][&root]["serverRelativeURL"].as_str().unwrap_or_default();
        url.split_once("hash=").map_or("", |(_, hash)| hash).to_owned()
    };
    let documents = documents
        .into_iter()
        .map(|((group, version), (_, gzipped))| ((group, version), Document { gzipped, hash: hash(group, version) }));
    Ok(Built { documents: documents.into_map(), index: json::write(&index).into() })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use axum::http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG, IF_NONE_MATCH};
    use flate2::read::GzDecoder;
    use http_body_util::BodyExt as _;

    use super::*;

    async fn body(response: Response<Body>) -> Vec<u8> {
        response.into_body().collect().await.unwrap().to_bytes().to_vec()
    }

    #[tokio::test]
    async fn indexed_documents_are_served_under_their_hash() {
        let api = OpenApi::default();
        let index: Value = serde_json::from_slice(
            &body(api.index(&HeaderMap::new(), &Catalog::default(), &Aggregated::default()).await.unwrap()).await,
        )
        .unwrap();
        let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
        let params = Params::parse(url.split_once('?').unwrap().1);
        let response = api.document("apps", "v1", &HeaderMap::new(), &params).await.unwrap();
        assert!(response.headers()[CACHE_CONTROL].to_str().unwrap().contains("immutable"));
        let plain: Value = serde_json::from_slice(&body(response).await).unwrap();
        assert!(plain["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"].is_object());
        assert_eq!(api.document("x", "v1", &HeaderMap::new(), &params).await.unwrap_err().code, 404);
    }

    #[tokio::test]
    async fn documents_support_gzip_and_etags() {
        let api = OpenApi::default();
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT_ENCODING, "deflate, gzip;q=1.0".parse().unwrap());
        let response = api.document("", "v1", &headers, &Params::default()).await.unwrap();
        assert_eq!(response.headers()[CONTENT_ENCODING], "gzip");
        let etag = response.headers()[ETAG].clone();
        let mut text = Vec::new();
        GzDecoder::new(&*body(response).await).read_to_end(&mut text).unwrap();
        assert!(text.starts_with(b"{\"") && text.len() > 100_000);
        headers.insert(IF_NONE_MATCH, etag);
        let response = api.document("", "v1", &headers, &Params::default()).await.unwrap();
        assert_eq!(response.status(), StatusCode::NOT_MODIFIED);
        assert!(body(response).await.is_empty());
    }
}
