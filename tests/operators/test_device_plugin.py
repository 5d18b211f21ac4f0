"""The device plugin of tests/go/deviceplugin, as a pod on a real node. The tests build on each other."""

import json
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "lib"))
import agents  # noqa: E402
import golang  # noqa: E402
from commands import eventually, sh  # noqa: E402
from testnet import (NAME, ROOT, RUN, boot, container_of, create, docker, get, is_ready, kubectl, kubectl_said, on_said,  # noqa: E402
                     restarts, testnet)

RESOURCE = "test.skein.dev/card"
SOCKETS = "/var/lib/kubelet/device-plugins"
CONTROL = RUN / "plugin-control"
TIMEOUT = 180


def setUpModule():
    boot("--nodes", "1", "--bare")
    sh(ROOT / "testnet/sample/build", "1", RUN / "images/web-1")
    testnet("image", "web:1", RUN / "images/web-1")
    golang.image("deviceplugin")
    CONTROL.mkdir(exist_ok=True)
    configure()


def configure(unhealthy="", **state):
    health = {card: "Unhealthy" if card in unhealthy else "Healthy" for card in "abcd"}
    (CONTROL / "new").write_text(json.dumps({"health": health, "mount": str(CONTROL)} | state))
    (CONTROL / "new").rename(CONTROL / "state.json")


def start_plugin():
    plugin = {"name": "plugin", "image": "deviceplugin:1",
              "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
              "volumeMounts": [{"name": "sockets", "mountPath": SOCKETS}, {"name": "control", "mountPath": "/control"}]}
    run("plugin", containers=[plugin], volumes=[{"name": "sockets", "hostPath": {"path": SOCKETS, "type": "Directory"}},
                                                {"name": "control", "hostPath": {"path": str(CONTROL)}}])


def container(name="main", count=1, then="sleep 10000"):
    return {"name": name, "image": "web:1", "command": ["sh", "-c", f"echo $CARDS; {then}"], "resources": {"limits": {RESOURCE: count}}}


def run(name, **spec):
    create(apiVersion="v1", kind="Pod", metadata={"name": name}, spec={"terminationGracePeriodSeconds": 1, "containers": [container()]} | spec)


def delete(*names):
    kubectl("delete", "pod", *names, timeout=TIMEOUT)


def cards(name):
    """Waits until a pod runs, and returns the names of its device files."""
    eventually(f"{name} to be ready", lambda: is_ready(get("pod", name)), TIMEOUT)
    return kubectl("exec", name, "-c", "main", "--", "ls", "/dev/cards").split()


def await_counts(capacity, allocatable):
    def check():
        status = get("node", "n1")["status"]
        return (status["capacity"][RESOURCE], status["allocatable"][RESOURCE]) == (str(capacity), str(allocatable))

    eventually(f"{allocatable} of {capacity} cards to be allocatable", check, TIMEOUT)


def await_event(name, reason, text):
    def check():
        events = get("events", "--field-selector", f"involvedObject.name={name},reason={reason}")["items"]
        assert any(text in event["message"] for event in events), events
        return True

    eventually(f"the Event {reason} of {name}", check, TIMEOUT)


def await_waiting(name, reason):
    eventually(f"{reason} of {name}", lambda: get("pod", name)["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == reason, TIMEOUT)


class DevicePlugin(unittest.TestCase):
    def test_1_a_pod_is_scheduled_once_the_plugin_registers_and_gets_all_that_it_allocates(self):
        run("one")
        await_event("one", "FailedScheduling", f"Insufficient {RESOURCE}")
        self.assertFalse((RUN / "n1/kubelet/device-plugins").exists())
        start_plugin()
        await_counts(4, 4)
        self.assertEqual(cards("one"), ["d"])
        script = "echo $CARDS; head -qc 3 /dev/cards/d /dev/by-path/* | wc -c; ls /driver"
        self.assertEqual(kubectl("exec", "one", "--", "sh", "-c", script).split(), ["d", "6", "state.json"])
        self.assertIn("Read-only", kubectl_said("exec", "one", "--", "touch", "/driver/x")[1])
        if int(docker("version", "-f", "{{.Server.Version}}").split(".")[0]) >= 24:
            self.assertEqual(json.loads(docker("inspect", container_of(get("pod", "one"))))[0]["HostConfig"]["Annotations"], {RESOURCE: "d"})
        refusal, *calls = kubectl("logs", "plugin").splitlines()
        self.assertIn('the ResourceName "cpu" is invalid', refusal)
        self.assertEqual(calls, ["GetPreferredAllocation d", "Allocate d", "PreStartContainer d"])

    def test_2_a_container_reuses_the_devices_of_an_init_container(self):
        run("two", initContainers=[container("init", 2, then="exit")])
        self.assertEqual(cards("two"), ["b"])
        self.assertEqual(kubectl("logs", "two", "-c", "init").split(), ["b", "c"])

    def test_3_assignments_survive_a_kill_of_the_agent(self):
        testnet("kill", "n1")
        testnet("start", "n1")
        eventually("the API", lambda: get("node", "n1"), TIMEOUT)
        run("three")
        # The plugin would prefer d if it were offered.
        self.assertEqual([cards(name) for name in ("three", "two", "one")], [["c"], ["b"], ["d"]])
        self.assertEqual([restarts(get("pod", name)) for name in ("one", "two", "plugin")], [0, 0, 0])
        delete("three")

    def test_4_an_unhealthy_device_is_replaced_at_the_next_start(self):
        configure(unhealthy="acd")
        await_counts(4, 1)
        await_event("one", "DeviceUnhealthy", '"d"')
        docker("kill", container_of(get("pod", "one")))
        await_waiting("one", "WaitingForDevice")
        await_event("one", "WaitingForDevice", "0 free, 1 in use, 3 unhealthy")
        configure(unhealthy="cd")
        self.assertEqual(cards("one"), ["a"])
        configure()

    def test_5_after_a_reboot_pods_wait_for_the_plugin_and_get_the_same_devices(self):
        delete("plugin")
        await_counts(4, 0)
        await_event("n1", "DevicePluginLost", RESOURCE)
        self.assertEqual(cards("one"), ["a"])
        agents.lose_power("n1")
        testnet("start", "n1")
        for name in ("one", "two"):
            await_waiting(name, "WaitingForDevice")
        self.assertIn(f"waiting for the device plugin for {RESOURCE}", on_said("n1", "agent", "why", "pod/one")[1])
        self.assertEqual(docker("ps", "-q", "--filter", "label=skein.dev/type=container"), "")
        start_plugin()
        self.assertEqual([cards("one"), cards("two")], [["a"], ["b"]])
        delete("one", "two")

    def test_6_a_container_does_not_start_until_its_allocation_succeeds(self):
        for name, fault, text in (
            ("allocate", {"fail": "Allocate"}, "the card is on fire"),
            ("prestart", {"fail": "PreStartContainer"}, f"PreStartContainer of the device plugin for {RESOURCE}"),
            ("mount", {"mount": str(RUN / "n1/data")}, "exposes the agent's data directory"),
        ):
            configure(**fault)
            run(name)
            await_event(name, "Failed", text)
            await_waiting(name, "CreateContainerError")
            configure()
            self.assertEqual(cards(name), ["d"])
            delete(name)

    def test_7_cdi_devices_are_added_if_docker_has_cdi(self):
        directories = json.loads(docker("info", "-f", "{{json .}}")).get("CDISpecDirs")
        kind = f"test.skein.dev/{NAME}"
        if directories:
            spec = Path(directories[-1], f"skein-test-{NAME}.json")
            spec.parent.mkdir(exist_ok=True)
            edits = {"deviceNodes": [{"path": "/dev/cards/cdi", "hostPath": "/dev/zero"}]}
            spec.write_text(json.dumps({"cdiVersion": "0.5.0", "kind": kind, "devices": [{"name": "extra", "containerEdits": edits}]}))
            self.addCleanup(spec.unlink)
        configure(cdi=[f"{kind}=extra"])
        run("cdi")
        self.assertEqual(cards("cdi"), ["cdi", "d"] if directories else ["d"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
