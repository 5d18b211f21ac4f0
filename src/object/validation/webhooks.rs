//! Client-only validation of webhook configurations (`pkg/apis/admissionregistration/validation`).

use std::collections::BTreeSet;

use crate::admission::Scope;
use crate::cel::Purpose;
use crate::cel::url::Url;

use super::field::{Causes, Field, quoted};
use super::frozen::selector::label_selector;
use super::names;

/// Maximum number of `matchConditions`.
const MAX_CONDITIONS: usize = 64;
/// Maximum length of a Service path of which every invalid segment is reported.
const MAX_REPEATED_PATH_BYTES: usize = 1_024;
/// The end of upstream's messages about a URL.
const URL_FORMAT: &str = "; desired format: https://host[/path]";

/// Checks `matchConditions`.
pub(super) fn conditions(conditions: &Field<'_>, has_params: bool, causes: &mut Causes) {
    if conditions.len() == 0 || !causes.max_items(conditions, MAX_CONDITIONS) {
        return;
    }
    let (mut seen, scope) = (BTreeSet::new(), Scope::new(has_params));
    for condition in conditions.items() {
        let (name, text) = (condition.child("name"), condition.child("expression"));
        if text.text().trim().is_empty() {
            causes.required(&text, "");
        } else {
            expression(&text, &scope, Purpose::Rule, &["bool"], causes);
        }
        causes.named(&name, names::qualified_name);
        if !name.text().is_empty() && !seen.insert(name.text()) {
            causes.duplicate(&name);
        }
    }
}

/// Checks that a CEL expression compiles, and that it has one of the `wanted` types unless that list is empty.
pub(super) fn expression(text: &Field<'_>, scope: &Scope, purpose: Purpose, wanted: &[&str], causes: &mut Causes) {
    let found = match scope.compile(purpose, text.text()) {
        Ok(program) => program.result_type().filter(|found| !wanted.contains(found)),
        Err(why) => return causes.invalid(text, &format!("compilation failed: {why}")),
    };
    match (found, wanted) {
        (None, _) | (_, []) => {}
        (Some(found), ["list"]) => causes.invalid(text, &format!("must evaluate to list(JSONPatch) but got {found}")),
        (Some(found), [only]) => causes.invalid(text, &format!("must evaluate to {only} but got {found}")),
        (Some(found), _) => {
            causes.invalid(text, &format!("must evaluate to one of [{}] but got {found}", wanted.join(" ")));
        }
    }
}

/// Checks the `namespaceSelector` and `objectSelector` of a webhook, policy or binding.
pub(super) fn selectors(parent: &Field<'_>, causes: &mut Causes) {
    for name in ["namespaceSelector", "objectSelector"] {
        label_selector(&parent.child(name), causes);
    }
}

/// Checks that no resource is covered by a wildcard. Upstream looks only at some orders, and so does this.
pub(super) fn resources(list: &Field<'_>, causes: &mut Causes) {
    let (mut seen, mut last_plain) = (BTreeSet::new(), "*");
    for item in list.items() {
        match item.text().split_once('/') {
            None if item.text().is_empty() => causes.required(&item, ""),
            None => last_plain = item.text(),
            Some((resource, sub)) => {
                for wildcard in [format!("{resource}/*"), format!("*/{sub}")] {
                    if seen.contains(wildcard.as_str()) {
                        causes.invalid(&item, &format!("if '{wildcard}' is present, must not specify {}", item.text()));
                    }
                }
            }
        }
        seen.insert(item.text());
    }
    if list.len() > 1 && seen.contains("*/*") {
        causes.invalid(list, "if '*/*' is present, must not specify other resources");
    }
    if seen.contains("*") && last_plain != "*" {
        causes.invalid(list, "if '*' is present, must not specify other resources without subresources");
    }
}

/// Checks the URL of a webhook.
pub(super) fn url(field: &Field<'_>, causes: &mut Causes) {
    let url = match Url::parse(field.text()) {
        Ok(url) => url,
        Err(why) => return causes.required(field, &format!("url must be a valid URL: {why}{URL_FORMAT}")),
    };
    let user = url.user.as_deref();
    for (is_invalid, value, why, suffix) in [
        (url.scheme != "https", &*url.scheme, "'https' is the only allowed URL scheme", URL_FORMAT),
        (url.host.is_empty(), "", "host must be specified", URL_FORMAT),
        (user.is_some(), user.unwrap_or_default(), "user information is not permitted in the URL", ""),
        (!url.fragment.is_empty(), &url.fragment, "fragments are not permitted in the URL", ""),
        (!url.query.is_empty(), &url.query, "query parameters are not permitted in the URL", ""),
    ] {
        if is_invalid {
            causes.invalid_as(field, &quoted(value), &format!("{why}{suffix}"));
        }
    }
}

/// Checks the Service reference of a webhook.
pub(super) fn service(service: &Field<'_>, causes: &mut Causes) {
    for name in ["name", "namespace"].map(|name| service.child(name)) {
        if name.text().is_empty() {
            causes.required(&name, "");
        }
    }
    let port = service.child("port");
    for why in port.number().map(names::port_number).unwrap_or_default() {
        causes.invalid(&port, &format!("port is not valid: {why}"));
    }
    let path = service.child("path");
    if matches!(path.text(), "" | "/") {
        return;
    }
    let mut rest = path.text().chars();
    if rest.next() != Some('/') {
        causes.invalid(&path, "must start with a '/'");
    }
    for (at, segment) in rest.as_str().strip_suffix('/').unwrap_or(rest.as_str()).split('/').enumerate() {
        let errors = match segment {
            "" => vec![format!("segment[{at}] may not be empty")],
            _ => names::dns_subdomain(segment).iter().map(|why| format!("segment[{at}]: {why}")).collect(),
        };
        // Each error repeats the path, so the errors of a long one would take quadratic space.
        let is_last = !errors.is_empty() && path.text().len() > MAX_REPEATED_PATH_BYTES;
        causes.invalid_each(&path, errors);
        if is_last {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{defaults, kinds, validation};

    /// A mutation that a test applies to a valid webhook.
    type Edit = fn(&mut Value);

    fn errors(edit: impl Fn(&mut Value)) -> Vec<String> {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        let mut hook = json!({"name": "a.test.dev", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"url": "https://test.dev"}, "rules": [rule]});
        edit(&mut hook);
        let mut object = json!({"metadata": {"name": "hooks"}, "webhooks": [hook]});
        defaults::apply(&kinds::MUTATING_WEBHOOK_CONFIGURATION, &mut object);
        let causes = validation::on_create(&kinds::MUTATING_WEBHOOK_CONFIGURATION, &object);
        causes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn invalid_webhook_is_rejected() {
        assert_eq!(errors(|_| {}), Vec::<String>::new());
        assert_eq!(errors(|h| h["clientConfig"]["caBundle"] = json!("Cg==")), Vec::<String>::new());
        assert_eq!(errors(|h| h["admissionReviewVersions"] = json!(["v1beta1"])), Vec::<String>::new());
        let table: &[(Edit, &str)] = &[
            (
                |h| h["name"] = json!("a"),
                "webhooks[0].name: Invalid value: \"a\": should be a domain with at least three segments separated by dots",
            ),
            (
                |h| h["sideEffects"] = json!("Some"),
                "webhooks[0].sideEffects: Unsupported value: \"Some\": supported values: \"None\", \"NoneOnDryRun\"",
            ),
            (
                |h| h["timeoutSeconds"] = json!(31),
                "webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds",
            ),
            (
                |h| h["admissionReviewVersions"] = json!(["v2"]),
                "webhooks[0].admissionReviewVersions: Invalid value: [\"v2\"]: must include at least one of v1, v1beta1",
            ),
            (
                |h| h["clientConfig"] = json!({}),
                "webhooks[0].clientConfig: Required value: exactly one of url or service is required",
            ),
            (
                |h| h["clientConfig"]["url"] = json!("http://x"),
                "webhooks[0].clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
            ),
            (
                |h| h["clientConfig"] = json!({"service": {"namespace": "a", "name": "b", "path": "/a//b"}}),
                "webhooks[0].clientConfig.service.path: Invalid value: \"/a//b\": segment[1] may not be empty",
            ),
            (
                |h| h["failurePolicy"] = json!(""),
                "webhooks[0].failurePolicy: Unsupported value: \"\": supported values: \"Fail\", \"Ignore\"",
            ),
            (
                |h| h["rules"][0]["resources"] = json!(["pods/*", "pods/exec"]),
                "webhooks[0].rules[0].resources[1]: Invalid value: \"pods/exec\": if 'pods/*' is present, must not specify pods/exec",
            ),
            (|h| h["rules"][0]["resources"] = json!([]), "webhooks[0].rules[0].resources: Required value"),
            (
                |h| {
                    let condition = json!({"name": "x", "expression": "true"});
                    h["matchConditions"] = json!([condition, condition]);
                },
                "webhooks[0].matchConditions[1].name: Duplicate value: \"x\"",
            ),
        ];
        for (edit, expected) in table {
            assert_eq!(errors(edit), [*expected]);
        }
    }

    #[test]
    fn conditions_are_type_checked() {
        let validate = |text: &str| errors(|h| h["matchConditions"] = json!([{"name": "x", "expression": text}]));
        let valid = "request.operation == 'CREATE' && !authorizer.requestResource.check('get').allowed()";
        assert_eq!(validate(valid), Vec::<String>::new());
        let at = "webhooks[0].matchConditions[0].expression: Invalid value";
        for (expression, why) in [
            ("params.x", "undeclared reference to 'params'"),
            ("request.user == 'a'", "undefined field 'user'"),
            ("object.spec.paused", "must evaluate to bool but got dyn"),
        ] {
            let messages = validate(expression);
            assert!(messages[0].starts_with(at) && messages[0].contains(why), "{messages:?}");
        }
    }
}
