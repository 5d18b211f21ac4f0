//! ServiceAccount admission: assigns a new pod its service account and mounts the credentials, as upstream's admission
//! plugin does.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use skein_base::features::Feature;
use skein_base::time::Now;
use skein_object::cause::Cause;
use skein_object::{Key, kinds, write};
use skein_state::store::class::ROOT_CA;
use skein_state::store::{Change, Rejected, Snapshot};

use super::Node;

/// Mount path of the credentials in containers.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Name prefix of the projected credentials volume.
const VOLUME_PREFIX: &str = "kube-api-access-";
/// Lifetime of a pod's token in seconds, the same as upstream. Tokens are renewed well before they expire.
const TOKEN_LIFETIME_SECS: i64 = 3607;
/// The service account of pods that specify none.
const DEFAULT_ACCOUNT: &str = "default";
/// Annotation that marks the mirror pod of a static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

impl Node {
    /// Adds the service account, its image pull secrets and its credentials to a new pod.
    ///
    /// # Errors
    /// [`Rejected::Denied`] if the pod names a service account that does not exist.
    pub(super) fn with_credentials(&self, now: Now, change: Change) -> Result<Change, Rejected> {
        match change {
            Change::Create { key, object } if *key.kind == kinds::POD && self.may_use(Feature::ServiceAccounts) => {
                let object = admit_pod(self.ledger.store.snapshot(), &key, object, now.wall.0)?;
                Ok(Change::Create { key, object })
            }
            other => Ok(other),
        }
    }
}

fn admit_pod(view: &Snapshot, key: &Key, mut pod: Value, seed: i64) -> Result<Value, Rejected> {
    if pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_some() || !pod["spec"].is_object() {
        return Ok(pod);
    }
    let name = pod["spec"]["serviceAccountName"]
        .as_str()
        .filter(|name| !name.is_empty())
        .unwrap_or(DEFAULT_ACCOUNT)
        .to_owned();
    let account = Key::new(&kinds::SERVICE_ACCOUNT, key.namespace.as_str(), name.as_str());
    let account = match view.get(&account) {
        Some(entry) => entry.value(),
        // The leader soon creates it in every namespace, and the kubelet waits for it.
        None if name == DEFAULT_ACCOUNT => Value::Null,
        None => {
            let namespace = &key.namespace;
            let message =
                format!("error looking up service account {namespace}/{name}: serviceaccount {name:?} not found");
            return Err(Rejected::Denied { key: key.clone(), why: Cause::ServiceAccountMissing(name).saying(message) });
        }
    };
    let spec = &mut pod["spec"];
    spec["serviceAccountName"] = name.as_str().into();
    spec["serviceAccount"] = name.as_str().into();
    let mounts = |object: &Value| object["automountServiceAccountToken"].as_bool();
    if mounts(spec).or(mounts(&account)).unwrap_or(true) {
        mount(spec, key, seed);
    }
    let pulls = |object: &Value| object["imagePullSecrets"].as_array().is_some_and(|list| !list.is_empty());
    if !pulls(spec) && pulls(&account) {
        spec["imagePullSecrets"] = account["imagePullSecrets"].clone();
    }
    Ok(pod)
}

/// Mounts the credentials in every container that has no mount at that path.
fn mount(spec: &mut Value, key: &Key, seed: i64) {
    let known = spec["volumes"].as_array().into_iter().flatten();
    let known = known.filter_map(|volume| volume["name"].as_str()).find(|name| name.starts_with(VOLUME_PREFIX));
    let name = known.map_or_else(|| volume_name(key, seed), str::to_owned);
    let is_new = known.is_none();
    let mut needed = false;
    for list in ["initContainers", "containers"] {
        // Indexing mutably would insert a missing list.
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let mounts = container["volumeMounts"].as_array().cloned().unwrap_or_default();
            if mounts.iter().any(|mount| mount["mountPath"] == MOUNT_PATH) {
                continue;
            }
            let own = json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH});
            container["volumeMounts"] = mounts.into_iter().chain([own]).collect();
            needed = true;
        }
    }
    if needed && is_new {
        let volumes = spec["volumes"].as_array().cloned().unwrap_or_default();
        spec["volumes"] = volumes.into_iter().chain([volume(&name)]).collect();
    }
}

fn volume_name(key: &Key, seed: i64) -> String {
    let hash = Sha256::digest([key.to_string().as_bytes(), &seed.to_be_bytes()].concat());
    let seed = hash.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    format!("{VOLUME_PREFIX}{}", write::suffix(seed))
}

fn volume(name: &str) -> Value {
    json!({"name": name, "projected": {"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_LIFETIME_SECS, "path": "token"}},
        {"configMap": {"name": ROOT_CA, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
        ]}},
    ]}})
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_base::ids::{Revision, Uid};
    use skein_state::store::Entry;

    use super::*;

    fn view(account: &Value) -> Snapshot {
        let mut view = Snapshot::starting_at(Revision(1));
        if account.is_object() {
            let mut account = account.clone();
            account["metadata"]["uid"] = Uid::derived(&[b"a"]).to_string().into();
            let name = account["metadata"]["name"].as_str().unwrap();
            let key = Key::new(&kinds::SERVICE_ACCOUNT, "shop", name);
            view.publish(&key, Some(Arc::new(Entry::of(key.clone(), Revision(2), &account))), Revision(2));
        }
        view
    }

    fn admitted(account: &Value, spec: &Value) -> Result<Value, Rejected> {
        let key = Key::new(&kinds::POD, "shop", "web");
        Ok(admit_pod(&view(account), &key, json!({"metadata": {"name": "web"}, "spec": spec}), 7)?["spec"].clone())
    }

    fn account(more: Value) -> Value {
        let mut account = more;
        account["metadata"] = json!({"name": "robot"});
        account
    }

    #[test]
    fn every_container_gets_the_credentials_of_the_default_account() {
        let spec = json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}, {"name": "b",
            "volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]}]});
        // Also when the account does not exist yet.
        let spec = admitted(&Value::Null, &spec).unwrap();
        let name = spec["volumes"][0]["name"].as_str().unwrap();
        assert!(name.starts_with(VOLUME_PREFIX) && name.len() == VOLUME_PREFIX.len() + write::SUFFIX_LENGTH, "{name}");
        let mount = json!([{"name": name, "readOnly": true, "mountPath": MOUNT_PATH}]);
        assert_eq!(spec["initContainers"][0]["volumeMounts"], mount);
        assert_eq!(spec["containers"][0]["volumeMounts"], mount);
        assert_eq!(spec["containers"][1]["volumeMounts"][0]["name"], "own");
        assert_eq!(spec["serviceAccountName"], "default");
        assert_eq!(spec["volumes"][0]["projected"]["sources"].as_array().unwrap().len(), 3);
    }

    #[test]
    fn automount_can_be_disabled() {
        let containers = json!([{"name": "a"}]);
        let without = json!({"containers": containers, "automountServiceAccountToken": false});
        assert!(admitted(&Value::Null, &without).unwrap().get("volumes").is_none());
        let plain = admitted(&Value::Null, &json!({"containers": containers})).unwrap();
        assert!(plain.get("initContainers").is_none() && plain.get("imagePullSecrets").is_none(), "{plain}");
        let quiet = account(json!({"automountServiceAccountToken": false}));
        let of = |more: &Value| {
            let mut spec = json!({"containers": containers, "serviceAccountName": "robot"});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            admitted(&quiet, &spec).unwrap()
        };
        assert!(of(&json!({})).get("volumes").is_none());
        assert!(of(&json!({"automountServiceAccountToken": true})).get("volumes").is_some());
    }

    #[test]
    fn pull_secrets_are_the_accounts_unless_the_pod_has_its_own() {
        let robot = account(json!({"imagePullSecrets": [{"name": "theirs"}]}));
        let spec = json!({"containers": [], "serviceAccountName": "robot"});
        assert_eq!(admitted(&robot, &spec).unwrap()["imagePullSecrets"][0]["name"], "theirs");
        let mut own = spec;
        own["imagePullSecrets"] = json!([{"name": "own"}]);
        assert_eq!(admitted(&robot, &own).unwrap()["imagePullSecrets"], json!([{"name": "own"}]));
    }

    #[test]
    fn missing_account_is_named_in_the_error() {
        let Err(Rejected::Denied { why, .. }) = admitted(&Value::Null, &json!({"serviceAccountName": "robot"})) else {
            panic!("a pod with a missing service account must be rejected");
        };
        assert_eq!(why.cause.as_deref(), Some(&Cause::ServiceAccountMissing("robot".into())));
        assert_eq!(why.message, "error looking up service account shop/robot: serviceaccount \"robot\" not found");
    }
}
