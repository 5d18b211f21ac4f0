#!/usr/bin/env python3
"""Sources on real servers: HTTPS, SSH and Gitea. No fault of a server or of the cache changes an app, and history is not downloaded."""

import contextlib
import json
import os
import shutil
import sqlite3
import sys
import time
import unittest
from datetime import datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from backup_servers import SSH_UID, SSH_USER, free_port, serve, sshd
from commands import check_bound, eventually, sh
from git_lab import GIT, PASSWORD, USER, GitLab, Server, certificate, web
from real_apps import GITEA_VERSION
from testnet import CACHE, ROOT, RUN, docker, get, on

HISTORY_MB = int(os.environ.get("SKEIN_GIT_HISTORY_MB", "100"))
DATA = RUN / "n1/data"


class Remotes(GitLab):
    def start(self, name):
        """Creates the test's repository, with one app that is a ConfigMap."""
        self.repo = self.repository(name)
        return self.change("1")

    def change(self, value, **options):
        manifest = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "version"}, "data": {"value": value}}
        return self.repo.commit({f"{self.repo.name}/app.yaml": json.dumps(manifest)}, **options)

    def value(self):
        return get("configmap", "version", "-n", self.repo.name)["data"]["value"]

    def applied(self, commit):
        self.wait_for(self.repo.name, commit=commit, seconds=90)

    def refused(self, text, **options):
        said = self.add(self.repo, code=1, **options)
        self.assertRegex(said, text)
        self.assertNotIn(PASSWORD, said)

    def question(self):
        return self.wait_until("a question", lambda it: it["question"], seconds=300)

    def cache(self):
        return DATA / "git" / get("secret", "-n", "kube-system", f"skein-sync.source.{self.source}")["metadata"]["uid"] / "cache.git"

    def written(self):
        return {it: it.stat().st_mtime_ns for it in self.cache().parent.rglob("*")}

    def polls(self):
        for _ in range(2):
            self.sync("now", self.source, "--wait", code=None)

    def assert_on_no_disk(self, secret):
        self.assertEqual(sh("grep", "-rlF", "-D", "skip", "--", secret, DATA, RUN / "n1/agent.log", check=False), "")

    def file(self, name, text):
        (self.dir / name).write_text(text)
        return self.dir / name

    def test_https_needs_the_right_password_and_certificate(self):
        first = self.start("https")
        login, ca = self.server.flags[:4], self.server.flags[4:]
        self.refused("Authentication failed", access=(*login[:3], self.file("wrong", PASSWORD + "x"), *ca))
        self.refused("private.*--password-file", access=ca)
        self.refused("certificate", access=login)
        self.refused("certificate", access=(*login, "--ca-file", certificate(self.dir / "other", self.server.address)[0]))
        self.refused("not found", url=f"{self.server.url}/absent.git")
        self.refused("invalid repository URL", url=f"file://{self.repo.bare}")
        self.assertIn('no branch "absent"', self.add(self.repo, "--branch", "absent", code=1))
        self.add(self.repo)
        self.applied(first)
        self.assert_on_no_disk(PASSWORD)

    def test_a_redirect_gets_no_password(self):
        self.start("moved")
        old = Server(self.dir)
        self.addCleanup(old.stop)
        old.redirect = self.server.url
        both = self.file("both.pem", old.ca.read_text() + self.server.ca.read_text())
        self.refused("301", url=f"{old.url}/moved.git", access=(*old.flags[:5], both))
        self.assertEqual([it for it in self.server.requests if "moved" in it], [])

    def test_a_server_that_is_down_changes_nothing(self):
        first = self.start("down")
        self.add(self.repo)
        self.applied(first)
        before = self.written()
        self.polls()
        self.server.stop()
        self.addCleanup(self.server.start)
        second = self.change("2")
        problem = self.wait_for_problem("failed to reach")
        self.polls()
        self.assertEqual((self.status()["problem"], self.value(), self.written()), (problem, "1", before))
        self.server.start()
        self.applied(second)
        self.assertIsNone(self.status()["problem"])

    def test_ssh_is_pinned_and_works_with_the_old_protocol(self):
        first, keys, port = self.start("ssh"), self.dir / "sshd", free_port()
        self.dir.chmod(0o755)
        # Without AcceptEnv, the server speaks version 0 and refuses IDs.
        config = self.file("gitconfig", "[safe]\ndirectory = *\n")
        sshd(keys, port, SetEnv=f"GIT_CONFIG_GLOBAL={config}")
        url, key = f"ssh://{SSH_USER}@127.0.0.1:{port}{self.repo.bare}", ("--ssh-key", keys / "key")

        def pinned(name):
            return "--known-hosts", self.file("known_hosts", f"[127.0.0.1]:{port} {(keys / f'{name}.pub').read_text()}")

        self.refused("Host key verification failed", url=url, access=(*key, *pinned("stranger")))
        self.refused("Permission denied", url=url, access=("--ssh-key", keys / "stranger", *pinned("host")))
        self.refused("not a private key", url=url, access=("--ssh-key", keys / "key.pub", *pinned("host")))
        self.assertIn(sh("ssh-keygen", "-lf", keys / "host.pub").split()[1], self.add(self.repo, url=url, access=key))
        self.applied(first)
        skipped = [self.change(f"skipped-{n}", branch=None) for n in range(6)]
        self.applied(self.change("2"))
        self.assertIn("skipped-0", self.sync("diff", "ssh", skipped[0], code=None))
        self.applied(self.change("3"))
        self.assert_on_no_disk((keys / "key").read_text().splitlines()[3])

    def test_an_annotated_tag_is_followed_and_not_its_branch(self):
        def tag():
            self.repo.git("tag", "-fam", "Release", "stable")
            self.repo.git("push", "-qf", "origin", "refs/tags/stable")

        first = self.start("tag")
        tag()
        second = self.change("2", branch="stable")
        self.add(self.repo, "--tag", "stable")
        self.applied(first)
        tag()
        self.applied(second)

    def test_only_the_signers_can_deploy(self):
        self.start("signed")
        home = self.dir / "gnupg"
        home.mkdir(mode=0o700)
        self.addCleanup(sh, "gpgconf", "--homedir", home, "--kill", "gpg-agent")
        # A key that has expired can sign only in the past.
        gpg = self.file("gpg", f'#!/bin/sh\nexec gpg --homedir {home} --batch --faked-system-time "20200101T000000!" "$@"\n')
        gpg.chmod(0o755)
        for name in ("ada", "bob", "eve", "expired", "revoked"):
            sh("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / name)
            sh(gpg, "--passphrase", "", "--quick-gen-key", name, "ed25519", "sign", "1d" if name == "expired" else "never")

        def signed(kind, name):
            self.change(f"{kind} {name}", branch=None)
            key = home / name if kind == "ssh" else name
            self.repo.git("-c", f"gpg.format={kind}", "-c", f"gpg.program={gpg}", "commit", "--amend", "--no-edit", f"-S{key}")
            self.repo.push()
            return self.repo.git("rev-parse", "HEAD")

        def rejected(commit):
            self.wait_for_problem(f"{commit[:8]} is not signed", seconds=60)
            self.assertEqual(self.value(), "ssh ada")

        first, ssh = signed("ssh", "ada"), f"{(home / 'ada.pub').read_text()}bob@example.org {(home / 'bob.pub').read_text()}"
        self.add(self.repo, "--signers", self.file("signers", ssh))
        self.applied(first)
        rejected(self.change("unsigned"))
        text = self.repo.git("cat-file", "commit", first).split("\n", 1)[1]
        altered = self.repo.git("hash-object", "-wt", "commit", "--stdin", stdin=f"tree {self.repo.git('write-tree')}\n{text}\n")
        self.repo.push(revision=altered)
        rejected(altered)
        rejected(signed("ssh", "eve"))
        rejected(signed("openpgp", "ada"))
        revoked = signed("openpgp", "revoked")
        revocation = max(home.glob("openpgp-revocs.d/*"), key=lambda it: it.stat().st_mtime_ns)
        sh(gpg, "--import", stdin=revocation.read_text().replace(":-----", "-----"))
        self.sync("set", "signed", "--signers", self.file("signers", sh(gpg, "-a", "--export", "ada", "expired", "revoked") + ssh))
        rejected(revoked)
        rejected(signed("openpgp", "expired"))
        rejected(signed("openpgp", "eve"))
        self.applied(signed("openpgp", "ada"))
        self.applied(signed("ssh", "bob"))

    def grow(self):
        """Adds 1,000 commits with random data to the server's branch `long`, and checks it out."""
        for setting in ("core.compression 0", "core.bigFileThreshold 1k"):
            sh(*GIT, "-C", self.repo.bare, "config", *setting.split())
        stream, size = self.dir / "stream", HISTORY_MB * 1000
        with stream.open("wb") as file:
            file.write(b"reset refs/heads/long\nfrom refs/heads/main^0\n")
            for n in range(1000):
                file.write(b"commit refs/heads/long\ncommitter Ada <ada@example.org> %d +0000\ndata 4\nGrow\n" % time.time())
                file.write(b"D noise\n" if n == 999 else b"M 644 inline noise\ndata %d\n%s\n" % (size, os.urandom(size)))
        sh("sh", "-c", '"$@" <"$0" && rm "$0"', stream, *GIT, "-C", self.repo.bare, "fast-import", "--quiet", timeout=900)
        (self.repo.dir / ".git/objects/info/alternates").write_text(f"{self.repo.bare}/objects\n")
        self.repo.git("pull", "-q", "--ff-only", "origin", "long")

    def test_history_is_not_downloaded_and_a_force_push_waits(self):
        def costs(what, megabytes, step):
            self.server.sent, began = 0, time.monotonic()
            step()
            print(f"{HISTORY_MB} MB of history, {what}: {self.server.sent / 1e6:.2f} MB sent, {time.monotonic() - began:.1f} s")
            self.assertLess(self.server.sent, megabytes * 1e6)
            self.assertLess(sum(it.stat().st_size for it in self.written()), 1e6)

        def rewrite(value):
            self.repo.git("reset", "-q", "--hard", "HEAD~")
            return self.change(value)

        first = self.start("history")
        self.add(self.repo)
        self.applied(first)
        self.grow()
        shutil.rmtree(self.cache())
        # The server counts what fills the sockets' buffers too.
        costs("1,000 commits behind without a cache", 25, lambda: self.applied(self.change("2")))
        costs("one commit", 0.1, lambda: self.applied(self.change("3")))
        rewritten = rewrite("4")
        costs("a force-push", 25, self.question)
        before = self.written()
        costs("polls without consent", 0.1, self.polls)
        self.assertEqual((self.value(), self.written()), ("3", before))
        self.sync("approve", "history", "--yes")
        self.applied(rewritten)
        sh(*GIT, "-C", self.repo.bare, "config", "uploadpack.allowFilter", "true")
        rewrite("5")
        costs("a force-push on a server with filters", 1, self.question)

    def test_a_commit_that_is_too_large_is_downloaded_once_at_most(self):
        first = self.start("large")
        self.add(self.repo)
        self.applied(first)
        for place in (self.repo.dir, self.repo.bare):
            sh(*GIT, "-C", place, "config", "core.compression", "0")
        for files in ({f"copies/{n}": bytes(1 << 20) for n in range(130)}, {"copies": None, "film": bytes(140 << 20)}):
            self.wait_for_problem(f"{self.repo.commit(files)[:8]} has more than 128 MiB")
            self.server.sent = 0
            self.polls()
            self.assertLess(self.server.sent, 1e5)
        self.repo.write({"film": None})
        self.applied(self.change("2"))

    def test_the_cache_heals_and_stays_small(self):
        first = self.start("damage")
        self.add(self.repo)
        self.applied(first)
        for pattern in ("objects/pack/*.pack", "objects/pack/*.idx", "refs/commits/*", "HEAD", "shallow"):
            files = list(self.cache().glob(pattern))
            self.assertTrue(files, pattern)
            for file in [*files, self.cache() / "shallow.lock"]:
                file.write_bytes(b"")
            self.applied(self.change(pattern))
        for n in range(20):
            self.applied(self.change(str(n)))
        self.assertLessEqual(len(list(self.cache().glob("objects/pack/*.pack"))), 16)

    def gitea(self):
        """Starts Gitea on n1's loopback interface, with one user. Returns its URL."""
        sh(ROOT / "tests/lib/conda-tool", "gitea", GITEA_VERSION, "--version", timeout=900)
        home, port = self.dir / "gitea", free_port()
        self.dir.chmod(0o755)
        home.mkdir()
        program = shutil.copy(CACHE / f"tools/gitea-{GITEA_VERSION}/bin/gitea", home)
        config = self.file("gitea/app.ini", f"""
            RUN_USER = gitea
            WORK_PATH = {home}
            [server]
            HTTP_ADDR = 127.0.0.1
            HTTP_PORT = {port}
            DISABLE_SSH = true
            [database]
            DB_TYPE = sqlite3
            [security]
            INSTALL_LOCK = true
            [queue]
            TYPE = channel
            [webhook]
            ALLOWED_HOST_LIST = private,loopback
            SKIP_TLS_VERIFY = true
            [cron.update_checker]
            ENABLED = false
        """.replace("    ", ""))
        sh("chown", "-R", SSH_UID, home)
        gitea = ("setpriv", f"--reuid={SSH_UID}", f"--regid={SSH_UID}", "--clear-groups", "env", "-iC", home, "PATH=/usr/bin:/bin",
                 "USER=gitea", f"HOME={home}", program, "-c", config)
        serve(home, port, *gitea, "web")
        on("n1", *gitea, "admin", "user", "create", "--username", USER, "--password", PASSWORD, "--email", "ada@example.org")
        return f"http://127.0.0.1:{port}"

    def test_a_push_to_gitea_starts_the_new_version_by_webhook(self):
        server, repo = self.gitea(), self.repository("forge")
        url = f"{server}/{USER}/forge.git"

        def post(path, **body):
            return json.loads(on("n1", "curl", "-sS", "--fail-with-body", "--noproxy", "*", "-u", f"{USER}:{PASSWORD}",
                                 "--json", json.dumps(body), f"{server}/api/v1/{path}"))

        def push(text):
            commit = repo.commit({"forge/compose.yaml": web(text, 8090)}, branch=None)
            on("n1", *GIT, "-C", repo.dir, "-c", "http.proxy=", "push", url.replace("//", f"//{USER}:{PASSWORD}@"), "main")
            return commit

        def container(text):
            found = json.loads(docker("inspect", *docker("ps", "-q").split()))
            return next((it for it in found if f"TEXT={text}" in (it["Config"]["Env"] or ())), None)

        post("user/repos", name="forge", private=True)
        token = self.file("token", post(f"users/{USER}/tokens", name="skein", scopes=["read:repository"])["sha1"])
        commit, times = push("1"), []
        self.add(repo, "--interval", "1h", url=url, access=("--username", USER, "--password-file", token, "--insecure-http"))
        text = self.sync("webhook", "forge", "-o", "json")
        hook = json.JSONDecoder().raw_decode(text[text.index("{"):])[0]
        post(f"repos/{USER}/forge/hooks", type="gitea", active=True, events=["push"], config={"content_type": "json", **hook})
        for text in "234":
            self.wait_for("forge", commit=commit, poll=False)
            commit, pushed = push(text), time.time()
            self.wait_for_page(8090, text)
            started = eventually("the new container", lambda text=text: container(text))["State"]["StartedAt"]
            times.append(datetime.fromisoformat(started).timestamp() - pushed)
            with contextlib.closing(sqlite3.connect(f"file:{self.dir}/gitea/data/gitea.db?mode=ro", uri=True)) as database:
                called = database.execute("SELECT max(delivered) FROM hook_task").fetchone()[0] / 1e9 - pushed
            fetched = (self.cache() / "refs/commits" / commit).stat().st_mtime - pushed
            print(f"seconds after a push: webhook {called:.2f}, fetched {fetched:.2f}, new container started {times[-1]:.2f}")
        check_bound(self, "seconds from a push to the new version", min(times), 15)


if __name__ == "__main__":
    unittest.main()
