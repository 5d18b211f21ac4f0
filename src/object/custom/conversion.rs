//! The ConversionReview protocol (`apiextensions.k8s.io/v1` and `v1beta1`): the request to a conversion webhook, and
//! the checks of its response, with upstream's messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::embedded;

/// The conversion webhook of a CRD.
#[derive(Clone, Debug)]
pub struct ConversionWebhook {
    /// The `clientConfig`, which has a `url` or a `service`.
    pub client: Value,
    /// PEM-encoded CA certificates that verify the webhook's serving certificate.
    pub ca_bundle: Vec<u8>,
    /// The first of its `conversionReviewVersions` that this server speaks.
    review_version: &'static str,
}

/// One ConversionReview.
#[derive(Clone, Copy, Debug)]
pub struct Review<'a> {
    /// The webhook that is asked.
    pub webhook: &'a ConversionWebhook,
    /// The unique ID of this review.
    pub uid: &'a str,
    /// The `apiVersion` to convert to.
    pub to: &'a str,
    /// The objects, at least one.
    pub objects: &'a [Value],
}

impl ConversionWebhook {
    /// Parses a CRD's `spec.conversion`. Returns `None` unless its strategy is `Webhook`.
    pub(super) fn of(conversion: &Value) -> Option<Self> {
        let webhook = (conversion["strategy"] == "Webhook").then_some(&conversion["webhook"])?;
        let mut client = webhook["clientConfig"].clone();
        let ca_bundle = client.as_object_mut().and_then(|client| client.remove("caBundle"));
        let mut versions = webhook["conversionReviewVersions"].as_array().into_iter().flatten();
        Some(Self {
            client,
            ca_bundle: ca_bundle.and_then(|ca| STANDARD.decode(ca.as_str()?).ok()).unwrap_or_default(),
            review_version: versions
                .find_map(|wanted| ["v1", "v1beta1"].into_iter().find(|known| wanted == known))
                .unwrap_or("v1"),
        })
    }
}

impl Review<'_> {
    fn api_version(&self) -> String {
        format!("apiextensions.k8s.io/{}", self.webhook.review_version)
    }

    /// Builds the request.
    pub fn request(&self) -> Value {
        json!({"kind": "ConversionReview", "apiVersion": self.api_version(),
            "request": {"uid": self.uid, "desiredAPIVersion": self.to, "objects": self.objects}})
    }

    /// Returns the message for a review that failed because of `why`.
    pub fn failed(&self, why: &str) -> String {
        self.blame(&format!("failed: {why}"))
    }

    fn blame(&self, what: &str) -> String {
        let first = self.objects.first().unwrap_or(&Value::Null);
        format!("conversion webhook for {}, Kind={} {what}", text(&first["apiVersion"]), text(&first["kind"]))
    }

    /// Returns the converted objects of a response. Of their metadata, only labels and annotations are the webhook's.
    ///
    /// # Errors
    /// Upstream's message if the response is malformed, reports a failure, or has other objects.
    pub fn read(&self, body: &[u8]) -> Result<Vec<Value>, String> {
        let mut converted = self.converted_objects(body).map_err(|why| self.failed(&why))?;
        if converted.len() != self.objects.len() {
            return Err(self.blame(&format!("returned {} objects, expected {}", converted.len(), self.objects.len())));
        }
        for (at, (original, object)) in self.objects.iter().zip(&mut converted).enumerate() {
            let index = format!(" at index {at}");
            let (index_of_many, in_object) =
                if self.objects.len() > 1 { (&*index, format!(" in object{index}")) } else { ("", String::new()) };
            check_type(original, object, self.to)
                .map_err(|why| self.blame(&format!("returned invalid object{index}: {why}")))?;
            check_identity(original, object)
                .map_err(|why| self.blame(&format!("returned invalid object{index_of_many}: {why}")))?;
            restore_metadata(original, object)
                .map_err(|why| self.blame(&format!("returned invalid metadata{in_object}: {why}")))?;
        }
        Ok(converted)
    }

    fn converted_objects(&self, body: &[u8]) -> Result<Vec<Value>, String> {
        let mut review: Value = serde_json::from_slice(body).map_err(|e| format!("json parse error: {e}"))?;
        // Version v1beta1 requires neither the type nor the uid in a response.
        let is_strict = self.webhook.review_version == "v1";
        let (version, kind) = (text(&review["apiVersion"]), text(&review["kind"]));
        if is_strict && (version != self.api_version() || kind != "ConversionReview") {
            let expected = self.api_version();
            return Err(format!(
                "expected webhook response of {expected}, Kind=ConversionReview, got {version}, Kind={kind}"
            ));
        }
        let response = review.get_mut("response").filter(|r| r.is_object()).ok_or("no response provided")?;
        if is_strict && response["uid"] != self.uid {
            return Err(format!("expected response.uid={:?}, got {:?}", self.uid, text(&response["uid"])));
        }
        match (text(&response["result"]["status"]), text(&response["result"]["message"])) {
            ("Success", _) => {}
            (status, "") => return Err(format!("response.result.status was '{status}', not 'Success'")),
            (_, message) => return Err(message.to_owned()),
        }
        Ok(response["convertedObjects"].as_array_mut().map(std::mem::take).unwrap_or_default())
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn check_type(original: &Value, converted: &Value, to: &str) -> Result<(), String> {
    for (name, field, expected) in [("groupVersion", "apiVersion", to), ("kind", "kind", text(&original["kind"]))] {
        if converted[field] != expected {
            return Err(format!("invalid {name} (expected {expected}, received {})", text(&converted[field])));
        }
    }
    Ok(())
}

fn check_identity(original: &Value, converted: &Value) -> Result<(), String> {
    for (name, field) in [("name", "name"), ("namespace", "namespace"), ("UID", "uid")] {
        let (expected, found) = (text(&original["metadata"][field]), text(&converted["metadata"][field]));
        if expected != found {
            return Err(format!("must have the same {name}: {expected} != {found}"));
        }
    }
    Ok(())
}

fn restore_metadata(original: &Value, converted: &mut Value) -> Result<(), String> {
    let given = converted["metadata"].as_object().ok_or("missing metadata in converted object")?;
    let mut metadata = original["metadata"].as_object().cloned().unwrap_or_default();
    for field in ["labels", "annotations"] {
        let Some(entries) = given.get(field).filter(|entries| !entries.is_null()) else {
            metadata.remove(field);
            continue;
        };
        check_entries(field, entries, &original["metadata"][field])?;
        metadata.insert(field.into(), entries.clone());
    }
    converted["metadata"] = metadata.into();
    Ok(())
}

/// Checks the labels or annotations that a webhook returned.
fn check_entries(field: &str, entries: &Value, original: &Value) -> Result<(), String> {
    let Some(members) = entries.as_object() else {
        return Err(format!("invalid metadata.{field} of type {} in converted object", go_type(entries)));
    };
    if let Some((key, value)) = members.iter().find(|(_, value)| !value.is_string()) {
        return Err(format!("metadata.{field}[{key}] must be a string, but is {} in converted object", go_type(value)));
    }
    if entries == original {
        return Ok(());
    }
    let causes = embedded::metadata("metadata", &json!({field: entries}));
    causes.first().map_or(Ok(()), |cause| Err(cause.to_string()))
}

/// Returns the Go type that a JSON value decodes to.
pub(super) fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result of a correct response after `change`.
    fn answer(version: &str, change: impl Fn(&mut Value)) -> Result<Vec<Value>, String> {
        let conversion = json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v9", version]}});
        let webhook = ConversionWebhook::of(&conversion).unwrap();
        let metadata = json!({"name": "a", "uid": "1", "finalizers": ["f"], "labels": {"l": "1"}});
        let objects = [json!({"apiVersion": "a.b/v1", "kind": "K", "metadata": metadata})];
        let review = Review { webhook: &webhook, uid: "u", to: "a.b/v2", objects: &objects };
        let mut response = review.request();
        assert_eq!(response["apiVersion"], format!("apiextensions.k8s.io/{version}"));
        response["response"] = json!({"uid": "u", "result": {"status": "Success"},
            "convertedObjects": [{"apiVersion": "a.b/v2", "kind": "K", "metadata": metadata}]});
        change(&mut response);
        review.read(response.to_string().as_bytes())
    }

    #[test]
    fn only_labels_and_annotations_of_the_metadata_change() {
        let metadata = json!({"name": "a", "uid": "1", "generation": 7, "annotations": {"n": "2"}});
        let objects = answer("v1", |r| r["response"]["convertedObjects"][0]["metadata"] = metadata.clone()).unwrap();
        assert_eq!(
            objects[0]["metadata"],
            json!({"name": "a", "uid": "1", "finalizers": ["f"], "annotations": {"n": "2"}})
        );
    }

    #[test]
    fn wrong_responses_are_refused_in_upstreams_words() {
        let object = "/response/convertedObjects/0";
        for (path, value, expected) in [
            ("/kind".into(), json!("X"), "failed: expected webhook response of apiextensions.k8s.io/v1, Kind=Conv"),
            ("/response".into(), json!([1]), "failed: no response provided"),
            ("/response/uid".into(), json!("x"), "failed: expected response.uid=\"u\", got \"x\""),
            ("/response/result".into(), json!({"status": "Failure", "message": "no"}), "failed: no"),
            ("/response/result".into(), json!(1), "failed: response.result.status was '', not 'Success'"),
            ("/response/convertedObjects".into(), json!([]), "returned 0 objects, expected 1"),
            (object.to_owned(), json!(1), "returned invalid object at index 0: invalid groupVersion (expected a.b/v2,"),
            (format!("{object}/kind"), json!("L"), "returned invalid object at index 0: invalid kind (expected K,"),
            (format!("{object}/metadata/name"), json!("b"), "returned invalid object: must have the same name: a != b"),
            (format!("{object}/metadata/uid"), json!("2"), "returned invalid object: must have the same UID: 1 != 2"),
            (
                format!("{object}/metadata/labels/l"),
                json!(1),
                "returned invalid metadata: metadata.labels[l] must be a",
            ),
            (format!("{object}/metadata/labels/l"), json!("-"), "returned invalid metadata: metadata.labels: Invalid"),
        ] {
            let error = answer("v1", |r| *r.pointer_mut(&path).unwrap() = value.clone()).unwrap_err();
            assert!(error.starts_with(&format!("conversion webhook for a.b/v1, Kind=K {expected}")), "{error}");
        }
        assert!(answer("v1beta1", |r| r["response"]["uid"] = json!("")).is_ok());
    }
}
