//! Secrets that the cluster populates.

use serde_json::json;

use crate::cluster::Cluster;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

#[tokio::test]
async fn token_secret_is_populated_once_its_service_account_exists() {
    let cluster = Cluster::new().await;
    let annotations = json!({"kubernetes.io/service-account.name": "ci"});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "ci", "annotations": annotations}});
    cluster.create(SECRETS, &secret).await;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "ci"}});
    let account = cluster.create(ACCOUNTS, &account).await;
    let filled = cluster.until(&format!("{SECRETS}/ci"), |secret| secret["data"]["token"].is_string()).await;
    let annotations = &filled["metadata"]["annotations"];
    assert_eq!(annotations["kubernetes.io/service-account.uid"], account["metadata"]["uid"]);
    assert_eq!(filled["data"], json!({"token": "c2lnbmVk", "ca.crt": "YXV0aG9yaXR5", "namespace": "ZGVmYXVsdA=="}));
}
