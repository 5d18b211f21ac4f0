//! The Kubernetes CEL library of named formats, such as `format.dns1123Label()`.

use crate::custom::is_valid_string;
use crate::validation::names;

use super::super::url::Url;
use super::super::value::Val;

const NAMES: [&str; 13] = [
    "byte",
    "date",
    "datetime",
    "dns1035Label",
    "dns1035LabelPrefix",
    "dns1123Label",
    "dns1123LabelPrefix",
    "dns1123Subdomain",
    "dns1123SubdomainPrefix",
    "labelValue",
    "qualifiedName",
    "uri",
    "uuid",
];

/// Returns the format called `name`.
pub fn named<'a>(name: &str) -> Option<Val<'a>> {
    NAMES.into_iter().find(|known| *known == name).map(Val::Format)
}

/// Returns an optional list of the ways in which `text` violates `format`.
pub fn validate<'a>(format: &str, text: &str) -> Val<'a> {
    let errors = errors(format, text);
    Val::optional((!errors.is_empty()).then(|| Val::list(errors.into_iter().map(Val::text).collect())))
}

fn errors(format: &str, text: &str) -> Vec<String> {
    if let Some(whole) = format.strip_suffix("Prefix") {
        // A suffix will follow, so a prefix may end in a dash. Upstream masks the character before the dash too.
        let mut stem = text.chars();
        let is_masked = stem.next_back() == Some('-') && stem.next_back().is_some();
        return if is_masked { errors(whole, &format!("{}a", stem.as_str())) } else { errors(whole, text) };
    }
    match format {
        "dns1035Label" => names::dns1035_label(text),
        "dns1123Label" => names::dns_label(text),
        "dns1123Subdomain" => names::dns_subdomain(text),
        "labelValue" => names::label_value(text),
        "qualifiedName" => names::qualified_name(text),
        "uri" => Url::absolute(text).err().into_iter().collect(),
        _ if is_valid_string(format, text) => Vec::new(),
        "uuid" => vec!["does not match the UUID format".into()],
        "byte" => vec!["invalid base64".into()],
        _ => vec![format!("invalid {format}")],
    }
}
