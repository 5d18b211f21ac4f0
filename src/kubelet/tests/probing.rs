//! Probes control readiness and restarts.

use serde_json::{Value, json};

use crate::fake::Image;

use super::harness::Harness;

fn probed(kind: &str, probe: &Value) -> Value {
    json!({"containers": [{"name": "web", "image": "app:1", kind: probe}]})
}

fn http() -> Value {
    json!({"httpGet": {"port": 80, "path": "/ok"}, "periodSeconds": 2, "failureThreshold": 2})
}

fn setup(healthy: bool) -> Harness {
    let mut harness = Harness::new();
    harness.fake.set_image("app:1", Image { healthy, ..Image::default() });
    harness
}

#[test]
fn readiness_follows_probe_results() {
    let mut harness = setup(false);
    harness.pod("web", probed("readinessProbe", &http()));
    harness.secs(5);
    assert_eq!(harness.status("web")["phase"], "Running");
    assert_eq!(harness.container("web")["ready"], false);
    assert_eq!(harness.condition("web", "Ready")["status"], "False");
    let unhealthy = "Unhealthy: Readiness probe failed: HTTP probe failed with statuscode: 500".to_owned();
    assert!(harness.events("web").contains(&unhealthy));
    for (healthy, wait, ready) in [(true, 3, true), (false, 1, true), (false, 4, false), (true, 3, true)] {
        harness.fake.set_healthy("app:1", healthy);
        harness.secs(wait);
        assert_eq!(harness.container("web")["ready"], ready, "healthy {healthy} for {wait} s");
    }
    assert_eq!(harness.container("web")["restartCount"], 0);
}

#[test]
fn liveness_failure_restarts_and_emits_event() {
    let mut harness = setup(true);
    let mut probe = http();
    probe["initialDelaySeconds"] = json!(3);
    harness.pod("web", probed("livenessProbe", &probe));
    harness.secs(20);
    assert_eq!(harness.container("web")["restartCount"], 0);
    harness.fake.set_healthy("app:1", false);
    harness.secs(5);
    harness.fake.set_healthy("app:1", true);
    harness.secs(5);
    assert_eq!(harness.container("web")["restartCount"], 1);
    assert_eq!(harness.count("web", "Unhealthy"), 2);
    assert!(
        harness.events("web").contains(&"Killing: Container web failed liveness probe, will be restarted".to_owned())
    );
    harness.secs(60);
    assert_eq!(harness.container("web")["restartCount"], 1);
}

#[test]
fn startup_probe_failure_restarts_container() {
    let mut harness = setup(false);
    let mut spec =
        probed("startupProbe", &json!({"tcpSocket": {"port": 80}, "periodSeconds": 2, "failureThreshold": 5}));
    spec["containers"][0]["livenessProbe"] = http();
    harness.pod("web", spec);
    harness.secs(8);
    let web = harness.container("web");
    assert_eq!((&web["started"], &web["ready"], &web["restartCount"]), (&json!(false), &json!(false), &json!(0)));
    harness.secs(4);
    assert_eq!(harness.container("web")["restartCount"], 1);
    assert!(
        harness.events("web").contains(&"Killing: Container web failed startup probe, will be restarted".to_owned())
    );
    harness.fake.set_healthy("app:1", true);
    harness.secs(3);
    let web = harness.container("web");
    assert_eq!((&web["started"], &web["ready"]), (&json!(true), &json!(true)));
}

#[test]
fn grpc_probe_passes_when_serving() {
    let mut harness = setup(false);
    let probe = json!({"grpc": {"port": 5000, "service": "db"}, "periodSeconds": 2, "failureThreshold": 1});
    harness.pod("web", probed("readinessProbe", &probe));
    harness.secs(5);
    let unhealthy = "Unhealthy: Readiness probe failed: service unhealthy (responded with \"NOT_SERVING\")";
    assert!(harness.events("web").iter().any(|t| t == unhealthy), "{:?}", harness.events("web"));
    assert_eq!(harness.container("web")["ready"], false);
    harness.fake.set_healthy("app:1", true);
    harness.secs(3);
    assert_eq!(harness.container("web")["ready"], true);
}

#[test]
fn failed_and_errored_probes_give_different_events() {
    let mut harness = setup(false);
    harness.pod("web", probed("readinessProbe", &json!({"exec": {"command": ["ok"]}, "periodSeconds": 2})));
    harness.pod("odd", probed("readinessProbe", &json!({"tcpSocket": {"port": "nope"}, "periodSeconds": 60})));
    harness.secs(3);
    assert!(harness.events("web").contains(&"Unhealthy: Readiness probe failed: exit status 1".to_owned()));
    assert!(
        harness.events("odd").contains(&"Unhealthy: Readiness probe errored: couldn't find port: \"nope\"".to_owned())
    );
    assert_eq!(harness.container("odd")["ready"], false);
}
