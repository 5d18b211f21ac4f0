"""Compares `agent compose config` with `docker-compose config`, which is the judge of what a file means.

SKEIN_SEEDS is the number of generated projects. The Compose files in the manual and in the end-to-end tests are compared too, or
else those in the directories that SKEIN_COMPOSE_DIRS lists, separated by colons.
SKEIN_DOCKER_COMPOSE names the judge; without it, it comes from conda-forge.
"""

import ast
import json
import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent / "lib"), str(HERE.parent / "clients")]
import generate
from installed import conda, install, place
from testnet import AGENT, ROOT

SEEDS = int(os.environ.get("SKEIN_SEEDS") or 300)
DIRS = [Path(name).resolve() for name in os.environ.get("SKEIN_COMPOSE_DIRS", "").split(":") if name]
LISTED = HERE / "docker-compose.txt"
JUDGE = [os.environ.get("SKEIN_DOCKER_COMPOSE") or place(LISTED) / "env/bin/docker-compose"]
OURS = [AGENT, "compose"]


def setUpModule():
    if not os.environ.get("SKEIN_DOCKER_COMPOSE"):
        install(conda, LISTED)
    if not os.environ.get("SKEIN_AGENT"):
        subprocess.run([ROOT / "testnet/build"], check=True)


def run(program, folder, args):
    env = {"PATH": os.environ["PATH"], "HOME": "/home/user"}
    return subprocess.run([*program, *args], cwd=folder, env=env, capture_output=True, text=True, timeout=60, check=False)


def model(program, folder, args):
    """Returns the model, or else the error."""
    done = run(program, folder, [*args, "--format", "json"])
    return json.loads(done.stdout) if done.returncode == 0 else done.stderr.strip().splitlines()[-1]


def differences(theirs, ours, path=""):
    if isinstance(theirs, dict) and isinstance(ours, dict):
        keys = sorted({*theirs, *ours})
        return [line for key in keys for line in differences(theirs.get(key, ...), ours.get(key, ...), f"{path}/{key}")]
    return [] if theirs == ours else [f"{path}: Compose has {theirs!r:.400}, Skein {ours!r:.400}"]


def own_texts():
    """Yields the YAML blocks of the manual and the strings of the end-to-end tests, each after its file."""
    for page in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]:
        yield from ((page, text) for text in re.findall(r"(?ms)^```yaml\n(.*?)^```", page.read_text()))
    for module in sorted(ROOT.glob("tests/e2e/*.py")):
        constants = (node.value for node in ast.walk(ast.parse(module.read_text())) if isinstance(node, ast.Constant))
        yield from ((module, text) for text in constants if isinstance(text, str))


def write_own_projects(directory):
    """Writes the Compose files among `own_texts`, each into a directory of its own. Some are only fragments, which Compose refuses."""
    for number, (source, text) in enumerate(it for it in own_texts() if re.search(r"(?m)^services:", it[1])):
        project = directory / f"{source.stem.lower()}-{number}"
        project.mkdir()
        (project / "compose.yaml").write_text(text)
    return directory


class Config(unittest.TestCase):
    maxDiff = None

    def test_generated_projects_mean_the_same_and_so_does_their_printed_yaml(self):
        accepted = 0
        for seed in range(SEEDS):
            with self.subTest(seed=seed), tempfile.TemporaryDirectory() as scratch:
                folder = Path(scratch, "My.App")
                args = generate.write(seed, folder)
                theirs, ours = model(JUDGE, folder, args), model(OURS, folder, args)
                if isinstance(theirs, str):
                    self.assertTrue(isinstance(ours, str), f"only Compose refuses it: {theirs}")
                    continue
                accepted += 1
                self.assertFalse(differences(theirs, ours))
                (folder / "printed.yml").write_text(run(OURS, folder, args).stdout)
                again = model(JUDGE, folder, ["-f", "printed.yml", "--profile", "*", "config", "--no-consistency"])
                self.assertFalse(differences(again, ours), "in the printed YAML")
        self.assertGreaterEqual(accepted, SEEDS * 0.7)

    def test_99_percent_of_the_files_that_compose_accepts_mean_the_same(self):
        directories = DIRS or [write_own_projects(Path(self.enterContext(tempfile.TemporaryDirectory())))]
        accepted = equal = 0
        for file in sorted(file for folder in directories for file in folder.rglob("*compose*.y*ml") if file.is_file()):
            args = ["-f", file.name, "--profile", "*", "config"]
            theirs, ours = model(JUDGE, file.parent, args), model(OURS, file.parent, args)
            found = [] if isinstance(theirs, str) and isinstance(ours, str) else differences(theirs, ours)
            accepted += isinstance(theirs, dict)
            equal += isinstance(theirs, dict) and not found
            for line in found:
                print(f"{file}: {line}")
        print(f"{equal} of the {accepted} files that Compose accepts load to the same model")
        self.assertGreaterEqual(equal, max(1, accepted * 0.99))


if __name__ == "__main__":
    unittest.main(verbosity=2)
