//! Tests of OIDC login against an issuer on loopback.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use skein_auth::trust::oidc::Provider;

use crate::auth::oidc::{MAX_KEY_AGE, MIN_FETCH_INTERVAL, Oidc, REFRESH_AGE};
use crate::serving::clock::now;

use super::*;

/// An issuer's signing key and its ID.
struct Signer(EcdsaKeyPair, &'static str);

impl Signer {
    fn new(id: &'static str) -> Self {
        let secret = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).unwrap();
        Self(EcdsaKeyPair::from_pkcs8(&ES256, secret.as_ref(), &SystemRandom::new()).unwrap(), id)
    }

    fn key_set(&self) -> Arc<Value> {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let (x, y) = (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y));
        Arc::new(json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": self.1, "x": x, "y": y}]}))
    }

    fn sign(&self, claims: &Value) -> String {
        let parts = [&json!({"alg": "ES256", "kid": self.1}), claims];
        let text = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.0.sign(&SystemRandom::new(), text.as_bytes()).unwrap();
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// The state of the issuer's web server.
#[derive(Default)]
struct Site {
    url: String,
    keys: ArcSwap<Value>,
    /// The number of requests for the discovery document.
    downloads: AtomicUsize,
    hangs: AtomicBool,
}

impl Site {
    async fn answer(&self, path: &str) -> Response<Body> {
        if path == "/keys" {
            return Response::new(self.keys.load().to_string().into());
        }
        assert_eq!(path, "/.well-known/openid-configuration");
        self.downloads.fetch_add(1, SeqCst);
        if self.hangs.load(SeqCst) {
            std::future::pending::<()>().await;
        }
        Response::new(json!({"issuer": self.url, "jwks_uri": format!("{}/keys", self.url)}).to_string().into())
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, tls: TlsAcceptor) {
        while let Ok((stream, _)) = listener.accept().await {
            let (Ok(stream), site) = (tls.accept(stream).await, Arc::clone(&self)) else { continue };
            let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                let (site, path) = (Arc::clone(&site), request.uri().path().to_owned());
                async move { Ok::<_, std::convert::Infallible>(site.answer(&path).await) }
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }
}

struct Rig {
    cluster: Cluster,
    oidc: Oidc,
    site: Arc<Site>,
    signer: Signer,
    ca_file: NamedTempFile,
}

impl Rig {
    async fn new() -> Self {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let ca_file = NamedTempFile::new().unwrap();
        std::fs::write(&ca_file, certified.cert.pem()).unwrap();
        let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let key = certified.signing_key.serialize_der().try_into().unwrap();
        let tls = tls.with_single_cert(vec![certified.cert.der().clone()], key).unwrap();
        let (listener, signer) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Signer::new("first"));
        let url = format!("https://{}", listener.local_addr().unwrap());
        let site = Arc::new(Site { url, keys: signer.key_set().into(), ..Site::default() });
        tokio::spawn(Arc::clone(&site).serve(listener, Arc::new(tls).into()));
        let oidc = Oidc::new(provider(&site.url), Some(ca_file.path().to_owned()));
        let mut cluster = Cluster::new().await;
        Arc::get_mut(&mut cluster.api).unwrap().oidc = Some(oidc.clone());
        Self { cluster, oidc, site, signer, ca_file }
    }

    fn claims(&self) -> Value {
        json!({"iss": self.site.url, "aud": ["other", "skein"], "exp": now().0 / 1_000_000 + 60, "hd": "example.com",
            "email": "jane@example.com", "email_verified": true, "groups": ["cooks"]})
    }

    /// Returns the status of a TokenReview.
    async fn review(&self, token: &str) -> Value {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
        self.cluster.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.1["status"].take()
    }

    /// Lists pods with a token and returns the status code.
    async fn list(&self, token: &str) -> u16 {
        let request = Request::get(PODS).header("authorization", format!("Bearer {token}"));
        self.cluster.send_as(None, request.body(Body::empty()).unwrap()).await.0
    }
}

fn provider(url: &str) -> Provider {
    Provider {
        issuer_url: url.into(),
        client_id: "skein".into(),
        username_claim: "email".into(),
        username_prefix: "oidc:".into(),
        groups_claim: Some("groups".into()),
        groups_prefix: "team:".into(),
        required_claims: vec![("hd".into(), "example.com".into())],
        algorithms: vec!["ES256".parse().unwrap()],
    }
}

#[tokio::test]
async fn id_token_logs_in_with_one_download() {
    let rig = Rig::new().await;
    let token = rig.signer.sign(&rig.claims());
    assert_eq!((rig.list("a.b.c").await, rig.site.downloads.load(SeqCst)), (401, 0));
    assert_eq!(futures_util::future::join_all((0..20).map(|_| rig.list(&token))).await, [403; 20]);
    rig.cluster.bind_view("oidc:jane@example.com").await;
    assert_eq!(rig.list(&token).await, 200);
    let user = json!({"username": "oidc:jane@example.com", "groups": ["team:cooks", "system:authenticated"]});
    assert_eq!(rig.review(&token).await["user"], user);
    assert_eq!(rig.site.downloads.load(SeqCst), 1);
}

#[tokio::test]
async fn bad_claims_are_refused_with_the_reason() {
    let (rig, seconds) = (Rig::new().await, now().0 / 1_000_000);
    for (claim, value, expected) in [
        ("iss", json!("https://other.example"), "invalid bearer token"),
        ("aud", json!("other"), "expected audience \"skein\""),
        ("exp", json!(seconds - 5), "token is expired"),
        ("exp", Value::Null, "token is expired"),
        ("nbf", json!(seconds + 600), "before the nbf"),
        ("email", json!(7), "parse username claims"),
        ("email_verified", json!(false), "email not verified"),
        ("groups", json!([1]), "parse groups claim"),
        ("hd", json!("example.org"), "Got = example.org, want = example.com"),
    ] {
        let mut claims = rig.claims();
        claims[claim] = value;
        let token = rig.signer.sign(&claims);
        let status = rig.review(&token).await;
        assert!(status["error"].as_str().is_some_and(|error| error.contains(expected)), "{claim}: {status}");
        assert_eq!(rig.list(&token).await, 401, "{claim}");
    }
    assert_eq!(rig.list(&Signer::new("first").sign(&rig.claims())).await, 401);
}

#[tokio::test]
async fn rotated_keys_are_fetched_at_a_limited_rate() {
    let (rig, next) = (Rig::new().await, Signer::new("next"));
    let (old, new) = (rig.signer.sign(&rig.claims()), next.sign(&rig.claims()));
    assert_eq!(rig.list(&old).await, 403);
    rig.site.keys.store(next.key_set());
    assert_eq!((rig.list(&new).await, rig.site.downloads.load(SeqCst)), (401, 1));
    rig.oidc.advance(MIN_FETCH_INTERVAL);
    assert_eq!((rig.list(&new).await, rig.list(&old).await, rig.site.downloads.load(SeqCst)), (403, 401, 2));
}

#[tokio::test]
async fn hanging_issuer_delays_only_unknown_keys() {
    let rig = Rig::new().await;
    let (known, unknown) = (rig.signer.sign(&rig.claims()), Signer::new("next").sign(&rig.claims()));
    assert_eq!(rig.list(&known).await, 403);
    rig.site.hangs.store(true, SeqCst);
    rig.oidc.advance(REFRESH_AGE);
    let others = async {
        assert_eq!(rig.list(&known).await, 403);
        while rig.site.downloads.load(SeqCst) < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!((rig.list(&known).await, rig.cluster.get(PODS).await.0), (403, 200));
    };
    tokio::select! {
        code = rig.list(&unknown) => panic!("answered {code} before the download ended"),
        () = others => {}
    }
}

#[tokio::test]
async fn old_keys_expire_while_the_issuer_cannot_be_verified() {
    let rig = Rig::new().await;
    let token = rig.signer.sign(&rig.claims());
    assert_eq!(rig.list(&token).await, 403);
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(&rig.ca_file, other.cert.pem()).unwrap();
    rig.oidc.advance(MAX_KEY_AGE);
    assert_eq!((rig.list(&token).await, rig.site.downloads.load(SeqCst)), (401, 1));
}
