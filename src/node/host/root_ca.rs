//! The `kube-root-ca.crt` ConfigMap in every namespace, with which pods verify the API server. Each node projects it
//! locally, so it needs no disk, leader or network traffic.

use serde_json::json;

use skein_base::ids::Uid;
use skein_base::time::Now;
use skein_object::{Key, kinds};
use skein_state::store::Store;
use skein_state::store::class::ROOT_CA;

/// The cluster's CA certificate in PEM, or empty if there is none to publish.
#[derive(PartialEq, Eq)]
pub(super) struct RootCa(String);

impl RootCa {
    pub fn new(ca_certificate: String) -> Self {
        Self(ca_certificate)
    }

    /// Publishes the ConfigMap in every namespace.
    pub fn publish_all(&self, now: Now, store: &mut Store) {
        let namespaces: Vec<Key> =
            store.snapshot().list(&kinds::NAMESPACE, None).map(|entry| entry.key.clone()).collect();
        for namespace in namespaces {
            self.publish(now, store, &namespace);
        }
    }

    /// Publishes the ConfigMap in `namespace`, or removes it if the namespace is gone.
    pub fn publish(&self, now: Now, store: &mut Store, namespace: &Key) {
        let owner = store.snapshot().get(namespace).filter(|_| !self.0.is_empty());
        let map = owner.map(|owner| {
            json!({
                "kind": "ConfigMap", "apiVersion": "v1",
                "metadata": {
                    "name": ROOT_CA, "namespace": namespace.name,
                    "uid": Uid::derived(&[b"root-ca", &owner.uid.0]),
                    "creationTimestamp": owner.value()["metadata"]["creationTimestamp"],
                    "annotations": {"kubernetes.io/description": "Contains a CA bundle that can be used to verify the \
                        kube-apiserver when using internal endpoints such as the internal service IP or \
                        kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes \
                        clusters."},
                },
                "data": {"ca.crt": self.0},
            })
        });
        store.project(now, &Key::new(&kinds::CONFIG_MAP, namespace.name.as_str(), ROOT_CA), map);
    }
}
