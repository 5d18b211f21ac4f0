"""The agents' processes on the hosts of a testnet: their ends, and what they use."""

import contextlib
import fcntl
import os
import signal
import struct
import time
from pathlib import Path

from commands import sh
from testnet import NAME, RUN, docker, testnet

EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


def pid_of(node="n1"):
    return int((RUN / node / "agent.pid").read_text())


def kill(node):
    """kill -9 of a node's agent, at once; returns its process id: see `gone`."""
    pid = pid_of(node)
    os.kill(pid, signal.SIGKILL)
    (RUN / node / "agent.pid").unlink()
    return pid


def gone(pid, seconds=30):
    """Waits until the kernel has taken down what a process leaves behind: a second or two for a network namespace."""
    end = time.monotonic() + seconds
    while os.path.exists(f"/proc/{pid}"):
        assert time.monotonic() < end, f"process {pid} is there after {seconds} s"
        time.sleep(0.005)


def cut_disk_power(node):
    """Stops the ext4 that is mounted as a node's data directory. It loses what was not synced."""
    assert (RUN / node / "data").is_mount(), "this would stop the machine's own file system"
    directory = os.open(RUN / node / "data", os.O_RDONLY)
    fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
    os.close(directory)


def lose_power(node):
    """Ends agent, Docker and every container of a host, without a word to any."""
    testnet("kill", node)
    pids = docker("inspect", "-f", "{{.State.Pid}}", *docker("ps", "-q", node=node).split(), node=node).split()
    pids = {int(pid) for pid in pids + sh("ip", "netns", "pids", f"{NAME}-{node}").split()} - {0}
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    for pid in pids:
        gone(pid)


def resident(node="n1"):
    """Bytes of memory that a node's agent holds."""
    return 1024 * number(node, "status", "VmRSS")


def anonymous(node="n1"):
    """Bytes of memory that a node's agent has allocated and touched."""
    return 1024 * number(node, "status", "RssAnon")


def written(node="n1"):
    """Bytes that a node's agent has had written to disks."""
    return number(node, "io", "write_bytes")


def number(node, file, name):
    """A number that the kernel gives of a node's agent."""
    lines = Path(f"/proc/{pid_of(node)}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def cpu_seconds(node="n1", pid=None):
    """Seconds of processor time that a node's agent has used, or another process."""
    # The clock of clock_getcpuclockid(3). The ticks in /proc are too coarse for an idle process.
    return time.clock_gettime(~int(pid or pid_of(node)) << 3 | 2)
