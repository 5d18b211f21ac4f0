"""Counts what running processes do. Unlike times, counts hardly depend on the machine or its load."""

import contextlib
import ctypes
import functools
import os
import signal
import struct
import subprocess
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from commands import sh

IN_CLOSE_NOWRITE, IN_OPEN = 0x10, 0x20


@dataclass
class Costs:
    allocations: int = 0
    system_calls: Counter = field(default_factory=Counter)
    written: int = 0
    seconds: float = 0


@functools.cache
def counter_offset(binary):
    """Returns the address of the allocator's counter, relative to the start of the binary in memory."""
    return int(sh("sh", "-c", 'nm --no-sort "$0" | grep -w SKEIN_ALLOCATIONS', binary).split()[0], 16)


def allocations(pid):
    """Returns the number of allocations that a debug build of the agent has made."""
    binary = os.readlink(f"/proc/{pid}/exe")
    mapping = next(line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if line.endswith(binary))
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        memory.seek(int(mapping.split("-")[0], 16) + counter_offset(binary))
        return struct.unpack("N", memory.read(struct.calcsize("N")))[0]


def written(pid):
    """Returns the bytes that a process has had written to disks."""
    return int(Path(f"/proc/{pid}/io").read_text().partition("write_bytes:")[2].split()[0])


@contextlib.contextmanager
def counted(pids):
    """Yields the sum of these processes' costs, which is filled in when the block ends. Child processes are left out."""
    costs = Costs()
    # The first read looks the counter up, which takes seconds.
    assert allocations(pids[0]), "only the dev profile counts allocations"
    with tempfile.NamedTemporaryFile("r") as summary:
        command = ["strace", "-f", "--detach-on=execve", "-c", "--summary-columns=name,calls", "-o", summary.name]
        with subprocess.Popen(command + [f"-p{pid}" for pid in pids], stderr=subprocess.PIPE, text=True) as strace:
            try:
                for _ in pids:
                    assert "attached" in (line := strace.stderr.readline()), line
                before, started = sum(map(allocations, pids)), time.monotonic()
                written_before = sum(map(written, pids))
                yield costs
                costs.written = sum(map(written, pids)) - written_before
                costs.allocations, costs.seconds = sum(map(allocations, pids)) - before, time.monotonic() - started
            finally:
                strace.send_signal(signal.SIGINT)
                strace.communicate()
        rows = map(str.split, summary)
        costs.system_calls.update({name: int(calls) for name, calls in rows if calls.isdigit() and name != "total"})


@contextlib.contextmanager
def directory_reads(directory):
    """Yields a function that returns how often any process has opened the directory since the last call, as each scan must."""
    libc = ctypes.CDLL(None)
    with open(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as queue:
        # The kernel would merge opens that had no other event between them.
        assert libc.inotify_add_watch(queue.fileno(), bytes(directory), IN_OPEN | IN_CLOSE_NOWRITE) >= 0, directory

        def count():
            events, opens = b"".join(iter(lambda: queue.read(1 << 16), None)), 0
            while events:
                _, mask, _, name_length = struct.unpack_from("iIII", events)
                opens += bool(mask & IN_OPEN and not name_length)
                events = events[struct.calcsize("iIII") + name_length:]
            return opens

        yield count
