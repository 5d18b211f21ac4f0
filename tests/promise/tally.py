"""The counts of a run, and what was wrong in it."""

import statistics
from dataclasses import dataclass, field
from typing import NamedTuple


class Problem(NamedTuple):
    # lost: an acknowledged write is gone, and nothing excuses that.
    # false yes: `agent apps` said yes, and then the app lost a write or needed a person.
    # two writers: two machines that did not reach each other have both acknowledged a write, or both claimed to lead.
    # corrupt: the app reads data that it has not written, or that a bad version has migrated.
    # unhealed: damage to one disk has outlasted a comparison.
    # failed: an operation failed that no fault disturbed.
    # stuck: all nodes are back, but the app does not run or is not protected.
    kind: str
    step: str
    what: str

    def __str__(self):
        return f"{self.kind} in {self.step}: {self.what}"


@dataclass
class Tally:
    steps: int = 0
    acknowledged_writes: int = 0
    lost_writes: int = 0
    # To a restore, a bad version or a loss that was announced.
    given_up_writes: int = 0
    # The answers that the loss of a node has put to the test.
    yeses: int = 0
    false_yeses: int = 0
    noes: int = 0
    # The losses of a node in a switch, before which there was no time to ask.
    unasked: int = 0
    # The losses of a node after which the app stayed down, whatever the answer was.
    outages: int = 0
    # The faults that were aimed at a moment of a switch, and came later because the operation had no such moment.
    missed_switches: int = 0
    # Bad updates that a fault has left to the user's decision.
    rollbacks_by_hand: int = 0
    # Those of them that could not be undone, since the volume had failed over without its checkpoint.
    lost_checkpoints: int = 0
    damages: int = 0
    healed_damages: int = 0
    # The seconds without a write after each true yes.
    pauses: list[float] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)

    def __str__(self):
        counts = {name: value for name, value in vars(self).items() if isinstance(value, int)}
        if self.pauses:
            counts |= {"median_pause_s": round(statistics.median(self.pauses)), "longest_pause_s": round(max(self.pauses))}
        return " ".join(f"{name}={value}" for name, value in (counts | {"problems": len(self.problems)}).items())
