//! Writes of CustomResourceDefinitions: their schemas' unions, stored versions and contested names.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{Cluster, condition};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn definition(plural: &str, root: &Value) -> Value {
    json!({"metadata": {"name": format!("{plural}.example.com")},
        "spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": "Gear"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": root}}]}})
}

fn plain(plural: &str) -> Value {
    definition(plural, &json!({"type": "object"}))
}

async fn started() -> Cluster {
    Cluster::accepting(DEFINITIONS, &plain("gears")).await
}

/// Creates `crd` in a dry run. Returns the code, and the stored schema or else the message.
async fn tried(cluster: &Cluster, crd: &Value) -> (u16, Value) {
    let (code, body) = cluster.post(&format!("{DEFINITIONS}?dryRun=All&fieldValidation=Strict"), crd).await;
    (code, body.pointer("/spec/versions/0/schema/openAPIV3Schema").unwrap_or(&body["message"]).clone())
}

#[tokio::test]
async fn unions_in_a_schema_are_read_as_in_go() {
    let cluster = started().await;
    let root = |a: Value| json!({"type": "object", "properties": {"a": a}});
    let list = |items: Value| root(json!({"type": "array", "items": items}));
    for items in [json!([]), json!(true), json!("a")] {
        let crd = definition("gears", &json!({"type": "object", "items": items}));
        assert_eq!(tried(&cluster, &crd).await, (201, json!({"type": "object"})));
    }
    let loose = list(json!({"type": "string", "other": 1, "nullable": false, "required": []}));
    assert_eq!(tried(&cluster, &definition("gears", &loose)).await, (201, list(json!({"type": "string"}))));
    for (schema, code, why) in [
        (list(json!([{"type": "string"}])), 422, "items must be a schema object and not an array"),
        (list(json!([])), 422, "items: Required value: must be specified"),
        (list(json!({"type": "string", "maxLength": "1"})), 400, "cannot unmarshal string"),
        (root(json!({"type": "object", "additionalProperties": "a"})), 400, "boolean or JSON schema expected"),
        (list(json!({"type": "string", "additionalItems": []})), 400, "boolean or JSON schema expected"),
        (list(json!({"type": "string", "dependencies": {}})), 422, "dependencies is not supported"),
    ] {
        let answer = tried(&cluster, &definition("gears", &schema)).await;
        assert!(answer.0 == code && answer.1.as_str().unwrap().contains(why), "{schema}: {answer:?}");
    }
}

#[tokio::test]
async fn an_empty_junctor_at_the_root_is_refused_only_with_a_status() {
    let cluster = started().await;
    let mut crd = definition("gears", &json!({"type": "object", "anyOf": []}));
    assert_eq!(tried(&cluster, &crd).await, (201, json!({"type": "object"})));
    crd["spec"]["versions"][0]["subresources"] = json!({"status": {}});
    let (code, why) = tried(&cluster, &crd).await;
    assert!(code == 422 && why.as_str().unwrap().contains("allowed at the root of the schema"), "{why}");
}

#[tokio::test]
async fn stored_versions_are_kept_as_written_unless_empty() {
    let cluster = started().await;
    cluster.create(DEFINITIONS, &plain("gears")).await;
    let path = format!("{DEFINITIONS}/gears.example.com");
    for (given, stored) in [(json!(["v0"]), json!(["v0"])), (json!([]), json!(["v1"]))] {
        let patch = json!({"status": {"storedVersions": given}});
        assert_eq!(
            cluster.patch("merge", &format!("{path}/status"), &patch).await.1["status"]["storedVersions"],
            stored
        );
    }
}

#[tokio::test]
async fn the_first_of_two_definitions_in_one_second_keeps_the_kind() {
    let mut cluster = started().await;
    let first = cluster.create(DEFINITIONS, &plain("gears")).await;
    tokio::time::sleep(Duration::from_millis(1)).await;
    cluster.create(DEFINITIONS, &plain("cogs")).await;
    assert_eq!(cluster.get("/apis/example.com/v1/cogs").await.0, 404);
    let path = format!("{DEFINITIONS}/cogs.example.com");
    let second = cluster.until(&path, |crd| condition(crd, "NamesAccepted") == "False").await;
    assert_eq!(second["status"]["acceptedNames"], json!({"plural": "cogs", "kind": ""}));
    cluster.crash(0).await;
    let kept = cluster.until(&format!("{DEFINITIONS}/gears.example.com"), |crd| crd["status"].is_object()).await;
    assert_eq!(kept["status"], first["status"]);
    assert_eq!(cluster.get("/apis/example.com/v1/gears").await.0, 200);
}

#[tokio::test]
async fn a_custom_resource_needs_its_kind_and_version() {
    let cluster = started().await;
    cluster.create(DEFINITIONS, &plain("gears")).await;
    let mut gear = json!({"apiVersion": "example.com/v1", "metadata": {"name": "a"}});
    let (code, status) = cluster.post("/apis/example.com/v1/gears", &gear).await;
    assert!(code == 400 && status["message"].as_str().unwrap().contains("Object 'Kind' is missing"), "{status}");
    let (code, status) = cluster.post("/apis/example.com/v1/gears", &json!({"kind": "Gear", "metadata": {}})).await;
    assert!(
        code == 400 && status["message"].as_str().unwrap().starts_with("the API version in the data ()"),
        "{status}"
    );
    gear["kind"] = "Gear".into();
    cluster.create("/apis/example.com/v1/gears", &gear).await;
}
