//! Tests that a worker can sign only the tokens that its pods mount.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::watch;

use skein_auth::trust::fixtures::{cluster, id, key, member, signed_member};
use skein_auth::trust::service_account::{BoundObject, Claims, ISSUER, KubernetesClaims};
use skein_auth::trust::{Issuer, Member, Members, Role, TrustState};
use skein_base::ids::{Revision, Uid};
use skein_base::time::Wall;
use skein_object::{Key, kinds};
use skein_state::store::{Entry, Snapshot};

use crate::auth::credentials::Tokens;

const NOW: Wall = Wall(1_800_000_000_000_000);
const HOUR: Duration = Duration::from_secs(3600);

/// Returns whether a token is accepted that worker n2 signs at `issued` for its pod, whose projected volume has these
/// `sources`.
fn is_accepted(sources: &Value, audiences: &[&str], issued: Wall, life: Option<Duration>) -> bool {
    let mut view = Snapshot::starting_at(Revision(1));
    let spec =
        json!({"nodeName": "n2", "containers": [], "volumes": [{"name": "v", "projected": {"sources": sources}}]});
    let objects = [(&kinds::POD, "till", spec), (&kinds::SERVICE_ACCOUNT, "default", Value::Null)];
    let [pod, serviceaccount] = objects.map(|(kind, name, spec)| {
        let (key, uid) = (Key::new(kind, "shop", name), Uid::derived(&[name.as_bytes()]).to_string());
        let object = json!({"metadata": {"name": name, "namespace": "shop", "uid": uid}, "spec": spec});
        let revision = Revision(view.revision().0 + 1);
        view.publish(&key, Some(Arc::new(Entry::of(key.clone(), revision, &object))), revision);
        BoundObject { name: name.into(), uid }
    });
    let records = [signed_member(1, 1), Member { role: Role::Worker, ..member(2, 1) }.sign(&key(1))];
    let members = Members::of(cluster(), records.iter().map(Vec::as_slice));
    let trust_state = watch::channel(Arc::new(TrustState { members, ..TrustState::default() })).1;
    let kubernetes =
        KubernetesClaims { namespace: "shop".into(), node: None, pod: Some(pod), secret: None, serviceaccount };
    let claims = Claims::new(id(2), kubernetes, audiences.iter().map(|&it| it.into()).collect(), issued, life);
    Tokens::new(Issuer::new(key(1)), trust_state).check(&Issuer::new(key(2)).sign(&claims), &view, NOW).is_ok()
}

#[test]
fn a_pod_that_mounts_no_token_gets_none() {
    assert!(!is_accepted(&json!([{"configMap": {"name": "settings"}}]), &[ISSUER], NOW, Some(HOUR)));
}

#[test]
fn audience_and_lifetime_are_those_of_a_mounted_token() {
    let sources = json!([{"serviceAccountToken": {"path": "api"}},
        {"serviceAccountToken": {"path": "vault", "audience": "vault", "expirationSeconds": 7200}}]);
    assert!(is_accepted(&sources, &[ISSUER], NOW, Some(HOUR)));
    assert!(is_accepted(&sources, &["vault"], NOW, Some(2 * HOUR)));
    // The worker's clock is a little ahead.
    assert!(is_accepted(&sources, &[ISSUER], NOW + Duration::from_secs(50), Some(HOUR)));
    assert!(!is_accepted(&sources, &[ISSUER], NOW, Some(2 * HOUR)));
    assert!(!is_accepted(&sources, &[ISSUER], NOW, None));
    assert!(!is_accepted(&sources, &["bank"], NOW, Some(HOUR)));
    assert!(!is_accepted(&sources, &[ISSUER, "bank"], NOW, Some(HOUR)));
}
