"""Checkouts share what is compiled, and none runs stale code."""

import os
import shutil
import time
import unittest

import miniature

LIBRARY = "src/word/lib.rs"


class Build(miniature.Case):
    compiles = True

    def built(self, root=None, **env):
        """Builds, and returns what the agent of that checkout prints and whether anything was compiled."""
        compiled = "Compiling" in self.call("testnet/cargo", "build", root=root, **env)
        return self.agent(root, **env), compiled

    def agent(self, root=None, **env):
        return self.call("bash", "-c", '. testnet/lib.sh; "$agent"', root=root, **env)

    def edit(self, old, new, root=None):
        """Keeps the file's modification time, as a restored backup or an archive might."""
        path = (root or self.root) / LIBRARY
        before = path.stat()
        path.write_text(path.read_text().replace(f'"{old}"', f'"{new}"'))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def test_a_second_clone_and_a_commit_of_docs_compile_nothing(self):
        self.assertEqual(self.built(), ("one", True))
        self.assertEqual(self.built(self.clone()), ("one", False))
        self.write("docs/words.txt", "one two three")
        self.commit()
        self.assertEqual(self.built(), ("one", False))

    def test_an_edit_and_its_reversal_are_compiled(self):
        self.built()
        for old, new in (("one", "two"), ("two", "one")):
            self.edit(old, new)
            self.assertEqual(self.built(), (new, True))

    def test_an_edit_is_compiled_after_the_clock_was_set_back(self):
        self.built()
        tomorrow = time.time() + 24 * 3600
        for path in (self.outside / "cache").rglob("*"):
            os.utime(path, (tomorrow, tomorrow))
        self.edit("one", "two")
        self.assertEqual(self.built()[0], "two")

    def test_each_checkout_keeps_its_own_agent(self):
        clone = self.clone()
        self.edit("one", "two", clone)
        builds = [self.start("testnet/build", root=root) for root in (self.root, clone)]
        for build in builds:
            output = build.communicate()[0]
            self.assertEqual(build.returncode, 0, output)
        self.assertEqual((self.agent(), self.agent(clone)), ("one", "two"))
        self.assertEqual((self.built()[0], self.built(clone)[0], self.agent()), ("one", "two", "one"))

    def test_plain_cargo_in_the_same_target_directory_leaves_nothing_stale(self):
        shared = {"CARGO_TARGET_DIR": str(self.outside / "shared")}
        clone = self.clone()
        self.built(**shared)
        self.edit("one", "two", clone)
        self.call("cargo", "build", root=clone, **shared)
        self.assertEqual(self.built(**shared), ("one", False))

    def test_a_tree_without_git_is_built_and_tested(self):
        self.built()
        shutil.rmtree(self.root / ".git")
        self.assertEqual(self.built(), ("one", False))
        self.edit("one", "six")
        self.assertEqual(self.built(), ("six", True))
        self.assertIn("FAILED: unit:skein_word word_is_in_the_file", self.call("./tests/run", code=1))

    def test_a_deleted_file_is_not_compiled(self):
        self.append(LIBRARY, "mod part;")
        self.write("src/word/part.rs", "")
        self.commit()
        self.built()
        (self.root / "src/word/part.rs").unlink()
        self.assertIn("file not found for module `part`", self.call("testnet/cargo", "build", code=101))

    def test_a_directory_with_other_files_is_not_built_in(self):
        self.write("../mine/source/thesis", "")
        self.assertIn("refusing to build in", self.call("testnet/cargo", "build", code=1, SKEIN_BUILD_DIR=str(self.outside / "mine")))
        self.assertEqual([path.name for path in (self.outside / "mine").rglob("*")], ["source", "thesis"])

    def test_a_script_gets_a_test_binary_that_other_builds_leave_alone(self):
        binary = self.call("python3", "tests/gate/build.py", "skein_word").split()[-1]
        clone = self.clone()
        self.edit("one", "six", clone)
        self.call("testnet/cargo", "test", "--lib", root=clone, code=101)
        self.call(binary, root=self.root / "src/word")

    def test_what_cargo_writes_reaches_the_checkout(self):
        self.call("testnet/cargo", "fmt")
        self.assertIn("fn main() {\n", (self.root / "src/main.rs").read_text())

    def test_a_job_runs_again_for_another_binary_or_a_page_that_it_reads(self):
        self.module("first", 'self.assertEqual(subprocess.check_output("target/debug/agent"), b"one")')
        self.commit()
        self.ran()
        self.assertIn("1  it takes a day (unit:skein_word)", self.output)
        self.write("docs/guide.txt", "new")
        self.commit()
        self.assertEqual(self.ran(root=self.clone()), [])
        self.assertNotIn("== unit", self.output)

        self.write("docs/words.txt", "two")
        self.assertEqual(self.ran(code=1), [])
        self.assertIn("FAILED: unit:skein_word", self.output)
        self.edit("one", "two")
        self.assertCountEqual(self.ran(code=1), ["first", "second"])
        self.assertIn("FAILED: core:first", self.output)
        self.assertNotIn("FAILED: unit", self.output)


if __name__ == "__main__":
    unittest.main(verbosity=2)
