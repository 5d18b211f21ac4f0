//! Labels and annotations of converted objects, and the mapping of Compose's names to Kubernetes' names.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use crate::model::Service;

/// The label that every object has, with the value [`MANAGER`].
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of [`MANAGED_BY`], and the field manager.
pub const MANAGER: &str = "skein-compose";
/// The pod label that holds the namespace's name.
pub const PART_OF: &str = "app.kubernetes.io/part-of";
/// The key of the salt in that Secret.
pub const SALT: &str = "salt";

/// The longest DNS label, and the longest label value.
pub const MAX_LABEL_BYTES: usize = 63;
/// The longest name of a service's objects. It leaves room for the suffixes of pods and of further Services.
pub const MAX_SERVICE_BYTES: usize = 52;

/// Returns the namespace of the project `name`.
pub fn namespace(name: &str) -> String {
    shorten(&sanitize(name), name, MAX_LABEL_BYTES)
}

/// Returns the image of a service: its `image`, or the name that Compose gives to what it builds.
pub fn image_name(project: &str, service: &str, spec: Service<'_>) -> String {
    match spec.image() {
        Some(image) if !image.is_empty() => image.to_owned(),
        _ => format!("{project}-{service}").to_ascii_lowercase(),
    }
}

/// Whether `name` is a DNS label that starts with a letter (RFC 1035), as the name of a Service has to be.
pub fn is_service_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_lowercase()) && is_dns_label(name)
}

/// Whether `name` is a DNS label in lower case (RFC 1123).
pub fn is_dns_label(name: &str) -> bool {
    name.len() <= MAX_LABEL_BYTES && sanitize(name) == name
}

/// Whether `value` can be the value of a label.
pub fn is_label_value(value: &str) -> bool {
    value.len() <= MAX_LABEL_BYTES
        && value.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        && value.trim_matches(['-', '_', '.']) == value
}

/// Whether `key` can be the key of a label or an annotation.
pub fn is_label_key(key: &str) -> bool {
    let (prefix, name) = key.split_once('/').unwrap_or(("x", key));
    is_subdomain(prefix) && !name.is_empty() && is_label_value(name)
}

/// Whether `name` is a DNS subdomain in lower case, as the names of most objects have to be.
pub fn is_subdomain(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_dns_label)
}

/// Returns a DNS label of at most `max_bytes` that starts with a letter and resembles `name`. Different names can give
/// the same label; see [`Names`].
pub fn dns_label(name: &str, max_bytes: usize) -> String {
    let label = sanitize(name);
    let prefix = if label.starts_with(|c: char| c.is_ascii_digit()) { "x-" } else { "" };
    shorten(&format!("{prefix}{label}"), name, max_bytes)
}

/// Returns the first `digits` hexadecimal digits, at most 64, of the SHA-256 digest of `bytes`.
pub fn digest(bytes: &[u8], digits: usize) -> String {
    let mut text = hex::encode(Sha256::digest(bytes));
    text.truncate(digits);
    text
}

/// Returns the value by which an image's `VOLUME`s are known to be those of `image` with these pulled or built `ids`.
pub fn image_volumes_version(image: &str, ids: &str) -> String {
    digest(format!("{image}{ids}").as_bytes(), 8)
}

/// The names that are taken among the objects of one kind.
#[derive(Debug, Default)]
pub struct Names(BTreeSet<String>);

impl Names {
    /// Takes [`dns_label`] of `name`, or if that is taken, the same with a digest of `identity`.
    pub fn take(&mut self, name: &str, identity: &str, max_bytes: usize) -> String {
        let mut label = dns_label(name, max_bytes);
        let mut seed = identity.to_owned();
        while !self.0.insert(label.clone()) {
            label = with_digest(&dns_label(name, max_bytes), &seed, max_bytes);
            seed = format!("{}{}", digest(seed.as_bytes(), 16), self.0.len());
        }
        label
    }
}

fn sanitize(name: &str) -> String {
    let label: String =
        name.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' }).collect();
    match label.trim_matches('-') {
        "" => "x".to_owned(),
        label => label.to_owned(),
    }
}

fn shorten(label: &str, identity: &str, max_bytes: usize) -> String {
    if label.len() <= max_bytes { label.to_owned() } else { with_digest(label, identity, max_bytes) }
}

/// Appends a digest of `identity` to the ASCII `label`, which is cut to make room.
pub fn with_digest(label: &str, identity: &str, max_bytes: usize) -> String {
    let head = label.get(..max_bytes.saturating_sub(7)).unwrap_or(label).trim_end_matches('-');
    format!("{head}-{}", digest(identity.as_bytes(), 6))
}
