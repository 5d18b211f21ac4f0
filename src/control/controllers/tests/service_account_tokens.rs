//! Tests of the ServiceAccount token controller.

use serde_json::json;

use skein_object::Key;
use skein_state::store::Propagation;

use crate::controllers::{Controller, reconcile, reconcile_as_caretaker};

use super::cluster::Cluster;

fn secret(c: &mut Cluster, name: &str, account: &str) -> Key {
    let annotations = json!({"kubernetes.io/service-account.name": account});
    c.create(json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "namespace": "shop", "annotations": annotations}}))
}

fn account(c: &mut Cluster, name: &str) -> Key {
    c.create(json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": "shop"}}))
}

#[test]
fn secret_is_filled_once_account_exists() {
    for seed in 0..20 {
        let mut c = Cluster::new(seed);
        c.lags = seed % 2 == 1;
        let (robot, other) = (secret(&mut c, "robot", "robot"), secret(&mut c, "other", "other"));
        c.settle();
        assert!(c.value(&robot)["data"].is_null(), "the account does not exist yet");
        let account = account(&mut c, "robot");
        c.settle();
        let filled = c.value(&robot);
        let data = json!({"token": "c2lnbmVk", "ca.crt": "YXV0aG9yaXR5", "namespace": "c2hvcA=="});
        assert_eq!(filled["data"], data);
        let uid = &filled["metadata"]["annotations"]["kubernetes.io/service-account.uid"];
        assert_eq!(*uid, c.value(&account)["metadata"]["uid"]);
        assert!(c.value(&other)["data"].is_null());
    }
}

#[test]
fn removed_token_is_reissued() {
    let mut c = Cluster::new(1);
    account(&mut c, "robot");
    let robot = secret(&mut c, "robot", "robot");
    c.settle();
    c.edit(&robot, |secret| secret["data"] = json!({"own": "eA=="}));
    c.settle();
    let data = &c.value(&robot)["data"];
    assert!(data["token"] == "c2lnbmVk" && data["own"] == "eA==", "{data}");
    c.delete(&robot, Propagation::Background);
    c.settle();
    assert!(!c.exists(&robot));
}

#[test]
fn caretaker_requests_no_token() {
    let mut c = Cluster::new(1);
    account(&mut c, "robot");
    c.settle();
    let robot = secret(&mut c, "robot", "robot");
    while c.view.get(&robot).is_none() {
        c.catch_up();
    }
    let token = Controller::ServiceAccountToken;
    assert!(reconcile(token, &c.view, &robot, c.now).unsigned.is_some());
    assert!(reconcile_as_caretaker(token, &c.view, &robot, c.now).unsigned.is_none());
}
