//! Tests of discovery, OpenAPI v2, health checks and component statuses.

use super::*;

const AGGREGATED: (&str, &str) = ("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");

/// Returns the item of `list` whose `member` is `name`.
pub(super) fn find<'a>(list: &'a Value, member: &str, name: &str) -> &'a Value {
    list.as_array()
        .into_iter()
        .flatten()
        .find(|item| item.pointer(member).is_some_and(|v| v == name))
        .unwrap_or(&Value::Null)
}

pub(super) fn crd() -> Value {
    let size = json!({"type": "integer", "nullable": true});
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"size": size}}}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "hats.shop.example"}, "spec": {"group": "shop.example", "scope": "Namespaced",
        "names": {"plural": "hats", "kind": "Hat"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
}

pub(super) const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

#[tokio::test]
async fn v2_defines_built_in_and_custom_kinds_and_all_that_they_refer_to() {
    let cluster = Cluster::new().await;
    assert!(cluster.get("/openapi/v2").await.1["definitions"]["example.shop.v1.Hat"].is_null());
    assert_eq!(cluster.post(CRDS, &crd()).await.0, 201);
    let (_, text) = cluster.send(Method::GET, "/openapi/v2", &[], "").await;
    let document: Value = serde_json::from_str(&text).unwrap();
    let definitions = &document["definitions"];
    for reference in text.split(r#""$ref":""#).skip(1).map(|rest| rest.split('"').next().unwrap()) {
        assert!(definitions[reference.strip_prefix("#/definitions/").unwrap()].is_object(), "{reference}");
    }
    let hat = &definitions["example.shop.v1.Hat"];
    assert_eq!(
        hat["x-kubernetes-group-version-kind"],
        json!([{"group": "shop.example", "version": "v1", "kind": "Hat"}])
    );
    assert_eq!(hat["properties"]["spec"]["properties"], json!({"size": {}}));
    let port = &definitions["io.k8s.apimachinery.pkg.util.intstr.IntOrString"];
    assert_eq!((&port["type"], &port["format"]), (&json!("string"), &json!("int-or-string")));
    let patch = &document["paths"]["/apis/shop.example/v1/namespaces/{namespace}/hats/{name}"]["patch"];
    assert_eq!(find(&patch["parameters"], "/name", "dryRun")["type"], "string");
    assert_eq!(cluster.send(Method::GET, "/openapi/v2", &[("accept", "text/html")], "").await.0, 406);
}

#[tokio::test]
async fn client_go_gets_v2_as_protobuf() {
    let cluster = Cluster::new().await;
    let request =
        Request::get("/openapi/v2").header("accept", "application/com.github.proto-openapi.spec.v2@v1.0+protobuf");
    let response = cluster.call(request.body(Body::empty()).unwrap()).await;
    assert_eq!(response.headers()["content-type"], "application/com.github.proto-openapi.spec.v2.v1.0+protobuf");
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let entry = b"\x0a\x16io.k8s.api.core.v1.Pod\x12";
    assert!(bytes.starts_with(b"\x0a\x032.0") && bytes.windows(entry.len()).any(|window| window == entry));
}

#[tokio::test]
async fn discovery_is_in_upstreams_order_in_both_forms() {
    let cluster = Cluster::new().await;
    let plain = cluster.get("/apis").await.1;
    let names: Vec<_> = plain["groups"].as_array().unwrap().iter().map(|group| &group["name"]).collect();
    assert_eq!(names[..4], ["apiregistration.k8s.io", "apps", "events.k8s.io", "authentication.k8s.io"]);
    assert_eq!(find(&plain["groups"], "/name", "autoscaling")["preferredVersion"]["version"], "v2");
    let aggregated = cluster.json(Method::GET, "/apis", &[AGGREGATED], "").await.1;
    assert_eq!(
        aggregated["items"].as_array().unwrap().iter().map(|g| &g["metadata"]["name"]).collect::<Vec<_>>(),
        names
    );
    let apps = &find(&aggregated["items"], "/metadata/name", "apps")["versions"][0]["resources"];
    let deployments = find(apps, "/resource", "deployments");
    assert_eq!((&deployments["shortNames"], &deployments["scope"]), (&json!(["deploy"]), &json!("Namespaced")));
    let scale = find(&deployments["subresources"], "/subresource", "scale");
    assert_eq!(scale["responseKind"], json!({"group": "autoscaling", "version": "v1", "kind": "Scale"}));
    let core = cluster.get("/api/v1").await.1;
    for name in ["bindings", "pods/binding"] {
        let binding = find(&core["resources"], "/name", name);
        assert_eq!((&binding["kind"], &binding["verbs"]), (&json!("Binding"), &json!(["create"])));
    }
    assert_eq!(cluster.get("/openapi/v3/apis/authorization.k8s.io/v1").await.0, 200);
}

#[tokio::test]
async fn health_checks_can_be_listed_excluded_and_asked_singly() {
    let cluster = Cluster::new().await;
    let get = async |path| cluster.send(Method::GET, path, &[], "").await;
    for path in ["/readyz/ping", "/livez/etcd", "/healthz/", "/readyz/shutdown"] {
        assert_eq!(get(path).await, (200, "ok".into()), "{path}");
    }
    assert_eq!(get("/livez/shutdown").await.0, 404);
    cluster.shutdown.cancel();
    assert_eq!([get("/readyz").await.0, get("/readyz/shutdown").await.0, get("/livez").await.0], [500, 500, 200]);
    let expected = "[+]ping ok\n[+]snapshot ok\n[+]shutdown excluded: ok\n\
        warn: some health checks cannot be excluded: no matches for \"x\"\nreadyz check passed\n";
    assert_eq!(get("/readyz?verbose&exclude=shutdown&exclude=x").await, (200, expected.into()));
}

#[tokio::test]
async fn components_are_unhealthy_without_a_leader() {
    let cluster = Cluster::new().await;
    let (_, list) = cluster.get("/api/v1/componentstatuses?fieldSelector=metadata.name%3Dscheduler").await;
    assert_eq!((&list["items"][0]["conditions"][0]["status"], &list["items"][1]), (&json!("False"), &Value::Null));
    super::aggregation::lead(&cluster).await;
    let (_, scheduler) = cluster.get("/api/v1/componentstatuses/scheduler").await;
    assert_eq!(scheduler["conditions"], json!([{"type": "Healthy", "status": "True", "message": "ok"}]));
    assert_eq!(cluster.get("/api/v1/componentstatuses/x").await.0, 404);
    assert_eq!(cluster.delete("/api/v1/componentstatuses/scheduler", &Value::Null).await.0, 405);
}
