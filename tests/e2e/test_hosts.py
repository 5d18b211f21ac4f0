"""Hosts as people have them: more names, a VPN, no battery; and all upgraded by one command. SKEIN_LONG: also by a build that hangs."""

import hashlib
import http.server
import json
import os
import pty
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
import unittest
import unittest.mock
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import agents  # noqa: E402
from commands import eventually, sh  # noqa: E402
from testnet import (AGENT, KUBECTL, NAME, NODES, RUN, Prober, address, all_ready, at, boot, create, fetch, function, get,  # noqa: E402
                     identity, is_ready, kubectl, kubectl_said, on, on_said, ready_nodes, settled, started, testnet)
from traffic import lan  # noqa: E402


def setUpModule():
    boot()


def ip(node, words):
    sh("ip", "-n", f"{NAME}-{node}", *words.split())


def run(name, script, **fields):
    container = {"name": "c", "image": "web:1", "command": ["sh", "-c", script], **fields}
    create(apiVersion="v1", kind="Pod", metadata={"name": name}, spec={"terminationGracePeriodSeconds": 0, "containers": [container]})
    eventually(name, lambda: is_ready(get("pod", name)))


def answers_to(name):
    return kubectl_said(*at("n2"), f"--tls-server-name={name}", "get", "--raw", "/api")[0] == 0


def program(node):
    return RUN / node / "bin/agent"


def sign(file, comment, key="release"):
    """Signs with minisign itself, under a key that is created on first use."""
    function("install", "minisign", "minisign")
    if not (RUN / f"{key}.key").exists():
        sh("minisign", "-GW", "-p", RUN / f"{key}.pub", "-s", RUN / f"{key}.key")
    sh("minisign", "-S", "-s", RUN / f"{key}.key", "-t", comment, "-m", file)


def start_old_build(node):
    """Starts a node from a copy of its own, which an upgrade may replace."""
    program(node).parent.mkdir()
    shutil.copy(RUN / "old", program(node))
    with unittest.mock.patch.dict(os.environ, SKEIN_AGENT=str(program(node))):
        testnet("start", node)


def digest(file):
    return hashlib.sha256(Path(file).read_bytes()).hexdigest()


def runs(node, build):
    return all(subprocess.run(["cmp", "-s", build, it]).returncode == 0 for it in (program(node), f"/proc/{agents.pid_of(node)}/exe"))


def bad_build(name, then):
    """A program that tells a feature level as an agent does, and does something else instead of its work."""
    source = f'#include <stdio.h>\n#include <unistd.h>\nint main(int n, char **word) {{ if (*word[1] == 102) return !puts("99"); {then}; }}'
    sh("gcc", "-xc", "-o", RUN / name, "-", stdin=source)
    return RUN / name


def upgrade(*args):
    return on_said("n3", "agent", "upgrade", *args, timeout=200)


class Hosts(unittest.TestCase):
    def test_1_the_api_answers_to_new_addresses_and_names(self):
        self.assertFalse(answers_to("100.101.102.103") or answers_to("nas.home.example"))
        self.assertTrue(answers_to(os.uname().nodename.split(".")[0].lower() + ".local"))
        ip("n2", "link add tailscale0 up type veth peer name far")
        ip("n2", "link set far up")
        ip("n2", "addr add 100.101.102.103/32 dev tailscale0")
        kubectl("annotate", "node", "n2", "skein.dev/api-names=not a name, NAS.home.example")
        eventually("both to be in its certificate", lambda: answers_to("100.101.102.103") and answers_to("nas.home.example"), 10)

    def test_2_a_vpn_that_takes_all_traffic_takes_none_of_pods(self):
        ip("n2", f"route add {address('n2').rsplit('.', 1)[0]}.0/24 dev eth0 table 52")
        ip("n2", "route add default dev tailscale0 table 52")
        ip("n2", "rule add priority 5270 lookup 52")
        self.addCleanup(ip, "n2", "rule del priority 5270")
        service = get("service", "web")["spec"]["clusterIP"]
        for target in [pod["status"]["podIP"] for pod in settled().values()] + [service] * 6:
            self.assertEqual(fetch("n2", f"http://{target}/")[0], 0, target)

    def test_3_routes_of_other_tables_are_in_the_way_and_halves_of_the_world_are_not(self):
        function("make_host", "x1", 201)
        for route in ("0.0.0.0/1 dev eth0", "128.0.0.0/1 dev eth0", "10.96.4.0/24 dev eth0 table 52"):
            ip("x1", f"route add {route}")
        code, text = on_said("x1", "agent", "up", "--node-name", "x1")
        self.assertEqual((code, text.split(": ")[1]), (1, "the services range 10.96.0.0/16 overlaps the route 10.96.4.0/24 of eth0"))
        ip("x1", "route flush table 52")

    def test_4_a_board_that_begins_in_1970_joins_and_comes_back_by_its_peers(self):
        sh("gcc", "-shared", "-fPIC", "-o", RUN / "battery.so", Path(__file__).with_name("battery.c"))
        token = on("n1", "agent", "token", "create", "--role", "witness").strip()
        for command in (["join", token], ["up"]):
            board = started("x1", "env", f"LD_PRELOAD={RUN}/battery.so", AGENT, *command, "--data", RUN / "x1/data", "--node-name", "x1",
                            stderr=subprocess.PIPE)
            self.addCleanup(board.kill)
            eventually("it to be Ready", lambda: "x1" in ready_nodes("n1"))
            eventually("its API to believe today's certificate", lambda: kubectl(f"--server=https://{address('x1')}:6443", "get", "nodes"))
            self.assertEqual(get("node", "x1")["metadata"]["creationTimestamp"][:7], time.strftime("%Y-%m", time.gmtime()))
            kinds = {get("node", node)["status"]["nodeInfo"]["architecture"] for node in ("n1", "x1")}
            self.assertEqual(len(kinds), 1, kinds)
            if command == ["up"]:
                on("x1", "agent", "leave")
            board.terminate()
            self.assertIn("as reported by a member", board.communicate(timeout=30)[1])
            sh("find", RUN / "x1/data", "-exec", "touch", "-d", "90 days ago", "{}", "+")

    def test_5_a_long_line_has_one_time_and_no_line_comes_twice_at_a_rotation(self):
        double = "; ".join(["x=$x$x"] * 5)
        run("talks", f"x=xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx; {double}; y=$x; {double}; x=$x$x; echo $x; until [ -e /go ]; do sleep 0.1; done; "
                     "n=0; while [ $n -lt 12000 ]; do echo $n $y; n=$((n + 1)); done; echo end; sleep 999")
        line = eventually("the line", lambda: kubectl("logs", "talks", "--timestamps"))
        self.assertEqual(line.split(" ", 1)[1], "x" * 65536 + "\n")
        follower = subprocess.Popen([*KUBECTL, "logs", "-f", "talks"], stdout=subprocess.PIPE, text=True)
        self.addCleanup(follower.kill)
        follower.stdout.readline()
        kubectl("exec", "talks", "--", "touch", "/go")
        self.assertEqual([int(line.split()[0]) for line in iter(follower.stdout.readline, "end\n")], list(range(12000)))

    def test_6_ctrl_p_is_not_held_back(self):
        ours, theirs = pty.openpty()
        script = "stty raw -echo; echo go; head -c 1 >/typed; echo got"
        session = subprocess.Popen([*KUBECTL, "exec", "-it", "talks", "--", "sh", "-c", script], stdin=theirs, stdout=subprocess.PIPE)
        self.addCleanup(session.kill)
        session.stdout.readline()
        os.write(ours, b"\x10")
        session.wait(10)
        self.assertEqual(kubectl("exec", "talks", "--", "cat", "/typed"), "\x10")
        kubectl("delete", "pod", "talks", "--wait=false")

    def test_7_pods_ask_for_segments_that_fit_a_narrow_link(self):
        name, pod = settled().popitem()
        outside = self.enterContext(socket.create_server((lan(253), 0)))
        outside.settimeout(10)
        for mtu in (1280, 1500):
            ip(pod["spec"]["nodeName"], f"link set eth0 mtu {mtu}")
            kubectl_said("exec", name, "--", "curl", "-m", "0.3", "http://%s:%d/" % outside.getsockname())
            with outside.accept()[0] as connection:
                # Less the headers of IP and TCP, with time stamps.
                self.assertEqual(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG), mtu - 52)


class Upgrade(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        sh("strip", "-o", RUN / "old", AGENT)
        (RUN / "new").write_bytes((RUN / "old").read_bytes() + b"a later build")
        for node in NODES:
            function("end_process", RUN / node / "agent.pid", "10")
            start_old_build(node)
            all_ready()
        cls.pods = identity(settled())

    def all_run(self, build):
        all_ready()
        for node in NODES:
            self.assertTrue(runs(node, build), node)
            self.assertEqual(os.listdir(program(node).parent), ["agent"])
        self.assertEqual(identity(settled()), self.pods)

    def test_1_what_is_no_build_for_these_machines_changes_nothing(self):
        head = bytearray((RUN / "old").read_bytes()[:64])
        head[18] = 183
        (RUN / "arm").write_bytes(head)
        for given, sentence in ((__file__, "is not an agent binary"), (RUN / "arm", "none of the files is for that"),
                                ("/bin/false", "is not an agent that supports upgrades"), ("9.9.9", "pass --releases")):
            code, text = upgrade(given)
            self.assertTrue(code == 1 and sentence in text, text)
        self.all_run(RUN / "old")

    def test_2_from_a_build_that_fails_the_first_node_goes_back(self):
        builds = {"return 5": "it exited (exit status: 5)", "pause()": "it was not confirmed healthy within a minute"}
        for then, why in list(builds.items())[:2 if os.environ.get("SKEIN_LONG") else 1]:
            code, text = upgrade(bad_build("bad", then))
            self.assertEqual((code, text), (1, f"agent: the upgrade stopped at node n1: it rolled back to its previous build because the new one failed: {why}\n"))
            # Pods of a node that is away for a minute are replaced.
            type(self).pods = identity(settled()) if then == "pause()" else self.pods
            self.all_run(RUN / "old")

    def test_3_a_version_is_fetched_and_no_pod_restarts_and_no_connection_fails(self):
        release = RUN / "releases/v9.9.9"
        release.mkdir(parents=True)
        # A small program is refused sooner.
        shutil.copy("/bin/false", release / "agent-x86_64")
        (release / "SHA256SUMS").write_text(f"{digest('/bin/true')}  agent-x86_64\n")
        here = lan(253)
        sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=releases", "-addext", f"subjectAltName=IP:{here}",
           "-keyout", RUN / "releases.key", "-out", RUN / "releases.crt")
        server = http.server.HTTPServer((here, 0), lambda *args: http.server.SimpleHTTPRequestHandler(*args, directory=release.parent))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(RUN / "releases.crt", RUN / "releases.key")
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        self.enterContext(unittest.mock.patch.object(http.server.SimpleHTTPRequestHandler, "log_message"))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.enterContext(unittest.mock.patch.dict(os.environ, CURL_CA_BUNDLE=str(RUN / "releases.crt"), no_proxy="*",
                                                   SKEIN_RELEASES=f"https://{here}:{server.server_port}"))
        binary, key = release / "agent-x86_64", ("--release-key", RUN / "release.pub")
        sign(binary, "skein 9.9.9 x86_64")
        self.assertIn("give --release-key", upgrade("9.9.9")[1])
        self.assertIn("does not match SHA256SUMS", upgrade("9.9.9", *key)[1])
        (release / "SHA256SUMS").write_text(f"{digest(binary)}  agent-x86_64\n")
        (release / "agent-x86_64.minisig").unlink()
        self.assertIn("agent-x86_64.minisig", upgrade("9.9.9", *key)[1])
        for comment, signer, why in (("skein 9.9.9 x86_64", "other", "not signed with a release key"),
                                     ("skein 9.9.8 x86_64", "release", "is signed as version 9.9.8"),
                                     ("skein 9.9.9 arm64", "release", "is signed for arm64")):
            sign(binary, comment, signer)
            code, text = upgrade("9.9.9", *key)
            self.assertTrue(code == 1 and why in text, text)
        self.all_run(RUN / "old")
        shutil.copy(RUN / "new", binary)
        (release / "SHA256SUMS").write_text(f"{digest(binary)}  agent-x86_64\n")
        sign(binary, "skein 9.9.9 x86_64")

        prober = Prober("x1", [f"{address(node)}:30080" for node in NODES], interval=20, timeout=3000)
        code, text = upgrade("v9.9.9", *key)
        report = prober.end()
        self.assertEqual((code, [line.split(" from ")[0] for line in text.splitlines()]), (0, [f"{node}: upgraded" for node in NODES]), text)
        self.assertEqual(report["failed"], [], json.dumps(report)[:500])
        self.all_run(RUN / "new")

    def test_4_a_worker_is_upgraded_and_upgrades_nobody(self):
        function("make_host", "n4")
        (RUN / "n4/token").write_text(on("n1", "agent", "token", "create", "--role", "worker"))
        sign(RUN / "old", "skein 9.9.9 x86_64")
        (RUN / "n4/config.yaml").write_text(f"accept-builds: signed\nrelease-key: {RUN}/release.pub\n")
        start_old_build("n4")
        eventually("it to be Ready", lambda: "n4" in ready_nodes("n3"))
        self.assertIn("node n4 is a worker", on_said("n4", "agent", "upgrade", RUN / "old")[1])
        # The worker accepts only signed builds. Its refusal is reported after the trusted members, and stops nobody.
        code, text = upgrade(RUN / "new")
        self.assertEqual((code, [line[:3] for line in text.splitlines()]), (1, ["n1:", "n2:", "n3:", "n4:", "age"]), text)
        self.assertIn("n4: not upgraded: it accepts only signed builds", text)
        shutil.copy(RUN / "old.minisig", RUN / "new.minisig")
        self.assertIn("does not match its signature", upgrade(RUN / "new")[1])
        self.assertEqual((runs("n4", RUN / "old"), os.listdir(program("n4").parent)), (True, ["agent"]))
        sign(RUN / "new", "skein 9.9.9 x86_64")
        code, text = upgrade(RUN / "new")
        self.assertEqual((code, text.count("already"), text.count("n4: upgraded")), (0, 3, 1), text)
        self.assertTrue(runs("n4", RUN / "new"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
