"""Notifications on three nodes without Docker. Each host has a webhook on its own loopback, so both sides of a partition reach one."""

import json
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually  # noqa: E402
from testnet import NODES, RUN, at, boot, kubectl, leader, on, on_said, started, testnet  # noqa: E402

RECEIVED = RUN / "webhook.jsonl"
URL = "http://127.0.0.1:8099"
CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: absent, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"""


def setUpModule():
    boot("--nodes", "3", "--no-docker")
    RECEIVED.write_text("")
    for node in NODES:
        webhook = started(node, sys.executable, Path(__file__).with_name("webhook.py"), "8099", RECEIVED)
        unittest.addModuleCleanup(webhook.wait)
        unittest.addModuleCleanup(webhook.terminate)


def requests():
    return [json.loads(line) for line in RECEIVED.read_text().splitlines()]


def senders(status, kind):
    """The sender of each mention of an object of this kind."""
    messages = [json.loads(request["body"]) for request in requests() if request["path"] == "/json"]
    return [message["sender"] for message in messages for problem in message[status] if problem["object"]["kind"] == kind]


def notify(*args):
    return on_said("n1", "agent", "notify", *args)


class Story(unittest.TestCase):
    def test_1_bad_settings_are_refused_and_failures_hide_the_url(self):
        self.assertEqual(notify(), (0, "Notifications are off.\n"))
        for args, error in [(["ftp://a"], "expected an http"), ([URL, "--after", "soon"], 'after "soon"')]:
            code, text = notify("set", *args)
            self.assertEqual(code, 1)
            self.assertIn(error, text)
        on("n1", "agent", "notify", "set", f"{URL}/refuse/hunter2", "--after", "1h")
        eventually("the webhook's refusal", lambda: "responded with 500" in notify("test")[1])
        self.assertNotIn("hunter2", notify("test")[1] + notify("show")[1])

    def test_2_a_test_message_has_the_form_of_ntfy(self):
        on("n1", "agent", "notify", "set", f"{URL}/topic", "--format", "ntfy", "--token", "tk_1", "--after", "1h")
        self.assertEqual(notify("test"), (0, f"{URL} accepted a test message from n1\n"))
        [request] = requests()
        self.assertEqual((request["path"], request["headers"]["authorization"]), ("/topic", "Bearer tk_1"))
        self.assertTrue(request["headers"]["title"].startswith("Skein"))
        self.assertIn("notifications work", request["body"])

    def test_3_a_problem_is_announced_and_ended_once_across_a_change_of_leader(self):
        eventually("three voters", lambda: "answer (n1, n2, n3)" in on_said("n2", "agent", "recover")[1])
        kubectl("apply", "-f", "-", stdin=CLAIM)
        on("n1", "agent", "notify", "set", f"{URL}/json", "--after", "3s")
        [first] = eventually("the announcement", lambda: senders("firing", "PersistentVolumeClaim"), seconds=60)
        self.assertEqual(first, leader("n1"))
        others = [node for node in NODES if node != first]
        eventually("its record", lambda: all("PersistentVolumeClaim" in on(
            node, "kubectl", "get", "secret", "skein-notifications", "-n", "kube-system", "-o", "jsonpath={.metadata.annotations}") for node in others))

        testnet("cut", first)
        eventually("a message from each side", lambda: len(set(senders("firing", "Cluster"))) == 2, seconds=60)
        self.assertIn(first, senders("firing", "Cluster"))
        testnet("heal")
        eventually("one leader", lambda: len({leader(node) for node in NODES} - {""}) == 1 and leader(first))
        kubectl(*at(others[0]), "delete", "pvc", "data")
        eventually("the end", lambda: senders("resolved", "PersistentVolumeClaim"), seconds=90)
        time.sleep(4)
        self.assertEqual(senders("firing", "PersistentVolumeClaim"), [first])
        self.assertEqual(len(senders("resolved", "PersistentVolumeClaim")), 1)

    def test_4_they_can_be_turned_off(self):
        self.assertEqual(notify("off"), (0, "Notifications are off.\n"))
        self.assertEqual(notify("test")[0], 1)


if __name__ == "__main__":
    unittest.main(verbosity=2)
