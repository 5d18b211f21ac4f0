//! Client-only validation of CustomResourceDefinitions (`apiextensions-apiserver/pkg/apis/apiextensions/validation`).
//!
//! Upstream validates an internal form of the CRD, so some field paths in its errors differ from those of `v1`.

mod keywords;
mod rules;
mod schema;
mod structural;
pub(super) mod versions;

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::custom::{self, Type};

use super::field::{Causes, Field};
use super::frozen::extensions::name_syntax;
use super::{names, webhooks};

const APPROVAL_HELP: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

/// Checks what only a new CRD can lack.
pub(super) fn new_definition(root: &Field<'_>, causes: &mut Causes) {
    let versions = root.child("spec").child("versions");
    let storage: Vec<_> = versions.items().filter(|version| version.child("storage").is_true()).collect();
    let stored = root.child("status").child("storedVersions");
    let Some((first, others)) = storage.split_first() else {
        return causes.invalid_as(&stored, "null", "must have at least one stored version");
    };
    for other in others {
        let why = format!("must have the storage version {}", other.child("name").text());
        causes.invalid_as(&stored, &format!("[{}]", first.value["name"]), &why);
    }
}

/// Checks a CRD update.
pub(super) fn definition_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let stored = old.child("status").child("storedVersions");
    let (new, old) = (new.child("spec"), old.child("spec"));
    for name in ["group", "scope"] {
        causes.immutable(&new.child(name), &old.child(name));
    }
    for name in ["kind", "plural"] {
        causes.immutable(&new.child("names").child(name), &old.child("names").child(name));
    }
    let versions = new.child("versions");
    let kept: BTreeSet<&str> = versions.items().map(|version| version.child("name").text()).collect();
    for version in stored.items().filter(|version| !kept.contains(version.text())) {
        let why = format!(
            "missing from spec.versions; {0} was previously a storage version, and must remain in spec.versions until a \
             storage migration ensures no data remains persisted in {0} and removes {0} from status.storedVersions",
            version.text()
        );
        causes.invalid(&version, &why);
    }
    let bundle = new.child("conversion").child("webhook").child("clientConfig").child("caBundle");
    if !is_bundle(bundle.text())
        && is_bundle(old.child("conversion").child("webhook").child("clientConfig").child("caBundle").text())
    {
        let why = "unable to load root certificates: unable to parse bytes as PEM block";
        causes.invalid(&bundle.named("spec.conversion.webhookClientConfig.caBundle"), why);
    }
}

/// Returns whether a `caBundle` is empty or has a PEM certificate.
fn is_bundle(base64: &str) -> bool {
    let has_certificate = |pem: Vec<u8>| String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE-----");
    base64.is_empty() || STANDARD.decode(base64).is_ok_and(has_certificate)
}

/// Checks a CRD's status.
pub(super) fn definition_status(root: &Field<'_>, causes: &mut Causes) {
    name_syntax(&root.child("status").child("acceptedNames"), causes);
}

pub(super) fn approval(root: &Field<'_>, causes: &mut Causes) {
    let annotation = root.child("metadata").child("annotations").key(custom::APPROVAL);
    let why = format!("protected groups must have approval annotation {:?}", custom::APPROVAL);
    match custom::Approval::of(root.value) {
        Some(custom::Approval::Missing) => causes.required(&annotation, &format!("{why}, {APPROVAL_HELP}")),
        Some(custom::Approval::Invalid) => {
            let why = format!("{why} with either a URL or a reason starting with \"unapproved\", {APPROVAL_HELP}");
            causes.invalid(&annotation, &why);
        }
        _ => {}
    }
}

pub(super) fn conversion(conversion: &Field<'_>, causes: &mut Causes) {
    let (strategy, webhook) = (conversion.child("strategy"), conversion.child("webhook"));
    let client = webhook.child("clientConfig").named("spec.conversion.webhookClientConfig");
    let versions = webhook.child("conversionReviewVersions").named("spec.conversion.conversionReviewVersions");
    causes.one_of(&strategy, &["None", "Webhook"]);
    if strategy.text() != "Webhook" {
        for (field, _) in
            [(&client, client.is_set()), (&versions, versions.len() > 0)].iter().filter(|(_, is_set)| *is_set)
        {
            causes.forbidden(field, "should not be set when strategy is not set to Webhook");
        }
        return;
    }
    match (client.has("url"), client.has("service")) {
        _ if !client.is_set() => causes.required(&client, "required when strategy is set to Webhook"),
        (true, false) => webhooks::url(&client.child("url"), causes),
        (false, true) => webhooks::service(&client.child("service"), causes),
        _ => causes.required(&client, "exactly one of url or service is required"),
    }
    review_versions(&versions, causes);
}

fn review_versions(versions: &Field<'_>, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for version in versions.items() {
        if seen.insert(version.text()) {
            causes.invalid_each(&version, names::dns1035_label(version.text()));
        } else {
            causes.invalid(&version, "duplicate version");
        }
    }
    if seen.is_empty() {
        causes.required(versions, "");
    } else if !seen.contains("v1") && !seen.contains("v1beta1") {
        causes.invalid(versions, "must include at least one of v1, v1beta1");
    }
}

/// Returns the warnings about the schemas of a CRD, other than those that `old` had.
pub(super) fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let of = |crd: &Value| {
        let mut found = BTreeSet::new();
        for version in crd["spec"]["versions"].as_array().into_iter().flatten() {
            schema_warnings(&version["schema"]["openAPIV3Schema"], &mut found);
        }
        found
    };
    of(new).difference(&old.map(of).unwrap_or_default()).cloned().collect()
}

fn schema_warnings(schema: &Value, found: &mut BTreeSet<String>) {
    let kind = schema["type"].as_str().and_then(Type::of);
    if let Some(format) = schema["format"].as_str().filter(|f| !f.is_empty() && !custom::is_known_format(kind, f)) {
        found.insert(format!("unrecognized format {format:?}"));
    }
    schema::nested(schema).for_each(|inner| schema_warnings(inner, found));
}

#[cfg(test)]
mod tests;
