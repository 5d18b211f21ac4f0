"""The releases that the upgrade tests start from. SKEIN_UPGRADE_FROM selects one by its commit; the default is the latest."""

import os
import unittest.mock

from testnet import testnet

FEATURE_LEVELS = {"0579a29": 5, "e6667c2": 7, "85a69058": 9, "8bae825e": 10}
RELEASE = os.environ.get("SKEIN_UPGRADE_FROM") or list(FEATURE_LEVELS)[-1]
assert RELEASE in FEATURE_LEVELS, f"SKEIN_UPGRADE_FROM={RELEASE}: the releases are {', '.join(FEATURE_LEVELS)}"
LEVEL = FEATURE_LEVELS[RELEASE]


def released():
    """Returns the path of the release's agent, which is built on first use."""
    return testnet("released", RELEASE, timeout=3000).strip()


def using(binary):
    """A context in which the testnet starts this agent."""
    return unittest.mock.patch.dict(os.environ, SKEIN_AGENT=str(binary))
