"""Runs an x86_64 binary that has symbols, and logs the address of each function when it first runs.

    tracer.py LOG BINARY [ARGUMENT...]

Sampling would miss functions that run once, and an emulator would change the timing. So every function starts with a
breakpoint, which is removed when it is hit. The binary takes over this process ID, and a detached process traces it.
"""

import contextlib
import ctypes
import os
import signal
import sys
from pathlib import Path
from typing import TextIO

from symbols import functions

# From <sys/ptrace.h>, <sys/wait.h> and <sys/reg.h>.
PEEKUSER, POKEUSER, CONT, DETACH, SEIZE = 3, 6, 7, 17, 0x4206
TRACE_FORK_VFORK_CLONE_EXEC = 0x1E
EVENT_EXEC = 4
WAIT_ALL = 0x40000000
RIP_OFFSET = 16 * 8
BREAKPOINT = 0xCC

ptrace = ctypes.CDLL(None, use_errno=True).ptrace
ptrace.argtypes, ptrace.restype = [ctypes.c_long] * 4, ctypes.c_long


class Breakpoints:
    """A breakpoint at the start of each function of a binary."""

    def __init__(self, binary: str) -> None:
        self.binary = binary
        self.addresses = sorted(dict(functions(binary)))
        self.first_bytes: dict[int, bytes] = {}

    def load_address(self, thread: int) -> int:
        with Path(f"/proc/{thread}/maps").open() as maps:
            return next(int(line.split("-")[0], 16) for line in maps if line.rstrip().endswith(self.binary))

    def set_all(self, thread: int) -> None:
        first, last = self.addresses[0], self.addresses[-1]
        start = self.load_address(thread) + first
        with Path(f"/proc/{thread}/mem").open("r+b") as memory:
            code = bytearray(os.pread(memory.fileno(), last - first + 1, start))
            for address in self.addresses:
                self.first_bytes[address] = bytes([code[address - first]])
                code[address - first] = BREAKPOINT
            os.pwrite(memory.fileno(), code, start)

    def remove_hit(self, thread: int) -> int:
        """Removes the breakpoint that stopped this thread, and returns its function's address."""
        position = ptrace(PEEKUSER, thread, RIP_OFFSET, 0) - 1
        address = position - self.load_address(thread)
        with Path(f"/proc/{thread}/mem").open("r+b") as memory:
            os.pwrite(memory.fileno(), self.first_bytes[address], position)
        ptrace(POKEUSER, thread, RIP_OFFSET, position)
        return address


def follow(breakpoints: Breakpoints, log: TextIO) -> None:
    """Traces the attached process, its threads, and its children that run the same binary, until all have exited."""
    with contextlib.suppress(ChildProcessError):
        while True:
            thread, status = os.waitpid(-1, WAIT_ALL)
            if not os.WIFSTOPPED(status):
                continue
            event, received = status >> 16, os.WSTOPSIG(status)
            # A thread can be killed while it is stopped.
            with contextlib.suppress(OSError, StopIteration):
                if event == EVENT_EXEC and not Path(f"/proc/{thread}/exe").samefile(breakpoints.binary):
                    ptrace(DETACH, thread, 0, 0)
                    continue
                if event == EVENT_EXEC:
                    breakpoints.set_all(thread)
                elif not event and received == signal.SIGTRAP:
                    log.write(f"{breakpoints.remove_hit(thread)}\n")
                ptrace(CONT, thread, 0, 0 if event or received == signal.SIGTRAP else received)


def main(log: str, binary: str, *arguments: str) -> None:
    traced = os.getpid()
    wait, attached = os.pipe()
    if os.fork():
        os.close(attached)
        os.wait()
        if not os.read(wait, 1):
            sys.exit(f"cannot trace {binary}")
        os.execv(binary, [binary, *arguments])
    elif not os.fork():
        with Path(log).open("a", buffering=1) as file:
            breakpoints = Breakpoints(binary)
            if ptrace(SEIZE, traced, 0, TRACE_FORK_VFORK_CLONE_EXEC) < 0:
                sys.exit(f"ptrace: {os.strerror(ctypes.get_errno())}")
            os.write(attached, b"1")
            follow(breakpoints, file)


if __name__ == "__main__":
    main(*sys.argv[1:])
