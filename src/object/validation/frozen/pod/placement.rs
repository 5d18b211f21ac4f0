//! Frozen validation of scheduling constraints: tolerations, affinity, topology spread and scheduling gates.

use std::collections::{BTreeMap, BTreeSet};

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::{meta, names, selector};

/// Checks tolerations.
pub(crate) fn tolerations(tolerations: &Field<'_>, causes: &mut Causes) {
    for toleration in tolerations.items() {
        let (key, operator) = (toleration.child("key"), toleration.child("operator"));
        let (effect, value) = (toleration.child("effect"), toleration.child("value"));
        if !key.text().is_empty() {
            causes.invalid_each(&key, names::qualified_name(key.text()));
        } else if operator.text() != "Exists" {
            let why = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            causes.invalid_as(&operator, &quoted(operator.text()), why);
        }
        if toleration.has("tolerationSeconds") && effect.text() != "NoExecute" {
            let why = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            causes.invalid_as(&effect, &quoted(effect.text()), why);
        }
        match operator.text() {
            "" | "Equal" => {
                let errors = names::label_value(value.text());
                if !errors.is_empty() {
                    causes.invalid_as(&operator, &quoted(value.text()), &errors.join(";"));
                }
            }
            "Exists" if !value.text().is_empty() => {
                causes.invalid_as(&operator, &quoted(value.text()), "value must be empty when `operator` is 'Exists'");
            }
            "Exists" => {}
            _ => causes.not_supported(&operator, &["Equal", "Exists"]),
        }
        if !effect.text().is_empty() {
            taint_effect(&effect, causes);
        }
    }
}

/// Checks the effect of a taint.
pub(crate) fn taint_effect(effect: &Field<'_>, causes: &mut Causes) {
    causes.one_of(effect, &["NoSchedule", "PreferNoSchedule", "NoExecute"]);
}

/// Checks that scheduling gate names are valid and unique.
pub(super) fn gates(gates: &Field<'_>, causes: &mut Causes) {
    let mut used = BTreeSet::new();
    for gate in gates.items() {
        let name = gate.child("name").named(&gate.path);
        causes.invalid_each(&name, names::qualified_name(name.text()));
        if !used.insert(name.text()) {
            causes.duplicate(&name);
        }
    }
}

/// Checks node affinity, pod affinity and pod anti-affinity.
pub(super) fn affinity(affinity: &Field<'_>, causes: &mut Causes) {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
    let node = affinity.child("nodeAffinity");
    let required = node.child(REQUIRED);
    if required.is_set() {
        node_selector(&required, causes);
    }
    for preferred in node.child(PREFERRED).items() {
        weight(&preferred.child("weight"), causes);
        node_term(&preferred.child("preference"), causes);
    }
    for pods in ["podAffinity", "podAntiAffinity"].map(|name| affinity.child(name)) {
        pods.child(REQUIRED).items().for_each(|term| pod_term(&term, causes));
        for preferred in pods.child(PREFERRED).items() {
            weight(&preferred.child("weight"), causes);
            pod_term(&preferred.child("podAffinityTerm"), causes);
        }
    }
}

/// Checks a required node selector. Unlike in a preferred one, its values must be label values.
pub(crate) fn node_selector(selector: &Field<'_>, causes: &mut Causes) {
    let terms = selector.child("nodeSelectorTerms");
    if terms.len() == 0 {
        causes.required(&terms, "must have at least one node selector term");
    }
    for term in terms.items() {
        node_term(&term, causes);
        for values in term.child("matchExpressions").items().map(|requirement| requirement.child("values")) {
            causes.strict(|causes| values.items().for_each(|value| causes.each(&value, names::label_value)));
        }
    }
}

fn weight(weight: &Field<'_>, causes: &mut Causes) {
    let number = weight.number().unwrap_or_default();
    if !(1..=100).contains(&number) {
        causes.invalid_as(weight, &number.to_string(), "must be in the range 1-100");
    }
}

fn node_term(term: &Field<'_>, causes: &mut Causes) {
    for requirement in term.child("matchExpressions").items() {
        node_requirement(&requirement, causes);
        let key = requirement.child("key");
        causes.invalid_each(&key, names::qualified_name(key.text()));
    }
    term.child("matchFields").items().for_each(|requirement| field_requirement(&requirement, causes));
}

fn field_requirement(requirement: &Field<'_>, causes: &mut Causes) {
    let [key, operator, values] = ["key", "operator", "values"].map(|name| requirement.child(name));
    causes.strict(|causes| {
        if !["In", "NotIn"].contains(&operator.text()) {
            causes.invalid_as(&operator, &quoted(operator.text()), "not a valid selector operator");
        } else if values.len() != 1 {
            let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            causes.required(&values, why);
        }
    });
    if key.text() == "metadata.name" {
        causes.strict(|causes| values.items().for_each(|value| causes.each(&value, names::dns_subdomain)));
    } else {
        causes.invalid_as(&key, &quoted(key.text()), "not a valid field selector key");
    }
}

fn node_requirement(requirement: &Field<'_>, causes: &mut Causes) {
    let (operator, values) = (requirement.child("operator"), requirement.child("values"));
    match operator.text() {
        "In" | "NotIn" if values.len() == 0 => {
            causes.required(&values, "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if values.len() > 0 => {
            causes.forbidden(&values, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
        }
        "Gt" | "Lt" if values.len() != 1 => {
            causes.required(&values, "must be specified single value when `operator` is 'Lt' or 'Gt'");
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        word => causes.invalid_as(&operator, &quoted(word), "not a valid selector operator"),
    }
}

fn pod_term(term: &Field<'_>, causes: &mut Causes) {
    selector::label_selector(&term.child("labelSelector"), causes);
    selector::label_selector(&term.child("namespaceSelector"), causes);
    for namespace in term.child("namespaces").items() {
        let field = namespace.named(term.child("namespace").path);
        causes.invalid_each(&field, names::dns_label(field.text()));
    }
    causes.strict(|causes| client::pod::placement::label_keys(term, causes));
    let key = term.child("topologyKey");
    if key.text().is_empty() {
        causes.required(&key, "can not be empty");
    }
    meta::label_key(&key, key.text(), causes);
}

/// Checks topology spread constraints.
pub(super) fn spread(constraints: &Field<'_>, causes: &mut Causes) {
    let pair = |constraint: &Field<'_>| {
        format!("{{{}, {}}}", constraint.child("topologyKey").text(), constraint.child("whenUnsatisfiable").text())
    };
    let last: BTreeMap<_, _> = constraints.items().enumerate().map(|(i, constraint)| (pair(&constraint), i)).collect();
    for (i, constraint) in constraints.items().enumerate() {
        let (skew, key) = (constraint.child("maxSkew"), constraint.child("topologyKey"));
        if skew.number().unwrap_or_default() <= 0 {
            causes.invalid_as(&skew, &skew.number().unwrap_or_default().to_string(), "must be greater than zero");
        }
        if key.text().is_empty() {
            causes.required(&key, "can not be empty");
        }
        super::enumerated(&constraint.child("whenUnsatisfiable"), &["DoNotSchedule", "ScheduleAnyway"], causes);
        if last.get(&pair(&constraint)) != Some(&i) {
            causes.duplicate_as(&constraint.child("{topologyKey, whenUnsatisfiable}"), &quoted(&pair(&constraint)), "");
        }
        min_domains(&constraint, causes);
        for policy in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            causes.supported(&constraint.child(policy), &["Honor", "Ignore"]);
        }
        causes.strict(|causes| client::pod::placement::label_keys(&constraint, causes));
        selector::label_selector(&constraint.child("labelSelector"), causes);
    }
}

fn min_domains(constraint: &Field<'_>, causes: &mut Causes) {
    let (domains, action) = (constraint.child("minDomains"), constraint.child("whenUnsatisfiable").text());
    if domains.number().is_some_and(|number| number <= 0) {
        causes.invalid(&domains, "must be greater than zero");
    }
    if domains.is_set() && action != "DoNotSchedule" {
        causes.invalid(&domains, &format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"));
    }
}
