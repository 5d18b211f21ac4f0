//! Tests of what a client's write of a pod or workload is refused for, is warned about, and stores.

#![allow(clippy::needless_pass_by_value, reason = "test tables pass JSON literals")]

use serde_json::{Value, json};

use crate::validation::{self, Cause};
use crate::write::{FieldValidation, Rules, WriteError, WriteInfo};
use crate::{Kind, defaults, kinds};

/// Returns a valid object of `kind` with the merge patch `changes`, defaulted as in a client's write over `old`.
fn write(kind: &'static Kind, changes: Value, old: Option<&Value>) -> Value {
    let spec = json!({"containers": [{"name": "c", "image": "web:1"}]});
    let mut template = json!({"metadata": {"labels": {"app": "web"}}, "spec": spec});
    let mut object = match kind.plural {
        "pods" => template,
        "podtemplates" => json!({"template": template}),
        "controllerrevisions" => json!({"data": {}}),
        "jobs" => {
            template["spec"]["restartPolicy"] = "Never".into();
            json!({"spec": {"template": template}})
        }
        _ => json!({"spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template}}),
    };
    json_patch::merge(&mut object, &json!({"metadata": {"name": "web", "namespace": "shop"}}));
    let mut object = old.cloned().unwrap_or(object);
    json_patch::merge(&mut object, &changes);
    defaults::apply(kind, &mut object);
    defaults::prepare_workload(kind, &mut object, old);
    object
}

fn pod(spec: Value) -> Value {
    write(&kinds::POD, json!({"spec": spec}), None)
}

fn container(mut members: Value) -> Value {
    json_patch::merge(&mut members, &json!({"name": "c", "image": "web:1"}));
    json!({"containers": [members]})
}

fn volume(mut source: Value) -> Value {
    source["name"] = "v".into();
    json!({"volumes": [source]})
}

/// Formats causes as `field Reason`, separated by commas.
fn brief(causes: impl IntoIterator<Item = Cause>) -> String {
    let brief = |cause: Cause| format!("{} {}", cause.field, cause.reason.as_str().trim_start_matches("FieldValue"));
    causes.into_iter().map(brief).collect::<Vec<_>>().join(", ")
}

fn created(kind: &'static Kind, object: &Value) -> String {
    brief(validation::on_create(kind, object).into_iter().chain(validation::on_client_create(kind, object)))
}

/// Checks that a client's pod is refused with the given causes below `spec`, and that a stored one stays valid.
fn check_strict(table: Vec<(Value, &str)>) {
    for (spec, expected) in table {
        let pod = pod(spec.clone());
        assert_eq!(created(&kinds::POD, &pod).replace("spec.", ""), expected, "{spec}");
        assert_eq!(brief(validation::on_stored(&kinds::POD, &pod)), "", "{spec}");
    }
}

#[test]
fn volume_sources_are_checked_only_for_clients() {
    let iscsi = |iqn: &str| volume(json!({"iscsi": {"targetPortal": "192.0.2.1", "iqn": iqn}}));
    let projected = |source: Value| volume(json!({"projected": {"sources": [source]}}));
    check_strict(vec![
        (iscsi("iqn.2001-04.com.example:disk"), ""),
        (iscsi("iqn.2001.com.example:disk"), "volumes[0].iscsi.iqn Invalid"),
        (volume(json!({"gcePersistentDisk": {}})), "volumes[0].persistentDisk.pdName Required"),
        (volume(json!({"fc": {"targetWWNs": ["a"]}})), "volumes[0].fc.lun Required"),
        (volume(json!({"azureDisk": {"diskName": "a", "diskURI": "b"}})), "volumes[0].azureDisk.diskURI NotSupported"),
        (volume(json!({"quobyte": {"registry": "a", "volume": "b"}})), "volumes[0].quobyte.registry Invalid"),
        (volume(json!({"csi": {"driver": "a_b"}})), "volumes[0].csi.driver Invalid"),
        (volume(json!({"image": {}})), "volumes[0].image.reference Required"),
        (projected(json!({"clusterTrustBundle": {"name": "example.com:ca:1", "path": "ca"}})), ""),
        (
            projected(json!({"podCertificate": {"signerName": "example.com/a", "keyType": "ED25519"}})),
            "volumes[0].projected.sources[0].podCertificate Required",
        ),
    ]);
}

#[test]
fn pod_fields_are_checked_only_for_clients() {
    let term = json!({"matchExpressions": [{"key": "a", "operator": "In", "values": ["b c"]}]});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
    let mut over_limit = container(json!({"resources": {"requests": {"cpu": "2"}}}));
    over_limit["resources"] = json!({"requests": {"cpu": "1"}});
    check_strict(vec![
        (json!({"securityContext": {"runAsUser": 1_u32 << 31}}), "securityContext.runAsUser Invalid"),
        (json!({"hostUsers": false, "hostPID": true}), "HostPID Forbidden"),
        (json!({"os": {"name": "windows"}, "securityContext": {"fsGroup": 0}}), "securityContext.fsGroup Forbidden"),
        (json!({"hostnameOverride": "a.example", "hostNetwork": true}), "hostnameOverride Forbidden"),
        (json!({"readinessGates": [{"conditionType": "a b"}]}), "readinessGates[0].conditionType Invalid"),
        (json!({"dnsConfig": {"searches": ["_sip.example", "a_"]}}), "dnsConfig.searches[1] Invalid"),
        (json!({"resourceClaims": [{"name": "gpu"}]}), "resourceClaims[0] Invalid"),
        (container(json!({"resources": {"claims": [{"name": "gpu"}]}})), "containers[0].resources.claims[0] NotFound"),
        (over_limit, "resources.requests[cpu] Invalid"),
        (
            container(json!({"securityContext": {"procMount": "Unmasked"}})),
            "containers[0].securityContext.procMount Invalid",
        ),
        (container(json!({"restartPolicy": "OnFailure"})), ""),
        (
            json!({"affinity": {"nodeAffinity": required}}),
            "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0]\
             .matchExpressions[0].values[0] Invalid",
        ),
    ]);
}

#[test]
fn workloads_are_checked() {
    let on_codes = json!({"rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [2, 0]}}]});
    let cost = json!({"annotations": {"controller.kubernetes.io/pod-deletion-cost": "+1"}});
    for (kind, changes, expected) in [
        (
            &kinds::POD_TEMPLATE,
            json!({"template": {"spec": {"containers": null}}}),
            "template.spec.containers Required",
        ),
        (&kinds::CONTROLLER_REVISION, json!({"data": null, "revision": -1}), "data Required, revision Invalid"),
        (&kinds::STATEFUL_SET, json!({"metadata": {"name": "a.b"}}), "metadata.name Invalid"),
        (&kinds::STATEFUL_SET, json!({"spec": {"serviceName": "A"}}), "spec.serviceName Invalid"),
        (
            &kinds::POD,
            json!({"metadata": cost}),
            "metadata.annotations[controller.kubernetes.io/pod-deletion-cost] Invalid",
        ),
        (&kinds::JOB, json!({"spec": {"managedBy": "me"}}), "spec.managedBy Invalid"),
        (&kinds::JOB, json!({"spec": {"completionMode": ""}}), "spec.completionMode NotSupported"),
        (&kinds::JOB, json!({"spec": {"selector": {"matchLabels": {"job-name": "web"}}}}), ""),
        (
            &kinds::JOB,
            json!({"metadata": {"name": "a".repeat(64)}}),
            "metadata.labels Invalid, spec.template.labels Invalid",
        ),
        (
            &kinds::JOB,
            json!({"spec": {"podFailurePolicy": on_codes}}),
            "spec.podFailurePolicy.rules[0].onExitCodes.values[1] Invalid, \
             spec.podFailurePolicy.rules[0].onExitCodes.values Invalid",
        ),
    ] {
        assert_eq!(created(kind, &write(kind, changes.clone(), None)), expected, "{changes}");
    }
}

fn updated(kind: &'static Kind, old: &Value, changes: Value) -> String {
    brief(validation::on_update(kind, &write(kind, changes, Some(old)), old))
}

#[test]
fn node_affinity_of_a_gated_pod_may_only_narrow() {
    let affinity = |keys: &[&str]| {
        let expressions: Vec<_> = keys.iter().map(|key| json!({"key": key, "operator": "Exists"})).collect();
        let required = json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]});
        json!({"spec": {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}}})
    };
    let gated = pod(json!({"schedulingGates": [{"name": "queue"}]}));
    assert_eq!(updated(&kinds::POD, &gated, affinity(&["a"])), "");
    let placed = write(&kinds::POD, affinity(&["a"]), Some(&gated));
    assert_eq!(updated(&kinds::POD, &placed, affinity(&["a", "b"])), "");
    assert!(updated(&kinds::POD, &placed, affinity(&["b"])).ends_with("nodeSelectorTerms[0] Invalid"));
    assert_eq!(updated(&kinds::POD, &pod(json!({})), affinity(&["a"])), "spec Forbidden");
}

#[test]
fn a_zero_that_means_something_cannot_be_added_to_a_pod() {
    let old = pod(json!({}));
    assert_eq!(updated(&kinds::POD, &old, json!({"spec": {"securityContext": {"runAsUser": 0}}})), "spec Forbidden");
    assert_eq!(updated(&kinds::POD, &old, json!({"spec": {"hostNetwork": false}})), "");
}

#[test]
fn resources_of_a_job_may_change_only_while_it_is_paused() {
    let spec = json!({"suspend": true, "manualSelector": true, "selector": {"matchLabels": {"app": "web"}}});
    let mut job = write(&kinds::JOB, json!({"spec": spec}), None);
    let larger = json!({"spec": {"template": {"spec": container(json!({"resources": {"limits": {"cpu": "2"}}}))}}});
    assert_eq!(updated(&kinds::JOB, &job, larger.clone()), "");
    job["status"] = json!({"active": 1});
    assert_eq!(updated(&kinds::JOB, &job, larger), "spec.template Invalid");
}

#[test]
fn statuses_are_checked() {
    let (start, end) = ("2026-01-01T00:00:00Z", "2026-01-01T00:01:00Z");
    let [met, complete] = ["SuccessCriteriaMet", "Complete"].map(|name| json!({"type": name, "status": "True"}));
    let finished = json!({"conditions": [met, complete], "startTime": start, "completionTime": end});
    for (kind, before, after, expected) in [
        (&kinds::JOB, json!({}), finished.clone(), ""),
        (&kinds::JOB, finished, json!({"conditions": [met], "completionTime": null}), "status.conditions Invalid"),
        (&kinds::JOB, json!({"failed": 2}), json!({"failed": 1}), "status.failed Invalid"),
        (&kinds::JOB, json!({}), json!({"ready": 1}), "status.ready Invalid"),
        (&kinds::JOB, json!({"ready": 1}), json!({"failed": 1}), ""),
        (&kinds::DAEMON_SET, json!({}), json!({"numberReady": -1}), "status.numberReady Invalid"),
        (&kinds::STATEFUL_SET, json!({}), json!({"currentReplicas": 1}), "status.currentReplicas Invalid"),
        (
            &kinds::POD,
            json!({}),
            json!({"containerStatuses": [{"name": "c", "allocatedResourcesStatus": [{"name": "claim:gpu"}]}]}),
            "status.containerStatuses[0].allocatedResourcesStatus[0].name Invalid",
        ),
        (&kinds::POD, json!({}), json!({"podIP": "a"}), "status.podIPs[0] Invalid"),
        (&kinds::POD, json!({}), json!({"hostIPs": [{"ip": "192.0.2.1"}]}), "status.hostIPs[0].ip Invalid"),
    ] {
        let old = write(kind, json!({"status": before}), None);
        let new = write(kind, json!({"status": after}), Some(&old));
        assert_eq!(brief(validation::on_status(kind, &new, &old)), expected, "{after}");
    }
}

#[test]
fn a_gated_field_is_dropped_unless_the_stored_template_has_it() {
    const PATH: &str = "/spec/template/spec/containers/0/lifecycle";
    let changes = json!({"spec": {"template": {"spec": container(json!({"lifecycle": {"stopSignal": "SIGINT"}}))}}});
    let mut stored = write(&kinds::DEPLOYMENT, changes.clone(), None);
    assert_eq!(stored.pointer(PATH), None);
    json_patch::merge(&mut stored, &changes);
    defaults::apply(&kinds::DEPLOYMENT, &mut stored);
    assert_eq!(write(&kinds::DEPLOYMENT, changes, Some(&stored)), stored);
}

#[test]
fn only_a_valid_latest_image_is_always_pulled() {
    let policy = |image: &str| {
        let pod = pod(json!({"containers": [{"name": "c", "image": image}]}));
        pod["spec"]["containers"][0]["imagePullPolicy"].clone()
    };
    for image in ["web", "a--b/c__d.e:latest", "Registry.example:5000/web", "[2001:db8::1]:5000/web", "localhost/web"] {
        assert_eq!(policy(image), "Always", "{image}");
    }
    for image in ["Web", "a b", "/web", "../web", "a..b", "web:1", &"a".repeat(64), &"z".repeat(254)] {
        assert_eq!(policy(image), "IfNotPresent", "{image}");
    }
}

#[test]
fn a_new_pod_is_completed_once() {
    let mut spec = container(json!({"resources": {"requests": {"cpu": "100m"}}}));
    spec["resources"] = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
    spec["topologySpreadConstraints"] = json!([{"maxSkew": 1, "topologyKey": "zone",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}, "matchLabelKeys": ["app", "absent"]}]);
    let mut pod = pod(spec);
    defaults::prepare_workload(&kinds::POD, &mut pod, None);
    assert_eq!(pod["spec"]["resources"]["requests"], json!({"cpu": "100m", "memory": "1Gi"}));
    assert_eq!(
        pod["spec"]["topologySpreadConstraints"][0]["labelSelector"],
        json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["web"]}]})
    );
    assert_eq!(created(&kinds::POD, &pod), "");
}

#[test]
fn suspicious_pods_get_upstreams_warnings() {
    let mut spec = container(json!({
        "env": [{"name": "A", "value": "1"}, {"name": "A", "value": "$(A):2"}, {"name": "A", "value": "3"}],
        "ports": [{"containerPort": 80}, {"containerPort": 80}], "resources": {"requests": {"memory": "128m"}}}));
    spec["nodeSelector"] = json!({"beta.kubernetes.io/arch": "amd64"});
    let items = ["a/b", "ab", "a"].map(|path| json!({"key": "k", "path": path}));
    spec["volumes"] = json!([{"name": "v", "configMap": {"name": "m", "items": items}}]);
    assert_eq!(
        validation::warnings(&kinds::POD, &pod(spec)),
        [
            r#"spec.nodeSelector[beta.kubernetes.io/arch]: deprecated since v1.14; use "kubernetes.io/arch" instead"#,
            r#"volume "v" (ConfigMap "m"): overlapping paths: "a" with "a/b""#,
            r#"spec.containers[0].resources.requests[memory]: fractional byte value "128m" is invalid, must be an integer"#,
            r#"spec.containers[0].env[2]: hides previous definition of "A", which may be dropped when using apply"#,
            "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
        ]
    );
}

#[test]
fn a_field_without_effect_is_named_when_the_spec_changes() {
    let kind = &kinds::DEPLOYMENT;
    let old = write(kind, json!({"spec": {"template": {"spec": {"hostUsers": false}}}}), None);
    let expected = ["spec.template.spec.hostUsers: has no effect in Skein; the pod runs in the host's user namespace"];
    assert_eq!(validation::warnings(kind, &old), expected);
    let after = |changes: Value| validation::update_warnings(kind, &write(kind, changes, Some(&old)), &old);
    assert_eq!(after(json!({"spec": {"replicas": 2}})), expected);
    assert_eq!(after(json!({"metadata": {"labels": {"a": "b"}}})), [""; 0]);
}

#[test]
fn an_update_without_pod_level_resources_keeps_them() {
    let old = pod(json!({"resources": {"limits": {"cpu": "1"}}}));
    assert_eq!(write(&kinds::POD, json!({"spec": {"resources": null}}), Some(&old)), old);
}

#[test]
fn rules_of_an_init_container_need_a_policy() {
    let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [1]}});
    let init = |policy: Value| {
        let own = json!({"name": "i", "image": "x", "restartPolicy": policy, "restartPolicyRules": [rule]});
        created(&kinds::POD, &pod(json!({"initContainers": [own]})))
    };
    assert_eq!(init(Value::Null), "spec.initContainers[0].restartPolicy Required");
    assert_eq!(init("Never".into()), "");
}

#[test]
fn an_image_volume_needs_an_image_in_a_template_too() {
    let spec = volume(json!({"image": {}}));
    let deployment = write(&kinds::DEPLOYMENT, json!({"spec": {"template": {"spec": spec}}}), None);
    assert_eq!(created(&kinds::DEPLOYMENT, &deployment), "spec.template.spec.volumes[0].image.reference Required");
    assert_eq!(created(&kinds::POD, &pod(spec)), "spec.volumes[0].image.reference Required");
}

#[test]
fn the_size_of_an_ephemeral_volume_is_rounded_unless_it_is_stored() {
    const SIZE: &str = "/spec/volumes/0/ephemeral/volumeClaimTemplate/spec/resources/requests/storage";
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100u"}}}});
    let mut stored = pod(volume(json!({"ephemeral": {"volumeClaimTemplate": claim}})));
    assert_eq!(stored.pointer(SIZE).unwrap(), "1m");
    *stored.pointer_mut(SIZE).unwrap() = "100u".into();
    assert_eq!(write(&kinds::POD, json!({}), Some(&stored)), stored);
}

/// Sends `object` through the whole write path as a POST of the manager `client`.
fn posted(kind: &'static Kind, object: &Value) -> Result<Value, String> {
    let by = WriteInfo { manager: "client", subresource: "", now: "2026-01-01T00:00:00Z".parse().unwrap() };
    let (rules, body) = (Rules::from(kind).tracked(by), object.to_string());
    match crate::write::create(rules, "shop", body.as_bytes(), "application/json", FieldValidation::Strict, "") {
        Ok(written) => Ok(written.object),
        Err(WriteError::Invalid { causes, .. }) => Err(brief(causes)),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn empty_lists_are_refused_where_upstream_tells_them_from_none() {
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let spec = json!({"scaleTargetRef": target, "maxReplicas": 2, "behavior": {"scaleUp": {"policies": []}}});
    let kind = kinds::by_api_version("autoscaling/v2", "HorizontalPodAutoscaler").unwrap();
    let refusal = posted(kind, &json!({"metadata": {"name": "web"}, "spec": spec})).unwrap_err();
    assert_eq!(refusal, "spec.behavior.scaleUp.policies Required");
    let refusal = posted(&kinds::POD, &pod(json!({"resources": {"claims": []}}))).unwrap_err();
    assert_eq!(refusal, "spec.resources.claims Forbidden");
    let stored = posted(&kinds::POD, &pod(container(json!({"resources": {"claims": []}})))).unwrap();
    assert_eq!(stored["spec"]["containers"][0]["resources"], json!({}));
}

#[test]
fn an_empty_overhead_reaches_only_the_admission_of_a_new_pod() {
    let empty = json!({"overhead": {}});
    assert_eq!(posted(&kinds::POD, &pod(empty.clone())).unwrap()["spec"]["overhead"], json!({}));
    let old = pod(json!({}));
    assert_eq!(write(&kinds::POD, json!({"spec": empty}), Some(&old)), old);
    let template = write(&kinds::DEPLOYMENT, json!({"spec": {"template": {"spec": empty}}}), None);
    assert_eq!(posted(&kinds::DEPLOYMENT, &template).unwrap().pointer("/spec/template/spec/overhead"), None);
}

#[test]
fn the_creator_of_a_job_owns_the_labels_from_its_template() {
    let job = posted(&kinds::JOB, &write(&kinds::JOB, json!({}), None)).unwrap();
    let owned = &job["metadata"]["managedFields"][0]["fieldsV1"]["f:metadata"];
    assert_eq!(*owned, json!({"f:labels": {".": {}, "f:app": {}}}));
}

#[test]
fn quantities_in_a_status_are_rounded() {
    let tiny = json!({"cpu": "100u"});
    let mut pod =
        json!({"status": {"containerStatuses": [{"allocatedResources": tiny, "resources": {"limits": tiny}}]}});
    defaults::on_client_write(&kinds::POD, &mut pod);
    let rounded = json!({"allocatedResources": {"cpu": "1m"}, "resources": {"limits": {"cpu": "1m"}}});
    assert_eq!(pod["status"]["containerStatuses"][0], rounded);
    let claims = json!({"spec": {"volumeClaimTemplates": [{"status": {"capacity": tiny}}]}});
    let mut set = write(&kinds::STATEFUL_SET, claims, None);
    let capacity = &mut set["spec"]["volumeClaimTemplates"][0]["status"]["capacity"];
    assert_eq!(std::mem::replace(capacity, tiny), json!({"cpu": "1m"}));
    assert_eq!(write(&kinds::STATEFUL_SET, json!({}), Some(&set)), set);
}

#[test]
fn the_name_prefix_of_a_stateful_set_is_a_label() {
    for (prefix, expected) in [("web-", ""), ("a.example-", "metadata.generateName Invalid")] {
        let set = write(&kinds::STATEFUL_SET, json!({"metadata": {"generateName": prefix}}), None);
        assert_eq!(created(&kinds::STATEFUL_SET, &set), expected);
        assert_eq!(brief(validation::on_stored(&kinds::STATEFUL_SET, &set)), "");
    }
}

#[test]
fn a_job_reports_the_labels_that_it_inherits() {
    let mut changes = json!({"spec": {"template": {"metadata": {"labels": {"app": "-"}}}}});
    let job = write(&kinds::JOB, changes.clone(), None);
    assert_eq!(created(&kinds::JOB, &job), "spec.template.labels Invalid, metadata.labels Invalid");
    changes["metadata"] = json!({"labels": {"own": "a"}});
    assert_eq!(created(&kinds::JOB, &write(&kinds::JOB, changes, None)), "spec.template.labels Invalid");
}

#[test]
fn a_manual_selector_cannot_pass_for_a_generated_one() {
    let spec = json!({"manualSelector": true, "selector": {"matchLabels": {"app": "web"}}});
    let job = write(&kinds::JOB, json!({"spec": spec}), None);
    let causes = updated(&kinds::JOB, &job, json!({"spec": {"manualSelector": false}}));
    assert!(causes.contains("spec.selector Invalid"), "{causes}");
}

#[test]
fn a_template_generation_counts_only_real_changes() {
    let network = |host: Value| json!({"spec": {"template": {"spec": {"hostNetwork": host}}}});
    let stored = write(&kinds::DAEMON_SET, network(false.into()), None);
    for (host, generation) in [(Value::Null, "1"), (true.into(), "2")] {
        let set = write(&kinds::DAEMON_SET, network(host), Some(&stored));
        assert_eq!(set["metadata"]["annotations"]["deprecated.daemonset.template.generation"], generation);
    }
}
