"""Synchronous volumes beside other features and on unusual hosts. See synchronous_lab.py for the hosts."""

import os
import re
import signal
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents
import backup_lab
import synchronous_lab as lab
import test_synchronous
from browser import Browser
from commands import check_bound, eventually, said, sh
from compose_lab import Project
from synchronous_lab import SYNC, Writer, helpers, now, plug_in, pull_plug
from testnet import AGENT, ROOT, RUN, all_ready, create, function, get, kubectl, on, on_said, restarts, testnet
from volumes import copied, inside, of, pod

setUpModule = test_synchronous.setUpModule
WORKER = "n4"
# Compose's default is `restart: no`.
NOTES = """
services:
  app: {image: "databases:1", command: sleep 10000, init: true, volumes: ["data:/data"]}
volumes:
  data: {x-skein: {copies: 1}}
"""


def asked(*command, node="n1"):
    """Returns the answer of a command that exits with 1 if it finds a problem, without its line breaks."""
    return " ".join(on_said(node, "agent", *command)[1].split())


def is_waiting(node, claim):
    """Returns the metric; `None` while a cached answer lacks it."""
    found = re.search(rf'writes_waiting{{.*claim="default/{claim}".*}} (\S+)', on(node, "kubectl", "get", "--raw", "/metrics"))
    return found and float(found[1]) == 1


def blocked_threads(pid):
    return [it for it in os.listdir(f"/proc/{pid}/task") if "\nState:\tD" in lab.process_file(pid, f"task/{it}/status")]


class Setups(test_synchronous.Case):
    def assert_fails_over(self, writer, primary, replica):
        writer.writes()
        pull_plug(primary)
        writer.writes(on=replica)
        self.assertEqual(writer.lost(), [])
        plug_in(primary)

    def test_01_control_without_the_wait_the_same_plug_loses_writes(self):
        writer = self.writer("control", settings={"skein.dev/copies": "1", "skein.dev/when-lost": "promote-after=1s"})
        replica, _ = copied(writer.name, time.time(), 120)
        writer.writes(count=20)
        pull_plug(writer.primary())
        writer.writes(on=replica)
        print(f"lost {len(writer.lost())} of {len(writer.acks())}", file=sys.stderr)
        self.assertGreaterEqual(len(writer.lost()), 20)

    def test_02_the_agents_relay_a_link_that_cannot_connect(self):
        for node in lab.STORAGE_NODES:
            # A link differs from the mesh's own connections in its first byte.
            on(node, "nft", "add table inet direct; add chain inet direct out { type filter hook output priority 0; }; "
                            "add rule inet direct out tcp dport 7443 ip length 69 tcp flags psh drop")
            self.addCleanup(on, node, "nft", "delete table inet direct")
        writer, primary, replica = self.protected("relayed")
        [pid] = helpers(replica, writer.volume())
        self.assertIn(f" {os.stat(f'/proc/{pid}/fd/0').st_ino}", lab.process_file(pid, "net/unix"))
        self.assert_fails_over(writer, primary, replica)
        self.assert_whole(writer)

    def test_03_an_asynchronous_replica_follows_beside_it(self):
        more = {"skein.dev/copies": "2", "skein.dev/copies-on": "kubernetes.io/hostname=n1", "skein.dev/copy-every": "5s"}
        writer, primary, replica = self.protected("third", settings=SYNC | more)
        for is_after_failover in (False, True):
            if is_after_failover:
                self.assert_fails_over(writer, primary, replica)
            last = writer.writes()
            self.assertEqual(copied(writer.name, time.time() + 1, 120)[0], "n1")
            self.assertIn(last.name, (writer.replica("n1") / "records").read_text().split())
        self.assert_whole(writer)

    def test_04_why_what_if_the_metrics_and_the_ui_tell_its_state(self):
        writer, primary, replica = self.protected("told")
        self.assertIn("no synced write would be lost", asked("what-if", "lose", primary))
        self.assertIn("would go on without its synchronous replica", asked("what-if", "lose", replica))
        self.assertIn("go-alone", asked("what-if", "lose", replica, "n1"))
        eventually("the metric", lambda: is_waiting(primary, writer.name) is False)
        function("install", "chromium chromedriver", "chromium", "chromium-driver", timeout=900)
        browser = self.enterContext(Browser())
        browser.open(sh(AGENT, "ui", f"--kubeconfig={RUN / 'kubeconfig'}").strip())
        browser.menu("Volumes")
        browser.wait(f"{replica}: in sync", "main")
        pull_plug(replica)
        browser.wait(f"{replica}: stale", "main", 60)
        self.assertIn("is stale, so it would not take over", asked("why", f"pvc/{writer.name}"))
        plug_in(replica)
        writer.protected()
        testnet("kill", "n1")
        pull_plug(replica)
        eventually("the metric", lambda: is_waiting(primary, writer.name))
        eventually("the advice", lambda: "go-alone" in asked("why", f"pvc/{writer.name}", node=primary), 60)

    def test_05_a_pinned_pod_keeps_its_volume_and_comes_back(self):
        writer, primary, replica = self.protected("pinned")
        writer.nodes = (primary,)
        writer.deploy()
        writer.nodes = lab.STORAGE_NODES
        kubectl("rollout", "status", f"statefulset/{writer.name}", "--timeout=60s")
        self.assertIn("would not fail over", asked("why", f"pvc/{writer.name}"))
        self.assertIn(f"its pods cannot run on {replica}", asked("what-if", "lose", primary))
        pull_plug(primary)
        writer.wait("the Event", lambda: any("may run there" in it for it in writer.events("VolumeUnavailable")), 90)
        time.sleep(10)
        plug_in(primary)
        writer.writes(on=primary)
        self.assert_whole(writer)
        pull_plug(primary)
        writer.wait("the node to be lost", lambda: get("pod", writer.pod)["status"].get("reason") == "NodeLost")
        writer.deploy()
        writer.writes(on=replica, seconds=120)
        self.assertEqual(writer.lost(), [])

    def test_06_a_compose_service_returns_at_once_from_a_conversion_and_from_dead_helpers(self):
        project = Project("notes", NOTES)
        self.addCleanup(project, "down", "-v")
        project("up", "-d", "--wait")
        project("exec", "-T", "app", "sh", "-c", "echo milk >/data/list; sync -f /data")
        project.edit("copies: 1", "copies: 1, copy-mode: sync")
        project("up", "-d")

        def serves_from_a_file():
            seen = project.run("exec", "-T", "app", "sh", "-c", "grep ' /data ' /proc/mounts; cat /data/list; touch /data/x")
            return seen.returncode == 0 and "discard" in seen.stdout and "milk" in seen.stdout

        eventually("the converted volume", serves_from_a_file, 90)
        [app], [claim] = (get(kind, "-n", project.name)["items"] for kind in ("pods", "pvc"))
        for _ in range(3):
            before, began = restarts(get("pod", app["metadata"]["name"], "-n", project.name)), now()
            lab.send(helpers(app["spec"]["nodeName"], claim["spec"]["volumeName"]), signal.SIGKILL)
            eventually("a restart", lambda before=before: restarts(get("pod", app["metadata"]["name"], "-n", project.name)) > before, 90)
            eventually("the data", serves_from_a_file)
            check_bound(self, "seconds until the service is back", now() - began, 19)

    def test_06b_volumes_that_failovers_have_parted_come_together(self):
        parted, other = (self.writer(name, nodes=(node,), settings=SYNC | {"skein.dev/copies-on": "kubernetes.io/hostname!=n1"})
                         for name, node in (("parted", "n2"), ("other", "n3")))
        for writer, replica in ((parted, "n3"), (other, "n2")):
            writer.replica_is(replica, "InSync")
            writer.stop()
        manifest = pod("both")
        manifest["spec"]["volumes"] = [{"name": "v", **of("parted")}, {"name": "w", **of("other")}]
        manifest["spec"]["containers"][0]["volumeMounts"].append({"name": "w", "mountPath": "/other"})
        create(**manifest)
        self.addCleanup(kubectl, "delete", "pod", "both")
        present = set(inside("both", "cat /data/records /other/records").split())
        self.assertLessEqual({it.name for it in parted.acks() + other.acks()}, present)

    def test_07_a_disk_that_others_fill_gives_an_ordinary_error(self):
        writer, primary, _ = self.protected("squeezed", settings=SYNC | {"skein.dev/enforce-size": "false"})
        on("n1", "agent", "volume", "purge", "--all")
        # Preallocated blocks take no room on the disk yet, and must not be promised twice.
        answers = writer.run("for it in a b; do sleep 3; fallocate -l 1200M /data/$it 2>&1 && echo granted; done; rm -f /data/a /data/b")
        self.assertEqual((answers.count("granted"), answers.count("No space left")), (1, 1), answers)
        filler = lab.disk(primary) / "filler"
        self.addCleanup(filler.unlink, missing_ok=True)
        said("fallocate", "-l", "10G", filler)
        self.assertIn("No space left", said("dd", "if=/dev/zero", f"of={filler}", "bs=4k", "oflag=append", "conv=notrunc,fsync")[1])
        time.sleep(3)
        self.assertIn("No space left on device", writer.run("timeout 20 dd if=/dev/zero of=/data/film bs=1M count=20 conv=fsync 2>&1; true"))
        writer.run("rm /data/film; timeout 20 sync -f /data")
        filler.unlink()
        self.assert_whole(writer)
        self.assertEqual((writer.primary(), restarts(get("pod", writer.pod))), (primary, 0))
        writer.check_files()

    def test_08_an_agent_that_dies_while_it_waits_for_the_volume_can_start_again(self):
        writer, primary, replica = self.protected("wedged")
        writer.run("for i in $(seq 300); do mkdir -p /data/tree/$i; done; sync -f /data")
        # An empty journal lets the kernel drop the directories from its cache.
        with writer.frozen():
            device = os.open(sh("findmnt", "-no", "SOURCE", writer.mount_point(primary)).strip(), os.O_RDONLY)
            os.posix_fadvise(device, 0, 0, os.POSIX_FADV_DONTNEED)
            os.close(device)
        testnet("kill", "n1")
        pull_plug(replica)
        eventually("the writes to wait", lambda: writer.is_silent(3))
        # One of the metrics visits every file.
        on_said(primary, "kubectl", "get", "--raw", "/metrics")
        pid = agents.pid_of(primary)
        eventually("a thread that waits for the volume", lambda: blocked_threads(pid) and not time.sleep(1) and blocked_threads(pid), 60)
        os.kill(pid, signal.SIGKILL)
        eventually("the agent to exit", lambda: not os.path.exists(f"/proc/{pid}"), 30)
        testnet("start", primary)
        eventually("the volume to go on", lambda: on_said(primary, "agent", "volume", "go-alone", writer.name)[0] == 0, 60)
        writer.writes(seconds=120)
        lab.repair()
        self.assert_whole(writer)

    def test_09_a_host_without_fuse_says_so(self):
        def restart(*wrapper):
            os.kill(agents.pid_of("n3"), signal.SIGTERM)
            agents.gone(agents.pid_of("n3"))
            sh(*wrapper, ROOT / "testnet/start", "n3")
            all_ready()

        self.addCleanup(restart)
        restart("unshare", "--mount", "--propagation=unchanged", "sh", "-ec",
                'mount --make-rprivate /dev; mount --bind -o nodev /dev/fuse /dev/fuse; exec "$@"', "sh")
        unable = Writer("unable", nodes=("n3",))
        self.addCleanup(unable.remove)
        self.assertIn("Load the kernel module fuse", unable.wait("the Event", lambda: unable.events("ConversionFailed"))[0])
        lonely = self.writer("lonely", nodes=("n2",), settings=SYNC | {"skein.dev/copies-on": "kubernetes.io/hostname=n3"})
        self.assertIn("Load the kernel module fuse", lonely.wait("the Event", lambda: lonely.events("CopyFailed"))[0])
        eventually("why to say so", lambda: "Load the kernel module fuse" in asked("why", f"pvc/{lonely.name}"))
        kubectl("annotate", "pvc", lonely.name, "--overwrite", "skein.dev/copies-on=kubernetes.io/hostname!=n2")
        lonely.replica_is("n1", "InSync")

    def test_10_a_shutdown_leaves_nothing_for_systemd_to_wait_for(self):
        writer, primary, _ = self.protected("orderly")
        volume, pid = writer.volume(), agents.pid_of(primary)
        os.kill(pid, signal.SIGPWR)
        agents.gone(pid, 90)
        self.assertEqual((helpers(primary), [it for it in lab.mounts(lab.disk(primary)) if volume in str(it)]), ([], []))
        lab.repair()
        self.assert_whole(writer)

    def test_11_a_worker_is_replica_and_primary_and_uninstalls(self):
        backup_lab.add_worker(WORKER)
        sh(ROOT / "testnet/manifests/databases", timeout=600)
        kubectl("cordon", WORKER)
        writer = Writer("shop", nodes=("n2", WORKER))
        self.addCleanup(writer.remove)
        writer.writes(on="n2")
        kubectl("uncordon", WORKER)
        self.assert_fails_over(writer, *writer.protected())
        self.assertEqual(writer.protected(), (WORKER, "n2"))
        self.assert_fails_over(writer, WORKER, "n2")
        writer.protected()
        kubectl("drain", "n2", "--timeout=90s", "--force")
        kubectl("uncordon", "n2")
        writer.writes(on=WORKER)
        self.assertEqual(writer.protected(), (WORKER, "n2"))
        file = writer.data(WORKER)
        os.kill(agents.pid_of(WORKER), signal.SIGTERM)
        agents.gone(agents.pid_of(WORKER))
        acks = writer.acks()
        # It would also remove an agent that is installed on this machine, so it sees none.
        script = """for it in /etc/systemd /etc/NetworkManager /etc/default /etc/skein /run/systemd /run/dbus; do
                      [ ! -d $it ] || mount -t tmpfs none $it
                    done
                    "$@"; grep -c "$0" /proc/mounts || true"""
        told = on(WORKER, "unshare", "--mount", "sh", "-ec", script, file.parent, AGENT, "uninstall", "--force",
                  "--docker", RUN / WORKER / "docker.sock", "--kubelet-dir", RUN / WORKER / "kubelet")
        self.assertEqual((told.split()[-1], helpers(WORKER)), ("0", []), told)
        with lab.mounted(file) as files:
            self.assertLessEqual({it.name for it in acks}, set((files / "records").read_text().split()))
        writer.writes(on="n2")
        self.assertLessEqual({it.name for it in acks}, set(writer.run("cat /data/records").split()))


if __name__ == "__main__":
    unittest.main(verbosity=2)
