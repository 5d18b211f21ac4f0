"""A Compose project is spoken of in Compose's words at a terminal, and in Kubernetes' to a script."""

import json
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import sh  # noqa: E402
from compose_lab import Project, web_image  # noqa: E402
from testnet import boot, kubectl  # noqa: E402
from words_lab import Mishaps, Terminal  # noqa: E402

BROKEN = """
services:
  bad_one: {image: "web:1", command: [sh, -c, "exit 3"], restart: always, volumes: ["my_data:/data"]}
volumes: {my_data: {}}
"""


def setUpModule():
    boot("--nodes", "1", "--bare")
    web_image()


class Words(unittest.TestCase):
    def test_a_project_from_its_start_to_its_deletion(self):
        terminal = Terminal("words")
        Mishaps(self, terminal).all()
        terminal.check_words(self)

    def test_scripts_and_other_apps_keep_the_words_of_kubernetes(self):
        terminal, project = Terminal("words-mixed"), Project("broken", BROKEN)
        self.assertIn("deployment/bad-one created\n", project.run("up", "-d").stderr)
        kubectl("create", "deployment", "plain", "--image=web:1", "--", "sh", "-c", "exit 4")
        terminal.why(project, r"(?s)(?=.*Service bad_one of broken )(?=.*Deployment default/plain )")
        self.assertIn("Deployment broken/bad-one", sh(*project.command()[:-1], "why"))
        self.assertIn("Deployment broken/bad-one", terminal.type(project, "why", "--words", "kubernetes"))
        self.assertIn("Service bad_one of broken", sh(*project.command()[:-1], "why", "broken", "--words", "compose"))
        summaries = [it["summary"] for it in json.loads(terminal.type(project, "why", "broken", "-o", "json"))["findings"]]
        self.assertIn("Deployment broken/bad-one", " ".join(summaries))
        self.assertIn("node", json.loads(terminal.type(project, "volume", "ls", "broken", "-o", "json"))[0])
        self.assertRegex(sh(*project.command()[:-1], "volume", "ls", "broken"), r"NAMESPACE +CLAIM")
        self.assertRegex(terminal.type(project, "apps"), r"(?s)broken .*loss of a machine.*default .*loss of a node")
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}
        for name in ("staged", "other"):
            kubectl("create", "-f", "-", stdin=json.dumps({**claim, "metadata": {"name": name, "labels": {"restore": name}}}))
        self.assertEqual(terminal.type(project, "volume", "rm", "-n", "default", "-l", "restore=staged"), "removed volume staged\n")
        self.assertEqual(kubectl("get", "pvc", "-o", "name"), "persistentvolumeclaim/other\n")
        self.assertIn("is an app", terminal.type(project, "volume", "rm", "broken", may_fail=True))


if __name__ == "__main__":
    unittest.main(verbosity=2)
