"""What the user does in a step. A fault can come only during `run`, and `finish` follows once all nodes are back."""

import os
import shutil
import time

import damage
import hosts
import workload
from client import Excuse
from user import FROM_REPOSITORY, PATIENCE
from waiting import log, wait_for
from workload import APP, Kind


class Operation:
    # How often it is drawn.
    weight = 1
    # A fault is drawn within this many seconds of its start. None: it gets no fault.
    window = None
    # The moments of switches.py that it passes, at which a fault is drawn too.
    switches = ()

    def __init__(self, trial, step):
        self.trial = trial
        self.step = step
        self.user = trial.user
        self.hosts = trial.hosts
        self.client = trial.client

    def prepare(self):
        pass

    def run(self):
        raise NotImplementedError

    def finish(self):
        pass

    def has_failed(self, what):
        """A fault may make a command fail."""
        if not self.step.fault:
            self.trial.report("failed", f"{what}, without a fault")

    def need_backup(self):
        assert self.user.last_backup or self.user.back_up(), "the first backup failed"


class Idle(Operation):
    weight = 3
    window = 1

    def run(self):
        time.sleep(1)


class Move(Operation):
    """To the replica's node. Variant: to a node without the data."""

    weight = 3
    window = 10
    switches = ("copying", "relink")

    def prepare(self):
        self.target = self.user.node_in_role("third" if self.step.is_variant else "replica")

    def run(self):
        if not self.user.agent("move", APP, "--to", self.target, "--yes", "--timeout", f"{PATIENCE}s").is_ok:
            self.has_failed("the move")


class Drain(Operation):
    """Of the database's node."""

    weight = 2
    window = 6

    def prepare(self):
        self.node = self.user.node_in_role("primary")

    def run(self):
        log(f"  drain {self.node}:", self.user.kubectl("drain", self.node, "--ignore-daemonsets", "--timeout=90s").text[-200:])
        if not wait_for(lambda: self.node in self.hosts.away or self.is_empty() and self.client.is_served(3), PATIENCE, every=1):
            self.has_failed("the drain")

    def finish(self):
        self.user.kubectl("uncordon", self.node)

    def is_empty(self):
        return all(it.primary != self.node for it in self.user.places().values())


class Good(Operation):
    """An update that works."""

    weight = 3
    window = 15
    switches = ("draft", "taking")

    def run(self):
        self.user.version = self.user.next_version(Kind.GOOD)
        self.is_done = self.user.up("--wait").is_ok

    def finish(self):
        if self.is_done:
            return
        self.has_failed("the update")
        if not self.user.up("--wait").is_ok:
            self.user.agent("rollback", APP, "--retry", "--yes")


class Bad(Operation):
    """An update that migrates both volumes and crashes. Variant: it serves for a moment first."""

    weight = 4
    window = 22
    switches = ("draft", "taking", "rename")

    def run(self):
        version = self.user.next_version(Kind.SERVES_AND_CRASHES if self.step.is_variant else Kind.CRASHES_AT_ONCE)
        self.user.up("--wait", image=workload.web_image(version))

    def finish(self):
        wait_for(lambda: self.user.answer().has_question or self.client.is_served(3), PATIENCE, every=1)
        if not self.client.is_served(10):
            self.user.investigate()
            self.has_failed("the automatic rollback")
            self.trial.tally.rollbacks_by_hand += 1
            result = self.user.agent("rollback", APP, "--with-data", "--yes")
            if "no copy of its checkpoint" in result.text:
                self.repair_by_hand()
        self.user.up("--yes")

    def repair_by_hand(self):
        """Starts the good version on the migrated data, as the commands advise, and undoes the migration."""
        self.trial.tally.lost_checkpoints += 1
        self.trial.refute_yes("the update cannot be undone")
        self.user.up("--yes")
        self.user.agent("rollback", APP, "--retry", "--yes")
        wait_for(lambda: self.client.is_served(3), PATIENCE, every=1)
        self.user.agent("compose", "exec", "-T", "web", "sh", "-c", workload.REMOVE_MARKS)


class Backup(Operation):
    window = 4

    def run(self):
        if not self.user.back_up():
            self.has_failed("the backup")


class Restore(Operation):
    """Of the last backup, in place."""

    weight = 2
    window = 9
    switches = ("staged", "swap")

    def prepare(self):
        self.need_backup()

    def run(self):
        backup = self.user.last_backup
        self.is_done = self.user.agent("restore", APP, *FROM_REPOSITORY, "--generation", backup.generation, "--yes").is_ok
        self.user.version = backup.version
        self.trial.excuses.append(Excuse("the restore", backup.began, time.time()))

    def finish(self):
        if not self.is_done:
            self.has_failed("the restore")
            self.run()
        if not self.is_done:
            self.trial.report("failed", "the repeated restore")
        self.user.up("--yes")
        self.user.kubectl("delete", "pvc", "-l", "skein.dev/replaced", "--wait=false")


class Drill(Operation):
    window = 10

    def prepare(self):
        self.need_backup()

    def run(self):
        check = ("--check", "psql -c 'select count(*) from writes'", "--check-in", "db")
        self.is_done = self.user.agent("backup", "drill", APP, *FROM_REPOSITORY, *check, "--timeout", "2m").is_ok

    def finish(self):
        if not self.is_done:
            self.has_failed("the drill")
            self.user.agent("backup", "drill", "--clean-up")


class Convert(Operation):
    """To asynchronous replicas and back, with the fault on the way back. Variant: on the way there."""

    weight = 1.5
    window = 10

    def prepare(self):
        if not self.step.is_variant:
            self.convert(workload.ASYNCHRONOUS, "Copied")

    def run(self):
        if self.step.is_variant:
            self.convert(workload.ASYNCHRONOUS, "Copied")
        else:
            self.convert(workload.SYNCHRONOUS, "InSync")

    def finish(self):
        self.convert(workload.SYNCHRONOUS, "InSync")

    def convert(self, settings, state):
        def is_converted():
            return all(state in it.replicas.values() for it in self.user.places().values()) and self.client.is_served(3)

        self.user.volume_settings = settings
        self.user.up()
        wait_for(lambda: self.hosts.away or is_converted(), PATIENCE, every=1)


class Nodes(Drain):
    """A fourth machine joins. If there are four, the database's node is drained and removed."""

    weight = 1.5
    window = 8

    def prepare(self):
        self.is_joining = len(self.hosts.members) == 3
        self.node = self.hosts.new_host() if self.is_joining else self.user.node_in_role("primary")

    def run(self):
        if self.is_joining:
            self.hosts.join(self.node, by=self.user.node())
        else:
            super().run()

    def finish(self):
        if not self.is_joining:
            self.remove()
        elif self.node not in self.hosts.members:
            self.has_failed("the join")
            self.hosts.scrap(self.node)
            # It may have been admitted before the fault.
            self.user.agent("remove", self.node, "--yes")

    def remove(self):
        wait_for(self.is_empty, PATIENCE, every=1)
        if self.user.agent("remove", self.node, "--yes").is_ok:
            self.hosts.scrap(self.node)
        else:
            self.has_failed("the removal")
            super().finish()


class Fill(Operation):
    """Another program fills the disk of the database's primary. Variant: of its replica."""

    weight = 1.5
    window = 30

    def prepare(self):
        disk = hosts.data(self.user.node_in_role("replica" if self.step.is_variant else "primary"))
        assert disk.is_mount(), "this would fill the machine's own disk"
        self.filler = disk / "filler"
        with self.filler.open("wb") as file:
            try:
                # The second call takes what the first has left.
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - (1 << 20))
                os.posix_fallocate(file.fileno(), self.filler.stat().st_size, 16 << 20)
            except OSError as error:
                log(f"  {self.filler}: {error.strerror}")
            os.fsync(file.fileno())

    def run(self):
        time.sleep(40)

    def finish(self):
        self.filler.unlink(missing_ok=True)


class Decay(Operation):
    """Four bytes of cold data change on the primary's disk, and the copies are compared. Variant: on the replica's disk."""

    weight = 3

    def run(self):
        role = "replica" if self.step.is_variant else "primary"
        with damage.comparing(self.user):
            # Skein can tell the good side only for data on which it has seen both agree.
            damage.wait_for_comparison(self.user)
            is_healed = damage.heals_cold_block(self.user, role, self.trial.random.choice(damage.COLD_BLOCKS))
        self.trial.count_damage(is_healed, f"cold data on the {role}")


class Fire(Operation):
    """All machines are gone, and new ones get the last backup."""

    weight = 0.4

    def prepare(self):
        self.need_backup()

    def run(self):
        backup = self.user.last_backup
        self.hosts.pull_plug(*self.hosts.members)
        self.trial.excuses.append(Excuse("the fire", backup.began, time.time()))
        for node in list(self.hosts.members):
            self.hosts.scrap(node)
        first = self.hosts.new_host()
        result = self.user.agent("restore", *FROM_REPOSITORY, "--generation", backup.generation, "--node-name", first, node=first)
        assert result.is_ok, result.text
        self.hosts.found(first)
        self.user.version = backup.version
        if not self.client.is_served(PATIENCE):
            self.has_failed("the start of the restored app")
        for _ in range(2):
            assert self.hosts.join(self.hosts.new_host(), by=first), "a join failed"
        self.user.up("--yes")


OPERATIONS = {it.__name__.lower(): it for it in (Idle, Move, Drain, Good, Bad, Backup, Restore, Drill, Convert, Nodes, Fill, Decay, Fire)}
