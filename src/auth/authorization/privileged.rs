//! Identifies the pods whose credentials reach beyond their namespace.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::api::rbac::v1::Subject;
use serde::Deserialize;

use skein_base::ids::Revision;
use skein_object::Key;
use skein_object::kinds::{CLUSTER_ROLE_BINDING, ROLE_BINDING};
use skein_state::store::Snapshot;

use super::index::{Principal, principal};

const SYSTEM: &str = "kube-system";

/// The subjects of ClusterRoleBindings and of the RoleBindings in `kube-system`.
#[derive(Clone, Debug, Default)]
pub struct PrivilegedAccounts {
    subjects: BTreeSet<Principal>,
    /// The revisions of both binding kinds when `subjects` was read.
    read_at: Option<[Revision; 2]>,
}

impl PrivilegedAccounts {
    /// Reads the bindings of a snapshot.
    pub fn of(view: &Snapshot) -> Self {
        let mut accounts = Self::default();
        accounts.refresh(view);
        accounts
    }

    /// Reads the bindings again if any has changed.
    pub fn refresh(&mut self, view: &Snapshot) {
        #[derive(Deserialize)]
        struct Binding {
            subjects: Vec<Subject>,
        }
        let changed = Some([&CLUSTER_ROLE_BINDING, &ROLE_BINDING].map(|kind| view.last_change(kind)));
        if std::mem::replace(&mut self.read_at, changed) == changed {
            return;
        }
        self.subjects.clear();
        for entry in view.list(&CLUSTER_ROLE_BINDING, None).chain(view.list(&ROLE_BINDING, Some(SYSTEM))) {
            let subjects = entry.typed::<Binding>().into_iter().flat_map(|binding| binding.subjects);
            self.subjects.extend(subjects.filter_map(|subject| Some(principal(&subject, &entry.key.namespace)?.0)));
        }
    }

    /// Returns whether an object with this key can change the set.
    pub fn depends_on(key: &Key) -> bool {
        *key.kind == CLUSTER_ROLE_BINDING || *key.kind == ROLE_BINDING && key.namespace == SYSTEM
    }

    /// Returns whether a pod is in `kube-system` or runs as one of the subjects. Groups that contain every pod do not count: a
    /// node that runs any pod has their rights.
    pub fn includes(&self, namespace: &str, pod: &PodSpec) -> bool {
        // A template may have only the deprecated field, which the pod then inherits.
        let names = [&pod.service_account_name, &pod.service_account];
        let account = names.into_iter().flatten().find(|name| !name.is_empty()).map_or("default", String::as_str);
        namespace == SYSTEM
            || self.subjects.contains(&Principal::User(format!("system:serviceaccount:{namespace}:{account}")))
            || self.subjects.contains(&Principal::Group(format!("system:serviceaccounts:{namespace}")))
    }
}
