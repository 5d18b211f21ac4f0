//! Tests of the use that an app's page and the page of all disks show.

use hyper::StatusCode;

use super::fixture::Cluster;
use super::{assert_has, measured, open};

#[tokio::test]
async fn a_container_without_figures_makes_the_sum_a_lower_bound() {
    for (replicas, expected) in [(1, [">3.0%", ">5 Mi"]), (2, [">at least 3.0%", "no figures from n1"])] {
        let cluster = Cluster::new();
        cluster.deploy("shop/web", replicas);
        assert_has(&measured(&cluster.admin(), "/apps/shop/shop").await, &expected);
    }
}

#[tokio::test]
async fn a_machine_that_does_not_list_its_data_has_no_sums() {
    let cluster = Cluster::new();
    for url in ["/disk", "/nodes/n1"] {
        assert_has(&measured(&cluster.admin(), url).await, &["Machine n1 does not answer", ">unknown<"]);
    }
    assert_eq!(open(&cluster.tenant(&["get", "list"]), "/disk").await.0, StatusCode::FORBIDDEN);
}
