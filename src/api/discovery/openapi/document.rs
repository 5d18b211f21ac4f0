//! An OpenAPI document, stored gzipped because most clients accept that.

use std::io::{Cursor, Read as _, Write as _};

use axum::body::Body;
use axum::http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG, IF_NONE_MATCH, VARY};
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use crate::serving::negotiate::{FULL_ONLY, negotiate};
use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::status::Status;

/// Maximum bytes decompressed at a time.
const CHUNK_BYTES: u64 = 64 * 1024;

/// A gzipped document.
#[derive(Clone, Debug)]
pub struct Document {
    /// The compressed text.
    pub gzipped: Bytes,
    /// The hash under which the index lists the document.
    pub hash: String,
}

impl Document {
    /// Compresses a document.
    ///
    /// # Errors
    /// 500 if compression fails, which should not happen.
    pub fn compress(text: &str, hash: String) -> Result<Self, Status> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(text.as_bytes()).map_err(Status::internal)?;
        Ok(Self { gzipped: encoder.finish().map_err(Status::internal)?.into_boxed_slice().into(), hash })
    }

    /// Serves the document. A response to a request with the matching hash may be cached forever.
    ///
    /// # Errors
    /// 406 if the client does not accept JSON.
    pub fn serve(&self, headers: &HeaderMap, params: &Params) -> Result<Response<Body>, Status> {
        negotiate(headers, FULL_ONLY)?;
        self.serve_as("application/json", headers, params)
    }

    /// Like [`Self::serve`], for a document of the type `media` that the client is known to accept.
    pub fn serve_as(
        &self,
        media: &'static str,
        headers: &HeaderMap,
        params: &Params,
    ) -> Result<Response<Body>, Status> {
        let document = self;
        let etag = format!("\"{}\"", document.hash);
        let known = headers.get(IF_NONE_MATCH).is_some_and(|v| v.as_bytes() == etag.as_bytes());
        let compressed = accepts_gzip(headers);
        let (code, body) = match (known, compressed) {
            (true, _) => (StatusCode::NOT_MODIFIED, Body::empty()),
            (false, true) => (StatusCode::OK, document.gzipped.clone().into()),
            (false, false) => (StatusCode::OK, document.text()),
        };
        let mut response = respond::with_type(code, media, body);
        let to = response.headers_mut();
        if compressed && !known {
            to.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        to.insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
        to.insert(ETAG, HeaderValue::from_str(&etag).map_err(Status::internal)?);
        if params.text("hash") == Some(&document.hash) {
            to.insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=31536000, immutable"));
        }
        Ok(response)
    }

    /// Decompresses the document as the client reads it.
    fn text(&self) -> Body {
        let mut decoder = GzDecoder::new(Cursor::new(self.gzipped.clone()));
        let chunks = std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            let read = decoder.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk);
            read.map(|length| (length > 0).then_some(chunk)).transpose()
        });
        Body::from_stream(futures_util::stream::iter(chunks))
    }
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    let all = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|v| v.to_str().ok());
    all.flat_map(|v| v.split(',')).any(|coding| coding.trim().split(';').next() == Some("gzip"))
}
