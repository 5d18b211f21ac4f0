"""The notation of a step, `OPERATION['][+FAULT:ROLE[@WHEN][!]]`, such as `move'+plug:primary@Preparing2`, and how steps are drawn.

OPERATION  a class of operations.py, in lower case. With `'`, its variant.
FAULT      a class of faults.py, in lower case.
ROLE       the node that it hits: see `User.node_in_role`.
WHEN       seconds after the operation's start, or after one of these: `end`, its end; `yes`, the moment at which the answer of
           `agent apps` turns from no to yes; a name in switches.py, that moment of a switch; any other word, the moment at which a
           command prints that. At a switch without seconds, the fault comes at once, and `agent apps` is not asked.
!          if the app stays down, the user runs `agent failover` before the node returns.
"""

import random
import re
from typing import NamedTuple

from faults import FAULTS
from operations import OPERATIONS

NOTATION = re.compile(r"(\w+)('?)(?:\+(\w+):(primary|replica|third|web|leader)(?:@([A-Za-z]*)([\d.]*))?(!?))?")
# The share of the steps that get no fault, although their operation allows one.
WITHOUT_FAULT = 0.1


class Step(NamedTuple):
    text: str
    operation: str
    is_variant: bool
    fault: str | None
    role: str | None
    cue: str | None
    delay: float
    is_impatient: bool

    @classmethod
    def parse(cls, text):
        found = NOTATION.fullmatch(text)
        if not found or found[1] not in OPERATIONS or found[3] not in (None, *FAULTS):
            raise ValueError(f"{text} is no step: see {__file__}")
        operation, variant, fault, role, cue, delay, impatient = found.groups()
        return cls(text, operation, bool(variant), fault, role, cue, float(delay or 0), bool(impatient))


def draw(seed, count):
    """Returns the first `count` steps of a seed."""
    source = random.Random(seed)
    return [draw_one(source) for _ in range(count)]


def draw_one(source):
    def pick(weights):
        return source.choices(list(weights), list(weights.values()))[0]

    name = pick({name: it.weight for name, it in OPERATIONS.items()})
    operation = name + source.choice(("", "'"))
    window = OPERATIONS[name].window
    is_idle = name == "idle"
    if window is None or not is_idle and source.random() < WITHOUT_FAULT:
        return operation
    # During other operations, the volume may have only one good copy for damage to hit.
    fault = pick({name: it.weight for name, it in FAULTS.items() if is_idle or name != "rot"})
    # The answer never turns while nothing is done.
    cues = {"end": 1, "yes": 0 if is_idle else 1, f"{source.uniform(0, window):.1f}": 3}
    for switch in OPERATIONS[name].switches:
        cues |= {switch: 1, f"{switch}{source.uniform(0.1, 1):.1f}": 0.5}
    return f"{operation}+{fault}:{pick(FAULTS[fault].roles)}@{pick(cues)}{source.choice(('', '!'))}"
