"""Fails when a write, a proxied request or an idle minute needs a fifth more allocations or system calls than it did.

The counts are sums over three real nodes that run the sample app. The test prints them, for updating BASELINES.
"""

import http.client
import sys
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from agents import pid_of  # noqa: E402
from api import Api  # noqa: E402
from commands import check_bound  # noqa: E402
from costs import counted  # noqa: E402
from testnet import boot, kubectl, leader  # noqa: E402
from traffic import apply, data_paths, ingress, lan, served, thing  # noqa: E402

# Allocations and system calls.
BASELINES = {"idle minute": (160_000, 22_000), "write": (1_120, 60), "conditional write": (1_850, 155), "proxied request": (22, 6.1)}
MAX_GROWTH = 1.2
# The first three depend on how the kernel schedules threads. The last comes 119 times with each child process, such as a
# firewall check that may fall into any measurement.
IGNORED = {"futex", "sched_yield", "restart_syscall", "rt_sigaction"}
NODES = ["n1", "n2", "n3"]
SETTLE_SECONDS = 15


def setUpModule():
    boot()


def totals(costs):
    return costs.allocations, sum(calls for name, calls in costs.system_calls.items() if name not in IGNORED)


class Costs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.pids = [pid for node in NODES for pid in (pid_of(node), *data_paths(node))]
        time.sleep(SETTLE_SECONDS)
        with counted(cls.pids) as cls.idle:
            time.sleep(60)

    def check(self, name, counts, costs):
        print(f"{name}: {counts[0]:.1f} allocations, {counts[1]:.1f} system calls; in all {costs.system_calls.most_common(12)}")
        for unit, count, baseline in zip(["allocations", "system calls"], counts, BASELINES[name], strict=True):
            check_bound(self, f"{name}: {unit}", count, baseline * MAX_GROWTH)
            self.assertGreater(count, baseline / 3, f"{name}: the baseline of {unit} is too high to guard anything")

    def check_each(self, name, operation, times):
        """Checks the cost of one operation, less what the nodes would have done anyway in that time."""
        for number in range(times, times + 20):
            operation(number)
        with counted(self.pids) as costs:
            for number in range(times):
                operation(number)
        share = costs.seconds / self.idle.seconds
        self.check(name, [(total - idle * share) / times for total, idle in zip(totals(costs), totals(self.idle), strict=True)], costs)

    def test_idle_minute(self):
        self.check("idle minute", [total * 60 / self.idle.seconds for total in totals(self.idle)], self.idle)

    def test_write(self):
        self.check_creates("write", "n1", "generateName")

    def test_write_through_the_leader(self):
        self.check_creates("conditional write", next(node for node in NODES if node != leader(node)), "name")

    def check_creates(self, name, node, name_field):
        api = Api(node)
        self.addCleanup(api.connection.close)

        def create(number):
            api.ask("POST", "/api/v1/namespaces/default/configmaps", {"metadata": {name_field: f"map-{number}"}, "data": {"key": "x" * 100}})
            # Without a pause, the peers of a slow machine would take several writes in one batch.
            time.sleep(0.05)

        self.check_each(name, create, 100)

    def test_proxied_request(self):
        kubectl("label", "pods", "--field-selector=spec.nodeName=n1", "node=n1")
        apply(thing("Service", "local", selector={"node": "n1"}, ports=[{"port": 80, "targetPort": "http"}]), ingress("local", "local"))
        for number in range(1, len(NODES) + 1):
            served(lan(number), name="local.example")
        connection = http.client.HTTPConnection(lan(1), timeout=10)
        self.addCleanup(connection.close)

        def get(_):
            connection.request("GET", "/", headers={"Host": "local.example"})
            response = connection.getresponse()
            self.assertEqual(response.status, 200, response.read())

        self.check_each("proxied request", get, 2000)


if __name__ == "__main__":
    unittest.main()
