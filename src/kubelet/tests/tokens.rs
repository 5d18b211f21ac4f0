//! Issuing and renewing the service account tokens in pod volumes.

use serde_json::{Value, json};

use skein_auth::trust::service_account::{self, Claims};
use skein_base::time::Wall;

use crate::action::{PodStep, VolumeSource, VolumeSpec};

use super::harness::{Harness, web};
use super::world;

/// Token lifetime in these tests, in seconds.
const LIFETIME_SECS: u64 = 1_000;

fn account(uid: u8) -> Value {
    json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"namespace": "default", "name": "default",
        "uid": format!("00000000-0000-4000-8000-0000000000{uid:02}")}})
}

fn pod_with_token() -> Value {
    let mut spec = web();
    spec["volumes"] = json!([{"name": "access", "projected": {"sources": [
        {"serviceAccountToken": {"path": "token", "expirationSeconds": LIFETIME_SECS}}]}}]);
    spec
}

fn token(volumes: &[VolumeSpec], now: Wall) -> Claims {
    let VolumeSource::Files { files, .. } = &volumes[0].source else { panic!("{volumes:?}") };
    assert_eq!((files[0].path.as_str(), files[0].mode), ("token", 0o644));
    let issuer = world::config().issuer.unwrap().id();
    service_account::read(std::str::from_utf8(&files[0].bytes).unwrap(), |id| *id == issuer, now).unwrap()
}

fn initial_token(harness: &Harness) -> Claims {
    let volumes = harness.steps().into_iter().find_map(|step| match step {
        PodStep::CreateSandbox(spec) => Some(spec.volumes.clone()),
        _ => None,
    });
    token(&volumes.unwrap(), harness.now().wall)
}

fn rewritten_tokens(harness: &Harness) -> Vec<Claims> {
    let volumes = harness.steps().into_iter().filter_map(|step| match step {
        PodStep::WriteVolumes(volumes) => Some(token(volumes, harness.now().wall)),
        _ => None,
    });
    volumes.collect()
}

#[test]
fn a_pod_waits_for_its_account_and_gets_a_token_that_is_bound_to_it() {
    let mut harness = Harness::new();
    harness.pod("web", pod_with_token());
    harness.secs(5);
    let why = "FailedMount: MountVolume.SetUp failed for volume \"access\" : failed to fetch token: serviceaccounts \
               \"default\" not found";
    assert_eq!(harness.events("web")[0], why);
    harness.apply(account(1));
    harness.secs(1);
    assert_eq!(harness.status("web")["phase"], "Running");
    let claims = initial_token(&harness);
    assert_eq!(claims.user().name, "system:serviceaccount:default:default");
    assert_eq!(claims.kubernetes.pod.unwrap().name, "web");
    assert_eq!(claims.expires.unwrap() - claims.issued, i64::try_from(LIFETIME_SECS).unwrap());
}

#[test]
fn token_is_renewed_at_four_fifths_of_its_lifetime() {
    let mut harness = Harness::new();
    harness.apply(account(1));
    harness.pod("web", pod_with_token());
    harness.secs(2);
    let before = initial_token(&harness);
    harness.clear();
    harness.secs(LIFETIME_SECS * 4 / 5 - 10);
    assert_eq!(rewritten_tokens(&harness), []);
    harness.secs(20);
    let after = rewritten_tokens(&harness);
    assert_eq!(after.len(), 1);
    assert!(after[0].expires > before.expires && after[0].id != before.id);
    harness.clear();
    harness.secs(LIFETIME_SECS * 4);
    assert_eq!(harness.steps().len(), 5, "renewals continue");
    assert_eq!(harness.container("web")["restartCount"], 0);
}

#[test]
fn token_is_reissued_only_when_account_is_recreated() {
    let mut harness = Harness::new();
    harness.apply(account(1));
    harness.pod("web", pod_with_token());
    harness.secs(2);
    harness.clear();
    let mut same = account(1);
    same["metadata"]["annotations"] = json!({"a": "b"});
    harness.apply(same);
    harness.secs(5);
    assert_eq!(rewritten_tokens(&harness), []);
    harness.apply(account(2));
    harness.secs(5);
    assert_eq!(rewritten_tokens(&harness)[0].kubernetes.serviceaccount.uid, "00000000-0000-4000-8000-000000000002");
}
