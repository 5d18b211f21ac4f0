"""Logins to the web UI across restarts of the agent and across three months, on one node without Docker."""

import json
import subprocess
import sys
import unittest
from pathlib import Path
from urllib.parse import urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, said, sh  # noqa: E402
from testnet import AGENT, ROOT, RUN, boot, function, kubectl, kubectl_said, on, on_said, testnet  # noqa: E402

DATA = RUN / "n1/data"
FILE = DATA / "logins"
CURL = ("curl", "-sk", "--http1.1", "--noproxy", "*", "-m", "30")


def setUpModule():
    boot("--nodes", "1", "--no-docker")
    eventually("the key for Secrets", lambda: log_in() and FILE.exists())


def origin():
    return f"https://{function('address', 'n1')}:7843"


def post(path, *flags):
    """Returns the status and the document."""
    body, _, status = sh(*CURL, "-X", "POST", "-w", "\n%{http_code}", *flags, origin() + path).rpartition("\n")
    return int(status), json.loads(body)


def code(*flags):
    return urlsplit(on("n1", "agent", "ui", *flags).strip()).fragment


def log_in(*flags, token=None):
    """Returns the session's secret."""
    return post("/-/login", "-d", f"token={token}" if token else f"code={code(*flags)}")[1]["session"]


def bearer(secret):
    return "-H", f"Authorization: Bearer {secret}"


def works(*secrets):
    return [{200: True, 401: False}[post("/-/whoami", *bearer(secret))[0]] for secret in secrets]


def account(name, *flags):
    """Returns the token of a new ServiceAccount."""
    on("n1", "kubectl", "create", "serviceaccount", name)
    return on("n1", "kubectl", "create", "token", name, *flags).strip()


def restart(meanwhile=lambda: None, agent=AGENT):
    testnet("kill", "n1")
    meanwhile()
    sh("env", f"SKEIN_AGENT={agent}", ROOT / "testnet/start", "n1")
    eventually("the UI", lambda: said(*CURL, origin())[0] == 0, 60)


def restart_in(days):
    wrapper = RUN / "agent-ahead"
    wrapper.write_text(f'#!/bin/sh\nDAYS_AHEAD={days} LD_PRELOAD={RUN}/ahead.so exec {AGENT} "$@"\n')
    wrapper.chmod(0o755)
    restart(agent=wrapper)


class Logins(unittest.TestCase):
    def test_1_a_login_and_a_logout_survive_a_crash(self):
        by_link, by_token, ended = log_in(), log_in(token=account("stays")), log_in()
        post("/-/logout", *bearer(ended))
        restart()
        self.assertEqual(works(by_link, by_token, ended), [True, True, False])
        self.assertEqual(post("/-/whoami", *bearer(by_token))[1]["message"], "system:serviceaccount:default:stays")

    def test_2_no_file_shows_a_token_and_only_one_holds_the_login(self):
        token = account("hidden")
        secret = log_in(token=token)
        on("n1", "agent", "backup", RUN / "backup")
        self.assertEqual(FILE.stat().st_mode & 0o777, 0o600)
        self.assertEqual(said("grep", "-rlF", "-D", "skip", "-e", token[-40:], "-e", secret, DATA, RUN / "backup", RUN / "n1/agent.log"), (1, ""))
        self.assertNotIn(b"hidden", FILE.read_bytes())
        self.assertNotIn(FILE.read_bytes()[:32], (RUN / "backup").read_bytes())
        # The rest of the directory, from which backups are made, does not know the login.
        restart(lambda: FILE.write_bytes(FILE.read_bytes()[:-1]))
        self.assertEqual(works(secret, log_in()), [False, True])
        self.assertIn("stored logins to the web UI are damaged", (RUN / "n1/agent.log").read_text())

    def test_3_the_file_follows_the_key_for_secrets(self):
        secret = log_in()
        before = FILE.read_bytes()
        eventually("a rotation", lambda: on("n1", "agent", "access", "turn"))
        eventually("the new key", lambda: FILE.read_bytes() != before)
        restart()
        self.assertEqual(works(secret), [True])

        def old_copy_is_useless():
            restart(lambda: FILE.write_bytes(before))
            return works(secret) == [False]

        eventually("the former key to be dropped", old_copy_is_useless, 60, 3)

    def test_4_revoking_ends_a_stored_login_at_once_and_for_good(self):
        by_link, by_token = log_in("--for", "90d"), log_in(token=account("goes"))
        restart()
        for secret, revoke in ((by_token, "kubectl delete serviceaccount goes"), (by_link, "agent access revoke --user skein-admin")):
            with subprocess.Popen([*CURL, "-N", *bearer(secret), origin() + "/-/page?url=/"], stdout=subprocess.PIPE, text=True) as page:
                self.assertIn('"title"', page.stdout.readline())
                eventually(revoke, lambda revoke=revoke: on("n1", *revoke.split()))
                self.assertEqual(works(secret), [False])
                self.assertIn('{"loggedOut":true}', page.communicate(timeout=10)[0])
        restart()
        self.assertEqual(works(by_link, by_token), [False, False])
        eventually("a new certificate", lambda: on("n1", "kubectl", "get", "nodes"))
        testnet("kubeconfig")

    def test_5_only_an_administrator_gets_over_a_week_and_nobody_over_90_days(self):
        for value, reason in (("91d", "from 1s to 90d"), ("0", "from 1s to 90d"), ("long", "not a duration")):
            status, text = on_said("n1", "agent", "ui", "--for", value)
            self.assertEqual((status, f"'{value}'" in text, reason in text), (2, True, True), text)
        for seconds in ("7776001", "-1"):
            path = f"/skein.dev/ui-login?sessionSeconds={seconds}"
            self.assertIn(f"not {seconds} seconds", kubectl_said("create", "--raw", path, "-f", "/dev/null")[1])
        config = json.loads(kubectl("config", "view", "--raw", "--minify", "-o", "json"))
        config["users"][0]["user"] = {"token": account("guest")}
        (RUN / "guest").write_text(json.dumps(config))
        ask = AGENT, "ui", f"--kubeconfig={RUN / 'guest'}", "--for"
        self.assertIn("only an administrator's login can last over 7 days", said(*ask, "8d")[1])
        short = urlsplit(sh(*ask, "1d").strip()).fragment
        self.assertEqual([post("/-/login", "-d", f"code={it}")[0] for it in (short.replace("-86400.", "-7776000."), short)], [401, 200])

    # It comes last, since the node cannot return from the future.
    def test_6_each_login_ends_on_its_day_even_if_the_browser_stays_closed(self):
        def extensions():
            return (RUN / "n1/agent.log").read_text().count("extended a certificate")

        sh("gcc", "-shared", "-fPIC", "-o", RUN / "ahead.so", Path(__file__).with_name("ahead.c"))
        long, week, day = log_in("--for", "90d"), log_in(), log_in(token=account("brief", "--duration", "24h"))
        # Unused, the certificate behind the long login would lapse after 30 days.
        for days, expected in ((6, [True, False]), (8, [False, False]), (35, None), (62, None)):
            before = extensions()
            restart_in(days)
            if expected:
                self.assertEqual(works(week, day), expected, days)
            eventually(f"an extension on day {days}", lambda before=before: extensions() > before, 60)
        restart_in(89)
        self.assertEqual(works(long), [True])
        restart_in(90)
        self.assertEqual(works(long), [False])
        eventually("the file to go with the last login", lambda: not FILE.exists())


if __name__ == "__main__":
    unittest.main(verbosity=2)
