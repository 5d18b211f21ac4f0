"""Every test belongs to the gate or to a part of `long`."""

import ast
import os
import re
import subprocess
import unittest
from pathlib import Path

import groups
import retries
from job import ROOT

GATE, LONG = groups.select(list(groups.GATE)), groups.select(["long"])
# The gate must keep one end-to-end test of each way in which an app gets its data back.
DATA_TESTS = {
    "e2e:restore": "Restore.test_01_a_deleted_namespace_comes_back_with_its_data",
    "e2e:rollback": "Rollback.test_1_a_failed_migration_is_undone_and_a_good_one_by_hand",
    "e2e:scheduled_backups": "Story.test_03_restic_reads_volumes_manifests_and_state",
    "e2e:volumes": "Story.test_04_a_lost_machine_waits_for_the_word_and_keeps_what_it_had",
}


def files(*patterns):
    """Returns the text of the matching files by path, whether or not they are committed."""
    listed = subprocess.check_output(["git", "ls-files", "--cached", "--others", "--exclude-standard", *patterns], cwd=ROOT, text=True)
    return {path: (ROOT / path).read_text() for path in listed.splitlines() if (ROOT / path).exists()}


def arguments(jobs):
    return {argument for job in jobs for argument in job.command}


def target_of(path):
    top, name, *_ = Path(path).parts
    return name.removesuffix(".rs") if top == "tests" else f"skein_{name}" if f"skein_{name}" in groups.CRATES else "skein"


def source_of(job):
    pattern = f"tests/{job.target}/*.rs" if job.target else next(it for it in job.command if it.endswith(".py"))
    return "\n".join(files(pattern).values())


class Groups(unittest.TestCase):
    def assert_none(self, found, problem):
        self.assertFalse(sorted(found), f"{problem}: see tests/gate/groups.py")

    def test_every_test_file_belongs_to_a_group(self):
        scripts = {path for path in files("tests/lint/*", "tests/*/run") if os.access(ROOT / path, os.X_OK)}
        self.assert_none({*files(":(glob)tests/**/test_*.py"), *scripts} - arguments(GATE + LONG), "no group runs these files")

    def test_every_rust_target_belongs_to_the_gate(self):
        targets = {target_of(path) for path in files(":(glob)tests/*/main.rs", ":(glob)tests/*.rs", "src/*/Cargo.toml")}
        self.assert_none(targets - {job.target for job in GATE}, "no group runs these targets")

    def test_every_rust_file_with_tests_is_declared(self):
        sources, declared = files("src/*.rs", "tests/*.rs"), set()
        for path, text in sources.items():
            parent = Path(path).parent
            home = parent if Path(path).stem in ("lib", "main", "mod") else Path(path).with_suffix("")
            declared |= {f"{home}/{name}{end}" for name in re.findall(r"\bmod (\w+);", text) for end in (".rs", "/mod.rs")}
            declared |= {os.path.normpath(parent / name) for name in re.findall(r'#\[path = "(.*)"\]', text)}
        tests = {path for path, text in sources.items() if re.search(r"#\[(tokio::)?test", text) and Path(path).stem not in ("lib", "main")}
        self.assertFalse(sorted(tests - declared), "no `mod` declares these files")

    def test_what_the_gate_skips_belongs_to_a_part_of_long(self):
        skipping = {path for path, text in files("tests/*/test_*.py", ":!tests/gate").items() if '"SKEIN_LONG"' in text}
        self.assert_none(skipping - arguments(job for job in LONG if "SKEIN_LONG" in job.env), "no part runs these with SKEIN_LONG")
        targets = {job.target for job in LONG if "long_" in job.command}
        ignored = [(path, *found) for path, text in files("*.rs").items() for found in re.findall(r"(?s)#\[ignore(.*?)fn (\w+)", text)]
        long = [(path, name) for path, reason, name in ignored if '"long' in reason or name.startswith("long_")]
        self.assert_none((name for path, name in long if "long_" not in name or target_of(path) not in targets), "no part runs these")

    def test_every_property_test_gets_new_seeds(self):
        targets = {target_of(path) for path, text in files("*.rs").items() if "proptest!" in text}
        self.assert_none(targets - {job.target for job in LONG if job.group == "random"}, "`random` lacks these targets")

    def test_the_simulator_has_the_tests_that_jobs_select(self):
        jobs = [job for job in LONG if job.target == "sim"]
        source = source_of(jobs[0])
        self.assert_none((it for it in arguments(jobs) if it[0] != "-" and it not in source), "no test has these names")

    def test_the_gate_restores_rolls_back_backs_up_and_promotes(self):
        for name, test in DATA_TESTS.items():
            [job] = [job for job in GATE if str(job) == name]
            classes = [it for it in ast.parse(source_of(job)).body if isinstance(it, ast.ClassDef) and not it.decorator_list]
            kept = [f"{it.name}.{each.name}" for it in classes for each in it.body if isinstance(each, ast.FunctionDef) and not each.decorator_list]
            self.assertIn(test, kept)

    def test_second_tries_name_real_time_tests_and_their_reasons(self):
        for name, tests in retries.LISTED.items():
            [job] = groups.select([name])
            self.assertTrue(retries.may_be_listed(job), f"{name} is never retried")
            for test, reason in tests.items():
                self.assertTrue(f" {re.split('[.:]', test)[-1]}(" in source_of(job), f"{name} has no test {test}")
                self.assertTrue(reason.strip(), f"{test} needs a reason")


if __name__ == "__main__":
    unittest.main(verbosity=2)
