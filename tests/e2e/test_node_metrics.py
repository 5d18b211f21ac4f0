"""The kubelet's metrics and the links to container logs, on a trusted node and a worker with real Docker."""

import json
import os
import re
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "lib"))
import agents  # noqa: E402
from commands import eventually, sh  # noqa: E402
from testnet import (ROOT, RUN, address, boot, container_of, create, docker, function, get, kubectl, kubectl_said,  # noqa: E402
                     on, ready_nodes, restarts, testnet)
from volumes import claim, inside, of, pod, ready  # noqa: E402

MIB = 1 << 20
PAGES = ("/metrics", "/metrics/cadvisor", "/metrics/resource", "/metrics/probes", "/stats/summary")


def setUpModule():
    boot("--nodes", "1", "--bare")
    function("make_host", "n2")
    (RUN / "n2/token").write_text(on("n1", "agent", "token", "create", "--role", "worker"))
    (RUN / "n2/config.yaml").write_text("pod-log-dir: /var/log\n")
    testnet("start", "n2")
    eventually("the worker to be Ready", lambda: "n2" in ready_nodes("n1"))
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    # Spins against a limit of a tenth of a core, and holds 20 MiB in a tmpfs.
    run("busy", "head -c 20971520 /dev/zero >/data/held; while :; do :; done", volume={"emptyDir": {"medium": "Memory"}},
        resources={"limits": {"cpu": "100m", "memory": "64Mi"}})
    run("probed", "echo hello; sleep 10000", node="n2",
        readinessProbe={"exec": {"command": ["echo"]}, "periodSeconds": 1, "timeoutSeconds": 10})
    claim("stored")
    run("stored", "sleep 10000", volume=of("stored"))
    for name in ("busy", "probed", "stored"):
        ready(name)


def run(name, script, node="n1", volume=None, **container):
    manifest = pod(name, volume or {"emptyDir": {}}, command=("sh", "-c", script), nodeSelector={"kubernetes.io/hostname": node})
    manifest["spec"]["containers"][0].update(container, image="web:1")
    create(**manifest)


def page(path, node="n1"):
    return kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy{path}")


def values(text, metric, **wanted):
    """The values of the series of a metric that have these labels."""
    lines = re.findall(rf"^{metric}(\{{.*\}})? (\S+)$", text, re.MULTILINE)
    return [float(value) for labels, value in lines if wanted.items() <= dict(re.findall(r'(\w+)="([^"]*)"', labels)).items()]


def cgroup_cpu_nanoseconds(path):
    v1 = Path(f"/sys/fs/cgroup/cpuacct{path}/cpuacct.usage")
    return int(v1.read_text()) if v1.exists() else int(Path(f"/sys/fs/cgroup{path}/cpu.stat").read_text().split()[1]) * 1000


def pod_logs(found):
    return Path("/var/log/pods") / "default_{name}_{uid}".format(**found["metadata"])


def container_log(found):
    return Path(f"/var/log/containers/{found['metadata']['name']}_default_c-{container_of(found)}.log")


class Metrics(unittest.TestCase):
    def test_a_known_load_is_measured(self):
        eventually("the memory to be held", lambda: inside("busy", "wc -c </data/held") == str(20 * MIB))
        busy = {"namespace": "default", "pod": "busy", "container": "c"}
        path = re.search(rf'id="([^"]*{container_of(get("pod", "busy"))}[^"]*)"', page("/metrics/cadvisor"))[1]
        before, text, after = cgroup_cpu_nanoseconds(path), page("/metrics/cadvisor"), cgroup_cpu_nanoseconds(path)
        [cpu] = values(text, "container_cpu_usage_seconds_total", image="web:1", **busy)
        # The counter stands still while the pod is throttled, and equal times can differ as floats.
        self.assertTrue(before <= round(cpu * 1e9) <= after, (before, cpu, after))
        [memory] = values(text, "container_memory_working_set_bytes", **busy)
        self.assertTrue(20 * MIB < memory < 32 * MIB, memory)
        self.assertEqual(values(text, "container_spec_memory_limit_bytes", **busy), [64 * MIB])
        self.assertEqual(values(text, "container_spec_cpu_quota", **busy), [10_000])
        self.assertGreater(values(text, "container_cpu_cfs_throttled_periods_total", **busy)[0], 0)
        self.assertEqual(values(text, "container_memory_working_set_bytes", pod="busy", image=""), [memory])
        self.assertGreater(values(text, "container_cpu_usage_seconds_total", id="/")[0], cpu)
        # Only this pod has a pause container.
        [whole, part] = (values(text, "container_memory_working_set_bytes", pod="stored", image=image)[0] for image in ("", "web:1"))
        self.assertGreater(whole, part)
        for name in ("busy", "stored"):
            self.assertEqual(len(values(text, "container_network_receive_bytes_total", pod=name, container="", interface="eth0")), 1)
        self.assertGreaterEqual(round(values(page("/metrics/resource"), "container_cpu_usage_seconds_total", **busy)[0] * 1e9), after)

    def test_the_summary_has_usage_and_claims(self):
        def summary():
            return {found["podRef"]["name"]: found for found in json.loads(page("/stats/summary"))["pods"]}

        eventually("a tenth of a core", lambda: 0.05 < summary()["busy"]["containers"][0]["cpu"]["usageNanoCores"] / 1e9 < 0.12)
        volume = eventually("the claim", lambda: summary()["stored"]["volume"][0])
        self.assertEqual((volume["name"], volume["pvcRef"]), ("v", {"name": "stored", "namespace": "default"}))
        self.assertGreater(volume["capacityBytes"], 0)

    def test_a_worker_answers_for_itself(self):
        for name in ("n2", "n2:10250", f"https:n2:{get('node', 'n2')['status']['daemonEndpoints']['kubeletEndpoint']['Port']}"):
            self.assertEqual(values(page("/metrics", name), "kubelet_running_pods"), [1])
        self.assertGreater(values(page("/metrics/probes", "n2"), "prober_probe_total", pod="probed", result="successful")[0], 0)
        self.assertEqual([found["metadata"]["name"] for found in json.loads(page("/pods", "n2"))["items"]], ["probed"])

    def test_a_direct_scrape_needs_the_right_on_the_node(self):
        kubectl("create", "serviceaccount", "scraper")
        token = kubectl("create", "token", "scraper").strip()

        def scrape(path, node="n2"):
            url = f"https://{address(node)}:6443{path}"
            text = on("n1", "curl", "-sSk", "-m", 10, "-w", "%{http_code}", "-H", f"Authorization: Bearer {token}", url)
            return int(text[-3:]), text

        self.assertEqual([scrape(path)[0] for path in PAGES], [403] * 5)
        kubectl("create", "clusterrole", "scraper", "--verb=get", "--resource=nodes/metrics", "--resource-name=n2")
        kubectl("create", "clusterrolebinding", "scraper", "--clusterrole=scraper", "--serviceaccount=default:scraper")
        self.assertEqual([scrape(path)[0] for path in PAGES], [200, 200, 200, 200, 403])
        self.assertEqual(set(re.findall(r'pod="(\w+)"', scrape("/metrics/cadvisor")[1])), {"probed"})
        self.assertEqual(scrape("/metrics/cadvisor", "n1")[0], 403)
        self.assertIn("Forbidden", kubectl_said("get", "--as=system:serviceaccount:default:scraper", "--raw", "/api/v1/nodes/n2/proxy/metrics")[1])


class Logs(unittest.TestCase):
    def test_links_and_series_follow_a_container(self):
        run("twice", "echo start; until [ -e /data/stop ]; do sleep 0.2; done; rm /data/stop")
        ready("twice")
        first = get("pod", "twice")
        self.assertFalse(pod_logs(first).exists(), "no copies without a shipper")
        self.assert_a_shipper_reads(container_log(first))
        self.assertEqual(os.readlink(container_log(first)), str(pod_logs(first) / "c/0.log"))
        inside("twice", "touch /data/stop")
        eventually("a restart", lambda: restarts(get("pod", "twice")) == 1 and (pod_logs(first) / "c/1.log").exists(), 60)
        ready("twice")
        second = get("pod", "twice")
        self.assertTrue(container_log(second).exists())
        names = re.findall(r'^container_last_seen\{container="c".*name="(\w+)".*pod="twice"', page("/metrics/cadvisor"), re.MULTILINE)
        self.assertEqual(names, [container_of(second)])
        kubectl("delete", "pod", "twice")
        eventually("the links to go", lambda: not any(map(os.path.lexists, [pod_logs(first), container_log(first), container_log(second)])))
        self.assertNotIn("twice", page("/metrics/cadvisor") + page("/metrics/resource") + page("/stats/summary"))

    def assert_a_shipper_reads(self, link):
        """Reads a link from a pod that mounts only /var/log."""
        manifest = pod("shipper", {"hostPath": {"path": "/var/log"}}, mount={"mountPath": "/var/log"}, nodeName="n1")
        manifest["spec"]["containers"][0]["image"] = "web:1"
        create(**manifest)
        eventually("the first log", lambda: inside("shipper", f"cat {link} || true").endswith("Z stdout F start"))

    def test_running_containers_are_linked_when_the_agent_starts(self):
        probed = get("pod", "probed")
        eventually("the link", container_log(probed).exists)
        agents.gone(agents.kill("n2"))
        # As after a release that made no links.
        for path in (container_log(probed), pod_logs(probed) / "c/0.log", *(RUN / "n2/data/log-links").iterdir()):
            path.unlink()
        testnet("start", "n2")
        eventually("the link", lambda: "hello" in container_log(probed).read_text(), despite=(OSError,))
        eventually("the series", lambda: values(page("/metrics/resource", "n2"), "pod_memory_working_set_bytes", pod="probed"))
        self.assertIn(container_of(probed), docker("ps", "-q", "--no-trunc", node="n2"))
        self.assertTrue(container_log(get("pod", "busy")).exists(), "another agent's link is kept")


if __name__ == "__main__":
    unittest.main(verbosity=2)
