"""A pass is remembered by the content of its inputs, and never assumed."""

import shutil
import signal
import time
import unittest
from pathlib import Path

import miniature

BOTH = ["first", "second"]
WAIT = 'while not (outside / "go").exists(): (outside / "at").write_text(os.getcwd()); time.sleep(0.05)'


class Memory(miniature.Case):
    def wait_for_job(self):
        """Waits until a module with the body WAIT runs, and returns its directory."""
        at = self.outside / "at"
        for _ in range(2400):
            if found := at.exists() and at.read_text():
                return Path(found)
            time.sleep(0.05)
        self.fail("the job did not start")

    def test_only_an_intact_record_spares_a_job(self):
        self.assertCountEqual(self.ran(), BOTH)
        self.assertEqual(self.ran(root=self.clone()), [])
        self.assertRegex(self.output, r"Not run: 2 tests remembered .*\n1 passed, 0 failed\n$")
        self.assertCountEqual(self.ran("--again"), BOTH)
        for record in (self.outside / "cache/skein/tests/passed").iterdir():
            record.write_text("")
        self.assertCountEqual(self.ran(), BOTH)
        shutil.rmtree(self.outside / "cache")
        self.assertCountEqual(self.ran(), BOTH)

    def test_each_kind_of_input_runs_its_jobs_again(self):
        self.module("first", 'import test_shared; pathlib.Path("docs/words.txt").read_text()')
        self.write("tests/e2e/test_shared.py", "")
        self.ran()
        for path, expected in {
            "tests/e2e/test_second.py": ["second"], "tests/e2e/test_shared.py": ["first"], "docs/words.txt": ["first"],
            "tests/lib/commands.py": BOTH, "testnet/lib.sh": BOTH, "docs/guide.txt": [],
        }.items():
            self.append(path, "# edited")
            self.assertCountEqual(self.ran(), expected, path)
        self.write("packaging/new", "")
        self.assertCountEqual(self.ran(), BOTH)
        self.assertCountEqual(self.ran(SKEIN_ENGINE="sid"), BOTH)
        for content in ("one agent", "another"):
            self.write("../agent", content)
            self.assertCountEqual(self.ran(SKEIN_AGENT="../agent"), BOTH)
        self.write("../first/dockerd", "#!/bin/sh\necho 99")
        (self.outside / "first/dockerd").chmod(0o755)
        self.assertCountEqual(self.ran(PATH=f"{self.outside}/first:{self.env['PATH']}"), BOTH)

    def test_a_failure_is_not_remembered_and_ends_an_earlier_pass(self):
        self.module("first", 'assert not (outside / "broken").exists()')
        self.ran()
        (self.outside / "broken").touch()
        self.ran("--again", code=1)
        self.assertEqual(self.ran(code=1), ["first"])

    def test_an_interrupted_run_resumes_and_leaves_no_copy(self):
        self.module("second", WAIT)
        with self.start("./tests/run", SKEIN_JOBS="1") as process:
            copy = self.wait_for_job()
            process.send_signal(signal.SIGINT)
            process.communicate()
        self.assertEqual((process.returncode, copy.exists()), (130, False))
        (self.outside / "go").touch()
        self.assertEqual(self.ran(), ["second"])

    def test_an_edit_during_a_run_is_not_taken_for_tested(self):
        self.module("first", WAIT)
        with self.start("./tests/run", SKEIN_JOBS="1") as process:
            self.wait_for_job()
            self.module("second", "assert False")
            (self.outside / "go").touch()
            process.communicate()
        self.assertEqual(process.returncode, 0)
        self.assertEqual(self.ran(code=1), ["second"])

    def test_a_skip_is_counted_apart_with_its_reason(self):
        self.module("first", 'pass\n    def test_more(self): self.skipTest("it\'s too dark")')
        for _ in range(2):
            self.ran()
            self.assertIn("1  it's too dark (core:first)", self.output)
            self.assertIn(" 1 tests skipped", self.output)
        self.assertTrue(self.output.endswith("\n1 passed, 0 failed\n"))

    def test_a_job_that_skips_all_its_tests_fails(self):
        self.module("first", 'self.skipTest("no device")')
        self.assertIn("FAILED: core:first", self.call("./tests/run", code=1))

    def test_a_pass_is_not_remembered_for_an_agent_that_was_replaced_meanwhile(self):
        self.module("first", '(outside / "agent").write_text("another")')
        for _ in range(2):
            self.write("../agent", "one")
            self.assertEqual(self.ran("core:first", SKEIN_AGENT="../agent"), ["first"])


class Areas(miniature.Case):
    def test_the_jobs_of_a_changed_area_run_once(self):
        self.ran()
        self.append("src/word/lib.rs", "// edited")
        self.append("tests/e2e/test_far.py", "# edited")
        self.assertEqual(self.ran(SKEIN_JOBS="1"), ["far", "near"])
        self.assertEqual(self.ran(), [])

    def test_with_an_empty_cache_the_last_commit_is_the_change(self):
        self.append("src/word/lib.rs", "// edited")
        self.commit()
        self.assertCountEqual(self.ran(), [*BOTH, "near"])

    def test_with_an_empty_cache_all_that_is_not_pushed_is_the_change(self):
        self.root = self.clone()
        for path in ("src/word/lib.rs", "docs/guide.txt"):
            self.append(path, "// edited")
            self.commit()
        self.assertCountEqual(self.ran(), [*BOTH, "near"])

    def test_the_budget_leaves_out_only_the_area_and_names_it(self):
        self.ran("e2e:near")
        self.append("src/word/lib.rs", "// edited")
        self.commit()
        self.assertCountEqual(self.ran(SKEIN_BUDGET="0"), BOTH)
        self.assertIn("cannot finish in the time that was left:\n  e2e:near", self.output)
        self.assertEqual(self.ran(), [])
        self.assertIn("e2e:near", self.call("./tests/run", "--list", "--next", "1").split()[0])
        self.ran("--again", "e2e:near")
        self.assertIn("e2e:near", self.call("./tests/run", "--list", "--next", "1").split()[-1])

    def test_a_failed_job_of_the_area_stays_whatever_the_budget(self):
        self.ran()
        self.module("near", "assert False")
        self.ran(code=1)
        self.assertEqual(self.ran(code=1, SKEIN_BUDGET="0"), ["near"])
        self.module("near", 'check_bound(self, "seconds", 9, 1)')
        self.assertEqual(self.ran(SKEIN_BUDGET="0"), ["near"])
        self.assertNotIn("FAILING", self.output)

    def test_only_full_judges_bounds_on_real_time(self):
        self.ran()
        self.module("near", 'check_bound(self, "seconds", 9, 1)')
        self.assertEqual(self.ran(), ["near"])
        self.assertIn("near", self.ran("full", code=1))


if __name__ == "__main__":
    unittest.main(verbosity=2)
