"""Steps that once broke the promise of a protected app, and a control that must break it. steps.py explains the notation."""

import hashlib
import os
import time
import unittest

from case import Case

import damage
import workload
from client import Excuse
from testnet import docker
from update_registry import Registry
from user import FROM_REPOSITORY, PATIENCE
from waiting import require
from workload import APP, Kind

DAMAGES = int(os.environ.get("SKEIN_DAMAGES") or 50)


class Control(Case):
    def test_the_writes_that_an_asynchronous_replica_lacks_are_flagged(self):
        trial = self.cluster(volume_settings=workload.ASYNCHRONOUS | {"when-lost": "promote-after=10s"}, excuses_announced_loss=False)
        with self.judging(trial):
            trial.play("idle+plug:primary")
        self.assertEqual({it.kind for it in self.tally.problems}, {"lost", "false yes"})
        self.assertGreater(self.tally.lost_writes, 0)
        self.assertEqual((self.tally.yeses, self.tally.false_yeses), (1, 1))


class Damage(Case):
    def test_a_power_cut_does_not_copy_the_primarys_damage_over_the_replica(self):
        self.play("idle+rot:primary")

    def test_a_power_cut_that_damages_the_replica_is_healed(self):
        self.play("idle+rot:replica")

    def test_a_comparison_does_not_copy_the_primarys_damage_over_the_replica(self):
        self.play("decay")

    def test_comparisons_heal_every_single_damage_to_cold_data(self):
        trial = self.cluster()
        trial.begin_step("many damages")
        with self.judging(trial):
            with damage.comparing(trial.user):
                damage.wait_for_comparison(trial.user)
                for number, index in enumerate(trial.random.sample(damage.COLD_BLOCKS, DAMAGES)):
                    role = ("replica", "primary")[number % 2]
                    trial.count_damage(damage.heals_cold_block(trial.user, role, index), f"block {index} on the {role}")
            trial.end_step()
        self.assert_no_problem()


class Answers(Case):
    def test_no_yes_comes_in_the_middle_of_a_restore(self):
        self.play("restore+plug:primary@yes")

    def test_no_yes_comes_before_restored_data_has_a_replica(self):
        self.play("restore+plug:primary@2.5", "restore+plug:primary@end")

    def test_a_bad_update_and_a_plug_need_no_person(self):
        self.play("bad'+plug:primary@watch1.5")
        self.assertEqual(self.tally.rollbacks_by_hand, 0)

    def test_no_yes_is_false_while_a_move_prepares(self):
        self.play("move'+plug:primary@Preparing2")

    def test_no_yes_comes_while_the_primarys_disk_is_full(self):
        self.play("fill+plug:replica@end")
        self.assertEqual(self.tally.noes, 1)

    def test_a_plug_during_a_backup_loses_nothing(self):
        self.play("backup+plug:primary@1")

    def test_the_app_serves_while_its_node_is_cut_from_its_peers_but_not_from_clients(self):
        self.play("idle+apart:web", "idle+apart:primary")
        self.assertEqual(self.tally.yeses, 2)


class Switches(Case):
    def hit(self, *steps):
        self.play(*steps)
        self.assertEqual(self.tally.missed_switches, 0)

    def test_a_plug_while_a_checkpoint_is_made_loses_nothing(self):
        self.hit("bad+plug:replica@draft", "bad+plug:primary@taking")
        self.assertEqual(self.tally.lost_checkpoints, 0)

    def test_a_plug_at_a_rollbacks_rename_leaves_no_migrated_data(self):
        self.hit("bad+plug:primary@rename", "bad+plug:replica@rename", "bad+blackout:primary@rename")
        self.assertEqual(self.tally.lost_checkpoints, 0)

    def test_a_plug_at_a_restores_swap_loses_only_what_the_restore_gives_up(self):
        self.hit("restore+plug:replica@staged", "restore+plug:primary@swap")

    def test_a_plug_while_a_move_fills_the_new_replica_needs_no_person(self):
        self.hit("move'+plug:primary@copying", "move'+plug:third@copying")
        self.assertEqual(self.tally.outages, 0)

    def test_a_plug_as_a_move_changes_the_replica_needs_no_person(self):
        self.hit("move'+plug:primary@relink", "move'+plug:third@relink")
        self.assertEqual(self.tally.outages, 0)


class Backups(Case):
    def test_an_app_that_is_held_to_its_images_can_be_restored_twice(self):
        # Unlike the founder, a new leader does not take a missing workload for a deleted one.
        self.play("bad", "idle+plug:leader", "restore", "restore")

    def test_a_restore_does_not_take_the_old_data_that_a_returning_node_has_saved(self):
        trial = self.cluster(volume_settings=workload.ASYNCHRONOUS | {"when-lost": "promote-after=10s"})
        user = trial.user
        trial.begin_step("a backup of old data")
        with self.judging(trial):
            old = user.node_in_role("primary")
            others = [it for it in trial.hosts.members if it != old]
            user.preferred_node = old
            # Its backup is complete only if it has both volumes.
            self.assertTrue(user.agent("move", APP, "--to", old, "--yes").is_ok and trial.settles())
            self.assertTrue(user.back_up())

            moment = trial.hosts.pull_plug(old)
            trial.excuses.append(Excuse("the failover", 0, moment))
            self.assertTrue(trial.client.is_served(PATIENCE), "no failover")
            # These are the writes that only the next backup has.
            time.sleep(10)
            self.assertTrue(user.back_up())

            trial.hosts.pull_plug(*others)
            trial.hosts.power_on(old)
            before = len(user.ask("backup", "ls", *FROM_REPOSITORY)["generations"])
            require("the lone node to answer", lambda: user.answer().state)
            user.agent("backup", "run")
            self.assertGreater(len(user.ask("backup", "ls", *FROM_REPOSITORY)["generations"]), before, "the lone node saved nothing")

            trial.hosts.power_on(*others)
            self.assertTrue(trial.settles(), "the app does not recover")
            self.assertTrue(user.agent("restore", APP, *FROM_REPOSITORY, "--yes").is_ok)
            trial.excuses.append(Excuse("the restore", user.last_backup.began, time.time()))
            trial.end_step()
        self.assert_no_problem()


class MovedTag(Case):
    def test_an_image_that_was_pulled_while_the_app_was_down_gets_a_checkpoint(self):
        trial = self.cluster()
        user = trial.user
        registry = Registry()
        image = f"{registry.address}/web:stable"
        trial.begin_step("down, pull and up")
        with self.judging(trial):
            publish(registry, user.next_version(Kind.GOOD))
            self.assertTrue(user.up("--wait", image=image).is_ok)
            self.assertTrue(trial.settles(), "the app does not recover")
            node = user.node_in_role("web")

            self.assertTrue(user.agent("compose", "down").is_ok)
            bad = publish(registry, user.next_version(Kind.CRASHES_AT_ONCE))
            self.assertTrue(user.agent("compose", "pull").is_ok)
            if bad not in docker("images", "--quiet", "--no-trunc", node=node):
                trial.report("failed", f"the pull left out {node}, which has the volume")
                docker("pull", image, node=node)
            self.assertFalse(user.up("--wait", image=image).is_ok)
            trial.client.address = user.address()
            # `apps` says no while the tag names the failed image, and advises this.
            publish(registry, user.next_version(Kind.GOOD))
            self.assertTrue(user.agent("compose", "pull").is_ok)
            self.assertTrue(user.up("--wait", image=image).is_ok)
            trial.end_step()
        self.assert_no_problem()


def publish(registry, version):
    """Moves the tag web:stable to a version, and returns the image's ID."""
    # Another ID than that of the images which the nodes have loaded.
    config = workload.image_config(version) + b"\n"
    manifest = {"config": registry.put("web", "config", config), "layers": [registry.put("web", "layer", workload.layer())]}
    registry.put("web", "manifest", manifest, "stable")
    return hashlib.sha256(config).hexdigest()


if __name__ == "__main__":
    unittest.main(verbosity=2)
