"""A month of a Compose user's ordinary days, taken twice: under real Docker Compose, and on a cluster that adopts the projects.

After each step both must show what is `expected`. The cluster may differ only in what a command has announced beforehand.
Its commands are typed at a terminal, and the last test counts the words that they have shown. The tests run in order.
"""

import json
import os
import shutil
import sys
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "lib"), str(TESTS / "clients")]
from commands import eventually, sh  # noqa: E402
from compose_lab import Project  # noqa: E402
from installed import conda, install  # noqa: E402
from month_chores import Subject, do_all, open_browser  # noqa: E402
from month_lab import OUTSIDER, OUTSIDER6, SWITCH, Home, load_images, publish, request  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from synchronous_lab import MISSING_DEVICES, pull_plug, repair  # noqa: E402
from testnet import NODES, RUN, boot, docker, function, get, pods, testnet  # noqa: E402
from traffic import lan  # noqa: E402
from update_registry import Registry  # noqa: E402
from words_lab import Mishaps, Terminal  # noqa: E402

# A host without an agent.
DOCKER_HOST = "n5"
PROJECTS = ("dns", "photos", "proxy")
SECONDS = 120


def setUpModule():
    if MISSING_DEVICES:
        raise unittest.SkipTest(f"needs {MISSING_DEVICES}")
    install(conda, LISTED)
    # Docker's default, without which it publishes no port on IPv6.
    os.environ["SKEIN_USERLAND_PROXY"] = "true"
    boot("--nodes", "3", "--bare")
    function("make_host", DOCKER_HOST)
    start_docker()
    load_images()
    for address in (f"{OUTSIDER}/32", f"{OUTSIDER6}/64"):
        sh("nsenter", f"--net={SWITCH}", "ip", "address", "add", address, "dev", "sw0", *(["nodad"] if ":" in address else []))


def start_docker():
    function("start_docker", DOCKER_HOST)
    eventually("the engine", lambda: docker("version", node=DOCKER_HOST), SECONDS)


def set_least_disk(size):
    (RUN / "n1/config.yaml").write_text(json.dumps({"least-disk": size} if size else {}))
    testnet("kill", "n1")
    testnet("start", "n1")
    wanted = {("Ready", "True"), ("DiskPressure", str(bool(size)))}
    eventually("the node", lambda: wanted <= {(it["type"], it["status"]) for it in get("node", "n1")["status"]["conditions"]}, SECONDS)


class Month(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.registry = Registry()
        publish(cls.registry, 1)
        cls.terminal = Terminal("month")
        cls.docker, cls.skein = Home(DOCKER_HOST, cls.registry), Home("n1", cls.registry, cls.terminal)
        cls.homes = cls.docker, cls.skein
        cls.expected = {"rows": [], "thumbnails": [], "files": [], "version": ["1"], "has_first_host_name": True, "neighbour": 200,
                        "outsider": 403, "motto": "one", "ipv6": 200, "nas": "192.0.2.7", "dns_client": OUTSIDER}

    def compare(self, announced=()):
        """Waits until both show what is expected, the cluster apart from the `announced` things."""
        for home, name, spared in ((self.docker, "Docker", ()), (self.skein, "Skein", announced)):
            def agrees(home=home, spared=spared):
                probes = home.look()
                seen = {key: probes[key]() for key in self.expected if key not in spared}
                differences = [f"{key} is {value!r}, not {self.expected[key]!r}" for key, value in seen.items() if value != self.expected[key]]
                assert not differences, "; ".join(differences)
                return True

            eventually(f"what is expected of {name}", agrees, SECONDS, every=1, despite=(OSError,))

    def look_around(self, trouble=None):
        """Asks what a user would. `why` has to name the `trouble`, and without one has no entry."""
        with self.subTest("why"):
            self.terminal.why(self.skein.projects["photos"], trouble)
        for command in (["apps"], ["apps", "photos"], ["compose", "ps"], ["volume", "ls"]):
            self.skein.agent("photos", *command)

    def both(self, project, *args):
        for home in self.homes:
            home.compose(project, *args)

    def upload(self, name, address=None):
        """Adds a photo through the proxy. On the cluster it goes to `address`, if given."""
        eventually("the upload to Docker", lambda: self.docker.upload(name), SECONDS, every=1)
        eventually("the upload to Skein", lambda: self.skein.upload(name, address), 2 * SECONDS, every=1)
        for key in ("rows", "thumbnails", "files"):
            self.expected[key] = sorted([*self.expected[key], name])

    def adopt(self, project):
        """Returns what the dry run has said."""
        announcement = self.skein.agent(project, "compose", "--dry-run", "up", "-d", "--adopt")
        print(self.skein.agent(project, "compose", "up", "-d", "--adopt"))
        self.skein.adopted.add(project)
        return announcement

    def test_01_all_runs_under_docker(self):
        for project in PROJECTS:
            self.both(project, "up", "-d")
        self.upload("docker")
        self.compare()

    def test_02_adopt_the_dns_server(self):
        self.assertNotIn("cut off", self.adopt("dns"))
        self.compare()

    def test_03_adopt_the_app_and_leave_its_proxy_behind(self):
        self.assertRegex(self.adopt("photos"), "proxy-nginx-1 will be cut off from photos-photos-1")
        self.compare(announced={"neighbour"})
        self.look_around("proxy-nginx-1")

    def test_04_adopt_the_proxy(self):
        self.adopt("proxy")
        self.upload("adopted")
        self.expected["has_old_log"] = True
        self.compare()
        self.look_around()

    def test_05_docker_compose_up_out_of_habit(self):
        self.docker.docker_compose("photos", "up", "-d")
        for args in (("up", "-d"), ("up", "-d", "db"), ("start",), ("restart",), ("up", "-d", "--force-recreate")):
            self.skein.docker_compose("photos", *args, may_fail=True)
            self.assertEqual(docker("ps", "--format={{.Names}}", "--filter=label=com.docker.compose.oneoff=False"), "", args)
        self.upload("habit")
        self.compare()

    def test_06_restart_on_a_nearly_full_disk(self):
        self.docker.compose("dns", "restart")
        self.addCleanup(set_least_disk, None)
        set_least_disk("1000Ti")
        self.assertIn("short of disk space", self.skein.compose("dns", "restart", may_fail=True))
        self.compare()

    def test_07_a_new_release_comes_only_with_a_pull(self):
        publish(self.registry, 2)
        self.both("photos", "up", "-d")
        self.both("photos", "restart", "photos")
        self.compare()
        self.both("photos", "up", "-d", "--pull", "always", "photos", "--no-deps")
        self.expected["version"] = ["2"]
        # Docker has created a container with another name. A name that stays harms nobody.
        del self.expected["has_first_host_name"]
        self.compare()

    def test_08_protect(self):
        self.skein.agent("dns", "settings", "set", "lan-addresses", f"{lan(240)}-{lan(250)}")
        for project in PROJECTS:
            print(self.skein.agent(project, "protect", "--yes", "--wait-timeout", "400"))
            self.skein.further[project] = [self.skein.floating(project), *(function("address", it) for it in NODES[1:])]
        self.upload("protected")
        self.compare()
        self.look_around()

    def test_09_edit_mounted_files_and_restart(self):
        for home in self.homes:
            home.projects["proxy"].edit('"one"', '"two"', "conf/nginx.conf")
            home.projects["dns"].edit("192.0.2.7", "192.0.2.8", "zone/hosts")
        self.both("proxy", "restart")
        self.both("dns", "restart")
        self.expected.update(motto="two", nas="192.0.2.8")
        self.compare()

    def test_10_move_the_library_to_a_new_disk_and_back(self):
        variables = (self.skein.projects["photos"].dir / ".env").read_text()
        for home in self.homes:
            photos, disk = home.projects["photos"], RUN / home.node / "second-disk"
            shutil.copytree(photos.dir / "library", disk)
            photos.write(".env", f"{variables}LIBRARY={disk}\n")
        try:
            self.assertRegex(self.skein.compose("photos", "--dry-run", "up", "-d"), "This gives up .*library")
            self.both("photos", "up", "-d")
            self.compare(announced={"files"})
            self.look_around(r"\./library")
        finally:
            for home in self.homes:
                home.projects["photos"].write(".env", variables)
            self.both("photos", "up", "-d")
        self.compare()

    def test_11_rename_a_service(self):
        for home in self.homes:
            home.projects["dns"].edit("  dnsmasq:", "  blocker:")
        self.both("dns", "up", "-d", "--remove-orphans")
        self.compare()
        self.look_around()

    def test_12_pull_the_plug(self):
        pull_plug(DOCKER_HOST)
        testnet("heal", DOCKER_HOST)
        (RUN / DOCKER_HOST / "docker.pid").unlink()
        start_docker()
        [database] = pods("skein.dev/compose-service=db", "photos").values()
        address = self.skein.further["proxy"][0]
        pull_plug(database["spec"]["nodeName"])
        try:
            self.upload("outage", address)
            self.assertEqual(request(OUTSIDER, address, 80, "/")[0], 403)
            survivor = next(it for it in NODES[:3] if it != database["spec"]["nodeName"])
            elsewhere = Project("elsewhere", "", survivor)
            self.terminal.why(elsewhere, f"Machine {database['spec']['nodeName']} does not respond")
            self.terminal.type(elsewhere, "apps")
        finally:
            repair()
        self.compare()

    def test_12a_the_chores_in_a_browser(self):
        def release():
            version = int(self.expected["version"][0]) + 1
            publish(self.registry, version)
            self.expected["version"] = [str(version)]
            return str(version)

        with open_browser() as browser:
            do_all(self, browser, Subject("photos", self.skein.projects["photos"], "photos", "/library", release))
        self.docker.compose("photos", "up", "-d", "--pull", "always", "photos", "--no-deps")
        self.expected.pop("has_first_host_name", None)
        self.upload("chores")
        self.compare()

    def test_13_go_back_to_docker(self):
        self.skein.further.clear()
        for project in PROJECTS:
            print(self.skein.agent(project, "compose", "eject", "--yes"))
            self.skein.adopted.remove(project)
            self.both(project, "up", "-d")
        # Logs end with their project, as after `down`.
        del self.expected["has_old_log"]
        self.compare()
        self.upload("ejected")
        self.compare()

    def test_14_the_mishaps_of_another_project(self):
        Mishaps(self, self.terminal).all()

    def test_15_all_was_said_in_the_words_of_compose(self):
        self.terminal.check_words(self)


if __name__ == "__main__":
    unittest.main(verbosity=2)
