//! Nobody is called for nothing: webhooks are asked only where somebody has configured one, and a sole member never hears that it
//! came back too late.

use skein_object::kinds::{
    MUTATING_WEBHOOK_CONFIGURATION, VALIDATING_ADMISSION_POLICY, VALIDATING_WEBHOOK_CONFIGURATION,
};
use skein_state::store::Snapshot;

use crate::host::Host;

/// Checked when a host that shows this asks webhooks.
pub fn webhooks(view: &Snapshot) -> Result<(), String> {
    let who = [&MUTATING_WEBHOOK_CONFIGURATION, &VALIDATING_WEBHOOK_CONFIGURATION, &VALIDATING_ADMISSION_POLICY];
    if who.iter().any(|kind| view.list(kind, None).next().is_some()) {
        Ok(())
    } else {
        Err("webhooks are asked if there are any: nobody has configured one".into())
    }
}

/// Checked when one of these hosts is told that it came back too late.
pub fn too_late(hosts: &[Host]) -> Result<(), String> {
    if hosts.len() > 1 { Ok(()) } else { Err("a sole member is never too old: it is told so".into()) }
}
