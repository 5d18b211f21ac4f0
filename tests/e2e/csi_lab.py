"""Runs csi_driver.py on a node of the testnet."""

from pathlib import Path

from commands import eventually
from testnet import RUN, create, get

DRIVER = "folders.test.dev"


def start_driver(node, image, **spec):
    """Creates the CSIDriver with this spec, the class `folders` and the DaemonSet `driver`. Returns the drivers of the node's CSINode."""
    root, storage = str(RUN / node / "kubelet"), "storage.k8s.io/v1"
    create(apiVersion=storage, kind="CSIDriver", metadata={"name": DRIVER}, spec={"podInfoOnMount": True, **spec})
    create(apiVersion=storage, kind="StorageClass", metadata={"name": "folders"}, provisioner=DRIVER)
    # It runs on this machine's Python.
    paths = {it: f"/{it}" for it in ("usr", "lib", "lib64") if Path("/", it).exists()} | {"root": root, "code": str(Path(__file__).resolve().parent)}
    mounts = [{"name": name, "mountPath": path, "readOnly": name != "root"} for name, path in paths.items()]
    container = {"name": "c", "image": image, "command": ["/usr/bin/python3", f"{paths['code']}/csi_driver.py", root], "volumeMounts": mounts}
    pod = {"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 1, "containers": [container],
           "volumes": [{"name": name, "hostPath": {"path": path, "type": "Directory"}} for name, path in paths.items()]}
    create(apiVersion="apps/v1", kind="DaemonSet", metadata={"name": "driver"},
           spec={"selector": {"matchLabels": {"app": "driver"}}, "template": {"metadata": {"labels": {"app": "driver"}}, "spec": pod}})
    return eventually("the driver", lambda: get("csinode", node)["spec"]["drivers"], 90)
