"""Pods that use their host: its root directory, mount propagation, its file systems and its log files."""

import json
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "lib"))
from commands import eventually, sh  # noqa: E402
from testnet import KUBECTL, ROOT, RUN, boot, container_of, create, get, kubectl, kubectl_said, testnet  # noqa: E402
from traffic import lan, reaches  # noqa: E402
from volumes import claim, inside, of, pod, ready  # noqa: E402

EDITOR = "--as=editor"
DATA = RUN / "n1/data"


def setUpModule():
    boot("--nodes", "1", "--bare")
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    kubectl("create", "rolebinding", "editor", "--clusterrole=edit", "--user=editor")


def manifest(name, volume=None, **fields):
    result = pod(name, volume or {"emptyDir": {}}, **fields)
    result["spec"]["containers"][0]["image"] = "web:1"
    return result


def host_path(name, path, **mount):
    return json.dumps(manifest(name, {"hostPath": {"path": str(path)}}, mount=mount))


def events(name):
    return kubectl("get", "events", f"--field-selector=involvedObject.name={name}")


class RootDirectory(unittest.TestCase):
    def test_an_editor_reads_the_host_but_not_the_keys(self):
        kubectl(EDITOR, "create", "-f", "-", stdin=host_path("exporter", "/", readOnly=True, mountPropagation="HostToContainer"))
        self.assertEqual(inside("exporter", "cat /data/etc/debian_version"), Path("/etc/debian_version").read_text().strip())
        self.assertTrue((DATA / "identity").exists())
        self.assertEqual(inside("exporter", f"ls -A /data{DATA}"), "")
        self.assertIn("Read-only", inside("exporter", "touch /data/dev/shm/skein-test 2>&1 || true"))
        eventually("the agent's copy of / to go", lambda: f"{DATA}/pods/{get('pod', 'exporter')['metadata']['uid']}/parts" not in mounts())

    def test_a_sub_path_does_not_reach_the_keys(self):
        kubectl(EDITOR, "create", "-f", "-", stdin=host_path("part", DATA.parent, readOnly=True, subPath="data"))
        self.assertEqual(inside("part", "ls -A /data"), "")

    def test_a_container_that_could_unmask_the_keys_gets_no_parent(self):
        unmasking = json.loads(host_path("unmasking", "/", readOnly=True))
        unmasking["spec"]["containers"][0]["securityContext"] = {"capabilities": {"add": ["SYS_ADMIN"]}}
        kubectl(EDITOR, "create", "-f", "-", stdin=json.dumps(unmasking))
        eventually("the node's refusal", lambda: "neither SYS_ADMIN nor SYS_PTRACE" in events("unmasking"))

    def test_a_controller_is_no_administrator(self):
        spec = json.loads(host_path("job", "/"))["spec"] | {"restartPolicy": "Never"}
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "job"}, "spec": {"template": {"spec": spec}}}
        kubectl(EDITOR, "create", "-f", "-", stdin=json.dumps(job))
        eventually("the refusal of its pod", lambda: "exposes the agent's data directory" in events("job"))

    def test_an_editor_cannot_write_to_a_parent(self):
        code, text = kubectl_said(EDITOR, "create", "-f", "-", stdin=host_path("writer", "/"))
        self.assertNotEqual(code, 0)
        self.assertIn("readOnly: true", text)
        (RUN / "to-root").symlink_to("/")
        kubectl(EDITOR, "create", "-f", "-", stdin=host_path("linked", RUN / "to-root"))
        eventually("the node's refusal", lambda: "exposes the agent's data directory" in events("linked"))

    def test_an_administrator_debugs_a_node(self):
        debug = ("debug", "node/n1", "--image=web:1", "--profile=general", "--", "sleep", "10000")
        self.assertIn("forbidden", kubectl_said(EDITOR, *debug)[1])
        name = next(word for word in kubectl(*debug).split() if word.startswith("node-debugger"))
        self.assertEqual(inside(name, f"touch /host{RUN}/debugged; ls -A /host{DATA}"), "")
        self.assertTrue((RUN / "debugged").exists())


def mounts():
    return Path("/proc/self/mountinfo").read_text()


class Pods(unittest.TestCase):
    def test_a_volume_that_refuses_its_group_is_mounted_anyway(self):
        directory = RUN / "read-only"
        directory.mkdir()
        sh("mount", "-t", "tmpfs", "-o", "ro", "none", directory)
        self.addCleanup(sh, "umount", "-l", directory)
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]}
        create(apiVersion="v1", kind="PersistentVolume", metadata={"name": "nas"},
               spec={"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": str(directory)},
                     "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}})
        claim("nas", storageClassName="", volumeName="nas")
        create(**manifest("nas", of("nas"), securityContext={"fsGroup": 2000}))
        ready("nas")
        self.assertIn('could not apply fsGroup 2000 to volume "v"', events("nas"))
        kubectl("delete", "pod", "nas")

    def test_logs_keep_their_bytes(self):
        raw = b"first\n" + b"x" * 40_000 + b"END\nraw \xff\xfe\x00\x01 end\n" + b"y" * 20_000 + b"\nunfinished"
        (RUN / "raw").write_bytes(raw)
        create(**manifest("lines", {"hostPath": {"path": str(RUN / "raw")}}, command=("cat", "/data"), restartPolicy="Never"))
        eventually("the pod to finish", lambda: get("pod", "lines")["status"]["phase"] == "Succeeded")
        self.assertEqual(subprocess.run([*KUBECTL, "logs", "lines"], capture_output=True, check=True).stdout, raw)
        create(**manifest("shipper", {"hostPath": {"path": "/var/log/containers"}}))
        copy = Path(f"/var/log/containers/lines_default_c-{container_of(get('pod', 'lines'))}.log")

        def shipped():
            entries = [line.split(b" ", 3) for line in copy.read_bytes().split(b"\n")[:-1]]
            return b"".join(text + (b"\n" if tag == b"F" else b"") for _, _, tag, text in entries)

        eventually("the same bytes in /var/log", lambda: shipped() == raw, despite=(OSError,))

    def test_the_first_client_of_a_local_node_port_keeps_its_address(self):
        create(**manifest("local", command=("/bin/start",)) | {"metadata": {"name": "local", "labels": {"app": "local"}}})
        ready("local")
        for port in range(30100, 30105):
            spec = {"type": "NodePort", "externalTrafficPolicy": "Local", "selector": {"app": "local"}, "ports": [{"port": 80, "nodePort": port}]}
            with ThreadPoolExecutor() as pool:
                created = pool.submit(create, apiVersion="v1", kind="Service", metadata={"name": f"local-{port}"}, spec=spec)
                eventually("the port", lambda port=port: reaches(lan(1), port), 20, 0.001)
                created.result()
        self.assertEqual({line.split()[0] for line in kubectl("logs", "local").splitlines() if "GET" in line}, {lan(253)})

    def test_kube_dns_is_the_resolver(self):
        create(**manifest("resolver"))
        self.assertIn("Address: 10.96.0.10\n", inside("resolver", "nslookup -type=a kube-dns.kube-system.svc.cluster.local") + "\n")


if __name__ == "__main__":
    unittest.main(verbosity=2)
