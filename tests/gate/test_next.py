"""`--next` takes turns among the jobs outside the gate, and a failure that it finds is not forgotten."""

import re
import time
import unittest
from pathlib import Path

import miniature

BROKEN = 'assert not (outside / "broken").exists(), "the seed was " + os.environ.get("SKEIN_SEED", "")'


class Next(miniature.Case):
    def next(self, minutes="5", **options):
        return self.ran("--next", minutes, SKEIN_JOBS="1", **options)

    def break_module(self, name):
        self.module(name, BROKEN)
        self.commit()
        self.ran()
        (self.outside / "broken").touch()

    def test_the_job_that_passed_longest_ago_comes_first(self):
        order = ["tooled", "near", "drawn", "far"]
        for name in ("package", "e2e:near", "random", "e2e:far"):
            self.ran(name)
        self.append("testnet/lib.sh", "# edited")
        self.assertEqual(self.next(), order)
        self.assertEqual(self.next(), ["drawn"], "only it has new inputs")

    def test_it_lists_what_cannot_finish_and_stops_what_overruns(self):
        self.append("tests/gate/durations.toml", "e2e.near = 60")
        self.module("far", "time.sleep(600)")
        began = time.monotonic()
        self.assertEqual(self.next("0.2"), ["far"])
        # The bound is wide, since the machine may be busy.
        self.assertLess(time.monotonic() - began, 120)
        self.assertRegex(self.output, r"cannot finish in the time that was left:\n.*e2e:near")
        self.assertIn("stopped when the time was up:\n  e2e:far", self.output)
        self.assertTrue(self.output.endswith("\n0 passed, 0 failed\n"))

    def test_a_job_that_fails_twice_joins_the_gate_on_its_seed_until_it_passes(self):
        self.break_module("drawn")
        self.assertEqual(self.next(code=1).count("drawn"), 2)
        log = Path(re.search(r"it is part of the gate; its log: (.*)", self.output)[1])
        seed = re.search(r"the seed was \d+", log.read_text())[0]
        self.assertEqual(self.ran(code=1), ["drawn"])
        self.assertIn(seed, self.output)
        (self.outside / "broken").unlink()
        self.ran("random", SKEIN_LONG_SEED="5")
        self.assertEqual(self.ran(), ["drawn"], "a pass on another seed does not count")
        self.assertEqual(self.ran(), [])
        self.assertNotIn("FAILING", self.output)

    def test_a_job_that_fails_once_does_not_join(self):
        self.module("far", 'mark = outside / "mark"; seen = mark.exists(); mark.touch(); assert seen')
        self.assertEqual(self.next().count("far"), 2)
        self.assertIn("NEEDED A SECOND TRY: e2e:far Story.test", self.output)
        self.assertNotIn("far", self.ran())

    def test_a_second_try_that_does_not_fit_is_left_to_the_next_run(self):
        self.append("tests/gate/durations.toml", "e2e.near = 6000\nrandom.default = 6000\npackage.default = 6000")
        self.module("far", 'time.sleep(0 if (outside / "quick").exists() else 6); assert False')
        self.assertEqual(self.next("0.25", code=1), ["far"])
        self.assertNotIn("FAILING", self.output)
        (self.outside / "quick").touch()
        self.assertEqual(self.next(code=1), ["far"])
        self.assertIn("FAILING UNTIL IT PASSES: e2e:far", self.output)

    def test_a_failing_job_that_is_long_or_needs_other_tools_is_only_named(self):
        self.append("tests/gate/durations.toml", "e2e.far = 181")
        self.module("far", BROKEN)
        self.break_module("tooled")
        # The gate has just timed it, since its module changed.
        (self.outside / "cache/skein/tests/history/e2e:far").unlink()
        self.next("10", code=1)
        for arguments in ((), ("core:first",)):
            self.assertEqual(self.ran(*arguments), [])
            self.assertCountEqual(re.findall(r"FAILING UNTIL IT PASSES: (\S+)", self.output), ["e2e:far", "package:tooled"])

    def test_only_the_gate_decides_the_result_of_ci(self):
        self.break_module("far")
        self.assertTrue(self.call(".ci/run").endswith("\n1 passed, 0 failed\n"))
        self.assertIn("FAILED: e2e:far", self.output)
        self.module("far")
        self.module("first", "assert False")
        self.assertTrue(self.call(".ci/run", code=1).endswith("\n2 passed, 1 failed\n"))

    def test_bad_arguments_are_refused(self):
        for arguments, named in ((["--next", "soon"], "'soon'"), (["--next", "0"], "'0'"), (["--next", "5", "e2e"], "e2e"), (["--agian"], "--agian")):
            self.assertIn(named, self.call("./tests/run", *arguments, code=2))
        self.assertIn("a recording is lost", self.call("./tests/run", code=2, UPDATE="1"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
