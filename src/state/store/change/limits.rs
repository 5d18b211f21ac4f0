//! Keeps local writes within the limits of the intake. Every peer would refuse a record beyond them, and so would this
//! node after a restart, so an acknowledged write would be lost.

use std::sync::Arc;

use skein_object::Key;

use crate::store::record::{MAX_FIELDS, MAX_RECORD_BYTES, bounds};

use super::request::Rejected;

/// A status field with its value, or `None` to clear it.
type Field = (String, Option<Arc<[u8]>>);

/// Rejects a name that no record can hold. Validation allows some for kinds such as Roles and Events.
pub(in crate::store) fn check_name(key: &Key) -> Result<(), Rejected> {
    bounds::check_key(&key.namespace, &key.name, key.kind.namespaced).map_err(|_| Rejected::Invalid {
        key: key.clone(),
        field: "metadata.name".into(),
        value: key.name.to_string(),
        message: format!(
            "must be a path segment of at most {} bytes without control characters",
            bounds::MAX_NAME_BYTES
        ),
    })
}

/// Splits status fields into groups that each fit into a record.
pub(super) fn split_fields(mut fields: &[Field]) -> impl Iterator<Item = &[Field]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let within = fields.iter().take(MAX_FIELDS).take_while(|(name, value)| {
            bytes += name.len() + value.as_ref().map_or(0, |value| value.len());
            bytes <= MAX_RECORD_BYTES / 2
        });
        let count = within.count().max(1);
        fields.split_off(..count)
    })
}
