"""Limits the jobs that wait on real clocks, across all runs on this machine, so that two runs do not fail each other's bounds."""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator

import records
import settings
from job import stopping

# A real-time job uses up to a core, and the compute jobs take what it leaves. More of them would miss deadlines and end no sooner.
COUNT = settings.number("SKEIN_JOBS", min(len(os.sched_getaffinity(0)), 4))
POLL_SECONDS = 0.1


@contextlib.contextmanager
def taken(count: int, give_up_at: float) -> Iterator[bool]:
    """Holds `count` slots. Yields False if they do not come free before the monotonic time `give_up_at`, or the run stops."""
    with contextlib.ExitStack() as held:
        # Whoever has the turn gets the next free slots, so a job that needs all of them is not overtaken.
        with contextlib.ExitStack() as turn:
            has_slots = _wait(turn, ["turn"], 1, give_up_at) and _wait(held, [str(n) for n in range(COUNT)], count, give_up_at)
        yield has_slots


def _wait(held: contextlib.ExitStack, names: list[str], count: int, give_up_at: float) -> bool:
    directory = records.DIRECTORY / "slots"
    directory.mkdir(parents=True, exist_ok=True)
    free = [held.enter_context(open(directory / name, "w")) for name in names]
    while not stopping.is_set() and time.monotonic() < give_up_at:
        for file in list(free):
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                free.remove(file)
            if len(names) - len(free) == count:
                return True
        time.sleep(POLL_SECONDS)
    return False
