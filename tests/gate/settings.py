"""The runner's settings from the environment."""

import os
import sys
from pathlib import Path

USAGE_ERROR = 2
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "skein"
# A run works in a temporary copy of this directory.
CHECKOUT = Path(os.environ.get("SKEIN_TESTED_CHECKOUT") or Path(__file__).resolve().parents[2])
DIST = CHECKOUT / (os.environ.get("SKEIN_DIST") or "dist")


def number(variable: str, default: int, minimum: int = 1) -> int:
    """Reads a whole number. Exits if the variable holds anything else."""
    value = os.environ.get(variable) or str(default)
    if not value.isdecimal() or int(value) < minimum:
        print(f"{variable}={value}: expected a whole number of at least {minimum}", file=sys.stderr)
        sys.exit(USAGE_ERROR)
    return int(value)
