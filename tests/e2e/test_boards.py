"""The binaries for boards, under qemu-user, as members of a cluster of this machine's kind. `packaging/build` makes them first.

They run no pods, since Docker here is not of their kind. It takes Linux 6.7, which has binfmt_misc for a namespace."""

import base64
import os
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually, sh  # noqa: E402
from testnet import AGENT, NAME, ROOT, RUN, boot, fetch, function, get, kubectl, on, settled  # noqa: E402

DIST = Path(os.environ.get("SKEIN_DIST") or ROOT / "dist")


def setUpModule():
    boot("--nodes", "2")


def word(*secret):
    return base64.b64decode(get(*secret)["data"]["word"])


class Boards(unittest.TestCase):
    def board(self, host, number, emulator, cpu, elf):
        """Makes a host whose kernel hands programs for the machine `elf` to an emulator. Returns how a command runs there."""
        function("make_host", host, number)
        script = ("mount -t tmpfs run /run; mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; "
                  rf"printf %s ':board:M:18:\x{elf:02x}\x00::/usr/bin/{emulator}:' >/proc/sys/fs/binfmt_misc/register; echo; exec cat")
        # With its first process ends all that runs there.
        holder = subprocess.Popen(["unshare", "-Urmnpf", "--mount-proc", "sh", "-ec", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.addCleanup(holder.communicate)
        holder.stdout.readline()
        first, address = sh("pgrep", "-P", holder.pid).strip(), function("address", host)
        sh("ip", "-n", f"{NAME}-{host}", "link", "set", "eth0", "netns", first)
        inside = ["nsenter", "-t", first, "-U", "-m", "-n", "-p", "--preserve-credentials", "env", "SKEIN_CONFIG=/dev/null", f"SKEIN_DATA={RUN / host}/data"]
        # QEMU's default CPU has instructions that a Raspberry Pi lacks.
        inside.append(f"QEMU_CPU={cpu}")
        for words in ("link set lo up", f"addr add {address}/24 dev eth0", "link set eth0 up", "route add default dev eth0"):
            sh(*inside, "ip", *words.split())
        return inside

    def is_a_member(self, host, inside, machine):
        agent, address = [*inside, DIST / f"agent-{machine}"], function("address", host)
        there = f"--server=https://{address}:6443"

        def start(*command):
            subprocess.Popen([*agent, *command, "--node-name", host, "--docker", "/run/none", "--kubelet-dir", "/run/kubelet"],
                             stderr=open(RUN / host / "agent.log", "a"))
            eventually("its API", lambda: kubectl(there, "get", "node", host), 60)
            eventually("the app by its NodePort", lambda: fetch("n1", f"http://{address}:30080/")[0] == 0)

        start("join", on("n1", AGENT, "token", "create").strip())
        self.assertEqual(get("node", host)["metadata"]["labels"]["kubernetes.io/arch"], machine.removesuffix("v7"))
        kubectl("create", "secret", "generic", f"to-{host}", "--from-literal=word=down")
        kubectl(there, "create", "secret", "generic", f"from-{host}", "--from-literal=word=up")
        eventually("each to open the other's", lambda: (word(there, "secret", f"to-{host}"), word("secret", f"from-{host}")) == (b"down", b"up"))
        self.assertEqual(kubectl(there, "exec", next(iter(settled())), "--", "echo", "through"), "through\n")

        sh(*inside, "pkill", "-9", "-f", f"agent-{machine}.* join")
        start("up")
        self.assertEqual(word(there, "secret", f"from-{host}"), b"up")
        sh(*agent, "leave")

    def test_arm64(self):
        self.is_a_member("x1", self.board("x1", 201, "qemu-aarch64", "cortex-a53", 183), "arm64")

    def test_armv7(self):
        self.is_a_member("x2", self.board("x2", 202, "qemu-arm", "cortex-a7", 40), "armv7")


if __name__ == "__main__":
    unittest.main(verbosity=2)
