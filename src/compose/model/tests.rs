//! Compares the model's structs with the loader's schema.

use skein_object::typed::JsonType;

use crate::convert::is_setting;
use crate::load::model::schema::PROJECT;
use crate::load::model::shape::{Kind, Shape};

/// Panics unless each field is at one of `places`, with its type.
pub fn check(places: &[&str], fields: &[(&str, JsonType)]) {
    for &(key, json_type) in fields {
        assert!(places.iter().any(|place| has(place, key, json_type)), "{places:?} has no {json_type:?} {key}");
    }
}

fn has(place: &str, key: &str, json_type: JsonType) -> bool {
    let parent = place.split_terminator('.').try_fold(&PROJECT, Shape::child).expect("the place is in the schema");
    if matches!(parent.kind, Kind::Any) {
        return is_setting(key);
    }
    let found = match parent.child(key).map(|shape| shape.kind) {
        None => return false,
        Some(Kind::Any) => return key == super::SETTINGS_KEY,
        Some(Kind::Text | Kind::Scalar | Kind::Choice(_) | Kind::Bytes | Kind::Duration | Kind::Mode) => {
            JsonType::String
        }
        Some(Kind::Bool) => JsonType::Bool,
        Some(Kind::Int(..) | Kind::Float) => JsonType::Number,
        Some(Kind::List(_)) => JsonType::List,
        Some(Kind::Limit(_) | Kind::Map(_) | Kind::Named(_) | Kind::Record(_)) => JsonType::Object,
    };
    json_type == JsonType::Any || json_type == found
}

#[test]
fn wrong_key_place_or_type_is_found() {
    assert!(has("services.*.deploy", "mode", JsonType::String));
    assert!(!has("services.*.deploy", "mod", JsonType::String));
    assert!(!has("services.*", "mode", JsonType::String));
    assert!(!has("services.*.deploy", "mode", JsonType::Bool));
    assert!(!has("x-skein", "nodes", JsonType::String));
}
