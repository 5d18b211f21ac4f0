"""Volumes on disks that fill up or fail, on nodes that lose Docker or their Node, and after a restore.

The data directory of n2 is a small ext4 of its own, and so is the volume directory of n3. Users ask n1.
"""

import errno
import json
import os
import shutil
import signal
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents  # noqa: E402
from commands import eventually, sh  # noqa: E402
from testnet import NODES, ROOT, RUN, all_ready, boot, container_of, create, docker, get, kubectl, on, testnet  # noqa: E402
from volumes import copied, copies, inside, ready, shelf  # noqa: E402

DATA_DISK, VOLUME_DISK = RUN / "n2/data", RUN / "n3/data/volumes"
slow = unittest.skipUnless(os.environ.get("SKEIN_LONG"), "slow: set SKEIN_LONG")


def setUpModule():
    boot("--bare")
    sh(ROOT / "testnet/manifests/databases", timeout=600)
    for node, place, size in (("n2", DATA_DISK, "256M"), ("n3", VOLUME_DISK, "64M")):
        agents.gone(agents.kill(node))
        place.mkdir(exist_ok=True)
        sh("mkfs.ext4", "-q", "-m0", "-b4096", "-d", place, RUN / f"{node}.img", size)
        sh("mount", RUN / f"{node}.img", place)
        testnet("start", node)
    all_ready()


def fill(disk, leave=0):
    """Fills a disk until `leave` bytes are free; without those, until not even a directory can be created."""
    # The trash would give its room back.
    on("n1", "agent", "volume", "purge", "--all")
    filler = disk / "filler"
    filler.mkdir()
    sh("fallocate", "-l", str(shutil.disk_usage(disk).free - max(leave, 1 << 20)), filler / "large")
    try:
        for number in range(0 if leave else 100_000):
            (filler / str(number)).mkdir()
    except OSError as error:
        assert error.errno == errno.ENOSPC, error


def empty(disk):
    shutil.rmtree(disk / "filler", ignore_errors=True)


def is_erased(directory):
    return not directory.exists() and not any(directory.parent.glob(f"deleted-volumes/{directory.name}.*"))


def condition(claim, name):
    return next((c for c in get("pvc", claim)["status"].get("conditions", []) if c["type"] == name), None)


def home_of(claim):
    return get("pv", get("pvc", claim)["spec"]["volumeName"])["metadata"]["labels"]["skein.dev/home"]


def runs_on(pod, node, seconds=60):
    eventually(f"{pod} to run on {node}", lambda: ready(pod, 2) == node, seconds)


def process_of(pod, node):
    return Path("/proc", docker("inspect", "-f", "{{.State.Pid}}", container_of(get("pod", pod)), node=node).strip())


def stop_dockerd(node):
    pid = int((RUN / node / "docker.pid").read_text())
    os.kill(pid, signal.SIGKILL)
    agents.gone(pid)


class Story(unittest.TestCase):
    def database(self, name, home, replica=None, **settings):
        """Starts a StatefulSet of one on `home`, with the note "synced" in its volume and replica. Returns its pod and claim."""
        annotations = {f"skein.dev/{key.replace('_', '-')}": value for key, value in settings.items()}
        container = {"name": "c", "image": "databases:1", "command": ["sleep", "10000"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
        template = {"metadata": {"name": "data", "annotations": annotations},
                    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}}
        kubectl("cordon", *(node for node in NODES if node != home))
        create(apiVersion="apps/v1", kind="StatefulSet", metadata={"name": name, "labels": {"app": name}}, spec={
            "selector": {"matchLabels": {"app": name}}, "volumeClaimTemplates": [template],
            "template": {"metadata": {"labels": {"app": name}}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}}})
        self.addCleanup(kubectl, "delete", "statefulset,pvc", f"-lapp={name}", "--wait=false")
        self.addCleanup(kubectl, "uncordon", "-lkubernetes.io/os")
        pod, claim = f"{name}-0", f"data-{name}-0"
        inside(pod, "echo synced >/data/note")
        kubectl("uncordon", *NODES)
        if replica:
            kubectl("annotate", "pvc", claim, "skein.dev/copies=1", "skein.dev/copy-every=1h", f"skein.dev/copies-on=kubernetes.io/hostname={replica}")
            copied(claim, 0)
        return pod, claim

    def test_1_deleting_the_node_of_a_live_machine_gives_up_no_write(self):
        pod, claim = self.database("live", "n3", "n1", when_lost="promote-after=10m")
        inside(pod, "echo last >/data/note")
        kubectl("delete", "node", "n3")
        all_ready()
        time.sleep(1)
        self.assertEqual((home_of(claim), inside(pod, "cat /data/note")), ("n3", "last"))

    def test_2_deleting_a_claim_frees_a_full_volume_disk(self):
        claims = [self.database("films", "n3")[1], self.database("mirrored", "n1", "n3")[1]]
        inside("films-0", "mkdir -p /data/a/b; echo film >/data/a/b/film")
        create(apiVersion="snapshot.storage.k8s.io/v1", kind="VolumeSnapshot", metadata={"name": "films"},
               spec={"source": {"persistentVolumeClaimName": claims[0]}})
        kubectl("wait", "volumesnapshot/films", "--for=jsonpath={.status.readyToUse}=true")
        kubectl("delete", "statefulset", "films", "mirrored")
        self.addCleanup(empty, VOLUME_DISK)
        directories = [next(VOLUME_DISK.glob("snapcontent-*")), *(shelf(claim, "n3") for claim in claims)]
        for name, directory in zip(["volumesnapshot/films", *(f"pvc/{claim}" for claim in claims)], directories, strict=True):
            empty(VOLUME_DISK)
            fill(VOLUME_DISK)
            kubectl("delete", name)
            eventually(f"{name} to free its space", lambda directory=directory: is_erased(directory))

    @slow
    def test_3_deleting_a_claim_frees_a_full_data_disk(self):
        pod, claim = self.database("recorder", "n2")
        directory = shelf(claim, "n2")
        self.addCleanup(shutil.rmtree, directory, ignore_errors=True)
        inside(pod, "head -c 100000000 /dev/zero >/data/film")
        self.addCleanup(empty, DATA_DISK)
        fill(DATA_DISK)
        for number in range(3):
            kubectl("create", "configmap", f"note-{number}", f"--from-literal=text={'x' * 100_000}")
        eventually("the log to be refused", lambda: "DataDiskUnwritable" in on("n2", "kubectl", "get", "node", "n2", "-oyaml"))
        kubectl("delete", "statefulset/recorder", f"pvc/{claim}", "--timeout=40s")
        eventually("the space to be freed", lambda: is_erased(directory))
        eventually("the volume to go", lambda: directory.name not in kubectl("get", "pv"))

    @slow
    def test_4_a_drain_passes_over_a_replica_whose_disk_is_full(self):
        pod, claim = self.database("moved", "n1", "n3")
        self.addCleanup(empty, VOLUME_DISK)
        fill(VOLUME_DISK, leave=3 << 20)
        inside(pod, "echo last >/data/note")
        kubectl("cordon", "n2")
        kubectl("drain", "n1")
        eventually("the last sync to fail", lambda: "too full" in copies(claim)["n3"]["message"])
        kubectl("uncordon", "n1")
        runs_on(pod, "n1", 30)
        kubectl("uncordon", "n2")
        kubectl("drain", "n1")
        runs_on(pod, "n2", 30)
        self.assertEqual(inside(pod, "cat /data/note"), "last")

    @slow
    def test_5_a_node_with_a_full_volume_disk_is_drained(self):
        pod, _ = self.database("crowded", "n3", "n1")
        inside(pod, "for n in $(seq 3000); do : >/data/$n; done; echo last >/data/note")
        self.addCleanup(empty, VOLUME_DISK)
        fill(VOLUME_DISK)
        kubectl("cordon", "n2")
        kubectl("drain", "n3")
        runs_on(pod, "n1", 40)
        self.assertEqual(inside(pod, "cat /data/note"), "last")

    @slow
    def test_6_a_node_whose_dockerd_is_dead_is_left(self):
        promoted, claim = self.database("promoted", "n2", "n1")
        drained, _ = self.database("drained", "n2", "n1")
        inside(drained, "echo last >/data/note")
        process = process_of(promoted, "n2")
        self.addCleanup(all_ready)
        self.addCleanup(testnet, "start", "n2")
        stop_dockerd("n2")
        self.assertIn("container runtime is down", eventually("Damaged", lambda: condition(claim, "Damaged"))["message"])
        self.assertIn("is on node n1 now", on("n1", "agent", "volume", "promote", claim))
        eventually("the old pod to be killed", lambda: not process.exists(), 5)
        runs_on(promoted, "n1")
        kubectl("drain", "n2", "--timeout=60s")
        runs_on(drained, "n1")
        self.assertEqual(inside(drained, "cat /data/note"), "last")

    def test_7_a_node_whose_disk_has_failed_is_left(self):
        by_hand, claim = self.database("by-hand", "n2", "n1")
        by_itself, _ = self.database("by-itself", "n2", "n1", when_lost="promote-after=2s")
        self.database("bystander", "n2")
        processes = [process_of(pod, "n2") for pod in (by_hand, by_itself, "bystander-0")]
        sh("mount", "-o", "remount,abort", DATA_DISK)
        self.assertIn("On node n2", eventually("Damaged", lambda: condition(claim, "Damaged"))["message"])
        runs_on(by_itself, "n1")
        self.assertIn("is on node n1 now", on("n1", "agent", "volume", "promote", claim))
        eventually("the old pods to stop", lambda: not any(process.exists() for process in processes[:2]), 5)
        runs_on(by_hand, "n1")
        self.assertEqual((inside(by_hand, "cat /data/note"), condition(claim, "Damaged")), ("synced", None))
        kubectl("drain", "n2", "--timeout=30s")
        self.assertFalse(processes[2].exists())

    @slow
    def test_8_the_volume_of_a_removed_node_goes_with_its_claim(self):
        agents.kill("n2")
        # Its failed disk has made it NotReady already.
        ready = 'jsonpath={.status.conditions[?(@.type=="Ready")].status}'
        eventually("n2 to be missed", lambda: kubectl("get", "node", "n2", "-o", ready).strip() == "Unknown")
        on("n1", "agent", "remove", "n2")
        eventually("its volumes to go", lambda: not get("pv", "-lskein.dev/home=n2")["items"], 120, every=1)


@slow
class Restore(unittest.TestCase):
    database = Story.database

    def test_an_old_machine_keeps_a_replica_again(self):
        boot("--bare")
        sh(ROOT / "testnet/manifests/databases", timeout=600)
        pod, claim = self.database("restored", "n2", "n3")
        on("n1", "agent", "backup", "--volumes", RUN / "vault")
        inside(pod, "echo newer >/data/note")
        kubectl("drain", "n2")
        runs_on(pod, "n3")
        for node in NODES:
            agents.gone(agents.kill(node))
            for container in docker("ps", "-aq", node=node).split():
                docker("rm", "-f", container, node=node)
            for link in json.loads(on(node, "ip", "-j", "link")):
                if link["ifname"].startswith("skb"):
                    on(node, "ip", "link", "del", link["ifname"])
            (RUN / node / "token").unlink(missing_ok=True)
            shutil.move(RUN / node / "data", RUN / node / "former")
        VOLUME_DISK.parent.mkdir(mode=0o700)
        shutil.move(RUN / "n3/former/volumes", VOLUME_DISK)
        on("n1", "agent", "restore", RUN / "vault", "--node-name", "n1")
        testnet("start", "n1")
        eventually("the agent's kubeconfig", (RUN / "n1/data/kubeconfig").exists)
        testnet("kubeconfig")
        self.assertEqual(inside(pod, "cat /data/note"), "synced")
        with self.subTest("no replica of the old cluster is reported"):
            self.assertEqual(copies(claim), {})
        began = time.time()
        testnet("up", "--bare", timeout=300)
        self.assertEqual(copied(claim, began)[0], "n3")
        self.assertEqual([(shelf(claim, "n3") / place / "note").read_text() for place in ("kept-1", "copy/data")], ["newer\n", "synced\n"])


def load_tests(loader, *_):
    """The restore boots a testnet of its own, so it comes last."""
    return unittest.TestSuite(map(loader.loadTestsFromTestCase, (Story, Restore)))


if __name__ == "__main__":
    unittest.main(verbosity=2)
