//! Invariant: no spurious effects. Webhooks are called only if one is configured, and a sole member is never found to
//! be behind the GC watermark.

use skein_object::kinds::{
    MUTATING_WEBHOOK_CONFIGURATION, VALIDATING_ADMISSION_POLICY, VALIDATING_WEBHOOK_CONFIGURATION,
};
use skein_state::store::Snapshot;

use crate::host::Host;

/// Checks a host that calls webhooks while serving `view`.
pub fn webhooks(view: &Snapshot) -> Result<(), String> {
    let webhook_kinds =
        [&MUTATING_WEBHOOK_CONFIGURATION, &VALIDATING_WEBHOOK_CONFIGURATION, &VALIDATING_ADMISSION_POLICY];
    if webhook_kinds.iter().any(|kind| view.list(kind, None).next().is_some()) {
        Ok(())
    } else {
        Err("no spurious webhook calls: none is configured".into())
    }
}

/// Checks a cluster in which one host was found to be behind the GC watermark.
pub fn behind_watermark(hosts: &[Host]) -> Result<(), String> {
    if hosts.len() > 1 {
        Ok(())
    } else {
        Err("a sole member is never behind the GC watermark: it displaced its state".into())
    }
}
