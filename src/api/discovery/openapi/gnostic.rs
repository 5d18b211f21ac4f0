//! Encodes OpenAPI v2 as gnostic's `openapi.v2.Document`, the protobuf that client-go requests.
//!
//! Protobuf merges repeated occurrences of a message field, so a document is the concatenation of its [`head`] and of
//! any number of [`path`]s and [`definition`]s.

use serde_json::Value;

/// The numbers of the fields that hold a JSON scalar or a list of strings, by JSON name.
type Scalars = &'static [(&'static str, u32)];

const SCHEMA: Scalars =
    &[("$ref", 1), ("format", 2), ("title", 3), ("description", 4), ("pattern", 13), ("required", 19)];
const SCHEMA_DOUBLES: Scalars = &[("multipleOf", 6), ("maximum", 7), ("minimum", 9)];
const SCHEMA_VARINTS: Scalars = &[
    ("exclusiveMaximum", 8),
    ("exclusiveMinimum", 10),
    ("maxLength", 11),
    ("minLength", 12),
    ("maxItems", 14),
    ("minItems", 15),
    ("uniqueItems", 16),
    ("maxProperties", 17),
    ("minProperties", 18),
];
const OPERATION: Scalars =
    &[("tags", 1), ("description", 3), ("operationId", 5), ("produces", 6), ("consumes", 7), ("schemes", 10)];
const METHODS: Scalars =
    &[("get", 2), ("put", 3), ("post", 4), ("delete", 5), ("options", 6), ("head", 7), ("patch", 8)];

/// Encodes the start of a document with this `info`.
pub fn head(info: &Value) -> Vec<u8> {
    let info = Message::default().strings(info, &[("title", 1), ("version", 2)]);
    Message::default().bytes(1, b"2.0").nested(2, info).0
}

/// Encodes a path with its operations.
pub fn path(name: &str, item: &Value) -> Vec<u8> {
    let methods = METHODS.iter().filter(|(method, _)| item[method].is_object());
    let message =
        methods.fold(Message::default(), |message, (method, number)| message.nested(*number, operation(&item[method])));
    let message = message.each(9, items(&item["parameters"]).filter_map(parameter));
    named(name, message).within(2).within(8).0
}

/// Encodes a definition.
pub fn definition(name: &str, value: &Value) -> Vec<u8> {
    named(name, schema(value)).within(1).within(9).0
}

fn operation(value: &Value) -> Message {
    let responses = members(&value["responses"]).map(|(code, response)| {
        let body = response.get("schema").map(|value| schema(value).within(1));
        named(code, Message::default().strings(response, &[("description", 1)]).each(2, body).within(1))
    });
    let message = Message::default().strings(value, OPERATION);
    let message = message.each(8, items(&value["parameters"]).filter_map(parameter));
    message.nested(9, Message::default().each(1, responses)).extensions(13, value)
}

/// Encodes a `ParametersItem`. Returns `None` for a location that Kubernetes does not use.
fn parameter(value: &Value) -> Option<Message> {
    let (location, type_number, unique_number) = match value["in"].as_str()? {
        "body" => {
            let body = Message::default().strings(value, &[("description", 1), ("name", 2), ("in", 3)]);
            return Some(
                body.varints(value, &[("required", 4)]).nested(5, schema(&value["schema"])).within(1).within(1),
            );
        }
        "query" => (3, 6, 20),
        "path" => (4, 5, 19),
        _ => return None,
    };
    let message =
        Message::default().strings(value, &[("in", 2), ("description", 3), ("name", 4), ("type", type_number)]);
    Some(
        message.varints(value, &[("required", 1), ("uniqueItems", unique_number)]).within(location).within(2).within(1),
    )
}

fn schema(value: &Value) -> Message {
    let values = match &value["additionalProperties"] {
        Value::Bool(allowed) => Some(Message::default().varint(2, u64::from(*allowed))),
        Value::Object(_) => Some(schema(&value["additionalProperties"]).within(1)),
        _ => None,
    };
    let properties = members(&value["properties"]).map(|(name, inner)| named(name, schema(inner)));
    let properties = value.get("properties").map(|_| Message::default().each(1, properties));
    Message::default()
        .strings(value, SCHEMA)
        .doubles(value, SCHEMA_DOUBLES)
        .varints(value, SCHEMA_VARINTS)
        .each(5, value.get("default").map(any))
        .each(20, items(&value["enum"]).map(any))
        .each(21, values)
        .each(22, value.get("type").map(|_| Message::default().strings(value, &[("type", 1)])))
        .each(23, value.get("items").map(|inner| schema(inner).within(1)))
        .each(25, properties)
        .extensions(31, value)
}

/// Encodes an `Any`, which holds YAML. JSON is YAML.
fn any(value: &Value) -> Message {
    Message::default().bytes(2, value.to_string().as_bytes())
}

/// Encodes an entry of one of gnostic's ordered maps.
fn named(name: &str, value: Message) -> Message {
    Message::default().bytes(1, name.as_bytes()).nested(2, value)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// An encoded protobuf message. Each method appends fields.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn raw_varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.push(value.to_le_bytes()[0]);
        self
    }

    fn tag(self, number: u32, wire_type: u32) -> Self {
        self.raw_varint(u64::from(number << 3 | wire_type))
    }

    fn varint(self, number: u32, value: u64) -> Self {
        self.tag(number, 0).raw_varint(value)
    }

    fn bytes(self, number: u32, content: &[u8]) -> Self {
        let mut message = self.tag(number, 2).raw_varint(content.len() as u64);
        message.0.extend_from_slice(content);
        message
    }

    fn nested(self, number: u32, Self(inner): Self) -> Self {
        self.bytes(number, &inner)
    }

    fn each(self, number: u32, all: impl IntoIterator<Item = Self>) -> Self {
        all.into_iter().fold(self, |message, inner| message.nested(number, inner))
    }

    /// Returns a message that has this one as its field `number`.
    fn within(self, number: u32) -> Self {
        Self::default().nested(number, self)
    }

    fn strings(mut self, object: &Value, fields: &[(&str, u32)]) -> Self {
        for (name, number) in fields {
            for text in items(&object[name]).chain([&object[name]]).filter_map(Value::as_str) {
                self = self.bytes(*number, text.as_bytes());
            }
        }
        self
    }

    fn varints(mut self, object: &Value, fields: &[(&str, u32)]) -> Self {
        for (name, number) in fields {
            if let Some(value) = object[name].as_u64().or(object[name].as_bool().map(u64::from)) {
                self = self.varint(*number, value);
            }
        }
        self
    }

    fn doubles(mut self, object: &Value, fields: Scalars) -> Self {
        for (name, number) in fields {
            if let Some(value) = object[name].as_f64() {
                self = self.tag(*number, 1);
                self.0.extend(value.to_le_bytes());
            }
        }
        self
    }

    fn extensions(self, number: u32, object: &Value) -> Self {
        let extensions = members(object).filter(|(name, _)| name.starts_with("x-"));
        self.each(number, extensions.map(|(name, value)| named(name, any(value))))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn definition_has_gnostics_field_numbers() {
        let encoded = definition("A", &json!({"type": "string", "maxLength": 300, "x-a": true}));
        let schema = b"\x58\xac\x02\xb2\x01\x08\x0a\x06string\xfa\x01\x0d\x0a\x03x-a\x12\x06\x12\x04true";
        assert_eq!(encoded, [b"\x4a\x25\x0a\x23\x0a\x01A\x12\x1e", &schema[..]].concat());
    }
}
