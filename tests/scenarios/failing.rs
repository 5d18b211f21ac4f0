//! Pods that fail by the thousand: the node and other pods keep running, and Events give the reason.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use skein_kubelet::fake::{Image, Life};
use skein_object::{Key, kinds};

use crate::writes::{Bench, deployment};

#[test]
fn thousand_crashing_or_unschedulable_pods_do_not_affect_others() {
    let mut bench = Bench::new();
    let life = Life::Exit { after: Duration::from_secs(1), code: 1, message: String::new() };
    bench.machine.docker.set_image("crash:1", Image { life, ..Image::default() });
    bench.create(&Key::new(&kinds::DEPLOYMENT, "default", "web"), deployment(2));
    bench.run_until("the neighbours", |bench| bench.ready("app:1") == 2);
    let neighbours: Vec<_> = bench.machine.view().list(&kinds::POD, None).cloned().collect();

    let mut crash = deployment(1_000);
    crash["metadata"]["name"] = "crash".into();
    crash["spec"]["selector"]["matchLabels"] = json!({"app": "crash"});
    crash["spec"]["template"]["metadata"]["labels"] = json!({"app": "crash"});
    crash["spec"]["template"]["spec"]["containers"][0]["image"] = "crash:1".into();
    bench.create(&Key::new(&kinds::DEPLOYMENT, "default", "crash"), crash);
    bench.machine.run(Duration::from_secs(8));

    let view = bench.machine.view();
    let pods: Vec<Value> = view.list(&kinds::POD, None).map(|pod| pod.value()["status"].take()).collect();
    let waits = |pod: &&Value| pod["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff";
    let is_over_pod_limit = |pod: &&Value| pod["conditions"][0]["message"].to_string().contains("1 Too many pods");
    let counts = (pods.len(), pods.iter().filter(waits).count(), pods.iter().filter(is_over_pod_limit).count());
    assert_eq!(counts, (1_002, 108, 892), "a node runs 110 pods");
    let reasons: BTreeSet<String> =
        view.list(&kinds::EVENT, None).map(|event| event.value()["reason"].to_string()).collect();
    assert!(reasons.contains("\"BackOff\"") && reasons.contains("\"FailedScheduling\""), "{reasons:?}");
    for pod in neighbours {
        assert_eq!(view.get(&pod.key).map(|now| now.revision), Some(pod.revision), "{} is untouched", pod.key);
    }
    let written = bench.written(|bench| bench.machine.run(Duration::from_secs(3)));
    assert!(written < 500_000, "{written} bytes while all of them wait");
}
