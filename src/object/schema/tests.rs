use crate::kinds::{self, KINDS};

use super::*;

#[test]
fn every_kind_and_its_list_are_in_the_schema() {
    for kind in KINDS {
        assert!(definition(kind.definition).is_some(), "{kind}");
        assert!(definition(&format!("{}List", kind.definition)).is_some(), "{kind}");
    }
}

/// Returns whether a definition has no fields although it is not one of upstream's empty marker structs.
fn lacks_fields(definition: &Struct) -> bool {
    let markers = [
        "CustomResourceSubresourceStatus",
        "WorkloadPodGroupAllDisruptionMode",
        "WorkloadPodGroupBasicSchedulingPolicy",
        "WorkloadPodGroupSingleDisruptionMode",
    ];
    definition.fields.is_empty() && !markers.contains(&definition.short_name())
}

#[test]
fn every_definition_is_read_and_every_reference_resolves() {
    let text = text();
    let definitions = text.definitions();
    assert!(definitions.len() > 400, "{}", definitions.len());
    for (name, json) in &definitions {
        assert!(definition(name).is_some(), "{name}");
        assert!(serde_json::from_str::<serde_json::Value>(json).is_ok(), "{name}");
        for reference in references(json) {
            assert!(definitions.contains_key(reference), "{name} -> {reference}");
        }
    }
    let empty: Vec<_> = schema().structs.iter().filter(|s| lacks_fields(s)).map(Struct::short_name).collect();
    let known = [
        "JSON",
        "JSONSchemaPropsOrArray",
        "JSONSchemaPropsOrBool",
        "JSONSchemaPropsOrStringArray",
        "Quantity",
        "FieldsV1",
        "MicroTime",
        "Patch",
        "Time",
        "RawExtension",
        "IntOrString",
    ];
    assert_eq!(empty, known, "a definition without fields needs a dedicated Shape");
}

/// A special value type must not become a struct without fields, which would drop all its contents.
#[test]
fn special_value_types_are_not_structs() {
    let value = |shape: &Shape| match shape {
        Shape::Struct(id) => lacks_fields(id.get()),
        _ => false,
    };
    for s in &schema().structs {
        for (name, field) in s.fields() {
            let inner = match &field.shape {
                Shape::List(inner) | Shape::Map(inner) => inner,
                other => other,
            };
            assert!(!value(inner), "{}.{name}", s.name);
        }
    }
}

type Row = (&'static Kind, &'static [&'static str], Option<Vec<&'static str>>);

#[test]
fn list_map_keys_come_from_the_schema() {
    let keys =
        |kind, path: &[&str]| list_map_keys(kind, path).map(|k| k.iter().map(String::as_str).collect::<Vec<_>>());
    let table: [Row; 8] = [
        (&kinds::SERVICE, &["spec", "ports"], Some(vec!["port", "protocol"])),
        (&kinds::DEPLOYMENT, &["spec", "template", "spec", "containers"], Some(vec!["name"])),
        (
            &kinds::DEPLOYMENT,
            &["spec", "template", "spec", "containers", "ports"],
            Some(vec!["containerPort", "protocol"]),
        ),
        (&kinds::POD, &["metadata", "ownerReferences"], Some(vec!["uid"])),
        (&kinds::POD, &["spec", "containers", "args"], None),
        (&kinds::POD, &["metadata", "labels"], None),
        (&kinds::POD, &["metadata", "labels", "app"], None),
        (&kinds::POD, &["spec", "no", "such"], None),
    ];
    for (kind, path, expected) in table {
        assert_eq!(keys(kind, path), expected, "{kind} {path:?}");
    }
    assert_eq!(list_type(&kinds::POD, &["metadata", "finalizers"]), Some(&ListType::Set));
    assert_eq!(list_type(&kinds::POD, &["spec", "containers", "args"]), Some(&ListType::Atomic));
    assert_eq!(list_type(&kinds::POD, &["spec"]), None);
}

#[test]
fn fields_have_types_and_patch_strategies() {
    let of = |kind, path: &[&str]| field(kind, path).unwrap();
    assert_eq!(of(&kinds::DEPLOYMENT, &["spec", "replicas"]).shape, Shape::Int32);
    assert_eq!(of(&kinds::POD, &["metadata", "creationTimestamp"]).shape, Shape::Time);
    assert_eq!(of(&kinds::SECRET, &["data"]).shape, Shape::Map(Box::new(Shape::Bytes)));
    assert_eq!(of(&kinds::SERVICE, &["spec", "ports", "targetPort"]).shape, Shape::IntOrString);
    assert_eq!(of(&kinds::NODE, &["status", "capacity"]).shape.go_type(), "v1.ResourceList");
    assert_eq!(of(&kinds::POD, &["spec", "containers"]).shape.go_type(), "[]v1.Container");
    assert_eq!(of(&kinds::POD, &["spec", "containers"]).merge_key.as_deref(), Some("name"));
    assert!(of(&kinds::POD, &["spec", "containers"]).merge);
    assert!(of(&kinds::POD, &["spec", "volumes"]).merge, "merge,retainKeys");
    assert!(!of(&kinds::POD, &["spec", "tolerations"]).merge);
    for (name, zero) in [("containers", Zero::Written), ("hostNetwork", Zero::Omitted), ("hostUsers", Zero::Absent)] {
        assert_eq!(of(&kinds::POD, &["spec", name]).zero, zero, "{name}");
    }
    assert!(of(&kinds::DEPLOYMENT, &["spec", "selector"]).is_atomic_map());
    assert!(of(&kinds::SERVICE, &["spec", "selector"]).is_atomic_map());
    assert!(!of(&kinds::DEPLOYMENT, &["spec", "template"]).is_atomic_map());
}

#[test]
fn the_compact_form_is_small() {
    let fields: usize = schema().structs.iter().map(|s| s.fields.len()).sum();
    let size = fields * (size_of::<(Box<str>, Field)>() + 24) + schema().structs.len() * (size_of::<Struct>() + 64);
    assert!(size < 500_000, "{size} bytes, out of an idle agent's 60 MB budget");
}
