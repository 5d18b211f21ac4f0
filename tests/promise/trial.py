"""One cluster with the protected app. It plays steps, and holds each answer of `agent apps` against what then happens."""

import collections
import contextlib
import functools
import itertools
import os
import random
import re
import shutil
import tempfile
import time
from datetime import datetime
from pathlib import Path

import damage
import workload
from client import Client, Excuse, reason_for_loss
from faults import FAULTS
from hosts import Hosts
from operations import OPERATIONS
from steps import Step
from switches import SWITCHES, Switch
from tally import Problem
from testnet import NODES, RUN, testnet
from traffic import lan
from user import PASSWORD, PATIENCE, Answer, User, shorten
from waiting import in_background, log, require, wait_for
from workload import APP

# After a no, the app gets this long to come back before its node does.
SECONDS_AFTER_NO = 30
# An operation that has not ended this long after a fault is taken to wait for the node.
OPERATION_SECONDS = 45
# The margin of an announced loss, for a sync that was under way.
LOSS_MARGIN_SECONDS = 5
# A switch may come this long after its operation has ended, as a rollback does after `up` has failed.
LATE_SWITCH_SECONDS = 20
NOT_ASKED = Answer(words="not asked")


class Stuck(Exception):
    """The app stays unwell, so no further step can be judged on this cluster."""


class Trial:
    nodes = NODES

    def __init__(self, tally, seed=1, volume_settings=None, excuses_announced_loss=True):
        """Without `volume_settings`, the volumes are as `agent protect` makes them."""
        self.tally = tally
        self.random = random.Random(seed)
        self.excuses_announced_loss = excuses_announced_loss
        self.hosts = Hosts(self.nodes)
        self.volume_settings = volume_settings
        self.user = User(self.hosts)
        self.client = Client()
        # All whose writes are audited.
        self.clients = [self.client]
        self.counted_writes = 0
        self.begin_step("the start")

    def start(self):
        self.deploy()
        self.protect()

    def deploy(self):
        self.hosts.boot()
        PASSWORD.write_text(os.urandom(12).hex())
        self.user.agent("settings", "set", "lan-addresses", f"{lan(240)}-{lan(250)}")
        assert self.user.up("--wait").is_ok, "the app does not start"
        damage.write_cold_file(self.user)
        if self.volume_settings:
            # Only now, so that even the first sync of an asynchronous replica has the cold file.
            self.user.volume_settings = self.volume_settings
            assert self.user.up("--wait").is_ok, "the volumes' settings are refused"

    def protect(self):
        self.user.agent("protect", "--yes")
        self.client.start(self.user.address())
        assert self.settles(), f"the app is not protected at the start: {self.user.answer()}"

    def stop(self):
        for client in self.clients:
            client.stop()
        testnet("down", timeout=300)

    def play(self, text):
        step = Step.parse(text)
        self.begin_step(text)
        operation = OPERATIONS[step.operation](self, step)
        operation.prepare()
        fault = FAULTS[step.fault](self, self.user.node_in_role(step.role)) if step.fault else None
        self.user.preferred_node = self.spared_node(fault)
        log(f"== {text}, load {os.getloadavg()[0]:.0f}:", *(f"{name} on {it.primary} {it.replicas}" for name, it in self.user.places().items()))
        self.user.heard.clear()
        with Switch(step.cue, self.user) if step.cue in SWITCHES else contextlib.nullcontext() as switch:
            running = in_background(operation.run)
            if fault:
                self.strike(step, fault, running, switch)
        running.result()
        # A node with a full disk is not ready.
        self.user.wait_for_nodes(20 if step.operation == "fill" else PATIENCE)
        operation.finish()
        self.end_step()
        if fault:
            fault.check()

    def begin_step(self, name):
        self.step_name = name
        self.began = time.time()
        self.excuses = []
        # The answer that this step has put to the test, while it is a yes that has held.
        self.standing_yes = None

    def end_step(self):
        """Waits until the app is protected, and checks its data."""
        self.tally.steps += 1
        try:
            if not self.settles():
                self.give_up()
            self.audit()
        finally:
            count = sum(it.count() for it in self.clients)
            self.tally.acknowledged_writes += count - self.counted_writes
            self.counted_writes = count
        log(f"  took {time.time() - self.began:.0f} s, with a pause of {self.client.longest_pause(self.began):.0f} s")
        self.user.purge()

    def report(self, kind, what):
        self.tally.problems.append(Problem(kind, self.step_name, what))
        log("  WRONG:", self.tally.problems[-1])

    def count_damage(self, is_healed, what):
        self.tally.damages += 1
        self.tally.healed_damages += is_healed
        if not is_healed:
            self.report("unhealed", what)

    def keep_logs(self):
        directory = tempfile.mkdtemp(prefix="promise-")
        for path in RUN.glob("n*/agent.log"):
            shutil.copy(path, Path(directory, f"{path.parent.name}.log"))
        log("the agents' logs are in", directory)

    def spared_node(self, fault):
        """Returns a node for the user that the fault does not hit and, if possible, that the operation does not empty."""
        primary = self.user.node_in_role("primary")
        others = [it for it in self.hosts.members if not fault or it != fault.node]
        return min(others, key=lambda it: it == primary)

    def strike(self, step, fault, running, switch):
        answer = self.answer_at_cue(step, running, switch)
        moment = fault.begin()
        asked = "without asking" if answer is NOT_ASKED else f"after {'yes' if answer.is_yes else 'no'}: {shorten(answer.words, 300)}"
        log(f"  {step.fault} {fault.node}, {asked}")
        if answer.loss_seconds and self.excuses_announced_loss:
            self.excuses.append(Excuse("the announced loss", moment - answer.loss_seconds - LOSS_MARGIN_SECONDS, time.time()))
        if fault.is_loss_of_node and not self.survives(answer, moment, running) and step.is_impatient:
            self.fail_over_by_hand(answer, moment)
        fault.end()

    def fail_over_by_hand(self, answer, moment):
        """After a no, excuses the writes that the command has said it gives up, even if it then times out."""
        text = self.user.agent("failover", APP, "--yes", "--timeout", "60s").text
        announced = [datetime.fromisoformat(it).timestamp() for it in re.findall(r"as it was at ([\dT:-]+Z)", text)]
        if announced and not answer.is_yes:
            self.excuses.append(Excuse("a failover by hand", min(announced) - LOSS_MARGIN_SECONDS, moment + LOSS_MARGIN_SECONDS))

    def answer_at_cue(self, step, running, switch):
        """Waits for the moment of the fault, and returns what `agent apps` says then."""
        if switch:
            wait_for(lambda: running.done() or switch.has_come(), 3 * PATIENCE, every=0.005)
            if not wait_for(switch.has_come, LATE_SWITCH_SECONDS, every=0.005):
                log(f"  the operation has no moment {step.cue!r}")
                self.tally.missed_switches += 1
            elif not step.delay:
                # A switch is over sooner than the command answers.
                return NOT_ASKED
        elif step.cue == "yes":
            wait_for(lambda: running.done() or not self.user.answer().is_yes, 20, every=0.05)
            answer = wait_for(lambda: (it := self.user.answer()).is_yes and it, PATIENCE, every=0.05)
            if answer and not step.delay:
                return answer
        elif step.cue == "end":
            running.result()
        elif step.cue:
            wait_for(lambda: running.done() or step.cue in "".join(self.user.heard), 3 * PATIENCE, every=0.05)
            if step.cue not in "".join(self.user.heard):
                self.report("failed", f"no command printed {step.cue!r}, so the fault misses its moment")
        time.sleep(step.delay)
        return self.user.answer()

    def survives(self, answer, moment, running):
        """Returns whether the app serves again while the node is away, and judges the answer by that."""

        def is_back():
            # An operation that is still under way may yet stop the app.
            is_over = running.done() or time.time() > moment + OPERATION_SECONDS
            return is_over and self.client.is_served(4)

        self.tally.yeses += answer.is_yes
        self.tally.unasked += answer is NOT_ASKED
        self.tally.noes += not answer.is_yes and answer is not NOT_ASKED
        self.standing_yes = answer if answer.is_yes else None
        if wait_for(is_back, PATIENCE if answer.is_yes or answer is NOT_ASKED else SECONDS_AFTER_NO):
            pause = self.client.longest_pause(moment)
            log(f"  back, after a pause of {pause:.0f} s")
            self.tally.pauses += [pause] * answer.is_yes
            return True
        log("  stays down")
        self.tally.outages += 1
        if answer.is_yes:
            self.user.investigate()
            self.refute_yes(f"no good version serves {time.time() - moment:.0f} s later")
        return False

    def refute_yes(self, what):
        if self.standing_yes:
            self.tally.false_yeses += 1
            self.report("false yes", f"{self.standing_yes.words!r}, but {what}")
            self.standing_yes = None

    def settles(self):
        """Waits until the app serves and is protected, twice in a row."""

        def is_well():
            answer = self.user.answer()
            is_protected = answer.is_yes and (self.volume_settings or not answer.loss_seconds)
            return is_protected and answer.state == "Running" and self.client.is_served(5)

        def stays_well():
            if not is_well():
                return False
            time.sleep(2)
            return is_well()

        return wait_for(stays_well, 1.5 * PATIENCE, every=1)

    def give_up(self):
        self.user.investigate()
        answer = self.user.answer()
        if self.client.is_served(10):
            self.audit()
        elif answer.is_yes:
            self.tally.yeses += not self.standing_yes
            self.standing_yes = answer
            self.refute_yes("the app is down with all its nodes")
        raise Stuck(f"with all nodes back, the app is {answer.state}: {answer.words}")

    def audit(self):
        """Checks that each acknowledged write is there, unless something excuses its loss."""
        has_marks = False
        for client, stream in itertools.product(self.clients, workload.PORTS):
            missing, is_migrated = require(f"the {stream} to be readable", functools.partial(client.audit, stream), 90)
            self.judge_missing(stream, missing)
            has_marks |= is_migrated
        if has_marks:
            self.report("corrupt", "a good version runs on data that a bad one has migrated")
            self.user.agent("compose", "exec", "-T", "web", "sh", "-c", workload.REMOVE_MARKS)
        if not wait_for(lambda: damage.is_cold_file_intact(self.user), 30, every=3):
            self.report("corrupt", f"{damage.COLD_FILE} has changed")
            damage.write_cold_file(self.user)

    def judge_missing(self, stream, missing):
        by_reason = collections.defaultdict(list)
        for ack in missing:
            by_reason[reason_for_loss(ack, self.excuses)].append(ack.time)
        for reason, moments in by_reason.items():
            what = f"{len(moments)} {stream} of {time.strftime('%T', time.localtime(min(moments)))} and the next {max(moments) - min(moments):.1f} s"
            if reason:
                self.tally.given_up_writes += len(moments)
                log(f"  given up for {reason}: {what}")
            else:
                self.tally.lost_writes += len(moments)
                self.report("lost", what)
                self.refute_yes("writes are lost")
