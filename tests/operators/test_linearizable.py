"""Conditional writes at all nodes are linearizable under kills, partitions and delay. tests/go/history writes and checks them."""

import contextlib
import json
import os
import subprocess
import sys
import time
import unittest
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import golang
import sites
from commands import eventually, sh
from testnet import NODES, RUN, at, boot, kubectl, leader, testnet

ROUNDS = int(os.environ.get("SKEIN_ROUNDS") or 2)
TIMEOUT = 120
LOCKS, UNMARKED = "marked-", "unmarked"


def setUpModule():
    # Only a testnet with sites has delay. Its server would be a witness, since it has no Docker.
    boot("--sites", "--no-docker", "--no-agents")
    (RUN / "n1/role").unlink()
    # The homes must find each other while the server is dead.
    for node in ("n2", "n3"):
        sites.configure(node, advertise=[testnet("forward", node, 7443).strip()])
    sites.join(*NODES)
    eventually("three voters", lambda: 'skein_election_voters{node="n1"} 3' in kubectl("get", "--raw=/metrics"), TIMEOUT)
    kubectl("apply", "-f", Path(__file__).with_name("linearizable.yaml"))
    for node in NODES:
        eventually(f"the manifest at {node}", lambda n=node: kubectl(*at(n), "get", "registers", "-o=json", "--as=system:serviceaccount:default:history"))


def common_leader():
    return eventually("one leader for all nodes", lambda: len(seen := {leader(node) for node in NODES}) == 1 and seen.pop(), TIMEOUT)


def others(node):
    return [it for it in NODES if it != node]


def isolate(node):
    testnet("cut", f"{node}/{','.join(others(node))}")


def repair():
    testnet("heal")
    for node in NODES:
        testnet("start", node)


class Clients:
    """A running tests/go/history."""

    def __init__(self, prefix, *flags):
        command = [golang.build("history"), "-kubeconfig", RUN / "kubeconfig", "-prefix", prefix, *flags]
        env = os.environ | {"TOKEN": kubectl("create", "token", "history").strip()}
        self.process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def counts(self, objects=""):
        """Returns the writes by NODE/OUTCOME for each object whose marking begins with `objects`."""
        print(file=self.process.stdin, flush=True)
        return {name: Counter(it) for name, it in json.loads(self.process.stdout.readline()).items() if name.startswith(objects)}

    def total(self, outcome, nodes=NODES, objects=""):
        return sum(it[f"{node}/{outcome}"] for it in self.counts(objects).values() for node in nodes)

    def progress(self, nodes=NODES, outcome="accepted", objects="", count=1):
        """Waits until each object has had `count` more writes with this outcome at each of these nodes."""
        before, keys = self.counts(objects), [f"{node}/{outcome}" for node in nodes]

        def look():
            since = {name: it - before[name] for name, it in self.counts(objects).items()}
            stuck = {name: dict(it) for name, it in since.items() if any(it[key] < count for key in keys)}
            assert not stuck, stuck
            return since

        eventually(f"{count} more of {keys}", look, TIMEOUT)

    def finish(self):
        """Stops the writes and returns the problems of their history."""
        print({it: self.total(it) for it in ("accepted", "local", "conflict", "unavailable", "unknown")})
        verdicts = json.loads(self.process.communicate(timeout=600)[0])
        return [f"{name}: {problem}" for name, problems in verdicts.items() for problem in problems]


class Linearizable(unittest.TestCase):
    @contextlib.contextmanager
    def history(self, *flags, partitions=False):
        """Runs clients around the faults of its block, and checks their history."""
        common_leader()
        clients = Clients(self.id().rpartition(".test_")[2].replace("_", "-"), *flags)
        self.addCleanup(clients.process.kill)
        with self.subTest("progress"):
            clients.progress()
            yield clients
            clients.progress()
            self.assertGreater(clients.total("conflict"), 0, "the clients never competed")
            if not partitions:
                # One local decision exempts an unmarked object from the check.
                self.assertEqual(clients.total("local"), 0, f"a node that could reach a majority decided alone: {clients.counts(UNMARKED)}")
        repair()
        if problems := clients.finish():
            self.fail("\n".join(problems))

    def add_delay(self):
        for node in ("n2", "n3"):
            self.addCleanup(sites.uplink, node)
            sites.uplink(node, delay=20)

    def kill_in_turn(self, clients):
        for leads in (True, True, False) * ROUNDS:
            victim = common_leader() if leads else others(common_leader())[0]
            testnet("kill", victim)
            clients.progress(others(victim))
            testnet("start", victim)
            clients.progress()

    def test_0_the_checker_rejects_illegal_histories(self):
        sh("env", "CGO_ENABLED=0", *golang.GO, "-C", golang.MODULE, "test", "-vet=off", "./history", timeout=golang.BUILD_TIMEOUT)

    def test_1_no_faults(self):
        with self.history() as clients:
            clients.progress(count=5)

    def test_2_kills(self):
        with self.history() as clients:
            self.kill_in_turn(clients)

    def test_3_kills_with_delay(self):
        self.add_delay()
        with self.history() as clients:
            clients.progress(count=3)
            self.kill_in_turn(clients)

    def test_4_partitions(self):
        with self.history(partitions=True) as clients:
            for leads in (True, False) * ROUNDS:
                victim = common_leader() if leads else others(common_leader())[0]
                isolate(victim)
                clients.progress([victim], "unavailable", LOCKS)
                granted = clients.total("accepted", [victim], LOCKS)
                clients.progress([victim], "local", UNMARKED)
                clients.progress(others(victim))
                self.assertEqual(clients.total("accepted", [victim], LOCKS), granted, f"{victim} granted a lock alone")
                testnet("heal")
                clients.progress()

    def test_5_overlapping_faults(self):
        self.add_delay()
        with self.history(partitions=True) as clients:
            for _ in range(ROUNDS):
                # The new majority consists of a node that missed writes and one that has them only on its disk.
                first = common_leader()
                behind, current = others(first)
                isolate(behind)
                clients.progress([first, current])
                testnet("kill", first)
                testnet("kill", current)
                testnet("heal")
                testnet("start", current)
                clients.progress([behind, current])
                repair()

                # The leader's writes arrive, but it hears no acknowledgement. It then returns from a crash with those writes.
                deaf = common_leader()
                for node in others(deaf):
                    testnet("cut", "--from", node, "--to", deaf)
                time.sleep(1)
                testnet("kill", deaf)
                clients.progress(others(deaf))
                repair()

                # These cuts end before, during and after an election.
                for seconds in (0.5, 2, 5):
                    isolate(common_leader())
                    time.sleep(seconds)
                    testnet("heal")
                clients.progress()

    def test_6_leases_through_kills_of_all_nodes(self):
        with self.history("-leases") as clients:
            for _ in range(ROUNDS):
                clients.progress(count=3)
                for node in NODES:
                    testnet("kill", node)
                repair()
                clients.progress(count=3)

                # Only the isolated leader remembers the last renewals.
                first = common_leader()
                isolate(first)
                for verb in ("kill", "start"):
                    for node in others(first):
                        testnet(verb, node)
                clients.progress(others(first))
                repair()

    def test_7_a_restarted_node_withholds_only_renewed_leases(self):
        self.addCleanup(repair)
        common_leader()
        for _ in range(4):
            renewed = time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime())
            spec = {"holderIdentity": "a", "leaseDurationSeconds": 60, "renewTime": renewed}
            lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "held"}, "spec": spec}
            kubectl("apply", "--server-side", "-f", "-", stdin=json.dumps(lease))
            time.sleep(1)
        for node in NODES:
            testnet("kill", node)
        testnet("start", "n1")
        # Backups list the volume bindings like this, and need no leader.
        eventually("other Leases", lambda: kubectl("get", "leases", "-A", "-l", "deed", "-o=json"), TIMEOUT)
        with self.assertRaisesRegex(AssertionError, "this node has restarted"):
            kubectl("get", "leases")
        repair()
        shown = eventually("the Lease", lambda: kubectl("get", "lease", "held", "-o=jsonpath={.spec.renewTime}"), TIMEOUT)
        self.assertGreater(shown, renewed)
        with self.assertRaisesRegex(AssertionError, "cannot be taken over"):
            kubectl("delete", "lease", "held")


if __name__ == "__main__":
    unittest.main(verbosity=2)
