"""An update that migrates a real PostgreSQL database and then crashes undoes itself, data included."""

import os
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents
from commands import eventually, sh
from shop import Shop, version_of
from testnet import AGENT, ROOT, RUN, all_ready, boot, get, kubectl, leader, on, on_said, pods, testnet
from volumes import inside, ready, shelf

long = unittest.skipUnless(os.environ.get("SKEIN_LONG"), "long")
WATCH_SECONDS = 10


def setUpModule():
    boot("--bare")
    sh(ROOT / "testnet/manifests/databases", timeout=600)


class ShopTest(unittest.TestCase):
    def open_shop(self, name, **options):
        """Returns a shop whose version 1 has taken an order, and its pod."""
        shop = Shop(name, **options)
        pod = shop.serving(1)
        shop.sql("insert into orders values ('tea')")
        return shop, pod

    def assert_rolled_back(self, shop, before):
        eventually("the condition RolledBack", shop.condition, 180, every=0.5)
        pod = shop.serving(1, but=before)
        self.assertEqual(shop.sql("select item from orders"), "tea")
        self.assertEqual(shop.run("ls", "/uploads"), "", "version 1 has run on the migrated schema")
        self.assertEqual(version_of(get(shop.kind, shop.name)["spec"]["template"]), 1)
        return pod


class Rollback(ShopTest):
    def test_1_a_failed_migration_is_undone_and_a_good_one_by_hand(self):
        shop, before = self.open_shop("shop")
        shop.deploy(2)
        pod = self.assert_rolled_back(shop, before)
        why = on_said("n3", AGENT, "why", "deployment/shop")[1]
        for report in (shop.condition()["message"], why, kubectl("events", "--for", "deployment/shop")):
            self.assertIn("migration 0002 left no index", report)
        [kept] = shelf("shop-data", "n2").glob("kept-*")
        self.assertTrue(any(b"article" in log.read_bytes() for log in kept.glob("pg/pg_wal/0*")))
        self.assertIn(kept.name, kubectl("events"))

        shop.deploy(2)
        time.sleep(3)
        self.assertEqual(list(pods("app=shop")), [pod["metadata"]["name"]], "the failed revision was retried")

        shop.deploy(3)
        shop.serving(3)
        shop.sql("insert into orders (article) values ('milk')")
        time.sleep(WATCH_SECONDS)
        self.assertEqual(shop.sql("select count(article) from orders"), "2")
        self.assertIn("shop-data", on("n1", AGENT, "rollback", "deployment/shop", "--with-data", "--yes", timeout=120))
        self.assert_rolled_back(shop, pod)

    def test_2_the_database_is_another_workload(self):
        shop, before = self.open_shop("split", kind="StatefulSet", node="n1", apart=True)
        shop.deploy(2)
        self.assert_rolled_back(shop, before)

    @long
    def test_3_a_daemon_set(self):
        shop, before = self.open_shop("till", kind="DaemonSet")
        shop.deploy(2)
        self.assert_rolled_back(shop, before)

    @long
    def test_4_without_room_for_the_checkpoint_the_update_does_not_start(self):
        disk = RUN / "n3/data/volumes"
        sh("mount", "--mkdir", "-t", "tmpfs", "-o", "size=4G", "tmpfs", disk)
        self.addCleanup(sh, "umount", "--lazy", disk)
        shop, before = self.open_shop("full", node="n3")
        sh("mount", "-o", "remount,size=60M", disk)
        shop.deploy(3)
        warning = eventually("a warning", lambda: kubectl("events", "--for", "deployment/full", "--types", "Warning"))
        self.assertRegex(warning, "UpdateBlocked.*full-data")
        self.assertEqual(shop.serving(1)["metadata"]["uid"], before["metadata"]["uid"])
        sh("mount", "-o", "remount,size=4G", disk)
        shop.serving(3, seconds=180)
        self.assertEqual(shop.sql("select article from orders"), "tea")

    @long
    def test_5_a_reboot_is_no_failure_but_turning_unready_is(self):
        shop, before = self.open_shop("lapse", watch="10m")
        shop.deploy(3, image=shop.new_image())
        name = shop.serving(3)["metadata"]["name"]
        agents.lose_power("n2")
        testnet("start", "n2")
        eventually("a restart", lambda: get("pod", name)["status"]["containerStatuses"][0]["restartCount"], 120)
        time.sleep(60)
        self.assertEqual(shop.serving(3)["metadata"]["name"], name)
        # The app stays alive without its port, and exits with 0 when it is stopped.
        shop.run("sh", "-c", "echo 'lost the port' >/tmp/hang; killall httpd")
        self.assert_rolled_back(shop, before)
        self.assertRegex(shop.condition()["message"], "(?s)turned unready.*lost the port")

    @long
    def test_6_a_mistyped_image_does_not_wait_for_the_deadline(self):
        shop, before = self.open_shop("typo")
        kubectl("set", "image", "deployment/typo", "app=127.0.0.1:1/shop:2")
        eventually("the condition RolledBack", shop.condition, 90, every=0.5)
        self.assertEqual(shop.serving(1)["metadata"]["uid"], before["metadata"]["uid"], "the old pod was stopped")
        self.assertIn("127.0.0.1:1/shop:2", shop.condition()["message"])

    @long
    def test_7_a_backup_does_not_pair_the_old_version_with_migrated_data(self):
        shop, _ = self.open_shop("saved")
        hook = "touch /tmp/began; until [ -e /tmp/go ]; do sleep 0.1; done"
        kubectl("run", "slow", "--image=databases:1", f"--annotations=skein.dev/backup-hook={hook}", "--command", "sleep", "1000")
        ready("slow")
        kubectl("annotate", "namespace/default", "skein.dev/backup=false")
        kubectl("annotate", "pvc/saved-uploads", "skein.dev/backup=true")
        on("n1", AGENT, "backup", "schedule", "usb", "--to", RUN / "repository", "--cron", "@every 24h")
        with ThreadPoolExecutor() as pool:
            run = pool.submit(on_said, "n1", AGENT, "backup", "run", timeout=200)
            eventually("the hook", lambda: inside("slow", "ls /tmp/began"))
            shop.deploy(3)
            shop.serving(3)
            inside("slow", "touch /tmp/go")
        self.assertIn("saved-uploads is missing: its workload was updated", run.result()[1])
        self.assertIn("saved generation", on("n1", AGENT, "backup", "run"))


@long
class Faults(ShopTest):
    def interrupt(self, name, fault):
        """Causes a fault when the old pod stops, when the new one appears, and when that one has crashed."""
        def has_crashed(pod):
            return any("terminated" in it["state"] | it.get("lastState", {}) for it in pod["status"].get("containerStatuses", []))

        moments = {"stop": lambda _: True, "start": bool, "crash": lambda new: any(map(has_crashed, new))}
        for moment, has_come in moments.items():
            with self.subTest(moment):
                shop, before = self.open_shop(f"{name}-{moment}")
                shop.run("sync")
                shop.deploy(2)

                def look(shop=shop, has_come=has_come, before=before):
                    now = pods(f"app={shop.name}")
                    return before["metadata"]["name"] not in now and (has_come(list(now.values())) or shop.condition())

                eventually(moment, look, 60, every=0)
                fault()
                all_ready()
                self.assert_rolled_back(shop, before)
                kubectl("delete", "deployment", shop.name)

    def test_the_leader_is_killed(self):
        def fault():
            testnet("kill", node := leader("n1"))
            time.sleep(2)
            testnet("start", node)

        self.interrupt("leader", fault)

    def test_the_volumes_node_reboots(self):
        def fault():
            agents.lose_power("n2")
            testnet("start", "n2")

        Shop("bystander").serving(1)
        self.interrupt("reboot", fault)

    def test_the_volumes_node_is_partitioned(self):
        def fault():
            testnet("cut", "n2")
            time.sleep(15)
            testnet("heal")

        self.interrupt("cut", fault)


if __name__ == "__main__":
    unittest.main(verbosity=2)
