"""The runner's settings from the environment."""

import os
import sys

USAGE_ERROR = 2


def number(variable: str, default: int, minimum: int = 1) -> int:
    """Reads a whole number. Exits if the variable holds anything else."""
    value = os.environ.get(variable) or str(default)
    if not value.isdecimal() or int(value) < minimum:
        print(f"{variable}={value}: expected a whole number of at least {minimum}", file=sys.stderr)
        sys.exit(USAGE_ERROR)
    return int(value)
