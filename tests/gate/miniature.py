"""A small project with the real scripts and runner, in which the runner's own tests call `./tests/run`."""

import os
import shutil
import subprocess
import tempfile
import textwrap
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SCRIPTS = (".ci/run", ".gitignore", "tests/run", "tests/lib/commands.py", "testnet/build", "testnet/cargo", "testnet/internet.sh",
           "testnet/lib.sh", "testnet/tree.py")
# Appended to the runner's files, these replace its tables.
TABLES = {
    "groups.py": """
        EXCERPTS = {"core": modules("first second always", builds=BUILDS)}
        FULL = {"e2e": modules("near far", builds=BUILDS), **({"unit": [unit("skein_word")]} if BUILDS else {})}
        GATE = ["core", "unit"] if BUILDS else ["core"]
        ALWAYS_RUN = "core:always"
        def long_parts(seed):
            return {"random": [python("drawn", builds=(), SKEIN_SEED=str(seed))], "package": modules("tooled", builds=())}
        LONG = list(long_parts(0))
        ALIASES = {"full": list(FULL), "long": LONG}
    """,
    "areas.py": 'PATTERNS = {"src/word/*": "e2e:near"}',
    "packages.py": "COMMON = []\nBY_GROUPS = {}",
}
MODULE = """
import os, pathlib, subprocess, sys, time, unittest
sys.path.insert(0, "tests/lib")
from commands import check_bound
outside = pathlib.Path(os.environ["OUTSIDE"])
class Story(unittest.TestCase):
    def test(self):
        with open(outside / "journal", "a") as journal:
            print("{name}", file=journal)
        {body}
unittest.main()
"""
WORKSPACE = {
    "Cargo.toml": """
        [package]
        name = "skein"
        edition = "2024"
        [[bin]]
        name = "agent"
        path = "src/main.rs"
        [dependencies]
        skein-word.path = "src/word"
        [workspace]
        default-members = [".", "src/word"]
    """,
    "Cargo.lock": """
        version = 4
        [[package]]
        name = "skein"
        version = "0.0.0"
        dependencies = ["skein-word"]
        [[package]]
        name = "skein-word"
        version = "0.0.0"
    """,
    "src/main.rs": 'fn main() { print!("{}", skein_word::WORD) }',
    "src/word/Cargo.toml": '[package]\nname = "skein-word"\nedition = "2024"\n[lib]\npath = "lib.rs"',
    "src/word/lib.rs": """
        pub const WORD: &str = "one";
        #[test]
        fn word_is_in_the_file() { assert!(std::fs::read_to_string("../../docs/words.txt").unwrap().contains(WORD)) }
        #[test]
        #[ignore = "it takes a day"]
        fn slow() {}
    """,
    "docs/words.txt": "one two",
    "docs/guide.txt": "",
}


class Case(unittest.TestCase):
    # Whether jobs need the agent, and there is a Rust test.
    compiles = False

    def setUp(self):
        self.outside = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = self.outside / "checkout"
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("SKEIN_", "CARGO_TARGET", "CARGO_BUILD", "GIT_"))}
        self.env = inherited | {"OUTSIDE": str(self.outside), "XDG_CACHE_HOME": str(self.outside / "cache")}
        runner = [path.relative_to(ROOT) for path in ROOT.glob("tests/gate/*.*")]
        for path in (*SCRIPTS, *runner):
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / path, self.root / path)
        self.append("tests/gate/groups.py", f"BUILDS = (AGENT,) * {self.compiles}")
        for name, table in TABLES.items():
            self.append(f"tests/gate/{name}", table)
        self.write("tests/gate/durations.toml", "default.default = 0\nbuild.default = 0")
        for path, text in WORKSPACE.items():
            self.write(path, text)
        for name in ("first", "second", "always", "near", "far", "drawn", "tooled"):
            self.module(name)
        # The runner looks for it before it starts a job of `package`, and never calls it.
        self.write("../bin/micromamba", "")
        (self.outside / "bin/micromamba").chmod(0o755)
        self.env["PATH"] += f":{self.outside}/bin"
        self.git("init")
        self.commit()

    def write(self, path, text):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(textwrap.dedent(text) + "\n")

    def append(self, path, text):
        self.write(path, (self.root / path).read_text() + textwrap.dedent(text))

    def module(self, name, body="pass"):
        self.write(f"tests/e2e/test_{name}.py", MODULE.format(name=name, body=body))

    def git(self, *arguments):
        command = ("git", "-c", "user.name=Ada", "-c", "user.email=ada@example.org", *arguments)
        subprocess.run(command, cwd=self.root, env=self.env | {"GIT_CONFIG_GLOBAL": os.devnull}, check=True, capture_output=True)

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--message=step")

    def clone(self):
        self.git("clone", ".", "../clone")
        return self.outside / "clone"

    def start(self, *command, root=None, **env):
        (self.outside / "journal").write_text("")
        return subprocess.Popen(command, cwd=root or self.root, env=self.env | env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def call(self, *command, code=0, **options):
        """Runs a command of the project. Its output is returned, and stays in `self.output`."""
        with self.start(*command, **options) as process:
            self.output = process.communicate(timeout=600)[0]
        self.assertEqual(process.returncode, code, self.output)
        return self.output

    def ran(self, *arguments, **options):
        """Calls `./tests/run`, and returns the modules that it ran, in order, without the one that always runs."""
        self.call("./tests/run", *arguments, **options)
        return [name for name in self.journal() if name != "always"]

    def journal(self):
        return (self.outside / "journal").read_text().split()
