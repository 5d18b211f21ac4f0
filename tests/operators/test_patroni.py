"""Debian's Patroni keeps one primary and every acknowledged row, with its lock in a ConfigMap and in an Endpoints object."""

import itertools
import json
import sys
import time
import unittest
from collections import namedtuple
from pathlib import Path
from string import Template

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import sites
from commands import eventually, sh
from testnet import NODES, RUN, all_ready, boot, kubectl, pods, testnet

FILES = Path(__file__).with_name("patroni")
# The hosts of a testnet share this directory and the clock, so the test sees the rows of a node that is cut off.
LOGS = RUN / "rows"
# The shortest that Patroni accepts.
TTL = 20
TIMEOUT = 240
ELECTIONS = 4
DELAY_MS = 20

Row = namedtuple("Row", "id pod time timeline")


class Cluster:
    """Three pods of Patroni, one on each node."""

    def __init__(self, scope):
        self.scope = scope

    def create(self):
        use_endpoints = self.scope == "endpoints"
        values = {"use_endpoints": use_endpoints, "selector": None if use_endpoints else {"cluster-name": self.scope, "role": "primary"},
                  "ttl": TTL, "logs": str(LOGS), "writer": (FILES / "writer.py").read_text()}
        template = Template((FILES / "cluster.yaml").read_text())
        kubectl("create", "-f", "-", stdin=template.safe_substitute({key: json.dumps(it) for key, it in values.items()}, scope=self.scope))

    def pods(self):
        return pods(f"cluster-name={self.scope}")

    def rows(self, *kinds, since=0):
        """Returns the acknowledged rows that were sent after `since`, oldest first. See patroni/writer.py for the kinds."""
        lines = [line.split() for kind in kinds for log in LOGS.glob(f"{self.scope}-*.{kind}") for line in log.read_text().split("\n")[:-1]]
        rows = [Row(f"{kind} {pod} {sent}", pod, float(sent), timeline) for kind, pod, sent, timeline in lines]
        return sorted((row for row in rows if row.time > since), key=lambda row: row.time)

    def settle(self):
        """Waits until all pods write through the Service to a primary with two synchronous standbys. Returns the primary."""
        began = time.time()

        def look():
            assert len(writers := {row.pod for row in self.rows("service", since=began)}) == 3, f"only {writers} write through the Service"
            primary = self.rows("probe")[-1].pod
            assert (standbys := sql(primary, "SELECT sync_state FROM pg_stat_replication")) == ["sync", "sync"], standbys
            return primary

        try:
            return eventually(f"{self.scope} to settle", look, TIMEOUT, every=2)
        except AssertionError as error:
            error.add_note(kubectl("logs", "-l", f"cluster-name={self.scope}", "--prefix", "--tail=30", check=False))
            raise


CLUSTERS = [Cluster("configmaps"), Cluster("endpoints")]


def sql(pod, query):
    return kubectl("exec", pod, "--", "psql", "-h", "127.0.0.1", "-Atc", query, timeout=30).splitlines()


def set_delay(milliseconds):
    for node in ("n2", "n3"):
        sites.uplink(node, delay=milliseconds)


def setUpModule():
    root = sh(FILES / "build", timeout=1500).strip()
    boot("--sites", "--docker", ",".join(NODES), "--bare")
    testnet("image", "patroni:1", root, timeout=600)
    LOGS.mkdir()
    LOGS.chmod(0o777)
    # Delay widens every race, also the one for the right to run initdb.
    set_delay(DELAY_MS)
    kubectl("create", "serviceaccount", "patroni")
    kubectl("create", "role", "patroni", "--verb=get,list,watch,create,update,patch,delete", "--resource=configmaps,endpoints,pods,services")
    kubectl("create", "rolebinding", "patroni", "--role=patroni", "--serviceaccount=default:patroni")
    for cluster in CLUSTERS:
        cluster.create()
    eventually("the first primaries", lambda: all(cluster.rows("probe") for cluster in CLUSTERS), TIMEOUT)
    # The programs that add the delay would compete with the base backups for the CPU.
    set_delay(0)
    for cluster in CLUSTERS:
        cluster.settle()
    set_delay(DELAY_MS)


class Patroni(unittest.TestCase):
    def check(self, since):
        for cluster in CLUSTERS:
            cluster.settle()
            with self.subTest("one primary at a time", mode=cluster.scope):
                # Each promotion starts a timeline. Two pods on one, or a return to an older one, are two primaries.
                terms = [term for term, _ in itertools.groupby((row.timeline, row.pod) for row in cluster.rows("probe", since=since))]
                self.assertFalse([(a, b) for a, b in itertools.pairwise(terms) if a[0] >= b[0]][:3])
            acknowledged = {row.id for row in cluster.rows("direct", "service")}
            with self.subTest("no row is lost", mode=cluster.scope):
                for pod in cluster.pods():
                    self.wait_for_rows(pod, acknowledged)

    def wait_for_rows(self, pod, acknowledged):
        def look():
            lost = acknowledged - set(sql(pod, "SELECT id FROM rows"))
            assert not lost, f"{len(lost)} of {len(acknowledged)} are missing, such as {min(lost)}"
            return True

        eventually(f"all rows at {pod}", look, every=2)

    def test_1_one_pod_initializes_the_database(self):
        self.check(since=0)

    def test_2_each_node_is_cut_off(self):
        self.addCleanup(testnet, "heal")
        deposed = [cluster for node in NODES for cluster in self.cut_off(node)]
        # A primary may have moved to a node that has had its turn.
        for cluster in CLUSTERS:
            if cluster not in deposed:
                deposed += self.cut_off(cluster.pods()[cluster.settle()]["spec"]["nodeName"])

    def cut_off(self, node):
        """Cuts off a node, heals it and checks the rows. Returns the clusters whose primary it ran."""
        isolated = {cluster: name for cluster in CLUSTERS for name, pod in cluster.pods().items() if pod["spec"]["nodeName"] == node}
        deposed = [cluster for cluster in CLUSTERS if cluster.settle() == isolated[cluster]]
        began = time.time()
        testnet("cut", f"{node}/{','.join(it for it in NODES if it != node)}")
        expired = time.time() + TTL
        # The lock expires on the side that does not renew it, and a replica there has as long again to promote itself.
        time.sleep(2 * TTL)
        for cluster in CLUSTERS:
            self.check_sides(cluster, isolated[cluster], expired)
        testnet("heal")
        all_ready(seconds=TIMEOUT)
        self.check(began)
        return deposed

    def check_sides(self, cluster, isolated, expired):
        with self.subTest("only the majority writes", isolated=isolated):
            eventually("rows on the majority's side", lambda: {row.pod for row in cluster.rows("service", since=expired)} - {isolated}, TIMEOUT)
            late = [row.time - expired for row in cluster.rows("probe", since=expired) if row.pod == isolated]
            self.assertFalse(late[-1:], "it was writable for so many seconds beyond the TTL")

    def test_3_one_replica_succeeds_a_deleted_primary(self):
        for _ in range(ELECTIONS):
            began = time.time()
            kubectl("delete", "pod", *(cluster.settle() for cluster in CLUSTERS))
            self.check(began)
            for cluster in CLUSTERS:
                self.assertGreater(len({row.timeline for row in cluster.rows("probe", since=began)}), 1, "there was no election")


if __name__ == "__main__":
    unittest.main(verbosity=2)
