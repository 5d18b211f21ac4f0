"""`./testnet/up --sites` without other options, and the commands that it prints for the sample app."""

import re
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually
from testnet import fetch, kubectl, testnet

CURL_CONNECTION_REFUSED = 7


class Sample(unittest.TestCase):
    def test_it_answers_at_home_and_on_the_server_only_once_published(self):
        testnet("down")
        self.addCleanup(testnet, "down")
        printed = testnet("up", "--sites", timeout=1500)
        print(printed)
        at_home, from_outside = re.findall(r"testnet/on (\w+) curl -s (\S+)", printed)
        self.assertIn("web version 1", fetch(*at_home)[1])
        self.assertEqual(fetch(*from_outside)[0], CURL_CONNECTION_REFUSED)
        kubectl(*re.search(r"kubectl (label .*?) +#", printed)[1].split())
        eventually("the published app", lambda: "web version 1" in fetch(*from_outside)[1])


if __name__ == "__main__":
    unittest.main(verbosity=2)
