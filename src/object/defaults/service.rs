//! Client-only defaults of Services.

use serde_json::Value;

use super::frozen::fill::{Members, text_of};
use super::frozen::service::{families, has_manual_addresses};

/// Sets the defaults that depend on what a client asked for, and drops what the type of Service does not use.
pub(super) fn on_client_write(spec: &mut Members) {
    if text_of(spec, "type") == "ExternalName" {
        spec.remove("internalTrafficPolicy");
    } else if has_manual_addresses(spec) {
        families(spec, "RequireDualStack");
        let is_dual = text_of(spec, "ipFamilyPolicy") != "SingleStack";
        if let Some(families) =
            spec.get_mut("ipFamilies").and_then(Value::as_array_mut).filter(|all| is_dual && all.len() == 1)
        {
            families.push(if families[0] == "IPv4" { "IPv6" } else { "IPv4" }.into());
        }
    }
}
