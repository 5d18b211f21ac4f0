//! Restarts on configuration change.

use serde_json::{Value, json};

use skein_object::{Key, kinds};
use skein_state::store::Propagation;

use super::cluster::Cluster;
use super::objects::{deployment, set_image};

/// The names of the ConfigMaps and of the Secrets, after the way in which the pod uses them.
const NAMES: [&str; 7] = ["env", "from", "init", "volume", "projected", "unmounted", "unused"];
const USED: &str = "env from init volume projected";

fn source(kind: &str, name: &str, value: &str) -> Value {
    let metadata = json!({"name": name, "namespace": "shop"});
    json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"k": value}})
}

fn start(own: Value, of_template: Value) -> (Cluster, Key) {
    let (mut c, mut web) = (Cluster::new(1), deployment("web", 1, "v1"));
    for name in NAMES {
        c.create(source("ConfigMap", name, "AAAA"));
        c.create(source("Secret", name, "AAAA"));
    }
    let both = |name: &str| json!([{"configMapRef": {"name": name}}, {"secretRef": {"name": name}}]);
    let variable = |field: &str| json!({"name": field, "valueFrom": {field: {"name": "env", "key": "k"}}});
    let mounts = ["a", "b", "c"].map(|name| json!({"name": name, "mountPath": name}));
    let projected = json!([{"configMap": {"name": "projected"}}, {"secret": {"name": "projected"}}]);
    web["spec"]["template"]["spec"] = json!({
        "initContainers": [{"name": "init", "image": "v1", "envFrom": both("init")}],
        "containers": [{"name": "web", "image": "v1", "envFrom": both("from"), "volumeMounts": mounts,
                        "env": [variable("configMapKeyRef"), variable("secretKeyRef")]}],
        "volumes": [{"name": "a", "configMap": {"name": "volume"}}, {"name": "b", "secret": {"secretName": "volume"}},
                    {"name": "c", "projected": {"sources": projected}},
                    {"name": "d", "configMap": {"name": "unmounted"}}],
    });
    (web["metadata"]["annotations"], web["spec"]["template"]["metadata"]["annotations"]) = (own, of_template);
    let key = c.create(web);
    c.wait(3);
    (c, key)
}

fn secret(name: &str) -> Key {
    Key::new(&kinds::SECRET, "shop", name)
}

fn change(source: &mut Value) {
    source["data"]["k"] = format!("{}BBBB", source["data"]["k"].as_str().unwrap()).into();
}

fn restarts(c: &mut Cluster, act: impl FnOnce(&mut Cluster)) -> bool {
    let pods = c.pod_names();
    act(c);
    c.wait(4);
    c.pod_names() != pods
}

/// Changes every ConfigMap and Secret, and lists those of each kind that replace the pod.
fn followed(c: &mut Cluster) -> [String; 2] {
    [&kinds::CONFIG_MAP, &kinds::SECRET].map(|kind| {
        let names = NAMES.into_iter().filter(|name| restarts(c, |c| c.edit(&Key::new(kind, "shop", *name), change)));
        names.collect::<Vec<_>>().join(" ")
    })
}

#[test]
fn annotations_choose_the_sources_on_the_workload_or_its_template() {
    let (auto, exclude) = ("reloader.stakater.com/auto", "secrets.exclude.reloader.stakater.com/reload");
    for (annotations, expected) in [
        (json!({"skein.dev/reload": "true"}), [USED, USED]),
        (json!({"skein.dev/reload": "false", auto: "true"}), ["", ""]),
        (json!({auto: "yes"}), ["", ""]),
        (json!({auto: "True", exclude: "env, volume"}), [USED, "from init projected"]),
        (json!({"secret.reloader.stakater.com/auto": "true"}), ["", USED]),
        (json!({"configmap.reloader.stakater.com/reload": "env, (, un.*,ini"}), ["env unmounted unused", ""]),
        (json!({"secret.reloader.stakater.com/reload": ".*", exclude: "unmounted,unused"}), ["", USED]),
    ] {
        assert_eq!(followed(&mut start(annotations.clone(), json!({})).0), expected, "{annotations}");
        assert_eq!(followed(&mut start(json!({}), annotations.clone()).0), expected, "{annotations}");
    }
    assert_eq!(followed(&mut start(json!({auto: "false"}), json!({auto: "true"})).0), ["", ""]);
}

#[test]
fn search_follows_used_sources_that_match_and_are_not_ignored() {
    let (mut c, _) = start(json!({"reloader.stakater.com/search": "true"}), json!({}));
    for (name, mark) in [("env", "match"), ("unused", "match"), ("from", "match"), ("from", "ignore")] {
        let mark =
            |it: &mut Value| it["metadata"]["annotations"][format!("reloader.stakater.com/{mark}")] = "true".into();
        assert!(!restarts(&mut c, |c| c.edit(&secret(name), mark)));
    }
    assert_eq!(followed(&mut c), ["", "env"]);
}

#[test]
fn only_other_data_restarts() {
    let (mut c, web) = start(json!({}), json!({}));
    let opt =
        |value: &'static str| move |it: &mut Value| it["metadata"]["annotations"]["skein.dev/reload"] = value.into();
    assert!(!restarts(&mut c, |c| c.edit(&web, opt("true"))));
    for (value, expected) in [("AAAA", false), ("CCCC", true)] {
        assert!(!restarts(&mut c, |c| c.delete(&secret("env"), Propagation::Background)));
        assert_eq!(restarts(&mut c, |c| drop(c.create(source("Secret", "env", value)))), expected);
    }
    assert_eq!(c.messages("Reloaded"), ["Restarting the pods because Secret/env changed"]);
    assert!(!restarts(&mut c, |c| c.edit(&web, opt("false"))));
    assert_eq!(c.entries(&kinds::SECRET).len(), NAMES.len());
}

#[test]
fn the_workload_does_not_depend_on_the_value_and_an_undo_stays() {
    let [first, second] = ["CCCC", "DDDD"].map(|value| {
        let (mut c, web) = start(json!({"skein.dev/reload": "true"}), json!({}));
        let template = c.value(&web)["spec"]["template"].take();
        assert!(restarts(&mut c, |c| c.edit(&secret("env"), |it| it["data"]["k"] = value.into())));
        let reloaded = c.value(&web);
        c.edit(&web, |it| it["spec"]["template"] = template.clone());
        c.wait(10);
        assert_eq!(c.value(&web)["spec"]["template"], template);
        reloaded
    });
    assert_eq!(first, second);
}

#[test]
fn a_pause_collects_changes_and_a_new_revision_takes_them_along() {
    let pause = "deployment.reloader.stakater.com/pause-period";
    let (mut c, web) = start(json!({"skein.dev/reload": "true", pause: "soon"}), json!({}));
    assert!(!restarts(&mut c, |c| c.edit(&secret("env"), change)));
    assert_eq!(c.messages("ReloadFail").len(), 1);
    c.edit(&web, |it| it["metadata"]["annotations"][pause] = "20s".into());
    assert!(!restarts(&mut c, |c| c.edit(&secret("from"), change)));
    assert!(restarts(&mut c, |c| c.wait(10)));
    assert!(!restarts(&mut c, |c| c.edit(&secret("env"), change)));
    assert!(restarts(&mut c, |c| c.edit(&web, |it| set_image(it, "v2"))));
    assert!(!restarts(&mut c, |c| c.wait(30)));
    assert_eq!(c.messages("Reloaded"), ["Restarting the pods because Secret/env, Secret/from changed"]);
}
