"""Runs commands, waits for what comes of them, and does things at once."""

import contextlib
import os
import pty
import re
import subprocess
import threading
import time

# Older versions of kubectl log this at random, if the empty first message of an `exec` or `attach` session arrives before
# they have set up their streams: https://github.com/kubernetes/kubernetes/pull/131203
KUBECTL_NOISE = re.compile(r"^E\d{4} .* websocket\.go:\d+\] Unknown stream id \d, discarding message\n", re.MULTILINE)


def sh(*command, check=True, timeout=180, stdin=None):
    """Runs a command; returns its standard output, or on failure raises with all that it said."""
    command = [str(part) for part in command]
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, input=stdin)
    if check and done.returncode != 0:
        raise AssertionError(f"{' '.join(command)} exited {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def said(*command, timeout=60, stdin=None):
    """Runs a command that may fail; returns its exit code and all that it said."""
    done = subprocess.run([str(part) for part in command], capture_output=True, text=True, timeout=timeout, input=stdin)
    return done.returncode, done.stdout + KUBECTL_NOISE.sub("", done.stderr)


def at_terminal(answer, command, is_captured=False):
    """Runs a command whose input is a terminal, where `answer` is typed; returns its exit code and all that it said.

    Its output goes to that terminal too, unless it `is_captured`. The words are those of a pipe, so that a test can compare the two."""
    keyboard, terminal = pty.openpty()
    with open(keyboard, "r+b", buffering=0) as user:
        with open(terminal, "r+b", buffering=0) as tty:
            user.write(f"{answer}\n".encode())
            if is_captured:
                done = subprocess.run(command, stdin=tty, capture_output=True, text=True, timeout=120)
                return done.returncode, done.stdout + done.stderr
            code = subprocess.run(command, stdin=tty, stdout=tty, stderr=tty, timeout=120, env={**os.environ, "SKEIN_WORDS": "kubernetes"}).returncode
        shown = b""
        # Once the terminal is closed and read to its end, a read fails.
        with contextlib.suppress(OSError):
            while part := user.read(4096):
                shown += part
        return code, shown.decode()


@contextlib.contextmanager
def listening(*command):
    """Runs a command that listens on this machine, as kubectl's `port-forward` and `proxy` do; yields the port."""
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        line = process.stdout.readline()
        assert line, process.communicate()[1]
        yield int(re.search(r"127.0.0.1:(\d+)", line)[1])
    finally:
        process.kill()
        process.communicate()


def eventually(what, probe, seconds=30, every=None, despite=()):
    """Calls `probe` until it returns something true, which is returned. `despite`: errors that it may raise until then, besides
    those that are an answer which is not the right one yet. Without `every`, the pause is a tenth of the wait so far, from 0.2 to 1 s."""
    began = time.monotonic()
    end = began + seconds
    last = None
    while time.monotonic() < end:
        try:
            last = probe()
            if last:
                return last
        except (AssertionError, KeyError, subprocess.TimeoutExpired, *despite) as error:
            last = error
        time.sleep(min(max((time.monotonic() - began) / 10, 0.2), 1) if every is None else every)
    raise AssertionError(f"waited {seconds} s in vain: {what}; last seen: {last}")


class TooSlow(AssertionError):
    """The only kind of failure that can get a second try: see tests/gate/second-try.toml."""


def check_bound(test, what, value, limit):
    """Checks a figure that grows on a busy machine. The test goes on after a miss, so that its other checks run on the first try."""
    if os.environ.get("SKEIN_NO_BOUNDS"):
        print(f"{what}: {value:.2f}; `full` checks that it is below {limit}")
        return
    with test.subTest(what):
        if value >= limit:
            raise TooSlow(f"{what}: {value:.2f} is not below {limit}")


def at_once(work, *arguments):
    """Calls `work` as `map` does, all calls at the same time; returns when the last is done."""
    threads = [threading.Thread(target=work, args=one) for one in zip(*arguments)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
