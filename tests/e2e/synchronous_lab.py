"""Writers on synchronous volumes, and the faults of their machines.

Volumes live on n2 and n3, each on an ext4 of its own that loses what was not synced when the plug is pulled. Users ask n1.
A writer gives each write a name of its own, and once it is synced, notes that name in a directory that no fault touches.
"""

import contextlib
import fcntl
import http.client
import itertools
import json
import os
import re
import shutil
import signal
import socket
import struct
import threading
import time
from pathlib import Path
from typing import NamedTuple

import agents
from api import Api
from commands import eventually, said, sh
from shop import apply
from testnet import NAME, NODES, ROOT, RUN, all_ready, function, get, kubectl, on, testnet
from volumes import claim, copies, inside, of, shelf

STORAGE_NODES = ("n2", "n3")
OUTSIDE = RUN / "outside"
HEADER_BYTES = 1 << 20
SYNC = {"skein.dev/copies": "1", "skein.dev/copy-mode": "sync"}
BINDINGS = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases?labelSelector=deed"
MISSING_DEVICES = [path for path in ("/dev/fuse", "/dev/loop-control") if not os.path.exists(path)]

# `repeat KIND PAUSE` calls the function KIND with one new name after another.
PRELUDE = """
trap exit TERM
run=$(cut -c1-8 /proc/sys/kernel/random/uuid)
repeat() {
  n=0
  while sleep $2; do
    n=$((n + 1))
    if $1 $run-$n; then file=$1; else file=failed; fi
    read -r now _ </proc/uptime
    echo "$run-$n $now $NODE" >>/outside/$APP/$file
  done
}
"""
RECORDS = """
records() { echo $1 | dd of=/data/records oflag=append conv=notrunc,fsync status=none; }
repeat records 0.03 & wait
"""
FIO = "--rw=randwrite --bs=4k --size=128k --verify=pattern --verify_state_save=0"
POSTGRES = """
if [ ! -e /data/pg ]; then
  rm -rf /data/new
  initdb -D /data/new --data-checksums -N && sync -f /data && mv /data/new /data/pg
fi
rm -f /data/pg/postmaster.pid
commits() { psql -qc "insert into commits values ('$1')"; }
(until psql -qc 'create table if not exists commits (name text primary key)'; do sleep 0.1; done; repeat commits 0.1) &
"""
DATABASES = POSTGRES + f"""
tool() {{ LD_LIBRARY_PATH=/outside/tools "/outside/tools/$@"; }}
rows() {{
  tool sqlite3 /data/sqlite "pragma journal_mode = wal; pragma synchronous = full;
    create table if not exists rows (name primary key, filler); insert into rows values ('$1', randomblob(3000))" >/dev/null
}}
files() {{ tool fio --name=$1 --directory=/data/fio {FIO} --verify_pattern="\\"$1\\"%o" --do_verify=0 --end_fsync=1 >/dev/null; }}
mkdir -p /data/fio
repeat rows 0.2 &
repeat files 2 &
(while sleep 1; do pgbench -n -c 2 -R 20 -T 1000 >/dev/null 2>&1; done) &
"""
SERVER = "postgres -D /data/pg & wait $!"


def disk(node):
    return RUN / node / "data/volumes"


def prepare(disk_size="2G"):
    """Loads the image, and gives the storage nodes their disks, unless the size is None."""
    sh(ROOT / "testnet/manifests/databases", timeout=600)
    OUTSIDE.mkdir()
    for node in STORAGE_NODES if disk_size else ():
        sh("mkfs.ext4", "-q", "-m0", "-b4096", RUN / node / "disk.img", disk_size)
        sh("mount", "--mkdir", RUN / node / "disk.img", disk(node))


def install_tools():
    """Gives the writers this machine's SQLite and fio."""
    function("install", "sqlite3 fio", "sqlite3", "fio", timeout=600)
    (OUTSIDE / "tools").mkdir(exist_ok=True)
    programs = [shutil.which(name) for name in ("sqlite3", "fio")]
    for path in {*programs, *re.findall(r"=> (/\S+)", sh("ldd", *programs))}:
        shutil.copy(path, OUTSIDE / "tools")


def now():
    """The writers' clock."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def process_file(pid, name):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/{name}").read_text(errors="replace")
    return ""


def host_processes(node):
    return [int(pid) for pid in sh("ip", "netns", "pids", f"{NAME}-{node}").split()]


def helpers(node, volume=""):
    return [pid for pid in host_processes(node) if (line := process_file(pid, "cmdline")).startswith("skein-volume\0") and volume in line]


def send(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def processes(node):
    """All processes of a host. Those of its containers have other namespaces, so they are found by their cgroups."""
    containers = [path.name for path in (RUN / node / "docker/containers").iterdir()]
    groups = {int(pid): process_file(pid, "cgroup") for pid in os.listdir("/proc") if pid.isdigit()}
    return host_processes(node) + [pid for pid, group in groups.items() if any(it in group for it in containers)]


def mounts(below):
    points = (Path(line.split()[1]) for line in Path("/proc/mounts").read_text().splitlines())
    return sorted((point for point in points if below in point.parents), reverse=True)


def pull_plug(*nodes):
    """Ends hosts without a word to the others. Their mounts go, and their disks lose what was not synced."""
    for node in nodes:
        testnet("cut", node)
    while found := [pid for node in nodes for pid in processes(node)]:
        send(found, signal.SIGKILL)
        for pid in found:
            agents.gone(pid)
    for node in nodes:
        (RUN / node / "agent.pid").unlink(missing_ok=True)
        if has_disk := disk(node).is_mount():
            directory = os.open(disk(node), os.O_RDONLY)
            fcntl.ioctl(directory, agents.EXT4_IOC_SHUTDOWN, struct.pack("I", agents.EXT4_GOING_FLAGS_NOLOGFLUSH))
            os.close(directory)
        for point in mounts(disk(node)):
            sh("umount", "--lazy", "--no-canonicalize", point)
        if has_disk:
            eventually(f"the disk of {node} to be free", lambda node=node: said("umount", disk(node))[0] == 0)
            # While another mount namespace has the stopped file system, `mount` would return that one.
            eventually("its loop device to go", lambda node=node: not sh("losetup", "--associated", RUN / node / "disk.img"))
            sh("mount", RUN / node / "disk.img", disk(node))


def plug_in(*nodes):
    for node in nodes:
        testnet("heal", node)
        testnet("start", node)


def repair():
    """Takes back every cut, kill and pulled plug."""
    testnet("heal")
    for node in NODES:
        testnet("start", node)
    all_ready(seconds=90)


@contextlib.contextmanager
def throttled(node, megabits):
    """Limits what a host receives, so that a copy to it lasts long enough for a fault to hit it."""
    port = ("dev", f"v{node[1:]}", "root")
    sh("tc", "-n", f"{NAME}-lab", "qdisc", "add", *port, "tbf", "rate", f"{megabits}mbit", "burst", "256kb", "latency", "20ms")
    try:
        yield
    finally:
        sh("tc", "-n", f"{NAME}-lab", "qdisc", "del", *port)


def received_bytes(node):
    [link] = json.loads(sh("ip", "-n", f"{NAME}-{node}", "-j", "-s", "link", "show", "eth0"))
    return link["stats64"]["rx"]["bytes"]


def replica_files(node, volume):
    """A node's synchronous replica of a volume, and the seed from which a move makes one."""
    return [path for name in ("data", "seed") if (path := disk(node) / volume / "copy" / name).exists()]


def purge():
    """Erases kept data and the trash."""
    if kept := set(re.findall(r"pvc-[\w-]+/kept-[\w-]+", on("n1", "agent", "volume", "ls"))):
        on("n1", "agent", "volume", "purge", "--yes", *kept)
    on("n1", "agent", "volume", "purge", "--yes", "--all")


class Binding(NamedTuple):
    """What the quorum has recorded of a volume."""

    volume: str
    primary: str
    in_sync: str | None
    # Of its newest checkpoint.
    phase: str | None
    holders: tuple[str, ...]

    @classmethod
    def of(cls, lease):
        labels = lease["metadata"]["labels"]
        record = json.loads(lease["metadata"].get("annotations", {}).get("skein.dev/checkpoints", "{}"))
        newest = (record.get("checkpoints") or [{}])[-1]
        return cls(lease["spec"]["holderIdentity"], labels.get("skein.dev/home"), labels.get("in-sync"), newest.get("phase"),
                   tuple(newest.get("holders", ())))


class Change(NamedTuple):
    time: float
    type: str
    object: dict


class Watch:
    """Collects each version of the objects at a path, since a poll would miss a short state. The path must have a query and an object."""

    def __init__(self, path, node="n1"):
        self.api = Api(node)
        self.events = self.api.stream(f"{path}&watch=true")
        self.changes = []
        self.thread = threading.Thread(target=self.follow, daemon=True)

    def __enter__(self):
        self.note(next(self.events))
        self.socket = self.api.connection.sock
        self.socket.settimeout(None)
        self.thread.start()
        return self

    def __exit__(self, *_):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.thread.join()
        self.api.connection.close()

    def note(self, event):
        self.changes.append(Change(time.time(), event["type"], event["object"]))

    def follow(self):
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            for event in self.events:
                self.note(event)

    def bindings(self, volume=None):
        """For a watch of BINDINGS: the versions so far, each with the time at which it came."""
        found = [(it.time, Binding.of(it.object)) for it in list(self.changes)]
        return [(moment, it) for moment, it in found if volume in (None, it.volume)]

    def records(self, volume):
        """The successive values of a binding's label `in-sync`."""
        assert self.thread.is_alive(), "the watch has ended, and may have missed a change"
        return [node for node, _ in itertools.groupby(it.in_sync for _, it in self.bindings(volume))]


class Ack(NamedTuple):
    name: str
    time: float
    node: str

    @property
    def run(self):
        """Identifies the start of the container."""
        return self.name.partition("-")[0]


class Writer:
    """A StatefulSet of one that runs `script`, and its claim of the same name."""

    # The path by which the pod mounts OUTSIDE.
    host_path = OUTSIDE

    def __init__(self, name, script=RECORDS, kinds=("records",), settings=SYNC, annotations=(), size="100Mi", nodes=STORAGE_NODES, grace=2):
        self.name, self.pod, self.script, self.kinds, self.annotations = name, f"{name}-0", script, kinds, dict(annotations)
        self.nodes = nodes
        self.grace = grace
        (OUTSIDE / name).mkdir()
        (OUTSIDE / name).chmod(0o777)
        claim(name, size, annotations={"skein.dev/copies-on": f"kubernetes.io/hostname in ({','.join(nodes)})", **settings})
        self.deploy()

    def deploy(self, version=1):
        env = [{"name": "APP", "value": self.name}, {"name": "VERSION", "value": str(version)},
               {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]
        # Kubernetes expands $(NAME) and $$.
        container = {"name": "c", "image": "databases:1", "command": ["sh", "-c", (PRELUDE + self.script).replace("$", "$$")], "env": env,
                     "volumeMounts": [{"name": it, "mountPath": f"/{it}"} for it in ("data", "outside")]}
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": self.nodes}]}
        pod = {"containers": [container], "terminationGracePeriodSeconds": self.grace, "securityContext": {"runAsUser": 999},
               "volumes": [{"name": "data", **of(self.name)}, {"name": "outside", "hostPath": {"path": str(self.host_path)}}],
               "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}}
        labels = {"app": self.name}
        apply({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": self.name, "annotations": self.annotations},
               "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}})

    def remove(self):
        kubectl("delete", "statefulset,pvc", self.name, "--ignore-not-found", "--wait=false")

    def stop(self):
        kubectl("scale", "statefulset", self.name, "--replicas=0")
        kubectl("wait", "pod", self.pod, "--for=delete", "--timeout=60s")

    def acks(self, kind=None):
        path = OUTSIDE / self.name / (kind or self.kinds[0])
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [Ack(name, float(moment), node) for name, moment, node in map(str.split, lines)]

    def writes(self, on=None, seconds=90, count=3):
        """Waits for further writes of every kind. Returns the last of the first kind."""
        since = now()

        def look():
            new = [[it for it in self.acks(kind) if it.time > since and on in (None, it.node)] for kind in self.kinds]
            return len(new[0]) >= count and all(new) and new[0][-1]

        return self.wait(f"writes on {on or 'any node'}", look, seconds)

    def is_silent(self, seconds):
        before = self.acks()
        time.sleep(seconds)
        return self.acks() == before

    def longest_pause(self, since):
        times = [since, *(it.time for it in self.acks() if it.time > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def wait(self, what, probe, seconds=60):
        try:
            return eventually(f"{self.name}: {what}", probe, seconds, despite=(OSError,))
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.report()}") from None

    def report(self):
        commands = (("get", "pods,nodes", "-owide"), ("describe", "pvc", self.name), ("events", "--for", f"pod/{self.pod}"),
                    ("logs", self.pod, "--tail=15"))
        return "\n".join(kubectl(*command, "--request-timeout=5s", check=False) for command in commands)

    def events(self, reason):
        found = get("events", "--field-selector", f"involvedObject.name={self.name},reason={reason}")["items"]
        return [it["message"] for it in sorted(found, key=lambda it: it.get("lastTimestamp") or "")]

    def volume(self):
        return get("pvc", self.name)["spec"]["volumeName"]

    def primary(self):
        return get("pv", self.volume())["metadata"]["labels"]["skein.dev/home"]

    def binding(self):
        volume = self.volume()
        leases = get("leases", "-n", "kube-system", "-l", "deed")["items"]
        return {it.volume: it for it in map(Binding.of, leases)}[volume]

    def replica_is(self, node, reason, seconds=60):
        self.wait(f"the replica on {node} to be {reason}", lambda: copies(self.name)[node]["reason"] == reason, seconds)

    def protected(self, seconds=90):
        """Waits until the replica is in sync. Returns the nodes of the primary and the replica."""
        def look():
            primary = self.primary()
            in_sync = {node for node, it in copies(self.name).items() if it["reason"] == "InSync"}
            replica = min(in_sync & set(self.nodes) - {primary}, default=None)
            return replica and helpers(replica, self.volume()) and (primary, replica)

        return self.wait("a replica in sync", look, seconds)

    def data(self, node):
        """The primary's file, or its directory if the volume is not synchronous."""
        [path] = shelf(self.name, node).glob("data-*")
        return path

    def mount_point(self, node):
        return self.data(node).with_name(self.data(node).name.replace("data", "mount"))

    def replica(self, node):
        return shelf(self.name, node) / "copy/data"

    def kept(self):
        return [path for node in self.nodes for path in shelf(self.name, node).glob("kept-*")]

    def run(self, script):
        return inside(self.pod, script)

    def lost(self, kind="records", listing="cat /data/records"):
        """Returns the acknowledged writes that the pod does not list."""
        acks = self.acks(kind)
        assert acks, f"{self.name} has acknowledged no {kind}"
        present = set(self.wait(f"the list of {kind}", lambda: self.run(listing)).split())
        return [it for it in acks if it.name not in present]

    @contextlib.contextmanager
    def frozen(self):
        """Holds the file system with an empty journal. Yields the files of the primary and the replica."""
        primary, replica = self.protected()
        point = self.mount_point(primary)
        assert point.is_mount(), "this would freeze another file system"
        sh("fsfreeze", "--freeze", point)
        try:
            yield self.data(primary), self.replica(replica)
        finally:
            sh("fsfreeze", "--unfreeze", point)

    def check_files(self):
        """Stops the pod, and checks that both copies are the same, clean file system."""
        self.stop()
        with self.frozen() as files:
            for file in files:
                code, text = said("e2fsck", "-fn", f"{file}?offset={HEADER_BYTES}")
                assert code == 0, f"{file}: {text}"
            sh("cmp", f"--ignore-initial={HEADER_BYTES}", *files)


@contextlib.contextmanager
def mounted(file):
    """Mounts a volume file without Skein. Yields the directory of the app's files."""
    point = RUN / "by-hand"
    sh("mount", "--mkdir", "-o", "ro,noload,loop,offset=1M", file, point)
    try:
        yield point / "data"
    finally:
        sh("umount", point)


def verify_files(directory, acks):
    """Has fio verify the files that it has written."""
    for start in range(0, len(acks), 100):
        jobs = [it for ack in acks[start:start + 100] for it in (f"--name={ack.name}", f'--verify_pattern="{ack.name}"%o')]
        sh("fio", f"--directory={directory}", *FIO.split(), "--verify_only", "--allow_file_create=0", "--thread", *jobs)
