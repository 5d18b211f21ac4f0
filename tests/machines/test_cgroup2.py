"""Pods on an emulated Debian sid: cgroup v2, Docker with systemd's cgroup driver, and containerd as a service with the images."""

import shutil
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from guest import HOST, SERVE, TIMEOUT, Guest, inside, pod_spec, ready, run_pod, usage, wait  # noqa: E402
from images import Registry  # noqa: E402
from machine import package_for  # noqa: E402
from testnet import boot, container_of, function, get, identity, kubectl, pods, ready_nodes  # noqa: E402
from volumes import claim, copied, of  # noqa: E402

BURN = "while :; do :; done"


def setUpModule():
    global machine, image
    package = package_for("x86_64")
    function("install", "busybox", "busybox-static")
    boot("--nodes", "1", "--bare")
    machine = Guest("amd64")
    # The images get a disk of their own, which is not that of Docker's directory.
    machine.run("systemctl stop docker.socket docker containerd; mount -t tmpfs -o size=600M images /var/lib/containerd; systemctl start docker")
    engine = machine.run("docker info -f '{{.ServerVersion}} {{.CgroupDriver}} {{.CgroupVersion}} {{.DriverStatus}}'")
    print(machine.run("uname -srm"), engine)
    assert " systemd 2 " in engine and "containerd.snapshotter" in engine, engine
    image = Registry().publish("1", {"amd64": shutil.which("busybox")})
    machine.join(package)


def cgroup_of(name):
    return machine.cgroup_of(container_of(ready(name)))


class CgroupV2(unittest.TestCase):
    def tearDown(self):
        kubectl("delete", "pods", "--all", timeout=TIMEOUT)

    def test_1_a_pod_has_its_name_and_many_open_files(self):
        run_pod("plain", pod_spec(image, SERVE))
        ready("plain")
        self.assertGreaterEqual(int(inside("plain", "ulimit -n")), 65536)
        self.assertEqual(inside("plain", "cat /etc/hostname"), "plain")

    def test_2_limits_are_enforced_and_usage_is_measured(self):
        limits = {"resources": {"limits": {"cpu": "200m", "memory": "32Mi"}}}
        run_pod("busy", pod_spec(image, f"dd if=/dev/zero of=/dev/shm/held bs=1M count=10; {BURN}", limits))
        run_pod("greedy", pod_spec(image, "exec dd if=/dev/zero of=/dev/null bs=100M", limits, restartPolicy="Never"))
        ready("busy")
        self.assertEqual(inside("busy", "cd /sys/fs/cgroup; cat cpu.max memory.max").split(), ["20000", "100000", str(32 << 20)])
        wait("about its limit and 10 MiB", lambda: 100 < (used := usage("busy"))[0] < 300 and 10 <= used[1] <= 32)
        self.assertRegex(kubectl("top", "node", HOST, "--no-headers"), r"[1-9]\d*m .* [1-9]\d*Mi")
        ended = wait("the end of greedy", lambda: get("pod", "greedy")["status"]["containerStatuses"][0]["state"]["terminated"])
        state = machine.run(f"docker inspect -f '{{{{json .State}}}}' {container_of(get('pod', 'greedy'))}")
        self.assertEqual((ended["reason"], ended["exitCode"]), ("OOMKilled", 137), state)

    def test_3_a_pod_without_requests_gets_a_quarter_beside_a_busy_neighbour(self):
        run_pod("modest", pod_spec(image, BURN))
        cgroups = [cgroup_of("modest"), "/sys/fs/cgroup"]
        machine.run(f"docker run -d --name neighbour --network none {image} sh -c '{BURN}'")
        read = f"awk '/^usage_usec/ {{print $2}}' {' '.join(f'{cgroup}/cpu.stat' for cgroup in cgroups)}"
        pod_before, all_before, pod_after, all_after = map(int, machine.run(f"{read}; sleep 10; {read}; docker rm -f neighbour >&2").split())
        share = (pod_after - pod_before) / (all_after - all_before)
        print(f"the pod's share of the machine: {share:.0%}")
        self.assertGreater(share, 0.25)
        self.assertEqual(machine.run("systemctl show --value -p CPUWeight skein.slice"), "100")

    def test_4_a_sync_freezes_the_writer_and_thaws_it(self):
        claim("data", annotations={"skein.dev/copies": "1", "skein.dev/copy-every": "1s"})
        self.addCleanup(kubectl, "delete", "pvc", "data")
        run_pod("writer", pod_spec(image, "while :; do echo line >>/data/file; sleep 0.01; done",
                                   {"volumeMounts": [{"name": "v", "mountPath": "/data"}]}, volumes=[{"name": "v", **of("data")}]))
        events = f"{cgroup_of('writer')}/cgroup.events"
        for frozen in (1, 0):
            # Only built-in commands are quick enough to see a freeze.
            machine.run(f"until {{ read -r _; read -r state; }} <{events} && [ \"$state\" = 'frozen {frozen}' ]; do :; done")
        self.assertEqual(copied("data", int(time.time()), TIMEOUT)[0], "n1")

    def test_5_pods_outlive_restarts_of_the_agent_docker_and_systemd(self):
        run_pod("stays", pod_spec(image, SERVE))
        weights = f"cd {cgroup_of('stays')}; while [ -e cpu.weight ]; do cat cpu.weight; cd ..; done"
        before = identity(pods("app=stays")), machine.run(weights)
        machine.run("systemctl daemon-reload; systemctl restart docker skein")
        wait("exec to work again", lambda: inside("stays", "echo here") == "here" and HOST in ready_nodes("n1"))
        self.assertEqual((identity(pods("app=stays")), machine.run(weights)), before)

    def test_6_a_pod_with_a_run_lease_is_killed_while_the_agent_and_docker_hang(self):
        run_pod("held", pod_spec(image, SERVE), annotations={"skein.dev/partition": "hold"})
        run_pod("free", pod_spec(image, SERVE))
        held, free = cgroup_of("held"), cgroup_of("free")
        signal = "systemctl kill --kill-whom=main --signal={} skein docker".format
        machine.run(signal("STOP"))
        try:
            machine.run(f"while grep -qs 'populated 1' {held}/cgroup.events; do sleep 0.5; done", timeout=30)
            self.assertIn("populated 1", machine.run(f"cat {free}/cgroup.events"))
        finally:
            machine.run(signal("CONT"))
        kubectl("delete", "pod", "held", timeout=TIMEOUT)
        machine.run(f"while [ -e {Path(held).parent} ]; do sleep 0.5; done")

    def test_7_the_disk_of_containerd_is_watched(self):
        def pressure():
            return next(c["status"] for c in get("node", HOST)["status"]["conditions"] if c["type"] == "DiskPressure")

        self.assertEqual(pressure(), "False")
        self.addCleanup(machine.run, "rm /var/lib/containerd/filler")
        machine.run("fallocate -l $(($(df --output=avail /var/lib/containerd | tail -n 1) - 10240))K /var/lib/containerd/filler")
        wait("DiskPressure", lambda: pressure() == "True")

    def test_8_uninstalling_leaves_no_cgroup_unit_or_image(self):
        machine.run("agent leave; agent uninstall; dpkg --purge skein")
        self.assertEqual(machine.run("find /etc /run /sys/fs/cgroup -iname '*skein*'; docker ps -aq; docker images -aq"), "")


if __name__ == "__main__":
    unittest.main(verbosity=2)
