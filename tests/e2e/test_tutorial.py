"""Types the commands of docs/getting-started.md, and compares what they print with the page.

One reader has a project in Docker, two machines and a NAS. The other starts afresh, with three machines and a USB disk.
The invariant: after every step, what the apps have written is served at every address that the tutorial has given them.

`console` blocks are run, and `yaml` blocks are saved as compose.yaml. `sh` blocks need the internet, so tutorial_lab.py provides their results.
Output that differs from the page fails the test without ending it, so that one run shows every difference.
"""

import re
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh
from machine import TRACES, inside
from testnet import ROOT
from tutorial_lab import Home

PAGE = (ROOT / "docs/getting-started.md").read_text()
DATA = "Hello from Skein\n"
TOKEN = "SK..."
# What differs between runs: times, IDs, ages, and which of two new nodes gets the replica.
VARIABLE = re.compile(r"\b(?:\d{4}-\d\d-\d\d \d\d:\d\d:\d\d|\d{8}-\d{6}-\w+|[0-9a-f]{8,}|\d+ (?:s|min) ago|node[23])\b")
# The page's text, and the seconds for which the commands of the next block are repeated. No other command gets a second try.
WAITS = {"may take a few seconds": 15, "Wait half a minute": 30, "Plug `node1` in again": 120, "Seconds later": 30,
         "Once the replica has caught up": 180}
# The sections that only one of the readers follows.
WITH_NAS = {"A project that you already run", "To a NAS", "Let the NAS break the tie", "Protect your own project", "Hand your projects back"}
WITHOUT_NAS = {"Without a NAS, to a disk", "Without a NAS, add a third machine"}


def shows(shown, printed):
    """Whether `printed` is what the page shows, where `...` stands for anything and lines may be wrapped."""
    shown, printed = (" ".join(VARIABLE.sub("#", it).split()) for it in (shown, printed))
    return re.fullmatch(".*".join(re.escape(it.strip()) for it in shown.split("...")), printed)


class Reader:
    """Follows the page in a home whose third machine is `third`, and leaves out the sections `skipped`."""

    third: str
    skipped: set[str]

    def setUp(self):
        self.home = Home(self.third)
        self.token = None
        # What the reader does without a command of the page, before the block that follows the phrase.
        self.by_hand = {
            "Pull the power plug of `node1`": self.home.pull_plug,
            "The name's address has moved": self.check_without_node1,
            "Plug `node1` in again": self.home.plug_in,
            "Create an empty repository": self.home.create_repository,
            "Add `~/deploy-key.pub`": self.home.add_deploy_key,
        }

    def type(self, node, command):
        code, printed = self.home.type(node, command.replace(TOKEN, str(self.token)))
        print(f"{node}$ {command}\n{printed}", end="", flush=True)
        return code, printed

    def check(self, node, command, shown):
        code, printed = self.type(node, command)
        if shown.startswith(TOKEN):
            self.token = printed.split()[0]
        self.assertEqual(code, int("RolledBack" in shown), f"`{command}` printed\n{printed}")
        self.assertTrue(shows(shown, printed), f"`{command}` printed\n{printed}but the page shows\n{shown}")
        return True

    def follow(self, step):
        sections = [it for it in re.split(r"(?m)^### ", step) if it.partition("\n")[0] not in self.skipped]
        for prose, language, block in re.findall(r"(?ms)(.*?)^```(\w+)\n(.*?)^```$", "".join(sections)):
            for phrase in [it for it in self.by_hand if it in prose]:
                self.by_hand.pop(phrase)()
            if language == "yaml":
                self.home.must("node1", "cat >compose.yaml", stdin=block)
                continue
            self.assertRegex(f"{language} {block}", r"^console node\d\$ ")
            seconds = sum(seconds for phrase, seconds in WAITS.items() if phrase in prose)
            for entry in re.findall(r"(?ms)^(node\d)\$ (.*?)\n(.*?)(?=^node\d\$ |\Z)", block):
                # The page says to skip the commands for a machine that one does not have.
                if entry[0] == "node3" and self.third != "node3":
                    continue
                with self.subTest(entry[1]):
                    if seconds:
                        eventually("the output", lambda entry=entry: self.check(*entry), seconds, every=2)
                    else:
                        self.check(*entry)

    def https(self):
        return "--cacert", str(self.home.path("skein-ca.crt")), "--resolve", "hello.home.arpa:443:192.168.1.240", "https://hello.home.arpa"

    def check_served(self, request, text=DATA, seconds=10):
        curl = "curl", "-fsS", "--noproxy", "*", "-m", "3", *map(self.home.localized, request)
        self.assertEqual(eventually(request[-1], lambda: sh(*curl), seconds), text)

    def check_without_node1(self):
        self.check_served(self.https())

    def check_data(self, step):
        since = {("192.168.1.11:8080",): 1, self.https(): 2, ("192.168.1.12:8080",): 4, ("192.168.1.241:8080",): 5}
        if self.third == "node3":
            since["192.168.1.13:8080",] = 4
        for request, first in since.items():
            if first <= step:
                self.check_served(request)

    def check_removal(self):
        left = {node: inside(f"{TRACES}; find /var/lib/skein /run/skein-* -maxdepth 2 2>/dev/null; true", host) for node, host in self.home.nodes.items()}
        self.assertFalse(any(left.values()), left)

    def test_the_page(self):
        _, before, *steps, _advice, removal = re.split(r"(?m)^## ", PAGE)
        self.assertEqual([it[0] for it in steps], list("12345678"))
        self.assertLessEqual(WITH_NAS | WITHOUT_NAS, set(re.findall(r"(?m)^### (.*)", PAGE)))
        inside("dpkg -s " + re.search(r"apt install (.*)", before)[1])
        for number, step in enumerate(steps, 1):
            self.follow(step)
            self.check_data(number)
        self.follow(removal)
        self.assertFalse(self.by_hand, "the page no longer asks for these")
        self.check_removal()


class TwoMachinesAndNas(Reader, unittest.TestCase):
    third = "nas"
    skipped = WITHOUT_NAS

    def setUp(self):
        super().setUp()
        self.home.start_wiki()
        self.write_wiki("docker compose", "from-docker")
        self.by_hand["On the NAS, turn on SSH"] = self.home.create_nas_user
        # The failover and the eject must bring what Docker's volume and the original folder lack.
        self.by_hand = {"Pull the power plug": lambda: self.write_wiki("sudo agent compose", "from-skein"), **self.by_hand}

    def write_wiki(self, compose, text):
        self.home.write_wiki(compose, text)
        self.wiki = f"{text}\n"

    def check_wiki(self, address, seconds=10):
        for place in ("db", "uploads"):
            self.check_served((f"{address}:3000/{place}/file",), self.wiki, seconds)

    def check_without_node1(self):
        super().check_without_node1()
        self.check_wiki("192.168.1.12", 30)

    def check_data(self, step):
        super().check_data(step)
        self.check_wiki("192.168.1.11")
        if step == 1:
            self.check_guard()
        if step == 3:
            # The page's advice for the room that Docker's old copies take, once there is a backup.
            self.home.must("node1", "(cd ~/wiki; docker compose down -v)")
            self.check_wiki("192.168.1.11")

    def check_guard(self):
        for command in ("docker compose up -d", "docker start wiki-web-1", "docker start wiki-web-1-moved-to-skein"):
            code, printed = self.type("node1", f"(cd ~/wiki; {command})")
            self.assertNotEqual(code, 0, printed)
        self.assertEqual(self.type("node1", "docker ps -q -f name=^wiki-web-1"), (0, ""))
        self.check_wiki("192.168.1.11")

    def check_removal(self):
        self.check_wiki("192.168.1.11")
        self.home.must("node1", "cd ~/wiki; docker compose down")
        super().check_removal()


class ThreeMachines(Reader, unittest.TestCase):
    third = "node3"
    skipped = WITH_NAS

    def setUp(self):
        super().setUp()
        self.by_hand["`sudo mkdir /mnt/usb`"] = lambda: self.home.must("node1", "sudo mkdir /mnt/usb")


if __name__ == "__main__":
    unittest.main(verbosity=2)
