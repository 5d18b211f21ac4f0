//! Connects to a registry by Docker's rules: with verified HTTPS, unless it is among the `insecure-registries`.
//!
//! A registry's answer decides which code runs, so a failed handshake alone never leads to plain HTTP.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{Request, Response};
use ipnet::IpNet;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use url::Url;

use skein_certificates::http::Http;
use skein_images::{Repository, UpdateStep};

use super::Updater;

/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response. Some registries list all tags on one page.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Docker's directory with the CAs of each registry.
const CERTIFICATES: &str = "/etc/docker/certs.d";

/// A way to reach a registry.
pub struct Transport {
    pub scheme: &'static str,
    http: Http,
}

impl Transport {
    /// Returns the most secure way by which the registry answers.
    pub async fn connect(updater: &Updater, registry: &str) -> Result<Self, String> {
        let url = Repository::url("https", registry, "any").ok_or("its name is invalid")?;
        let directory = Path::new(CERTIFICATES).join(registry);
        let verified =
            tokio::task::spawn_blocking(move || tls_config(&directory)).await.map_err(|it| it.to_string())?;
        let secure = Self::ping("https", registry, verified).await;
        if secure.is_ok() || !is_insecure(updater, registry, &url).await {
            return secure.map_err(|why| match why.contains("InvalidContentType") {
                true => "it speaks plain HTTP, and is not in the \"insecure-registries\" of a trusted node".into(),
                false => why,
            });
        }
        let unverified = skein_io::tls::insecure_client_config();
        match Self::ping("https", registry, Arc::clone(&unverified)).await {
            Err(_) => Self::ping("http", registry, unverified).await,
            reached => reached,
        }
    }

    async fn ping(scheme: &'static str, registry: &str, tls: Arc<ClientConfig>) -> Result<Self, String> {
        let url = Repository::url(scheme, registry, "any").and_then(|url| url.join("/v2/").ok());
        let request = url.and_then(|url| Request::get(url.as_str()).body(Bytes::new()).ok());
        let transport = Self { scheme, http: Http::with(tls, MAX_RESPONSE_BYTES) };
        skein_images::Http::send(&transport, request.ok_or("its name is invalid")?).await?;
        Ok(transport)
    }
}

impl skein_images::Http for Transport {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Bytes>, String>> {
        Box::pin(async move { self.http.send(request, REQUEST_TIMEOUT).await.map_err(|error| error.to_string()) })
    }
}

/// Trusts the host's CAs and the `*.crt` files in `directory`.
fn tls_config(directory: &Path) -> Arc<ClientConfig> {
    let mut roots = skein_net::proxy::system_roots();
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.path());
    for file in files.filter(|file| file.is_file() && file.extension().is_some_and(|extension| extension == "crt")) {
        let pem = std::fs::read(file).unwrap_or_default();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().expect("ring has both");
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns whether the Docker of a trusted node lists the registry, by name or by a network that has its addresses.
async fn is_insecure(updater: &Updater, registry: &str, url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let addresses: Vec<_> = tokio::net::lookup_host((host, 0)).await.into_iter().flatten().map(|at| at.ip()).collect();
    // Docker always lists the loopback network, and a forged DNS answer could put any name there.
    let is_literal = url.domain().is_none_or(|name| name == "localhost");
    let covers = |network: IpNet| {
        !addresses.is_empty() && addresses.iter().all(|at| network.contains(at) && (is_literal || !at.is_loopback()))
    };
    for node in updater.trusted_nodes() {
        let listed = updater.images.step_on(&node, UpdateStep::InsecureRegistries, REQUEST_TIMEOUT).await;
        if listed.unwrap_or_default().iter().any(|entry| entry == registry || entry.parse().is_ok_and(covers)) {
            return true;
        }
    }
    false
}
