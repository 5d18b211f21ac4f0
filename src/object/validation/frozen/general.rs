//! Frozen dispatch of the validation of the built-in kinds that have no dispatch module of their own. `kind` may be a
//! view.

use crate::Kind;
use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::{
    autoscaling, certificates, claims, cluster, config, endpoints, events, ingress, network, policy, rbac, service,
    storage, volumes,
};

/// Checks a new object.
pub(super) fn create(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    common(kind, root, causes);
    causes.strict(|causes| match kind.plural {
        "events" if kind.is_view() => client::events::new_view(root, causes),
        "ingresses" => client::ingress::one_class(root, causes),
        "volumeattachments" => client::storage::new_attachment(root, causes),
        _ => {}
    });
}

/// Runs the rules common to create and update.
pub(crate) fn common(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    match kind.plural {
        "services" => service::service(root, causes),
        "configmaps" => config::config_map(root, causes),
        "secrets" => config::secret(root, causes),
        "nodes" => cluster::node(root, causes),
        "leases" => cluster::lease(root, causes),
        "endpoints" => endpoints::endpoints(root, causes),
        "endpointslices" => endpoints::slice(root, causes),
        "events" => events::event(root, kind.is_view(), causes),
        "poddisruptionbudgets" => policy::budget(root, causes),
        "priorityclasses" => policy::priority_class(root, causes),
        "roles" | "clusterroles" => rbac::role(root, kind.namespaced, causes),
        "rolebindings" | "clusterrolebindings" => rbac::binding(root, kind.namespaced, causes),
        "horizontalpodautoscalers" => autoscaling::autoscaler(root, causes),
        "certificatesigningrequests" => certificates::signing_request(root, causes),
        "persistentvolumes" => volumes::volume(root, causes),
        "persistentvolumeclaims" => claims::claim(root, causes),
        "storageclasses" => storage::class(root, causes),
        "ingresses" => ingress::ingress(root, causes),
        "networkpolicies" => network::policy(root, causes),
        _ => causes.strict(|causes| client::general::client_only(kind, root, causes)),
    }
}
