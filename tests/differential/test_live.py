"""Skein's answers against those of a running kube-apiserver, for more mutants than the recorded ones.

SKEIN_SEED chooses other mutants. With SKEIN_RECORD=1 the recording that `full` replays is written again first.
"""

import os
import tempfile
import unittest

import compare
import differences
from checks import Checks
from testnet import boot, testnet

# How many times the usual share of the mutants is sent.
MORE = 2
SEED = int(os.environ.get("SKEIN_SEED", compare.SEED))


class Live(Checks, unittest.TestCase):
    slack = MORE * 1.25

    @classmethod
    def setUpClass(cls):
        directory = cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.addClassCleanup(testnet, "upstream", "down", directory)
        testnet("upstream", "up", directory, timeout=900)
        if os.environ.get("SKEIN_RECORD"):
            compare.save(compare.record(directory, compare.SEED, compare.SHARE), compare.RECORDING)
        answers = compare.record(directory, SEED, MORE)
        boot("--nodes", "1", "--no-docker")
        cls.comparison = compare.Comparison(answers)
        print(cls.comparison.summary())
        seen = {gap for found in cls.comparison.unintended for gap in differences.matching(found, differences.GAPS)}
        print(*(f"not met, perhaps closed: {gap.what}" for gap in differences.GAPS if gap not in seen), sep="\n")


if __name__ == "__main__":
    unittest.main(verbosity=2)
