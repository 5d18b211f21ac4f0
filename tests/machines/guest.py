"""Drives a machine that `testnet/guest` boots, and the pods that the tests run on it."""

import base64
import json
import shutil
import socket
import subprocess
import time
import unittest

from commands import eventually
from testnet import ROOT, RUN, create, get, is_ready, kubectl, on, ready_nodes

HOST, NUMBER = "x1", 201
SHARED = RUN / HOST / "shared"
# Emulation is ten to twenty times slower than the machine, and slower yet beside other work.
TIMEOUT = 300
# The first boot unpacks Debian.
BOOT_TIMEOUT = 1500
SERVE = "mkdir -p /www; echo $(uname -m) >/www/index.html; touch /ready; echo serving on $(uname -m); exec httpd -f -h /www"


class Guest:
    """A machine that runs from its creation until `power_off`, or the end of the module's tests."""

    def __init__(self, architecture, *kernel_parameters):
        self.qemu = subprocess.Popen([ROOT / "testnet/guest", HOST, str(NUMBER), architecture, *kernel_parameters])
        unittest.addModuleCleanup(self.qemu.wait)
        unittest.addModuleCleanup(self.qemu.terminate)
        self.commands = socket.socket(socket.AF_UNIX)
        unittest.addModuleCleanup(self.commands.close)
        self.answers = self.commands.makefile()
        self.connect()
        self.run("systemctl start docker")

    def connect(self):
        deadline = time.monotonic() + BOOT_TIMEOUT
        while self.commands.connect_ex(str(RUN / HOST / "commands.sock")) != 0:
            assert self.qemu.poll() is None and time.monotonic() < deadline, "QEMU did not start"
            time.sleep(0.5)
        # The request waits in the socket until the guest agent has started.
        self.commands.settimeout(BOOT_TIMEOUT)
        self.call("guest-ping")

    def call(self, command, **arguments):
        self.commands.sendall(json.dumps({"execute": command, "arguments": arguments}).encode() + b"\n")
        line = self.answers.readline()
        assert line, f"the machine stopped:\n{(RUN / HOST / 'console.log').read_text(errors='replace')[-2000:]}"
        answer = json.loads(line)
        assert "return" in answer, answer
        return answer["return"]

    def run(self, script, timeout=TIMEOUT):
        """Runs a shell script as root. Returns its output, or raises with it if the script fails."""
        pid = self.call("guest-exec", path="/bin/sh", arg=["-ec", script], env=["PATH=/usr/sbin:/usr/bin", "HOME=/root"],
                        **{"capture-output": True})["pid"]
        deadline = time.monotonic() + timeout
        while not (status := self.call("guest-exec-status", pid=pid))["exited"]:
            assert time.monotonic() < deadline, f"{script} did not end within {timeout} s"
            time.sleep(0.3)
        output, errors = (base64.b64decode(status.get(f"{stream}-data", "")).decode(errors="replace") for stream in ("out", "err"))
        assert status.get("exitcode") == 0, f"{script} failed:\n{output}{errors}"
        return output.strip()

    def join(self, package):
        """Installs a package and joins n1's cluster, as the manual says."""
        shutil.copy(package, SHARED / "skein.deb")
        self.run("dpkg -i /srv/skein.deb")
        self.run(f"agent install {on('n1', 'agent', 'token', 'create').strip()}")
        wait(f"{HOST} to be Ready", lambda: HOST in ready_nodes("n1"))

    def cgroup_of(self, container):
        """The directory of a Docker container's cgroup."""
        return "/sys/fs/cgroup" + self.run(f"cut -d: -f3 /proc/$(docker inspect -f '{{{{.State.Pid}}}}' {container})/cgroup")

    def power_off(self):
        self.call("guest-exec", path="/usr/bin/systemctl", arg=["poweroff"])
        self.qemu.wait(TIMEOUT)


def wait(what, probe):
    return eventually(what, probe, TIMEOUT, every=1)


def pod_spec(image, script, container=(), **spec):
    return {"terminationGracePeriodSeconds": 1, **spec,
            "containers": [{"name": "c", "image": image, "command": ["sh", "-c", script], **dict(container)}]}


def run_pod(name, spec, node=HOST, **metadata):
    create(apiVersion="v1", kind="Pod", metadata={"name": name, "labels": {"app": name}, **metadata},
           spec={"nodeSelector": {"kubernetes.io/hostname": node}, **spec})


def ready(name):
    """Waits for a pod to be ready, and returns it."""
    try:
        return wait(f"{name} to be ready", lambda: is_ready(pod := get("pod", name)) and pod)
    except AssertionError as error:
        raise AssertionError(f"{error}\n{kubectl('describe', 'pod', name)}") from None


def inside(name, script):
    return kubectl("exec", name, "--", "sh", "-c", script).strip()


def usage(name):
    """Waits until `kubectl top` shows that a pod uses the processor. Returns its millicores and MiB."""

    def read():
        _, cpu, memory = kubectl("top", "pod", name, "--no-headers").split()
        return cpu != "0m" and (int(cpu.removesuffix("m")), int(memory.removesuffix("Mi")))

    return wait(f"the processor use of {name}", read)
