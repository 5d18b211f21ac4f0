//! Tests of the chores on an app's page.

use hyper::StatusCode;

use super::fixture::{Cluster, HOSTILE};
use super::{act, assert_has, assert_lacks, html, open};

const SHOP: &str = "/apps/shop/shop";

#[tokio::test]
async fn each_chore_needs_its_right() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    let chores = ["Restart shop", "Restart web", "/terminal?service=web"];
    assert_has(&html(&cluster.tenant(&["*"]), SHOP).await, &chores);
    assert_eq!(open(&cluster.tenant(&["*"]), &format!("{SHOP}/restore")).await.0, StatusCode::NOT_FOUND);
    let reader = cluster.tenant(&["get", "list"]);
    assert_lacks(&html(&reader, SHOP).await, &chores);
    assert_eq!(open(&reader, &format!("{SHOP}/terminal")).await.0, StatusCode::NOT_FOUND);
    assert_eq!(act(&reader, "/act/app/restart", "app=shop&ns=shop").await.unwrap_err().status, 403);
}

#[tokio::test]
async fn an_accepted_restart_is_asked_again_once_it_has_another_service() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    let asked = act(&cluster.admin(), "/act/app/restart", "app=shop&ns=shop").await.unwrap_err();
    let (question, token) = asked.message.split_once('\0').unwrap();
    assert_has(question, &["Restart web?"]);
    cluster.deploy("shop/db", 1);
    let accepted = format!("app=shop&ns=shop&accepted={token}");
    assert_eq!(act(&cluster.admin(), "/act/app/restart", &accepted).await.unwrap_err().status, 428);
}

#[tokio::test]
async fn a_terminal_never_opens_in_another_service_than_the_one_asked_for() {
    let cluster = Cluster::new();
    cluster.deploy("shop/web", 1);
    cluster.deploy("shop/db", 0);
    assert_has(&html(&cluster.admin(), &format!("{SHOP}/terminal")).await, &["data-pod=\"web-0\""]);
    for service in ["db", HOSTILE] {
        let page = html(&cluster.admin(), &format!("{SHOP}/terminal?service={service}")).await;
        assert_has(&page, &["does not run"]);
        assert_lacks(&page, &["data-pod", "<img src=x"]);
    }
}
