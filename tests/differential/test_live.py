"""Skein's answers against those of a running kube-apiserver, for other mutants than the recorded ones.

SKEIN_SEED chooses the mutants. With SKEIN_RECORD=1 the recording that the gate replays is written again first.
"""

import os
import tempfile
import unittest

import compare
from checks import Checks
from testnet import boot, testnet

# How many times the usual share of the mutants is sent.
MORE = 2


class Live(Checks, unittest.TestCase):
    slack = MORE * 1.25

    @classmethod
    def setUpClass(cls):
        directory = cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.addClassCleanup(testnet, "upstream", "down", directory)
        testnet("upstream", "up", directory, timeout=900)
        if os.environ.get("SKEIN_RECORD"):
            compare.save(compare.record(directory, compare.SEED, compare.SHARE), compare.RECORDING)
        answers = compare.record(directory, int(os.environ.get("SKEIN_SEED", compare.SEED + 1)), MORE)
        boot("--nodes", "1", "--no-docker")
        cls.comparison = compare.Comparison(answers)
        print(cls.comparison.summary())


if __name__ == "__main__":
    unittest.main(verbosity=2)
