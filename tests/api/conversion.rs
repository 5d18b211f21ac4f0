//! Conversion webhooks, served over TLS by a real server that the tests run.
//!
//! Version `v1` has `address: host:port`, and `v2` has `host` and `port`, in the spec and in the status.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::cluster::Cluster;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/peers.conversion.test";
const V1: &str = "/apis/conversion.test/v1/namespaces/default/peers";
const V2: &str = "/apis/conversion.test/v2/namespaces/default/peers";

/// Starts the webhook and returns its `clientConfig`.
async fn webhook() -> Value {
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let key = PrivateKeyDer::try_from(pair.signing_key.serialize_der()).expect("a key");
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![pair.cert.der().clone()], key)
        .expect("they belong together");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service_fn(respond)));
        }
    });
    json!({"url": format!("https://{address}/convert"), "caBundle": STANDARD.encode(pair.cert.pem())})
}

/// Converts the objects of a review. The names `hangs`, `vanishes` and `impostor` make it misbehave.
async fn respond(request: Request<Incoming>) -> Result<Response<Full<bytes::Bytes>>, hyper::Error> {
    let mut review: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes()).expect("JSON");
    let (request, mut converted) = (review["request"].take(), Vec::new());
    for mut object in request["objects"].as_array().cloned().expect("objects") {
        match object["metadata"]["name"].as_str() {
            Some("hangs") => std::future::pending().await,
            Some("vanishes") => continue,
            Some("impostor") => object["metadata"]["name"] = json!("other"),
            _ => {}
        }
        for part in ["spec", "status"] {
            object.get_mut(part).into_iter().for_each(convert);
        }
        object["apiVersion"] = request["desiredAPIVersion"].clone();
        converted.push(object);
    }
    review["response"] = json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": converted});
    Ok(Response::new(Full::from(review.to_string())))
}

/// Adds the fields of the other version. Pruning must remove the old ones.
fn convert(part: &mut Value) {
    let text = |name: &str| part[name].as_str().unwrap_or_default().to_owned();
    match text("address").split_once(':') {
        Some((host, port)) => (part["host"], part["port"]) = (json!(host), json!(port)),
        None => part["address"] = json!(format!("{}:{}", text("host"), text("port"))),
    }
}

fn version(name: &str, fields: &[&str]) -> Value {
    let properties: Value = fields.iter().map(|field| (*field, json!({"type": "string"}))).collect();
    let part = json!({"type": "object", "properties": properties});
    let path = format!(".spec.{}", fields[0]);
    json!({"name": name, "served": true, "storage": name == "v1", "subresources": {"status": {}},
        "selectableFields": [{"jsonPath": path}], "additionalPrinterColumns": [{"name": "At", "type": "string", "jsonPath": path}],
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": part, "status": part}}}})
}

async fn started(review_version: &str) -> Cluster {
    let webhook = json!({"conversionReviewVersions": [review_version], "clientConfig": webhook().await});
    let crd = json!({"metadata": {"name": "peers.conversion.test"}, "spec": {"group": "conversion.test", "scope": "Namespaced",
        "names": {"kind": "Peer", "plural": "peers"}, "conversion": {"strategy": "Webhook", "webhook": webhook},
        "versions": [version("v1", &["address"]), version("v2", &["host", "port"])]}});
    let cluster = Cluster::accepting(CRDS, &crd).await;
    cluster.create(CRDS, &crd).await;
    cluster
}

fn peer(version: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": format!("conversion.test/{version}"), "kind": "Peer", "metadata": {"name": name}, "spec": spec})
}

async fn next_event(body: &mut Body) -> Option<Value> {
    let frame = tokio::time::timeout(Duration::from_secs(20), body.frame()).await.expect("an event in time")?;
    Some(serde_json::from_slice(&frame.ok()?.into_data().ok()?).expect("one event"))
}

async fn watch(cluster: &Cluster, query: &str) -> Body {
    let request = Request::get(format!("{V2}?watch=true&{query}")).body(Body::empty());
    cluster.request(request.expect("a request")).await.into_body()
}

#[tokio::test]
async fn every_verb_converts() {
    for review_version in ["v1", "v1beta1"] {
        let (cluster, spec) = (started(review_version).await, json!({"host": "a", "port": "1"}));
        let (in_v1, in_v2) = (format!("{V1}/p"), format!("{V2}/p"));
        let mut object = cluster.create(V2, &peer("v2", "p", &spec)).await;
        assert_eq!((&object["apiVersion"], &object["spec"]), (&json!("conversion.test/v2"), &spec));
        assert_eq!(cluster.get(&in_v1).await.1["spec"], json!({"address": "a:1"}));
        object["spec"]["port"] = json!("2");
        assert_eq!(cluster.put(&in_v2, &object).await.1["spec"]["port"], "2");
        let patched = cluster.patch("merge", &in_v2, &json!({"spec": {"host": "b"}})).await.1;
        assert_eq!(patched["spec"], json!({"host": "b", "port": "2"}));
        let (apply, applied) = (format!("{in_v2}?fieldManager=m&force=true"), peer("v2", "p", &json!({"port": "3"})));
        cluster.send(Method::PATCH, &apply, "application/apply-patch+yaml", &applied).await;
        assert_eq!(
            cluster.patch("merge", &format!("{in_v2}/status"), &json!({"status": spec})).await.1["status"],
            spec
        );
        let stored = cluster.get(&in_v1).await.1;
        assert_eq!((&stored["spec"], &stored["status"]), (&json!({"address": "b:3"}), &json!({"address": "a:1"})));
        assert_eq!(stored["metadata"]["generation"], 4);
        assert_eq!(cluster.get(&format!("{V2}?fieldSelector=spec.host%3Db")).await.1["items"][0]["spec"]["port"], "3");
        assert_eq!(cluster.get(&format!("{V2}?fieldSelector=spec.host%3Da")).await.1["items"], json!([]));
        let table =
            Request::get(V2).header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io").body(Body::empty());
        let table =
            next_event(&mut cluster.request(table.expect("a request")).await.into_body()).await.expect("a table");
        assert_eq!(table["rows"][0]["cells"], json!(["p", "b"]));
        assert_eq!(cluster.delete(V2).await.1["items"][0]["spec"], json!({"host": "b", "port": "3"}));
    }
}

#[tokio::test]
async fn deletecollection_selects_by_converted_fields() {
    for (selector, kept) in [("spec.host%3Da", "b"), ("spec.host!%3Da", "a")] {
        let cluster = started("v1").await;
        for host in ["a", "b"] {
            cluster.create(V1, &peer("v1", host, &json!({"address": format!("{host}:1")}))).await;
        }
        cluster.delete(&format!("{V2}?fieldSelector={selector}")).await;
        let left = cluster.get(V1).await.1["items"].take();
        assert_eq!((&left[0]["metadata"]["name"], &left[1]), (&json!(kept), &Value::Null), "{selector}");
    }
}

#[tokio::test]
async fn a_watch_selects_by_converted_fields_and_ends_with_its_definition() {
    let cluster = started("v1").await;
    let mut events = watch(&cluster, "fieldSelector=spec.host%3Da").await;
    cluster.create(V1, &peer("v1", "p", &json!({"address": "b:1"}))).await;
    for (address, kind, port) in [("a:2", "ADDED", "2"), ("a:3", "MODIFIED", "3"), ("b:4", "DELETED", "3")] {
        cluster.patch("merge", &format!("{V1}/p"), &json!({"spec": {"address": address}})).await;
        let event = next_event(&mut events).await.expect("an event");
        assert_eq!((&event["type"], &event["object"]["spec"]), (&json!(kind), &json!({"host": "a", "port": port})));
    }
    cluster.patch("merge", CRD, &json!({"spec": {"names": {"shortNames": ["pe"]}}})).await;
    assert_eq!(next_event(&mut events).await, None);
}

#[tokio::test]
async fn objects_keep_their_stored_version_until_they_are_migrated() {
    let mut cluster = started("v1").await;
    cluster.create(V1, &peer("v1", "p", &json!({"address": "a:1"}))).await;
    cluster.patch("merge", &format!("{V1}/p/status"), &json!({"status": {"address": "s:9"}})).await;
    let set =
        |at: usize, to: bool| json!({"op": "replace", "path": format!("/spec/versions/{at}/storage"), "value": to});
    let crd = cluster.patch("json", CRD, &json!([set(0, false), set(1, true)])).await.1;
    assert_eq!(crd["status"]["storedVersions"], json!(["v1", "v2"]));
    let drop_v1 = json!([{"op": "remove", "path": "/spec/versions/0"}, {"op": "replace", "path": "/spec/conversion", "value": {"strategy": "None"}}]);
    let (code, status) = cluster.patch("json", CRD, &drop_v1).await;
    assert_eq!((code, &status["details"]["causes"][0]["field"]), (422, &json!("status.storedVersions[0]")));

    assert_eq!(cluster.patch("merge", &format!("{V1}/p"), &json!({})).await.1["spec"], json!({"address": "a:1"}));
    cluster.crash(0).await;
    assert_eq!(cluster.get(&format!("{V1}/p")).await.1["spec"], json!({"address": "a:1"}));
    cluster.patch("merge", &format!("{CRD}/status"), &json!({"status": {"storedVersions": ["v2"]}})).await;
    assert_eq!(cluster.patch("json", CRD, &drop_v1).await.0, 200);
    let object = cluster.get(&format!("{V2}/p")).await.1;
    assert_eq!(
        [&object["spec"], &object["status"]],
        [&json!({"host": "a", "port": "1"}), &json!({"host": "s", "port": "9"})]
    );
}

#[tokio::test]
async fn a_lying_webhook_fails_reads_and_watches() {
    let cluster = started("v1").await;
    for (name, why) in [
        ("vanishes", "returned 0 objects, expected 1"),
        ("impostor", "returned invalid object: must have the same name: impostor != other"),
    ] {
        cluster.create(V1, &peer("v1", name, &json!({"address": "a:1"}))).await;
        let (code, status) = cluster.get(&format!("{V2}/{name}")).await;
        let message = format!("conversion webhook for conversion.test/v1, Kind=Peer {why}");
        assert_eq!((code, &status["message"]), (500, &json!(message)));
    }
    let mut events = watch(&cluster, "").await;
    assert_eq!(next_event(&mut events).await.expect("an event")["type"], "ERROR");
    assert_eq!(next_event(&mut events).await, None);
}

#[tokio::test]
async fn a_hanging_webhook_times_out_and_delays_nobody_else() {
    let cluster = started("v1").await;
    cluster.create(V1, &peer("v1", "hangs", &json!({"address": "a:1"}))).await;
    let others = async {
        cluster.create(V2, &peer("v2", "p", &json!({"host": "a", "port": "1"}))).await;
        assert_eq!(cluster.delete(CRD).await.0, 200);
        cluster.until_gone(CRD).await;
    };
    let mut hanging = std::pin::pin!(cluster.get(V2));
    tokio::select! {
        biased;
        answer = &mut hanging => panic!("the webhook did not hang: {answer:?}"),
        () = others => {}
    }
    let (code, status) = hanging.await;
    assert!(code == 500 && status["message"].to_string().contains("context deadline exceeded"), "{status}");
}
