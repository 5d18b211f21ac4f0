//! Frozen validation of CustomResourceDefinitions (`apiextensions-apiserver/pkg/apis/apiextensions/validation`).
//!
//! Upstream validates an internal form of the CRD, so some field paths in its errors differ from those of `v1`.

use crate::custom;
use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::names;

/// Checks a CRD.
pub(crate) fn definition(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let (group, names) = (spec.child("group"), spec.child("names"));
    group_name(&group, causes);
    causes.one_of(&spec.child("scope"), &["Cluster", "Namespaced"]);
    for name in ["plural", "singular", "kind", "listKind"].map(|name| names.child(name)) {
        if name.text().is_empty() {
            causes.required(&name, "");
        }
    }
    name_syntax(&names, causes);
    causes.strict(|causes| {
        client::extensions::versions::check(&spec, causes);
        client::extensions::conversion(&spec.child("conversion"), causes);
        client::extensions::approval(root, causes);
        if spec.child("preserveUnknownFields").is_true() {
            let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
            causes.invalid(&spec.child("preserveUnknownFields"), why);
        }
    });
}

/// Checks that a CRD is named after its resource.
pub(super) fn definition_name(root: &Field<'_>, causes: &mut Causes) {
    let (spec, metadata) = (root.child("spec"), root.child("metadata"));
    let expected = format!("{}.{}", spec.child("names").child("plural").text(), spec.child("group").text());
    let check = |name: &str, causes: &mut Causes| {
        if !["", &expected].contains(&metadata.child(name).text()) {
            causes.invalid(&metadata.child(name), "must be spec.names.plural+\".\"+spec.group");
        }
    };
    causes.strict(|causes| check("generateName", causes));
    check("name", causes);
}

fn group_name(group: &Field<'_>, causes: &mut Causes) {
    let (text, errors) = (group.text(), names::dns_subdomain(group.text()));
    if text.is_empty() {
        causes.required(group, "");
    } else if !errors.is_empty() {
        causes.invalid(group, &errors.join(","));
    } else if !text.contains('.') {
        causes.invalid(group, "should be a domain with at least one dot");
    } else if custom::is_builtin(text) {
        causes.strict(|causes| causes.invalid(group, "is a built-in API group"));
    }
}

/// Checks that `text`, the value of `field`, is a DNS label that starts with a letter.
pub(crate) fn label(field: &Field<'_>, text: &str, prefix: &str, causes: &mut Causes) {
    let errors = names::dns1035_label(text);
    if !errors.is_empty() {
        causes.invalid_text(field, &format!("{prefix}{}", errors.join(",")));
    }
}

pub(crate) fn name_syntax(names: &Field<'_>, causes: &mut Causes) {
    let given =
        |fields: [&str; 2]| fields.map(|name| names.child(name)).into_iter().filter(|name| !name.text().is_empty());
    for name in given(["plural", "singular"]) {
        // Released builds took capitals here.
        label(&name, &name.text().to_lowercase(), "", causes);
        causes.strict(|causes| label(&name, name.text(), "", causes));
    }
    for kind in given(["kind", "listKind"]) {
        label(&kind, &kind.text().to_lowercase(), "may have mixed case, but should otherwise match: ", causes);
    }
    for list in ["shortNames", "categories"].map(|name| names.child(name)) {
        list.items().for_each(|name| label(&name, name.text(), "", causes));
    }
    let (kind, list) = (names.child("kind"), names.child("listKind"));
    if !kind.text().is_empty() && kind.text() == list.text() {
        causes.invalid(&list, "kind and listKind may not be the same");
    }
}
