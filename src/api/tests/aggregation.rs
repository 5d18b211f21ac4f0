//! Tests of the aggregation layer, against an extension server that trusts only the front proxy's ConfigMap.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::KeyPair;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use skein_auth::trust::Ca;
use skein_auth::trust::ca::FRONT_PROXY_CLIENT;
use skein_object::Key;
use skein_object::kinds::{ENDPOINT_SLICE, LEASE, NAMESPACE, NODE};

use crate::extensions::builtin_objects::projection;
use crate::serving::clock::now;
use crate::serving::tls::certificates;
use crate::{Certificate, FrontProxy};

use super::openapi::{CRDS, crd, find};
use super::*;

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const FISH: &str = "/apis/sea.example/v1/namespaces/default/fish";

async fn project(cluster: &Cluster, key: Key, object: Value) {
    cluster.handle.project(vec![projection(key.clone(), &json!("2025-11-23T07:25:30Z"), object)]).await;
    cluster.handle.wait_until(|view| view.get(&key).is_some()).await;
}

/// Makes the node `n1` the leader.
pub(super) async fn lead(cluster: &Cluster) {
    project(cluster, Key::cluster(&NODE, "n1"), json!({})).await;
    project(cluster, Key::new(&LEASE, "kube-node-lease", "skein-leader"), json!({"spec": {"holderIdentity": "n1"}}))
        .await;
}

/// Creates a cluster whose leader runs the aggregator.
pub(super) async fn start() -> Cluster {
    let cluster = Cluster::new().await;
    lead(&cluster).await;
    project(&cluster, Key::cluster(&NAMESPACE, "kube-system"), json!({})).await;
    tokio::spawn(Arc::clone(&cluster.api).run_aggregator("n1".into()));
    let path = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/workload-low";
    until(&cluster, path, |level| level["spec"].is_object()).await;
    cluster
}

/// Polls `path` until `predicate` holds, and returns the last response.
pub(super) async fn until(cluster: &Cluster, path: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + Duration::from_secs(40);
    loop {
        let (_, found) = cluster.get(path).await;
        if predicate(&found) {
            return found;
        }
        assert!(Instant::now() < deadline, "{path}: {found}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the `Available` condition of the APIService `name` has `reason`, and returns the condition.
async fn availability(cluster: &Cluster, name: &str, reason: &str) -> Value {
    let path = format!("{SERVICES}/{name}");
    until(cluster, &path, |service| service["status"]["conditions"][0]["reason"] == reason).await["status"]["conditions"][0].take()
}

/// A cluster with an extension server behind the Service `default/sea`.
struct Sea {
    cluster: Cluster,
    ca: Ca,
    port: u16,
    hangs: Arc<AtomicBool>,
}

impl Sea {
    async fn new() -> Self {
        let (cluster, key) = (start().await, || KeyPair::generate().unwrap());
        let ca = Ca::new(key(), "skein", now()).unwrap();
        set_front_proxy(&cluster, &ca.front_proxy().unwrap()).await;
        let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
        let settings = until(&cluster, path, |map| map["data"].is_object()).await["data"].take();
        assert_eq!(settings["requestheader-allowed-names"], r#"["front-proxy-client"]"#);
        let acceptor = acceptor(&ca, settings["requestheader-client-ca-file"].as_str().unwrap());
        let (listener, hangs) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<AtomicBool>::default());
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(serve(listener, acceptor, Arc::clone(&hangs)));
        Self { cluster, ca, port, hangs }
    }

    async fn register(&self, group: &str, version: &str) {
        let spec = json!({"group": group, "version": version, "groupPriorityMinimum": 2000, "versionPriority": 10,
            "service": {"namespace": "default", "name": "sea"}, "caBundle": STANDARD.encode(self.ca.pem())});
        let service = json!({"metadata": {"name": format!("{version}.{group}")}, "spec": spec});
        assert_eq!(self.cluster.post(SERVICES, &service).await.0, 201);
    }

    async fn add_service(&self) {
        let key = Key::new(&skein_object::kinds::SERVICE, "default", "sea");
        project(&self.cluster, key, json!({"spec": {"ports": [{"port": 443}]}})).await;
    }

    async fn add_endpoint(&self) {
        let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "sea", "hangs": self.hangs.load(Ordering::Relaxed).to_string()}},
            "ports": [{"port": self.port}], "addressType": "IPv4", "endpoints": [{"addresses": ["127.0.0.1"]}]});
        project(&self.cluster, Key::new(&ENDPOINT_SLICE, "default", "sea"), slice).await;
    }

    /// Creates the cluster with an available APIService for `group`.
    async fn serving(group: &str) -> Self {
        let sea = Self::new().await;
        sea.add_service().await;
        sea.add_endpoint().await;
        sea.register(group, "v1").await;
        availability(&sea.cluster, &format!("v1.{group}"), "Passed").await;
        sea
    }
}

async fn set_front_proxy(cluster: &Cluster, ca: &Ca) {
    let key = KeyPair::generate().unwrap();
    let certificate = ca.client(&key, FRONT_PROXY_CLIENT, &[], now()).unwrap();
    let front_proxy =
        FrontProxy { certificate, key: key.serialize_pem(), ca: ca.pem().into(), client_ca: String::new() };
    cluster.api.set_front_proxy(&front_proxy).await.unwrap();
}

fn acceptor(ca: &Ca, client_ca: &str) -> TlsAcceptor {
    let (provider, mut roots) = (Arc::new(rustls::crypto::ring::default_provider()), RootCertStore::empty());
    roots.add_parsable_certificates(certificates(client_ca).unwrap());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().unwrap();
    let (certificate, key) = (Certificate::default(), KeyPair::generate().unwrap());
    certificate.set(&ca.server(&key, &["sea.default.svc".into()], &[], now()).unwrap(), &key.serialize_pem()).unwrap();
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    TlsAcceptor::from(Arc::new(config.with_client_cert_verifier(verifier).with_cert_resolver(Arc::new(certificate))))
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor, hangs: Arc<AtomicBool>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (acceptor, hangs) = (acceptor.clone(), hangs.load(Ordering::Relaxed));
        tokio::spawn(async move {
            let Ok(stream) = acceptor.accept(stream).await else { return };
            if hangs {
                return std::future::pending().await;
            }
            let connection = hyper::server::conn::http1::Builder::new();
            let _ = connection.serve_connection(TokioIo::new(stream), service_fn(answer)).with_upgrades().await;
        });
    }
}

/// Serves the documents of an extension server, and echoes any other request.
async fn answer(mut request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let upgrade = hyper::upgrade::on(&mut request);
    let (head, body) = request.into_parts();
    let respond = |code: u16, header: (&str, &str), body| {
        Ok(Response::builder().status(code).header(header.0, header.1).body(body).unwrap())
    };
    let json = ("content-type", "application/json");
    let resources = json!([{"name": "fish", "kind": "Fish", "namespaced": true, "verbs": ["list"]}, {"name": "fish/fins", "kind": "Fin"}]);
    let document = match head.uri.path() {
        "/apis/sea.example/v1" | "/apis/liar.example/v1" => {
            json!({"groupVersion": "sea.example/v1", "resources": resources})
        }
        "/apis/metrics.k8s.io/v1beta1" => json!({"groupVersion": "metrics.k8s.io/v1beta1", "resources": []}),
        "/apis/broken.example/v1" | "/apis/external.metrics.k8s.io/v1" => return respond(404, json, Body::empty()),
        "/openapi/v3" => json!({"paths": {"apis/sea.example/v1": {}}}),
        "/openapi/v2" => swagger(),
        path if path.ends_with("/moved") => return respond(302, ("location", "/api"), Body::empty()),
        _ if head.uri.query() == Some("watch=true") => {
            let events =
                futures_util::stream::iter([Ok::<_, Infallible>("first\n")]).chain(futures_util::stream::pending());
            return respond(200, json, Body::from_stream(events));
        }
        _ if head.headers.contains_key("upgrade") => {
            tokio::spawn(async {
                let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut reader, &mut writer).await
            });
            return respond(101, ("upgrade", "echo"), Body::empty());
        }
        _ => {
            let identity = head
                .headers
                .iter()
                .filter(|(name, _)| name.as_str().starts_with("x-remote") || *name == "authorization");
            let headers: Vec<_> =
                identity.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
            let body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
            json!({"request": format!("{} {}", head.method, head.uri), "headers": headers, "body": body})
        }
    };
    respond(200, json, document.to_string().into())
}

fn swagger() -> Value {
    let fish = json!({"properties": {"pod": {"$ref": "#/definitions/io.k8s.api.core.v1.Pod"}}});
    let get = json!({"get": {"responses": {"200": {"schema": {"$ref": "#/definitions/Fish"}}}},
        "parameters": [{"$ref": "#/parameters/pretty"}]});
    json!({"paths": {"/apis/sea.example/v1/fish": get, "/apis/other.example/v1/fish": get},
        "parameters": {"pretty": {"name": "pretty", "in": "query", "type": "string"}},
        "definitions": {"Fish": fish, "io.k8s.api.core.v1.Pod": {"type": "string"}}})
}

#[tokio::test]
async fn requests_are_authorized_and_carry_only_the_true_identity() {
    let Sea { cluster, .. } = Sea::serving("sea.example").await;
    let extra = [("example.com/team".to_owned(), vec!["blue".to_owned()])].into();
    let mut jane = User { name: "jane".into(), uid: "7".into(), groups: vec!["crew".into()], extra };
    let post = || {
        let request = Request::post(format!("{FISH}?dryRun=All")).header("authorization", "Basic x");
        request.header("X-Remote-User", "root").header("X-Remote-Group", ADMINS).body(Body::from("cod")).unwrap()
    };
    let (code, denied) = cluster.send_as(Some(&jane), post()).await;
    let expected = r#"fish.sea.example is forbidden: User "jane" cannot create resource "fish" in API group "sea.example" in the namespace "default""#;
    assert_eq!((code, &denied["message"]), (403, &json!(expected)));
    cluster
        .role("fish", &json!([{"apiGroups": ["sea.example"], "resources": ["fish"], "verbs": ["create", "get"]}]))
        .await;
    cluster.bind("jane", "fish").await;
    let headers = [
        "x-remote-user: jane",
        "x-remote-uid: 7",
        "x-remote-group: crew",
        "x-remote-group: system:authenticated",
        "x-remote-extra-example.com%2fteam: blue",
    ];
    let echo = json!({"request": format!("POST {FISH}?dryRun=All"), "headers": headers, "body": "cod"});
    assert_eq!(cluster.send_as(Some(&jane), post()).await, (200, echo));
    for (rest, code) in
        [("", 403), ("/cod", 200), ("/cod/fins", 403), ("/cod%2Ffins", 403), ("/%2E%2E", 404), ("/moved", 502)]
    {
        let request = Request::get(format!("{FISH}{rest}")).body(Body::empty()).unwrap();
        assert_eq!(cluster.send_as(Some(&jane), request).await.0, code, "{rest}");
    }
    jane.groups = vec![format!(" {ADMINS}")];
    assert_eq!(cluster.send_as(Some(&jane), post()).await.0, 400);
}

#[tokio::test]
async fn certificate_of_the_cluster_ca_is_no_front_proxy_certificate() {
    let Sea { cluster, ca, .. } = Sea::serving("sea.example").await;
    set_front_proxy(&cluster, &ca).await;
    assert_eq!(cluster.get(FISH).await.0, 503);
}

#[tokio::test]
async fn watches_stream_and_upgrades_are_spliced() {
    let Sea { cluster, .. } = Sea::serving("sea.example").await;
    let watch = cluster.call(Request::get(format!("{FISH}?watch=true")).body(Body::empty()).unwrap()).await;
    assert_eq!(watch.into_body().into_data_stream().next().await.unwrap().unwrap(), "first\n");
    let (mut client, server) = tokio::io::duplex(4096);
    tokio::spawn(async move {
        let service =
            service_fn(|request: Request<Incoming>| cluster.call(request.map(Body::new)).map(Ok::<_, Infallible>));
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(server), service).with_upgrades().await
    });
    client
        .write_all(format!("GET {FISH}/cod/talk HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
    client.write_u32(0xf154).await.unwrap();
    assert_eq!(client.read_u32().await.unwrap(), 0xf154);
}

#[tokio::test]
async fn documents_are_merged_without_the_servers_lies() {
    let sea = Sea::serving("sea.example").await;
    let cluster = &sea.cluster;
    sea.register("liar.example", "v1").await;
    availability(cluster, "v1.liar.example", "Passed").await;
    let accept = [("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")];
    let groups = cluster.json(Method::GET, "/apis", &accept, "").await.1["items"].take();
    let version = |group| &find(&groups, "/metadata/name", group)["versions"][0];
    assert_eq!(version("sea.example")["resources"][0]["subresources"][0]["responseKind"]["kind"], "Fin");
    assert_eq!(*version("liar.example"), json!({"version": "v1", "freshness": "Stale"}));
    assert_eq!(cluster.get("/apis/sea.example").await.1["preferredVersion"]["groupVersion"], "sea.example/v1");
    let index = until(cluster, "/openapi/v3", |index| index["paths"]["apis/sea.example/v1"].is_object()).await;
    let url = index["paths"]["apis/sea.example/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_eq!(cluster.get(url).await.1["request"], "GET /openapi/v3/apis/sea.example/v1");
    let (_, v2) = cluster.get("/openapi/v2").await;
    assert_eq!(v2["paths"]["/apis/sea.example/v1/fish"]["parameters"][0]["name"], "pretty");
    assert!(v2["definitions"]["Fish"].is_object() && v2["paths"]["/apis/other.example/v1/fish"].is_null());
    assert_eq!(v2["definitions"]["io.k8s.api.core.v1.Pod"]["type"], "object");
    cluster.delete(&format!("{SERVICES}/v1.sea.example"), &Value::Null).await;
    until(cluster, FISH, |status| status["code"] == 404).await;
}

#[tokio::test]
async fn availability_follows_the_service_and_the_server() {
    let sea = Sea::new().await;
    let (cluster, name) = (&sea.cluster, "v1.broken.example");
    sea.register("broken.example", "v1").await;
    let missing = availability(cluster, name, "ServiceNotFound").await;
    assert_eq!(missing["message"], r#"service/sea in "default" is not present"#);
    assert_eq!(cluster.get("/apis/broken.example/v1/x").await.1["message"], "service unavailable");
    sea.add_service().await;
    availability(cluster, name, "EndpointsNotFound").await;
    sea.add_endpoint().await;
    let url = "https://sea.default.svc:443/apis/broken.example/v1";
    let failed = availability(cluster, name, "FailedDiscoveryCheck").await;
    assert_eq!(failed["message"], format!("failing or missing response from {url}: bad status from {url}: 404"));
}

#[tokio::test]
async fn hanging_server_becomes_unavailable_and_delays_no_discovery() {
    let sea = Sea::serving("sea.example").await;
    sea.hangs.store(true, Ordering::Relaxed);
    sea.add_endpoint().await;
    let failed = availability(&sea.cluster, "v1.sea.example", "FailedDiscoveryCheck").await;
    assert!(failed["message"].as_str().unwrap().contains("context deadline exceeded"), "{failed}");
    let start = Instant::now();
    assert_eq!([sea.cluster.get(FISH).await.0, sea.cluster.get("/apis").await.0], [503, 200]);
    assert!(start.elapsed() < Duration::from_secs(5), "a request to the server would time out after that");
}

#[tokio::test]
async fn built_in_metrics_answer_until_a_server_works() {
    let sea = Sea::new().await;
    let (cluster, name, nodes) = (&sea.cluster, "v1beta1.metrics.k8s.io", "/apis/metrics.k8s.io/v1beta1/nodes");
    sea.register("metrics.k8s.io", "v1beta1").await;
    assert_eq!(availability(cluster, name, "Local").await["status"], "True");
    assert_eq!(cluster.get(nodes).await.1["kind"], "NodeMetricsList");
    sea.add_service().await;
    sea.add_endpoint().await;
    availability(cluster, name, "Passed").await;
    assert_eq!(cluster.get(nodes).await.1["request"], format!("GET {nodes}"));
}

#[tokio::test]
async fn adapter_without_discovery_gets_a_token_only_for_readers_of_its_whole_group() {
    let group = "external.metrics.k8s.io";
    let Sea { cluster, .. } = Sea::serving(group).await;
    project(&cluster, skein_object::adapter::account(), json!({})).await;
    assert!(find(&cluster.get("/apis").await.1["groups"], "/name", group).is_null());
    for (name, resource, verb, has_token) in [("all", "*", "get", true), ("one", "queue", "list", false)] {
        cluster.role(name, &json!([{"apiGroups": [group], "resources": [resource], "verbs": [verb]}])).await;
        cluster.bind(name, name).await;
        let request = Request::get(format!("/apis/{group}/v1/namespaces/default/queue")).body(Body::empty()).unwrap();
        let (code, echo) = cluster.send_as(Some(&User { name: name.into(), ..User::default() }), request).await;
        assert_eq!((code, echo.to_string().contains("authorization: Bearer ")), (200, has_token), "{name}");
    }
}

#[tokio::test]
async fn built_in_groups_and_crds_have_local_api_services() {
    let cluster = start().await;
    assert_eq!(availability(&cluster, "v1.apps", "Local").await["status"], "True");
    assert_eq!(cluster.get(&format!("{SERVICES}/v1.")).await.1["spec"]["groupPriorityMinimum"], 18_000);
    assert_eq!(cluster.post(CRDS, &crd()).await.0, 201);
    availability(&cluster, "v1.shop.example", "Local").await;
    let key = Key::cluster(&skein_object::kinds::CUSTOM_RESOURCE_DEFINITION, "hats.shop.example");
    cluster.handle.project(vec![(key, None)]).await;
    until(&cluster, &format!("{SERVICES}/v1.shop.example"), |status| status["code"] == 404).await;
}
