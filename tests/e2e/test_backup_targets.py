"""Scheduled backups to OpenSSH, restic's REST server and Garage, which Debian's restic reads and checks."""

import json
import os
import re
import sys
import tempfile
import time
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from backup_servers import SSH_USER, Garage, Rest, Sftp
from commands import check_bound, sh
from testnet import AGENT, RUN, boot, create, get, kubectl, on, on_said
from volumes import claim, inside, pod, shelf

WORK = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
PASSWORD = WORK / "password"
# Longer than the retries of a command that uploads nothing.
OUTAGE_SECONDS = 36


def setUpModule():
    WORK.chmod(0o755)
    PASSWORD.write_text("correct horse")
    boot("--nodes", "1")
    kubectl("annotate", "namespace", "default", "skein.dev/backup-images=false")
    claim("photos")
    manifest = pod("photos")
    manifest["spec"]["containers"][0]["image"] = "web:1"
    create(**manifest)
    inside("photos", "echo sunset > /data/note")


def fill(megabytes):
    """Replaces the volume's large file."""
    (next(shelf("photos", "n1").glob("data-*")) / "big").write_bytes(data := os.urandom(megabytes << 20))
    return data


class Case(unittest.TestCase):
    """A server with a schedule that is named like the class."""

    @classmethod
    def setUpClass(cls):
        cls.name = cls.__name__.lower()
        cls.target = cls.start(WORK / cls.name)
        cls.addClassCleanup(on, "n1", "agent", "backup", "unschedule", cls.name, "--discard-password", check=False)

    def agent(self, *args, code=0, **env):
        variables = (f"{name}={value}" for name, value in ({"HOME": WORK / "home"} | self.target.env | env).items())
        status, text = on_said("n1", "env", *variables, AGENT, *args, timeout=300, stdin="")
        self.assertEqual(status, code, text)
        return text

    def schedule(self, *flags, url=None, **options):
        given = ("--to", url or self.target.url, "--password-file", PASSWORD, "--cron", "0 0 29 2 *", "--keep", "last=1")
        return self.agent("backup", "schedule", self.name, *given, *flags, **options)

    def refused(self, error, *flags, **options):
        began = time.monotonic()
        self.assertIn(error, text := self.schedule(*flags, code=1, **options))
        check_bound(self, "seconds until a refusal", time.monotonic() - began, 15)
        self.assertNotIn(f"skein-backup-{self.name}", kubectl("get", "secrets", "-n", "kube-system"))
        return text

    def back_up(self, **options):
        return self.agent("backup", "run", self.name, **options)

    def listing(self):
        return json.loads(self.agent("backup", "ls", "--schedule", self.name, "-o", "json"))[0]

    def restic(self, *args):
        variables = (f"{name}={value}" for name, value in self.target.env.items())
        return on("n1", "env", *variables, *self.target.restic, "--no-cache", "-p", PASSWORD, *args)

    def check_saved(self, data):
        self.restic("check", "--read-data")
        self.restic("restore", "--path", "/volumes/default/photos", "latest", "--target", WORK / "out")
        self.assertTrue((WORK / "out/volumes/default/photos/big").read_bytes() == data)


class EveryTarget:
    def test_2_restic_reads_it_and_it_restores_without_the_schedule(self):
        self.schedule(*self.target.flags)
        for _ in range(2):
            data = fill(2)
            self.assertNotIn("append-only", self.back_up())
        self.assertEqual([generation["partial"] for generation in self.listing()["generations"]], [False])
        self.check_saved(data)
        source = ("--repo", self.target.url, "--password-file", PASSWORD, *self.target.flags)
        self.agent("restore", "pvc/photos", "--as", self.name, *source)
        self.assertTrue(next(shelf(self.name, "n1").glob("data-*/big")).read_bytes() == data)
        kubectl("annotate", f"pvc/{self.name}", "skein.dev/backup=false")

    def test_3_a_run_survives_a_restart_of_the_router(self):
        data, relay = fill(6), self.target.relay
        relay.restart(after=3 << 20, seconds=OUTAGE_SECONDS)
        self.back_up()
        self.assertEqual(relay.restarts, 1)
        self.check_saved(data)

    def test_4_uploads_keep_to_the_bandwidth_in_every_half_second(self):
        self.assertIn("at most 500 kB/s", self.agent("backup", "schedule", self.name, "--bandwidth", "500k"))
        self.addCleanup(self.agent, "backup", "schedule", self.name, "--bandwidth", "0")
        data, uploads = fill(3), self.target.relay.uploads
        uploads.clear()
        self.back_up()
        peak = max(sum(size for at, size in uploads if start <= at < start + 0.5) for start, _ in uploads)
        self.assertGreater(sum(size for _, size in uploads), len(data))
        check_bound(self, "bytes in half a second", peak, 400_000)
        self.check_saved(data)

    def test_5_a_server_that_is_down_fails_a_command_quickly(self):
        self.target.relay.down_until, began = float("inf"), time.monotonic()
        self.addCleanup(setattr, self.target.relay, "down_until", 0)
        self.assertIn(self.target.url, self.agent("backup", "verify", "--schedule", self.name, code=1))
        self.assertIn(self.target.url, self.back_up(code=1))
        check_bound(self, "seconds until both have failed", time.monotonic() - began, 25)


class Nas(EveryTarget):
    def test_6_a_full_disk_fails_only_the_volume(self):
        before, disk = self.listing()["generations"], self.target.disk
        used = int(sh("df", "--output=used", "-B1", disk).split()[1])
        sh("mount", "-o", f"remount,size={used + (3 << 20)}", disk)
        self.addCleanup(sh, "mount", "-o", "remount,size=200m", disk)
        fill(12)
        self.assertRegex(self.back_up(code=1), r"(?s)partial.*default/photos is missing.*(fit|space|Insufficient Storage)")
        self.assertEqual(self.listing()["generations"][0]["id"], before[0]["id"])
        self.restic("check", "--read-data")

    def test_7_a_lost_pack_is_stored_again(self):
        data = fill(2)
        self.back_up()
        max(self.target.repository.glob("data/*/*"), key=lambda pack: pack.stat().st_size).unlink()
        self.back_up()
        self.check_saved(data)

    def test_8_a_repository_that_has_vanished_is_not_created_again(self):
        self.target.repository.rename(self.target.disk / "away")
        self.assertIn("holds no backup repository", self.back_up(code=1))
        self.assertFalse(self.target.repository.exists())


class OpenSsh(Nas, Case):
    start = Sftp

    def test_1_bad_keys_and_addresses_store_nothing(self):
        files, (key, hosts) = self.target.directory, (self.target.flags[:2], self.target.flags[2:])
        sh("ssh-keygen", "-q", "-t", "ed25519", "-N", "secret", "-f", files / "locked")
        self.refused("ssh-copy-id", *hosts)
        self.refused("host key of 127.0.0.1 is unknown", *key)
        self.refused("Host key verification failed", *key, "--known-hosts-file", self.target.known_hosts("stranger"))
        self.refused("Permission denied", "--ssh-key-file", files / "stranger", *hosts)
        self.refused("not a private key", "--ssh-key-file", files / "key.pub", *hosts)
        self.refused("has a passphrase", "--ssh-key-file", files / "locked", *hosts)
        self.refused("parent is missing", *key, *hosts, url=f"{self.target.url}/not/mounted")
        self.refused("install openssh-client", *key, *hosts, PATH=WORK)
        self.refused("invalid bandwidth", *key, *hosts, "--bandwidth", "2")
        self.refused("invalid drill", *key, *hosts, "--drill=yes")
        for url in ("sftp:-V:/x", "sftp:-V@127.0.0.1:/x", "sftp://me:hunter2@127.0.0.1//x", "sftp:me:hunter2@127.0.0.1:/x", "sftp:127.0.0.1"):
            self.assertNotIn("hunter2", self.refused("expected sftp:USER@HOST:/PATH", *key, *hosts, url=url))
        # Without a terminal, nobody can vouch for a new host key.
        source = ("--repo", self.target.url, "--password-file", PASSWORD, *key)
        self.assertIn("Host key verification failed", self.agent("backup", "verify", *source, code=1))
        self.assertEqual(list(self.target.disk.iterdir()), [])


class PlainSftp(Case):
    """A server without OpenSSH's extensions, the default files and the short address."""

    @staticmethod
    def start(directory):
        return Sftp(directory, denied="posix-rename,fsync,statvfs", port=22)

    def test_it_holds_a_repository(self):
        (home := WORK / "user/.ssh").mkdir(parents=True)
        (home / "skein_backup").write_text(self.target.flags[1].read_text())
        (home / "known_hosts").write_text(f"other {(self.target.directory / 'stranger.pub').read_text()}{self.target.flags[3].read_text()}")
        self.schedule(url=f"sftp:{SSH_USER}@127.0.0.1:{self.target.repository}", HOME=home.parent)
        sh("rm", "-r", home)
        data = fill(2)
        self.back_up()
        self.check_saved(data)


class RestServer(Nas, Case):
    start = Rest

    def test_1_bad_logins_and_addresses_store_nothing(self):
        url, flags = self.target.url, self.target.flags
        self.refused("certificate")
        self.refused("401 Unauthorized", *flags, RESTIC_REST_PASSWORD="wrong")
        self.refused('"RESTIC_REST_PASSWORD" is missing', *flags, RESTIC_REST_PASSWORD="")
        self.refused("--private-repos", *flags, url=url.replace("/node/", "/other/"))
        self.refused("two levels", *flags, url=f"{url}/deeper")
        self.assertNotIn(self.target.password, self.refused("set RESTIC_REST_USERNAME", *flags, url=f"rest:{self.target.http}"))

    def test_3b_a_pack_whose_answer_is_lost_counts_as_written(self):
        data, relay = fill(2), self.target.relay
        restarts = relay.restarts
        relay.restart(after=1 << 20, at_answer=True)
        self.back_up()
        self.assertEqual(relay.restarts, restarts + 1)
        self.check_saved(data)

    def test_9_the_login_stays_in_the_secret(self):
        seen = kubectl("get", "events", "-A") + (RUN / "n1/agent.log").read_text() + on_said("n1", "agent", "backup", "ls")[1]
        annotations = get("secret", "-n", "kube-system", f"skein-backup-{self.name}")["metadata"]
        self.assertNotIn(self.target.password, seen + str(annotations))


class AppendOnly(Case):
    @staticmethod
    def start(directory):
        return Rest(directory, "--append-only", "--max-size", str(12 << 20))

    def files(self):
        return {self.target.repository / "config", *self.target.repository.rglob("?" * 64)}

    def test_1_every_run_is_complete_and_warns_once(self):
        self.schedule(*self.target.flags)
        for _ in range(3):
            data = fill(1)
            self.assertEqual(self.back_up().count("retention has to be applied on the server"), 1)
        listing = self.listing()
        self.assertEqual(([it["partial"] for it in listing["generations"]], listing["status"]["failures"]), ([False] * 3, 0))
        self.check_saved(data)

    def test_2_the_nodes_login_can_neither_delete_nor_replace_a_file(self):
        before = {path: path.read_bytes() for path in self.files()}
        for path in before:
            parts = path.relative_to(self.target.repository).parts
            url = f"{self.target.http}/{'/'.join(parts[:-1][:1] + parts[-1:])}"
            for method in ("DELETE", "POST"):
                answer = on("n1", "curl", "-sS", "--noproxy", "*", "--cacert", self.target.ca, "-X", method, "-d", "x", "-w", "%{http_code}", url)
                self.assertEqual(answer[-3:], "403", (method, url))
        self.assertTrue({path: path.read_bytes() for path in self.files()} == before)

    def test_3_the_advised_command_on_the_server_keeps_generations_whole(self):
        data = fill(1)
        advice = re.search(r"restic (forget .*--prune)", self.back_up())[1].split()
        generations, local = self.listing()["generations"], ("restic", "--no-cache", "-r", self.target.repository, "-p", PASSWORD)
        # A generation cannot be aged, so restic writes an old one, with a path that no later one has.
        for path in (PASSWORD, self.target.ca):
            sh(*local, "backup", "--host", "skein", *advice[1:3], "--tag", "generation=old", "--time", "2020-01-01 03:00:00", path)
        sh(*local, *advice)
        times = {}
        for snapshot in json.loads(sh(*local, "snapshots", "--json")):
            times.setdefault(next(tag for tag in snapshot["tags"] if tag.startswith("generation=")), set()).add(snapshot["time"])
        # The command cuts by time, so having a single one is what keeps a generation together.
        self.assertEqual({tag: len(it) for tag, it in times.items()}, {f"generation={it['id']}": 1 for it in generations})
        self.assertEqual(self.listing()["generations"], generations)
        self.check_saved(data)

    def test_4_the_size_limit_fails_only_the_volume(self):
        before = self.listing()["generations"]
        fill(16)
        self.assertRegex(self.back_up(code=1), r"(?s)partial.*default/photos is missing.*507")
        self.assertEqual(self.listing()["generations"][:-1], before)


class GarageS3(EveryTarget, Case):
    start = Garage

    def test_1_a_wrong_key_or_region_stores_nothing(self):
        self.refused("403 Forbidden", AWS_SECRET_ACCESS_KEY="4" * 64)
        self.refused('the server\'s region is "garage"', AWS_DEFAULT_REGION="us-east-1")


class Directory(unittest.TestCase):
    def test_writes_keep_to_the_bandwidth(self):
        flags = ("--to", WORK / "usb", "--password-file", PASSWORD, "--cron", "0 0 29 2 *", "--bandwidth", "100k")
        on("n1", "agent", "backup", "schedule", "usb", *flags)
        self.addCleanup(on, "n1", "agent", "backup", "unschedule", "usb", "--discard-password")
        data, began = fill(2), time.monotonic()
        on("n1", "agent", "backup", "run", "usb")
        self.assertGreater(time.monotonic() - began, len(data) / 100_000)
        sh("restic", "--no-cache", "-r", WORK / "usb", "-p", PASSWORD, "check", "--read-data")


if __name__ == "__main__":
    unittest.main(verbosity=2)
