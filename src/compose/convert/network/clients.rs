//! Warns where a published port does not see its clients' addresses.

use super::ports::{self, Port};
use crate::convert::context::{Context, Pod};
use crate::diagnostic::Error;

/// Warns if the pod has a published port, and may run on a node that hides its clients.
pub fn warn_if_hidden(cx: &mut Context<'_>, pod: &Pod<'_>) -> Result<(), Error> {
    let ports = ports::of_pod(cx.project, pod.owner, &pod.members)?;
    let Some(Port { service, .. }) = ports.iter().find(|port| !port.is_private()) else { return Ok(()) };
    let may_run_on = |name: &&str| pod.node.as_ref().is_none_or(|(node, _)| node == name);
    let nodes = Vec::from_iter(cx.target.hiding_clients.iter().map(String::as_str).filter(may_run_on));
    if !nodes.is_empty() {
        let message = format!(
            "service {service:?}: allow lists will not hold while it runs on {}, where clients may appear under a \
             private address; upgrade the agent there, or repair its firewall with `agent doctor`",
            nodes.join(" or ")
        );
        cx.warn(&["services", service, "ports"], message);
    }
    Ok(())
}
