"""A rollback, a restore and a move of a synchronous volume are prepared while the app runs, and end with a replica in sync.
A backup reads the replica while the primary is down. See synchronous_lab.py for the hosts.
"""

import contextlib
import hashlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import unittest
from datetime import datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents
import synchronous_lab as lab
import test_synchronous
from backup_lab import Schedule, agent
from commands import check_bound, eventually, sh
from synchronous_lab import BINDINGS, OUTSIDE, SYNC, Watch, Writer, now, plug_in, pull_plug, received_bytes, throttled
from testnet import NODES, ROOT, RUN, boot, get, kubectl, leader, ready_nodes, testnet
from volumes import copies, shelf

MIB = 1 << 20
BALLAST_MIB = 160
# An unoptimised agent saves and restores only a few MiB a second.
SAVED_BALLAST_MIB = 24
# What may cross the network where the ballast must not: the journal, and the app's writes of some seconds.
SMALL_MIB = BALLAST_MIB // 3
WATCHED = {"skein.dev/rollback": "true", "skein.dev/rollback-watch": "20m"}
# Each start lists the data that it finds. Version 2 then migrates it.
APP = """
trap 'touch /outside/$APP/stopped-$VERSION; exit' TERM
touch /outside/$APP/started-$VERSION
cd /data
find . -type f | xargs -r md5sum >/outside/$APP/listing
mv /outside/$APP/listing /outside/$APP/found-$run
echo $VERSION $run >>/outside/$APP/starts
if [ $VERSION = 2 ]; then
  dd if=/dev/urandom of=ballast bs=1M count=4 seek=7 conv=notrunc status=none
  rm -f note
  echo migrated >schema
  sync -f .
fi
"""
# While the file `churn` exists outside, it overwrites old data, and deletes files whose blocks the next ones take. Not all is synced.
CHURN = f"""
churn() {{
  [ $VERSION = 1 ] && [ -e /outside/$APP/churn ] || return 0
  dd if=/dev/urandom of=ballast bs=4k count=3 seek=$((RANDOM % {BALLAST_MIB * 256 - 3})) conv=notrunc status=none
  rm -f "$(ls -d spare/* | head -1)"
  dd if=/dev/urandom of=spare/new-$1 bs=4k count=9 status=none
  [ $((RANDOM % 4)) != 0 ] || sync -f .
}}
repeat churn 0.05 &
"""


def setUpModule():
    unittest.addModuleCleanup(test_synchronous.check_nothing_is_left)
    if lab.MISSING_DEVICES:
        return
    boot("--bare")
    lab.prepare("3G")
    kubectl("annotate", "namespace", "default", "skein.dev/backup-images=false")
    # A restore saves the objects that it replaces in its working directory.
    unittest.addModuleCleanup(os.chdir, os.getcwd())
    os.chdir(RUN)


def digest(path):
    with path.open("rb") as file:
        return hashlib.file_digest(file, "md5").hexdigest()


def listing(directory):
    return {f"./{it.relative_to(directory)}": digest(it) for it in directory.rglob("*") if it.is_file()}


def on_nodes(*nodes):
    return {"skein.dev/copies-on": f"kubernetes.io/hostname in ({','.join(nodes)})"}


@contextlib.contextmanager
def running(*arguments):
    """Runs `agent` on n1 beside the test."""
    command = [str(it) for it in (ROOT / "testnet/on", "n1", "agent", *arguments)]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, process_group=0) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


class App(Writer):
    """A writer with ballast, which tells what data each of its starts has found."""

    def __init__(self, name, has_churn=False, **options):
        super().__init__(name, script=APP + CHURN * has_churn + lab.RECORDS, size="400Mi", **options)
        self.outside = OUTSIDE / name

    def fill(self, mebibytes):
        self.run(f"cd /data; dd if=/dev/urandom of=ballast bs=1M count={mebibytes} status=none; echo before >note; "
                 "mkdir spare; head -c 8m ballast | split -b 64k - spare/a; sync -f .")
        self.ballast = self.checksum()

    def checksum(self):
        return self.run("md5sum /data/ballast").split()[0]

    def starts(self, version):
        lines = (self.outside / "starts").read_text().splitlines()
        return [run for number, run in map(str.split, lines) if int(number) == version]

    def found(self, run):
        return {name: value for value, name in map(str.split, (self.outside / f"found-{run}").read_text().splitlines())}

    def has_started(self, version):
        return (self.outside / f"started-{version}").exists()

    def stopped_at(self, version):
        return (self.outside / f"stopped-{version}").stat().st_mtime

    def restarted(self, version, count, seconds=120):
        """Waits until that start of a version writes, and returns it."""
        def look():
            runs = self.starts(version)[count - 1:]
            return runs and self.acks()[-1].run == runs[-1] and runs[0]

        return self.wait(f"start {count} of version {version}", look, seconds)

    def checkpoints(self, node, stage):
        return list(shelf(self.name, node).glob(f"checkpoint-*.{stage}/data"))

    def event_objects(self, reason):
        return get("events", "--field-selector", f"involvedObject.name={self.name},reason={reason}")["items"]

    def conversions(self):
        return sum(it.get("count", 1) for it in self.event_objects("Converted"))


class Case(test_synchronous.Case):
    ballast_mib = BALLAST_MIB

    def app(self, name, **options):
        """Returns an app whose ballast is on both nodes."""
        self.addCleanup(self.clear)
        app = App(name, **options)
        app.writes()
        app.fill(self.ballast_mib)
        return app

    def protected(self, name, **options):
        app = self.app(name, **options)
        return app, *app.protected()

    def clear(self):
        """The next test needs the room, and its backups cover the whole namespace."""
        lab.repair()
        kubectl("delete", "statefulset,pvc", "--all", "--timeout=90s")
        eventually("the volumes to go", lambda: not get("pv")["items"], 60)
        lab.purge()

    def schedule(self, app):
        schedule = Schedule(app.name, RUN)
        self.addCleanup(schedule.remove)
        return schedule

    def crowd(self, node):
        """Leaves a disk the tenth that Skein keeps free, and room for half of the ballast."""
        filler = lab.disk(node) / "filler"
        self.addCleanup(filler.unlink, missing_ok=True)
        lab.purge()
        sh("sync", "-f", lab.disk(node))
        usage = shutil.disk_usage(lab.disk(node))
        sh("fallocate", "-l", usage.free - usage.total // 10 - self.ballast_mib * MIB // 2, filler)
        return filler

    def lose(self, node):
        pull_plug(node)
        eventually(f"{node} to be lost", lambda: node not in ready_nodes("n1"), 60)

    def assert_little_was_sent(self, node, before):
        self.assertLess((received_bytes(node) - before) / MIB, SMALL_MIB, f"MiB that {node} has received")


class Rollbacks(Case):
    def watched(self, name, **options):
        return self.protected(name, annotations=WATCHED, **options)

    def update(self, app):
        app.deploy(2)
        app.restarted(2, 1)

    def roll_back(self, app):
        agent("rollback", f"statefulset/{app.name}", "--with-data", "--yes")

    def assert_undone(self, app):
        """Checks that version 1 has got back exactly what it left to version 2, and has lost no write of its own."""
        again = app.restarted(1, 2)
        left = app.found(app.starts(2)[0])
        self.assertLessEqual({"./ballast", "./note", "./records"}, set(left))
        self.assertEqual(app.found(again), left)
        self.assertEqual([it for it in app.lost() if it.run in app.starts(1)], [])

    def assert_caught_up_cheaply(self, app, known):
        events = app.wait("the Event", lambda: [it for it in app.event_objects("CopyInSync") if it not in known])
        for event in events:
            self.assertLess(int(re.search(r"(\d+) KiB were sent", event["message"])[1]), 16 << 10, event["message"])

    def test_1_both_nodes_have_the_checkpoint_before_the_new_version_and_rename_it(self):
        app, primary, replica = self.watched("renamed", has_churn=True)
        conversions = app.conversions()
        received = received_bytes(replica)
        directory = shelf(app.name, replica)
        (app.outside / "churn").touch()
        app.deploy(2)
        eventually("version 2", lambda: app.has_started(2), 120, every=0.005)
        self.assertTrue(list(directory.glob("checkpoint-*.replica/data")), "the new version has started before the replica had the checkpoint")
        (app.outside / "churn").unlink()
        self.assertNotEqual(app.found(app.restarted(2, 1))["./ballast"], app.ballast, "the app has overwritten nothing")
        files = app.checkpoints(primary, "taken") + app.checkpoints(replica, "replica")
        self.assertEqual([it.is_file() for it in files], [True, True])
        sh("cmp", f"--ignore-initial={lab.HEADER_BYTES}", *files)
        self.assert_little_was_sent(replica, received)

        inodes = [it.stat().st_ino for it in files]
        known = app.event_objects("CopyInSync")
        received = received_bytes(replica)
        began = now()
        self.roll_back(app)
        self.assertEqual(app.protected(), (primary, replica))
        check_bound(self, "seconds until the replica is in sync again", now() - began, 20)
        self.assert_undone(app)
        self.assertEqual([it.stat().st_ino for it in (app.data(primary), app.replica(replica))], inodes)
        self.assertEqual(app.conversions(), conversions)
        self.assert_caught_up_cheaply(app, known)
        self.assert_little_was_sent(replica, received)
        app.check_files()

        [kept] = shelf(app.name, primary).glob("kept-update-*")
        agent("volume", "undelete", f"{app.volume()}/{kept.name}", "--as", "rescued")
        [records] = app.wait("the kept data", lambda: list(shelf("rescued", primary).glob("**/records")))
        self.assertLessEqual({it.name for it in app.acks() if it.run in app.starts(2)}, set(records.read_text().split()))
        self.assertEqual(records.with_name("schema").read_text(), "migrated\n")

    def assert_outlasts_a_kill(self, app, node):
        directory = shelf(app.name, node)
        (app.outside / "churn").touch()
        app.deploy(2)
        eventually(f"a draft on {node}", lambda: any(it.stat().st_blocks > 2048 for it in directory.glob("checkpoint-*.draft/data")), 60,
                   every=0.002, despite=(OSError,))
        self.assertFalse((app.outside / "stopped-1").exists(), "the kill would come after the preparation")
        agents.gone(agents.kill(node))
        # What changes now, no agent on that node sees.
        app.writes(count=10)
        testnet("start", node)
        app.restarted(2, 1)
        (app.outside / "churn").unlink()
        _, replica = app.protected()
        app.wait("the checkpoint on the replica", lambda: replica in app.binding().holders)
        self.roll_back(app)
        self.assert_undone(app)
        app.check_files()

    def test_2_the_primarys_agent_is_killed_during_the_preparation(self):
        app, primary, _ = self.watched("primary-killed", has_churn=True)
        self.assert_outlasts_a_kill(app, primary)

    def test_3_the_replicas_agent_is_killed_during_the_preparation(self):
        app, _, replica = self.watched("replica-killed", has_churn=True)
        self.assert_outlasts_a_kill(app, replica)

    def test_4_a_replica_that_is_down_delays_nothing_and_returns_to_its_own_checkpoint(self):
        app, primary, replica = self.watched("absent")
        self.update(app)
        self.lose(replica)
        began = app.writes().time
        known = app.event_objects("CopyInSync")
        # The command goes on to wait for a replica.
        with running("rollback", f"statefulset/{app.name}", "--with-data", "--yes") as command:
            self.assert_undone(app)
            check_bound(self, "seconds without a write", app.longest_pause(began), 15)
            received = received_bytes(replica)
            plug_in(replica)
            self.assertEqual(command.wait(120), 0, command.stdout.read())
        self.assertEqual(app.protected(), (primary, replica))
        self.assert_caught_up_cheaply(app, known)
        self.assert_little_was_sent(replica, received)
        app.check_files()

    def test_5_a_replica_without_room_goes_without_the_checkpoint(self):
        app, _, replica = self.watched("crowded")
        self.crowd(replica)
        self.update(app)
        events = app.wait("the Event", lambda: app.event_objects("CheckpointNotCopied"), 10)
        self.assertLessEqual(min(datetime.fromisoformat(it["firstTimestamp"]).timestamp() for it in events), app.stopped_at(1))
        self.assertEqual(app.checkpoints(replica, "replica"), [])
        self.roll_back(app)
        self.assert_undone(app)
        app.check_files()

    def test_6_a_failover_at_the_start_of_the_new_version_keeps_the_checkpoint(self):
        app, primary, replica = self.watched("promoted")
        app.deploy(2)
        eventually("version 2", lambda: app.starts(2), 120, every=0.005)
        pull_plug(primary)
        app.writes(on=replica)
        self.assertEqual(app.run("cat /data/schema"), "migrated")
        with running("rollback", f"statefulset/{app.name}", "--with-data", "--yes") as command:
            self.assert_undone(app)
            plug_in(primary)
            self.assertEqual(command.wait(120), 0, command.stdout.read())
        self.assertEqual(app.protected(), (replica, primary))
        app.check_files()

    def test_7_an_asynchronous_replica_gets_the_checkpoint_as_a_directory(self):
        app, _, replica = self.watched("third", settings=SYNC | on_nodes("n1") | {"skein.dev/copies": "2", "skein.dev/copy-every": "2s"})
        self.update(app)
        app.wait("both replicas to hold the checkpoint", lambda: {"n1", replica} <= set(app.binding().holders), 90)
        [directory] = app.checkpoints("n1", "replica")
        self.assertEqual(listing(directory), app.found(app.starts(2)[0]))
        self.assertEqual([it.is_file() for it in app.checkpoints(replica, "replica")], [True])
        app.wait("the migration on n1", (app.replica("n1") / "schema").exists)
        self.roll_back(app)
        self.assert_undone(app)
        app.wait("the old data on n1", lambda: not (app.replica("n1") / "schema").exists() and digest(app.replica("n1") / "ballast") == app.ballast)
        app.check_files()


class Restores(Case):
    ballast_mib = SAVED_BALLAST_MIB

    def ruined(self, name, **options):
        """As `protected`, for an app whose data was ruined after a backup."""
        app, primary, replica = self.protected(name, **options)
        self.saved = app.acks()
        self.size = self.size_of(app)
        self.source = self.schedule(app)
        self.source.run()
        app.run("echo after >/data/note; dd if=/dev/zero of=/data/ballast bs=1M count=1 conv=notrunc,fsync status=none")
        return app, primary, replica

    def size_of(self, app):
        blocks, block_bytes = app.run("stat -f -c '%b %S' /data").split()
        return int(blocks) * int(block_bytes)

    def restoring(self, app):
        return running("restore", "--schedule", self.source.name, f"statefulset/{app.name}", "--yes")

    def assert_restored(self, app):
        found = app.found(app.restarted(1, 2))
        self.assertEqual((found["./ballast"], app.run("cat /data/note")), (app.ballast, "before"))
        self.assertFalse(set(self.saved) & set(app.lost()))
        app.protected()
        self.assertAlmostEqual(self.size_of(app) / self.size, 1, delta=0.1)
        app.check_files()

    def assert_prepared(self, app, replica):
        began = now()
        with Watch(BINDINGS) as watch, self.restoring(app) as command:
            text = command.communicate(timeout=240)[0]
            self.assertEqual(command.returncode, 0, text)
            app.restarted(1, 2)
            self.assertEqual(watch.records(app.volume())[:2], [None, replica])
        in_sync_at = next(moment for moment, it in watch.bindings(app.volume()) if it.in_sync)
        self.assertLess(in_sync_at, app.stopped_at(1), "the app was stopped before the restored data had a replica")
        self.assertEqual(app.binding().in_sync, replica)
        self.assertEqual({it.in_sync for moment, it in watch.bindings(app.volume()) if moment > app.stopped_at(1)} - {replica}, set())
        self.assertEqual(len(app.starts(1)), 2)
        check_bound(self, "seconds without a write", app.longest_pause(began), 12)

    def assert_warns_first(self, app, command, pattern):
        """Reads the output up to a line that matches, and checks that the app has not been stopped by then."""
        lines = []
        for line in command.stdout:
            lines.append(line)
            if re.search(pattern, line):
                self.assertFalse((app.outside / "stopped-1").exists(), "".join(lines))
                return
        self.fail(f"no line matches {pattern}:\n{''.join(lines)}")

    def test_1_the_restored_data_has_its_replica_and_its_limit_before_the_app_stops(self):
        app, _, replica = self.ruined("limited")
        self.assert_prepared(app, replica)
        self.assertIn("No space left", app.run("fallocate -l 500M /data/more 2>&1; rm -f /data/more"))
        self.assert_restored(app)

    def test_2_a_volume_without_a_limit_gets_none(self):
        app, _, replica = self.ruined("unlimited", settings=SYNC | {"skein.dev/enforce-size": "false"})
        self.assert_prepared(app, replica)
        app.run("fallocate -l 500M /data/more && rm /data/more")
        self.assert_restored(app)

    def test_3_it_says_first_that_the_replicas_node_lacks_room(self):
        app, _, replica = self.ruined("tight")
        filler = self.crowd(replica)
        with self.restoring(app) as command:
            self.assert_warns_first(app, command, rf"(?=.*\b{replica}\b)(?=.*replica).*(lacks|room)")
            app.restarted(1, 2)
            filler.unlink()
            self.assertEqual(command.wait(120), 0, command.stdout.read())
        self.assert_restored(app)

    def test_4_it_says_first_that_the_replicas_node_is_down(self):
        app, _, replica = self.ruined("lonely")
        self.lose(replica)
        with self.restoring(app) as command:
            self.assert_warns_first(app, command, r"(?=.*replica).*(down|unreachable|not ready|in sync)")
            app.restarted(1, 2)
            plug_in(replica)
            self.assertEqual(command.wait(120), 0, command.stdout.read())
        self.assert_restored(app)


class Moves(Case):
    """The primary is on n2, and the replica goes from n1 to n3. test_move.py has the same for `agent move`."""

    def placed(self, name):
        kubectl("cordon", "n1", "n3")
        self.addCleanup(kubectl, "uncordon", *NODES)
        app = self.app(name, nodes=NODES, settings=SYNC | on_nodes("n1"))
        kubectl("uncordon", *NODES)
        self.assertEqual(app.protected(), ("n2", "n1"))
        return app

    def allow(self, app, *nodes):
        kubectl("annotate", "--overwrite", "pvc", app.name, *(f"{key}={value}" for key, value in on_nodes(*nodes).items()))

    def files_on(self, app, node):
        return lab.replica_files(node, app.volume())

    def await_partial_copy(self, app):
        app.wait("a part of the data on n3", lambda: any(it.stat().st_blocks * 512 > 20 * MIB for it in self.files_on(app, "n3")))
        self.assertEqual({node: it["reason"] for node, it in copies(app.name).items()}, {"n1": "InSync", "n3": "Copying"})
        self.assertEqual(app.binding().in_sync, "n1")

    def assert_unnoticed(self, app, began):
        app.writes()
        check_bound(self, "the longest pause of a write", app.longest_pause(began), 5)
        self.assertEqual(app.lost(), [])
        self.assert_undisturbed(app)
        app.check_files()
        # n1 has saved blocks in its first sync, and keeps them if it goes before the pod has been ready for a minute.
        self.assertEqual([it for it in app.kept() if it != shelf(app.name, "n1") / "kept-blocks"], [])

    def test_1_the_record_goes_straight_from_the_old_replica_to_the_new_one(self):
        app = self.placed("straight")
        began = now()
        with Watch(BINDINGS) as watch:
            with throttled("n3", 80):
                self.allow(app, "n3")
                self.await_partial_copy(app)
                # The copy has passed some of these places, and not yet others.
                app.run(f"for at in $(seq 0 8 {BALLAST_MIB - 1}); do "
                        "dd if=/dev/urandom of=/data/ballast bs=64k count=1 seek=$((at * 16)) conv=notrunc status=none; done; "
                        "rm -r /data/spare; sync -f /data")
                self.assertEqual(app.binding().in_sync, "n1")
            app.replica_is("n3", "InSync")
            app.wait("the old replica to go", lambda: not self.files_on(app, "n1") and "n1" not in copies(app.name))
            self.assertEqual(watch.records(app.volume()), ["n1", "n3"])
        self.assert_unnoticed(app, began)

    def test_2_a_plug_of_the_primary_during_the_copy_loses_no_write(self):
        app = self.placed("unplugged")
        with throttled("n3", 80):
            self.allow(app, "n3")
            self.await_partial_copy(app)
            app.writes(count=10)
            pull_plug("n2")
        app.writes(on="n1")
        self.assertEqual((app.lost(), app.checksum()), ([], app.ballast))
        self.assertEqual(app.protected(), ("n1", "n3"))
        app.check_files()

    def test_3_a_plug_of_the_target_leaves_the_old_replica_in_sync(self):
        app = self.placed("abandoned")
        began = now()
        with Watch(BINDINGS) as watch:
            with throttled("n3", 80):
                self.allow(app, "n3")
                self.await_partial_copy(app)
                self.lose("n3")
            self.assertEqual(copies(app.name)["n1"]["reason"], "InSync")
            self.allow(app, "n1")
            plug_in("n3")
            app.wait("the partial copy to go", lambda: not self.files_on(app, "n3") and "n3" not in copies(app.name))
            self.assertEqual(watch.records(app.volume()), ["n1"])
        self.assert_unnoticed(app, began)


class Backups(Case):
    """The app is pinned to n2, so its volume does not fail over to n3."""

    ballast_mib = SAVED_BALLAST_MIB

    def pinned(self, name):
        app = self.app(name, nodes=("n2",), settings=SYNC | on_nodes("n3"))
        app.replica_is("n3", "InSync")
        return app, self.schedule(app)

    def save_replica(self, app, schedule):
        """Returns what the backup has said, and the writes that it has."""
        before = digest(app.replica("n3"))
        text = " ".join(schedule.run().split())
        self.assertRegex(text, f"default/{app.name}.*replica on node n3")
        self.assertRegex(schedule.ls(), f"complete.*from replicas: default/{app.name}")
        self.assertEqual(digest(app.replica("n3")), before, "the backup has written to the replica")
        files = schedule.files("default")
        self.assertEqual(hashlib.md5(files["ballast"]).hexdigest(), app.ballast)
        return text, set(files["records"].decode().split())

    def test_1_a_replica_in_sync_gives_every_synced_write(self):
        app, schedule = self.pinned("pinned")
        app.writes(count=10)
        self.lose("n2")
        acknowledged = {it.name for it in app.acks()}
        without_journal = sh("debugfs", "-c", "-R", "cat /data/records", f"{app.replica('n3')}?offset={lab.HEADER_BYTES}")
        self.assertTrue(acknowledged - set(without_journal.split()), "no write is only in the journal")
        _, saved = self.save_replica(app, schedule)
        self.assertEqual(acknowledged - saved, set())
        plug_in("n2")
        app.writes(on="n2")
        app.nodes = lab.STORAGE_NODES
        self.assert_whole(app)
        app.check_files()

    def test_2_a_stale_replica_is_saved_with_its_date(self):
        began = time.time()
        app, schedule = self.pinned("stale")
        app.writes()
        early = app.acks()
        pull_plug("n3")
        app.replica_is("n3", "Stale")
        late = app.writes(count=40)
        self.lose_primary_and_return_replica()
        text, saved = self.save_replica(app, schedule)
        self.assertEqual({it.name for it in early} - saved, set())
        self.assertNotIn(late.name, saved)
        date = datetime.fromisoformat(re.search(r"without writes after ([\dT:.-]+Z)", text)[1]).timestamp()
        first_missing = next(it for it in app.acks() if it.name not in saved)
        self.assertTrue(began - 1 <= date <= first_missing.time + time.time() - now(), text)

    def lose_primary_and_return_replica(self):
        pull_plug("n2")
        plug_in("n3")
        eventually("only n2 to be lost", lambda: ready_nodes("n1") == {"n1", "n3"} and leader("n1"), 90)

    def test_3_a_replica_that_is_catching_up_is_not_read(self):
        app, schedule = self.pinned("mixed")
        pull_plug("n3")
        app.replica_is("n3", "Stale")
        app.run("dd if=/dev/urandom of=/data/ballast bs=1M count=100 conv=notrunc,fsync status=none")
        received = received_bytes("n3")
        with throttled("n3", 40):
            plug_in("n3")
            app.replica_is("n3", "CatchingUp")
            app.wait("a part of the new data on n3", lambda: received_bytes("n3") > received + 10 * MIB)
            self.lose("n2")
        self.assertRegex(schedule.run(code=1), f"default/{app.name} is missing")
        self.assertRegex(schedule.ls(), f"partial, without default/{app.name}")
        self.assertEqual(schedule.files("default"), {})


if __name__ == "__main__":
    unittest.main(verbosity=2)
