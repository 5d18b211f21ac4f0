"""Claims, their volumes and their copies on a testnet."""

import calendar
import time

from commands import eventually
from testnet import RUN, create, get, is_ready, kubectl


def claim(name, size="100Mi", annotations=(), **spec):
    create(apiVersion="v1", kind="PersistentVolumeClaim", metadata={"name": name, "annotations": dict(annotations)},
           spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, **spec})


def pod(name, volume=None, mount=(), command=("sleep", "10000"), **spec):
    """The manifest of a pod that has a volume at /data: the claim of its own name, if no other is given."""
    container = {"name": "c", "image": "databases:1", "command": command, "volumeMounts": [{"name": "v", "mountPath": "/data", **dict(mount)}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [{"name": "v", **(volume or of(name))}], **spec}}


def of(name):
    return {"persistentVolumeClaim": {"claimName": name}}


def ready(name, seconds=90):
    """Waits for a pod; returns its node."""
    return eventually(f"{name} to be ready", lambda: is_ready(found := get("pod", name)) and found["spec"]["nodeName"], seconds)


def inside(name, script):
    ready(name)
    return kubectl("exec", name, "--", "sh", "-c", script).strip()


def shelf(name, node):
    """What a node holds of a claim's volume."""
    return RUN / node / "data/volumes" / get("pvc", name)["spec"]["volumeName"]


def copies(name):
    """The conditions that tell of a claim's copies, by node."""
    conditions = get("pvc", name)["status"].get("conditions", [])
    return {c["type"].removeprefix("CopyOn-"): c for c in conditions if c["type"].startswith("CopyOn-")}


def copied(name, since, seconds=60):
    """Waits for a copy of that moment or a later one; returns its node and what is said of the round."""

    def look():
        for node, told in copies(name).items():
            if told["reason"] == "Copied" and calendar.timegm(time.strptime(told["lastProbeTime"], "%Y-%m-%dT%H:%M:%SZ")) >= since:
                return node, told["message"]
        raise AssertionError(copies(name))

    return eventually(f"a copy of {name}", look, seconds, every=0.5)
