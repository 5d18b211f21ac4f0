//! CustomResourceDefinitions and custom resources, from creation to deletion.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, Request};
use http_body_util::BodyExt as _;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::cluster::{Cluster, condition, version};
use crate::watching::{Watch, assert_lifecycle};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const FIRST: &str = "/apis/example.com/v1/namespaces/default/widgets/first";

/// Returns the fixture's CRD and object.
fn fixture() -> (Value, Value) {
    let documents = serde_yaml_ng::Deserializer::from_str(include_str!("../fixtures/widgets.yaml"));
    let mut all = documents.map(|d| Value::deserialize(d).expect("valid YAML"));
    (all.next().expect("a definition"), all.next().expect("an object"))
}

/// Starts a cluster and waits until its feature level allows CRDs.
async fn started() -> Cluster {
    Cluster::accepting(DEFINITIONS, &fixture().0).await
}

async fn defined() -> Cluster {
    let cluster = started().await;
    let created = cluster.create(DEFINITIONS, &fixture().0).await;
    assert_eq!(condition(&created, "Established"), "True", "at once: {created}");
    cluster
}

async fn with_first() -> Cluster {
    let cluster = defined().await;
    cluster.create(WIDGETS, &fixture().1).await;
    cluster
}

fn messages(status: &Value) -> Vec<String> {
    let causes = status["details"]["causes"].as_array().into_iter().flatten();
    causes
        .map(|c| format!("{}: {}", c["field"].as_str().unwrap_or_default(), c["message"].as_str().unwrap_or_default()))
        .collect()
}

async fn send_with_warnings(cluster: &Cluster, request: Request<Body>) -> (u16, Vec<String>, Value) {
    let response = cluster.request(request).await;
    let code = response.status().as_u16();
    let warnings =
        response.headers().get_all("warning").iter().map(|w| w.to_str().unwrap_or_default().to_owned()).collect();
    let bytes = response.into_body().collect().await.expect("a whole body").to_bytes();
    (code, warnings, serde_json::from_slice(&bytes).unwrap_or_default())
}

#[tokio::test]
async fn a_kind_is_served_as_soon_as_it_is_defined() {
    let cluster = started().await;
    assert_eq!(cluster.get(WIDGETS).await.0, 404);
    let (definition, first) = fixture();
    cluster.create(DEFINITIONS, &definition).await;
    let created = cluster.create(WIDGETS, &first).await;
    assert_eq!(
        created["spec"],
        json!({"color": "green", "replicas": 1, "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]})
    );
    assert_eq!((&created["apiVersion"], &created["kind"]), (&json!("example.com/v1"), &json!("Widget")));
    assert_eq!(created["metadata"]["generation"], 1);

    let groups = cluster.get("/apis").await.1;
    let group = groups["groups"].as_array().unwrap().iter().find(|g| g["name"] == "example.com").unwrap();
    assert_eq!((&group["preferredVersion"]["version"], group["versions"].as_array().unwrap().len()), (&json!("v1"), 2));
    assert_eq!(cluster.get("/apis/example.com").await.1["kind"], "APIGroup");
    let resources = cluster.get("/apis/example.com/v1").await.1;
    let names: Vec<_> =
        resources["resources"].as_array().unwrap().iter().map(|r| r["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["widgets", "widgets/status", "widgets/scale"]);
    assert_eq!(resources["resources"][0]["shortNames"], json!(["wd"]));

    let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let request = Request::get("/apis").header("accept", accept).body(Body::empty()).unwrap();
    let (_, _, aggregated) = send_with_warnings(&cluster, request).await;
    let item = aggregated["items"].as_array().unwrap().iter().find(|i| i["metadata"]["name"] == "example.com").unwrap();
    assert_eq!(item["versions"][0]["resources"][0]["resource"], "widgets");
    assert_eq!(item["versions"][1]["version"], "v1beta1");

    let crd = cluster.get(DEFINITION).await.1;
    assert_eq!(crd["status"]["acceptedNames"]["listKind"], "WidgetList");
    assert_eq!(crd["status"]["storedVersions"], json!(["v1"]));
}

#[tokio::test]
async fn openapi_follows_the_definition() {
    let cluster = defined().await;
    let url = |index: &Value| index["paths"]["apis/example.com/v1"]["serverRelativeURL"].as_str().unwrap().to_owned();
    let before = url(&cluster.get("/openapi/v3").await.1);
    let document = cluster.get(&before).await.1;
    let schema = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(schema["properties"]["spec"]["properties"]["color"]["description"], "One of three.");
    assert_eq!(schema["x-kubernetes-group-version-kind"][0]["kind"], "Widget");
    assert!(document["components"]["schemas"]["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"].is_object());
    let patch = &document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}"]["patch"];
    assert_eq!(patch["operationId"], "patchExampleComV1NamespacedWidget");
    let parameters: Vec<_> =
        patch["parameters"].as_array().unwrap().iter().map(|p| p["name"].as_str().unwrap()).collect();
    assert!(parameters.contains(&"fieldValidation") && parameters.contains(&"dryRun"), "{parameters:?}");
    let forms = patch["requestBody"]["content"].as_object().unwrap();
    assert!(!forms.contains_key("application/strategic-merge-patch+json"));

    let edit = json!([{"op": "add", "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/new", "value": {"type": "string"}}]);
    assert_eq!(cluster.patch("json", DEFINITION, &edit).await.0, 200);
    let after = url(&cluster.get("/openapi/v3").await.1);
    assert_ne!(before, after, "clients cache a document by its hash");
    let document = cluster.get(&after).await.1;
    let spec = &document["components"]["schemas"]["com.example.v1.Widget"]["properties"]["spec"];
    assert_eq!(spec["properties"]["new"]["type"], "string");
    assert!(cluster.get("/openapi/v3").await.1["paths"]["api/v1"].is_object(), "the built-in groups are still listed");
}

#[tokio::test]
async fn schema_violations_are_rejected_with_upstream_messages() {
    let cluster = defined().await;
    let (_, first) = fixture();
    let refused = async |edit: fn(&mut Value)| {
        let mut object = first.clone();
        edit(&mut object);
        let (code, status) = cluster.post(WIDGETS, &object).await;
        assert_eq!((code, &status["reason"]), (422, &json!("Invalid")), "{status}");
        messages(&status)
    };
    assert_eq!(
        refused(|o| o["spec"]["replicas"] = json!("many")).await,
        [
            "spec.replicas: Invalid value: \"string\": spec.replicas in body must be of type integer: \"string\"",
            ".spec.replicas: Invalid value: 0: .spec.replicas accessor error: many is of the type string, expected int64"
        ]
    );
    assert_eq!(
        refused(|o| o["spec"]["color"] = json!("pink")).await,
        ["spec.color: Unsupported value: \"pink\": supported values: \"red\", \"green\", \"blue\""]
    );
    assert_eq!(refused(|o| o["spec"] = json!({})).await, ["spec.color: Required value"]);
    assert_eq!(
        refused(|o| o["spec"]["replicas"] = json!(101)).await,
        ["spec.replicas: Invalid value: 101: spec.replicas in body should be less than or equal to 100"]
    );
    assert_eq!(
        refused(|o| o["spec"]["ports"] = json!([{"name": "a", "port": 1}, {"name": "a", "port": 2}])).await,
        ["spec.ports[1]: Duplicate value: {\"name\":\"a\"}"]
    );
    assert!(
        refused(|o| o["metadata"]["name"] = json!("Not_A_Name")).await[0].starts_with("metadata.name: Invalid value")
    );
    let (code, status) = cluster.post(WIDGETS, &json!({"apiVersion": "example.com/v2", "kind": "Widget"})).await;
    assert_eq!(code, 400, "{status}");
}

#[tokio::test]
async fn unknown_fields_are_refused_warned_of_or_dropped() {
    let cluster = defined().await;
    let (_, mut first) = fixture();
    first["spec"]["colour"] = json!("red");
    first["spec"]["extra"] = json!({"anything": {"goes": [1]}});
    let post = async |validation: &str, first: &Value| {
        let path = format!("{WIDGETS}?fieldValidation={validation}");
        let request = Request::post(path).header("content-type", "application/json");
        send_with_warnings(&cluster, request.body(Body::from(first.to_string())).unwrap()).await
    };
    let (code, _, status) = post("Strict", &first).await;
    assert_eq!(code, 400);
    let message = status["message"].as_str().unwrap();
    assert!(message.ends_with("strict decoding error: unknown field \"spec.colour\""), "{message}");
    let (code, warnings, created) = post("Warn", &first).await;
    assert_eq!((code, warnings), (201, vec![r#"299 - "unknown field \"spec.colour\"""#.to_owned()]));
    assert_eq!(
        (&created["spec"]["colour"], &created["spec"]["extra"]),
        (&Value::Null, &json!({"anything": {"goes": [1]}}))
    );
    first["metadata"]["name"] = json!("second");
    let (code, warnings, created) = post("Ignore", &first).await;
    assert_eq!((code, warnings.len(), created["spec"]["colour"].is_null()), (201, 0, true));
}

#[tokio::test]
async fn status_subresource_is_separate_and_generation_counts_spec_changes() {
    let cluster = with_first().await;
    let status = json!({"status": {"replicas": 2, "selector": "app=w", "conditions": [{"type": "Ready", "status": "True"}, {"type": "Able", "status": "False"}]}});
    let (_, ignored) = cluster.patch("merge", FIRST, &status).await;
    assert!(ignored["status"].is_null(), "{ignored}");
    let (code, reported) = cluster
        .patch("merge", &format!("{FIRST}/status"), &json!({"spec": {"color": "red"}, "status": status["status"]}))
        .await;
    assert_eq!((code, &reported["spec"]["color"], &reported["status"]["replicas"]), (200, &json!("green"), &json!(2)));
    assert_eq!((condition(&reported, "Ready"), &reported["metadata"]["generation"]), ("True", &json!(1)));
    let (_, changed) = cluster.patch("merge", FIRST, &json!({"spec": {"color": "red"}})).await;
    assert_eq!((&changed["metadata"]["generation"], &changed["status"]["replicas"]), (&json!(2), &json!(2)));
    let (_, labelled) = cluster.patch("merge", FIRST, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(labelled["metadata"]["generation"], 2);
    let (code, bad) = cluster.patch("merge", &format!("{FIRST}/status"), &json!({"status": {"replicas": "x"}})).await;
    assert_eq!(code, 422, "{bad}");

    let (_, scale) = cluster.get(&format!("{FIRST}/scale")).await;
    assert_eq!(
        (&scale["kind"], &scale["spec"]["replicas"], &scale["status"]),
        (&json!("Scale"), &json!(1), &json!({"replicas": 2, "selector": "app=w"}))
    );
    let (code, scaled) = cluster.patch("merge", &format!("{FIRST}/scale"), &json!({"spec": {"replicas": 5}})).await;
    assert_eq!((code, &scaled["spec"]["replicas"]), (200, &json!(5)));
    let now = cluster.get(FIRST).await.1;
    assert_eq!(
        (&now["spec"]["replicas"], &now["metadata"]["generation"], &now["status"]["replicas"]),
        (&json!(5), &json!(3), &json!(2))
    );
}

#[tokio::test]
async fn status_without_a_subresource_is_an_ordinary_field() {
    let cluster = started().await;
    let (mut definition, mut first) = fixture();
    let version = &mut definition["spec"]["versions"][0];
    version["subresources"].as_object_mut().unwrap().remove("status");
    cluster.create(DEFINITIONS, &definition).await;
    first["status"] = json!({"replicas": 7});
    let created = cluster.create(WIDGETS, &first).await;
    assert_eq!(created["status"], json!({"replicas": 7}));
    assert_eq!(cluster.get(&format!("{FIRST}/status")).await.0, 404);
    let (_, changed) = cluster.patch("merge", FIRST, &json!({"status": {"replicas": 8}})).await;
    assert_eq!((&changed["status"]["replicas"], &changed["metadata"]["generation"]), (&json!(8), &json!(2)));
    let (_, gone) = cluster.patch("json", FIRST, &json!([{"op": "remove", "path": "/status"}])).await;
    assert!(gone["status"].is_null(), "{gone}");
    assert!(cluster.get(FIRST).await.1["status"].is_null());
}

#[tokio::test]
async fn every_version_shows_every_object() {
    let cluster = with_first().await;
    let beta = FIRST.replace("/v1/", "/v1beta1/");
    let request = Request::get(&beta).body(Body::empty()).unwrap();
    let (code, warnings, object) = send_with_warnings(&cluster, request).await;
    assert_eq!(
        (code, &object["apiVersion"], &object["spec"]["color"]),
        (200, &json!("example.com/v1beta1"), &json!("green"))
    );
    assert_eq!(warnings, [r#"299 - "example.com/v1beta1 Widget is deprecated""#]);
    let (code, changed) = cluster.patch("merge", &beta, &json!({"spec": {"color": "blue"}})).await;
    assert_eq!((code, &changed["apiVersion"]), (200, &json!("example.com/v1beta1")));
    let list = cluster.get(WIDGETS).await.1;
    assert_eq!(list["kind"], "WidgetList");
    assert_eq!(
        (&list["items"][0]["apiVersion"], &list["items"][0]["spec"]["color"]),
        (&json!("example.com/v1"), &json!("blue"))
    );
    let mut whole = list["items"][0].clone();
    whole["spec"]["color"] = json!("red");
    assert_eq!(cluster.put(FIRST, &whole).await.0, 200);
    assert_eq!(cluster.get(&beta).await.1["spec"]["color"], "red");
}

#[tokio::test]
async fn object_is_writable_through_any_served_version() {
    let cluster = started().await;
    let (mut definition, first) = fixture();
    // With schema defaults, an object is re-encoded for each reader. Without them it is served as stored.
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        let spec = &mut version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"];
        spec["replicas"].as_object_mut().unwrap().remove("default");
        spec["ports"]["items"]["properties"]["protocol"].as_object_mut().unwrap().remove("default");
    }
    cluster.create(DEFINITIONS, &definition).await;
    cluster.create(WIDGETS, &first).await;
    let mut watch = Watch::of(&cluster, WIDGETS).await;
    let beta = FIRST.replace("/v1/", "/v1beta1/");
    for (through, other, color) in [(beta.as_str(), FIRST, "blue"), (FIRST, beta.as_str(), "red")] {
        let (code, changed) = cluster.patch("merge", through, &json!({"spec": {"color": color}})).await;
        assert_eq!((code, &changed["kind"], &changed["spec"]["color"]), (200, &json!("Widget"), &json!(color)));
        let read = cluster.get(other).await.1;
        assert_eq!((&read["metadata"], &read["spec"]), (&changed["metadata"], &changed["spec"]), "{read}");
        assert_ne!(read["apiVersion"], changed["apiVersion"]);
        assert_eq!(watch.next().await["object"]["spec"]["color"], color);
        for list in [WIDGETS, &WIDGETS.replace("/v1/", "/v1beta1/")] {
            assert_eq!(cluster.get(list).await.1["items"][0]["spec"]["color"], color, "{list}");
        }
    }
}

#[tokio::test]
async fn object_lifecycle_appears_in_its_watch() {
    let cluster = defined().await;
    let mut watch = Watch::of(&cluster, WIDGETS).await;
    let created = cluster.create(WIDGETS, &fixture().1).await;
    assert_eq!(cluster.post(WIDGETS, &fixture().1).await.0, 409);
    let (code, _) = cluster.patch("strategic-merge", FIRST, &json!({"spec": {"color": "red"}})).await;
    assert_eq!(code, 415);
    let (_, patched) =
        cluster.patch("json", FIRST, &json!([{"op": "replace", "path": "/spec/color", "value": "red"}])).await;
    assert!(version(&patched) > version(&created));
    assert_eq!(cluster.put(FIRST, &created).await.0, 409);
    let (_, same) = cluster.patch("merge", FIRST, &json!({"spec": {"color": "red"}})).await;
    assert_eq!(version(&same), version(&patched), "nothing was changed");
    let (code, gone) = cluster.delete(FIRST).await;
    assert_eq!((code, &gone["status"]), (200, &json!("Success")));
    cluster.until_gone(FIRST).await;
    let events = watch.events_until_deleted("first").await;
    assert_lifecycle(&events);
    assert!(events.iter().all(|e| e["object"]["apiVersion"] == "example.com/v1"));
}

#[tokio::test]
async fn lists_are_selected_paged_and_printed() {
    let cluster = with_first().await;
    for (name, color) in [("second", "red"), ("third", "green")] {
        let object = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name, "labels": {"n": name}}, "spec": {"color": color}});
        cluster.create(WIDGETS, &object).await;
    }
    let names = |list: &Value| {
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|o| o["metadata"]["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(&cluster.get(&format!("{WIDGETS}?fieldSelector=spec.color%3Dgreen")).await.1), ["first", "third"]);
    assert_eq!(names(&cluster.get(&format!("{WIDGETS}?labelSelector=n%3Dsecond")).await.1), ["second"]);
    assert_eq!(cluster.get(&format!("{WIDGETS}?fieldSelector=spec.replicas%3D1")).await.0, 400);
    let page = cluster.get(&format!("{WIDGETS}?limit=2")).await.1;
    let token = page["metadata"]["continue"].as_str().unwrap();
    assert_eq!(names(&cluster.get(&format!("{WIDGETS}?limit=2&continue={token}")).await.1), ["third"]);
    assert_eq!(names(&cluster.get("/apis/example.com/v1/widgets").await.1).len(), 3);

    let table = async |path: &str| {
        let request = Request::get(path).header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io");
        send_with_warnings(&cluster, request.body(Body::empty()).unwrap()).await.2
    };
    let widgets = table(WIDGETS).await;
    let columns: Vec<_> =
        widgets["columnDefinitions"].as_array().unwrap().iter().map(|c| c["name"].as_str().unwrap()).collect();
    assert_eq!(columns, ["Name", "Color", "Replicas", "Ready", "Age"]);
    let cells = widgets["rows"][0]["cells"].as_array().unwrap();
    assert_eq!(cells[..4], [json!("first"), json!("green"), json!(1), Value::Null]);
    let definitions = table(DEFINITIONS).await;
    assert_eq!(definitions["columnDefinitions"][3]["name"], "Created At");
    let request = Request::get(FIRST).header("accept", "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io");
    let (_, _, partial) = send_with_warnings(&cluster, request.body(Body::empty()).unwrap()).await;
    assert_eq!((&partial["kind"], partial.get("spec")), (&json!("PartialObjectMetadata"), None));
}

#[tokio::test]
async fn server_side_apply_tracks_ownership_by_schema() {
    let cluster = defined().await;
    let apply = async |manager: &str, force: bool, object: &Value| {
        let path = format!("{FIRST}?fieldManager={manager}&force={force}");
        cluster.send(Method::PATCH, &path, "application/apply-patch+yaml", object).await
    };
    let object = |spec: Value| json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "first"}, "spec": spec});
    let (code, created) =
        apply("a", false, &object(json!({"color": "red", "ports": [{"name": "http", "port": 80}]}))).await;
    assert_eq!(code, 201, "{created}");
    let owned = &created["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
    assert!(owned["f:ports"]["k:{\"name\":\"http\"}"]["f:port"].is_object(), "{owned}");
    let (code, both) = apply(
        "b",
        false,
        &object(json!({"color": "red", "ports": [{"name": "dns", "port": 53}], "labels": {"x": "y"}})),
    )
    .await;
    assert_eq!(
        (code, both["spec"]["ports"].as_array().unwrap().len()),
        (200, 2),
        "list elements are keyed by name: {both}"
    );
    let (code, conflict) = apply("b", false, &object(json!({"color": "blue"}))).await;
    assert_eq!((code, &conflict["details"]["causes"][0]["field"]), (409, &json!(".spec.color")));
    let (code, forced) = apply("b", true, &object(json!({"color": "blue"}))).await;
    assert_eq!((code, &forced["spec"]["color"], &forced["spec"]["labels"]), (200, &json!("blue"), &Value::Null));
    assert_eq!(
        forced["spec"]["ports"],
        json!([{"name": "http", "port": 80, "protocol": "TCP"}]),
        "fields that b no longer applies are removed"
    );
    let (code, unknown) = apply("b", true, &object(json!({"colour": "blue"}))).await;
    assert_eq!(code, 400);
    assert!(unknown["message"].as_str().unwrap().ends_with(".spec.colour: field not declared in schema"), "{unknown}");
}

#[tokio::test]
async fn old_objects_get_the_defaults_of_a_new_schema() {
    let cluster = with_first().await;
    let field = json!({"type": "string", "default": "large"});
    let edit = json!([{"op": "add", "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/class", "value": field}]);
    assert_eq!(cluster.patch("json", DEFINITION, &edit).await.0, 200);
    let read = cluster.get(FIRST).await.1;
    assert_eq!((&read["spec"]["class"], &read["metadata"]["generation"]), (&json!("large"), &json!(1)));
    assert_eq!(cluster.get(WIDGETS).await.1["items"][0]["spec"]["class"], "large");
}

#[tokio::test]
async fn deleting_a_crd_deletes_its_objects() {
    let cluster = with_first().await;
    let held = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "held", "finalizers": ["test.dev/hold"]}, "spec": {"color": "red"}});
    cluster.create(WIDGETS, &held).await;
    let (code, marked) = cluster.delete(DEFINITION).await;
    assert_eq!(code, 200);
    assert!(marked["metadata"]["deletionTimestamp"].is_string(), "{marked}");
    cluster.until_gone(FIRST).await;
    let crd = cluster.until(DEFINITION, |crd| condition(crd, "Terminating") == "True").await;
    assert_eq!(crd["metadata"]["finalizers"], json!(["customresourcecleanup.apiextensions.k8s.io"]));
    let (code, status) = cluster.post(WIDGETS, &fixture().1).await;
    assert_eq!(
        (code, status["message"].as_str().unwrap()),
        (405, "create not allowed while custom resource definition is terminating")
    );
    let free = json!({"metadata": {"finalizers": null}});
    assert_eq!(cluster.patch("merge", &format!("{WIDGETS}/held"), &free).await.0, 200);
    cluster.until_gone(DEFINITION).await;
    assert_eq!(cluster.get(WIDGETS).await.0, 404);
    let groups = cluster.get("/apis").await.1;
    assert!(groups["groups"].as_array().unwrap().iter().all(|g| g["name"] != "example.com"));
    cluster.create(DEFINITIONS, &fixture().0).await;
    assert_eq!(cluster.get(WIDGETS).await.1["items"], json!([]));
}

#[tokio::test]
async fn custom_objects_are_deleted_with_their_owner_or_namespace() {
    let cluster = defined().await;
    cluster.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let shop = "/apis/example.com/v1/namespaces/shop/widgets";
    let owner = cluster.create(shop, &fixture().1).await;
    let reference =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "first", "uid": owner["metadata"]["uid"]});
    let owned = json!({"metadata": {"name": "owned", "ownerReferences": [reference]}, "data": {"a": "b"}});
    let map = "/api/v1/namespaces/shop/configmaps/owned";
    cluster.create("/api/v1/namespaces/shop/configmaps", &owned).await;
    cluster.sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.get(map).await.0, 200, "its owner is there");
    cluster.delete(&format!("{shop}/first")).await;
    cluster.until_gone(map).await;
    cluster.create(shop, &fixture().1).await;
    cluster.delete("/api/v1/namespaces/shop").await;
    cluster.until_gone("/api/v1/namespaces/shop").await;
    assert_eq!(cluster.get(shop).await.1["items"], json!([]));
}

#[tokio::test]
async fn custom_objects_survive_a_crash() {
    let mut cluster = with_first().await;
    let (_, reported) = cluster.patch("merge", &format!("{FIRST}/status"), &json!({"status": {"replicas": 2}})).await;
    cluster.crash(0).await;
    let read = cluster.until(FIRST, |object| object["kind"] == "Widget").await;
    assert_eq!(
        (&read["spec"], &read["status"], &read["metadata"]["uid"]),
        (&reported["spec"], &reported["status"], &reported["metadata"]["uid"])
    );
    let (code, changed) = cluster.patch("merge", FIRST, &json!({"spec": {"color": "blue"}})).await;
    assert_eq!((code, &changed["metadata"]["generation"], &changed["status"]["replicas"]), (200, &json!(2), &json!(2)));
}

#[tokio::test]
async fn of_two_definitions_with_one_name_the_older_is_served() {
    let cluster = defined().await;
    let (mut other, _) = fixture();
    other["metadata"]["name"] = json!("wodgets.example.com");
    other["spec"]["names"] = json!({"plural": "wodgets", "kind": "Wodget", "shortNames": ["wd"]});
    // Let virtual time pass, so that the second CRD is at least a second younger.
    cluster.sleep(Duration::from_secs(5)).await;
    cluster.create(DEFINITIONS, &other).await;
    let path = format!("{DEFINITIONS}/wodgets.example.com");
    let crd = cluster.until(&path, |crd| condition(crd, "NamesAccepted") == "False").await;
    assert_eq!(condition(&crd, "Established"), "False");
    let conditions = crd["status"]["conditions"].as_array().unwrap();
    assert!(
        conditions.iter().any(|c| c["reason"] == "ShortNamesConflict" && c["message"] == "\"wd\" is already in use"),
        "{crd}"
    );
    assert_eq!(cluster.get("/apis/example.com/v1/wodgets").await.0, 404);
    cluster.delete(DEFINITION).await;
    cluster.until_gone(DEFINITION).await;
    cluster.until(&path, |crd| condition(crd, "Established") == "True").await;
    assert_eq!(cluster.get("/apis/example.com/v1/wodgets").await.0, 200);
}

/// Returns the fixture's CRD with these CEL validation rules on its `spec`.
fn with_rules(rules: &Value) -> Value {
    let (mut definition, _) = fixture();
    for version in [0, 1] {
        let schema = &mut definition["spec"]["versions"][version]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["x-kubernetes-validations"] = rules.clone();
    }
    definition
}

#[tokio::test]
async fn rules_are_enforced_where_an_object_is_written() {
    let cluster = started().await;
    let rules = json!([
        {"rule": "self.replicas <= 5 || self.color == 'red'", "message": "many widgets are red"},
        {"rule": "self.color == oldSelf.color", "messageExpression": "'stays ' + oldSelf.color", "fieldPath": ".color"}]);
    cluster.create(DEFINITIONS, &with_rules(&rules)).await;
    let (_, mut widget) = fixture();
    widget["spec"]["replicas"] = json!(7);
    let (code, status) = cluster.post(WIDGETS, &widget).await;
    assert_eq!((code, messages(&status)), (422, vec!["spec: Invalid value: many widgets are red".into()]));
    let text = "Widget.example.com \"first\" is invalid: spec: Invalid value: many widgets are red";
    assert_eq!(status["message"], text);
    widget["spec"]["replicas"] = json!(2);
    cluster.create(WIDGETS, &widget).await;
    let color = json!({"spec": {"color": "red"}});
    let (code, status) = cluster.patch("merge", FIRST, &color).await;
    assert_eq!((code, messages(&status)), (422, vec!["spec.color: Invalid value: stays green".into()]));
    let scale = json!({"spec": {"replicas": 9}});
    assert_eq!(cluster.patch("merge", &format!("{FIRST}/scale"), &scale).await.0, 422);
    assert_eq!(cluster.patch("merge", FIRST, &json!({"spec": {"replicas": 5}})).await.0, 200);
    let missing = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "x"}, "spec": {}});
    let reported = messages(&cluster.post(WIDGETS, &missing).await.1);
    assert!(
        reported[1].contains("some validation rules were not checked because the object was invalid"),
        "{reported:?}"
    );
}

#[tokio::test]
async fn invalid_rules_are_rejected() {
    let cluster = started().await;
    let (code, status) = cluster.post(DEFINITIONS, &with_rules(&json!([{"rule": "self.colour == 'red'"}]))).await;
    let why = "compilation failed: ERROR: <input>:1:5: undefined field 'colour'";
    let reported = messages(&status);
    let at = "spec.validation.openAPIV3Schema.properties[spec].x-kubernetes-validations[0].rule";
    assert!(code == 422 && reported[0].starts_with(at) && reported[0].contains(why), "{reported:?}");
}

#[tokio::test]
async fn large_or_broken_crd_does_not_affect_others() {
    let cluster = defined().await;
    let (mut large, _) = fixture();
    let fields: serde_json::Map<String, Value> =
        (0..12_000).map(|n| (format!("field{n}"), json!({"type": "string", "description": "One of many."}))).collect();
    large["metadata"]["name"] = json!("giants.large.example.com");
    large["spec"]["group"] = json!("large.example.com");
    large["spec"]["names"] = json!({"plural": "giants", "kind": "Giant"});
    large["spec"]["versions"] = json!([{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
        "type": "object", "properties": {"spec": {"type": "object", "properties": fields}, "$ref": {"type": "string"}}}}}]);
    cluster.create(DEFINITIONS, &large).await;
    let index = cluster.get("/openapi/v3").await.1;
    for group in ["large.example.com", "example.com"] {
        let url = index["paths"][format!("apis/{group}/v1")]["serverRelativeURL"].as_str().expect("a URL");
        let document = cluster.get(url).await.1;
        assert!(document["paths"].as_object().expect("paths").len() > 2, "{group}");
    }
    let giant = json!({"apiVersion": "large.example.com/v1", "kind": "Giant", "metadata": {"name": "a"}, "spec": {"field7": "x"}});
    cluster.create("/apis/large.example.com/v1/namespaces/default/giants", &giant).await;
}
