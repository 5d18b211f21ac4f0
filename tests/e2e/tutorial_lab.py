"""The home that docs/getting-started.md assumes: three machines, a user with sudo and SSH, the built agent, an image and a git server."""

import shlex
import shutil
import unittest
from pathlib import Path

from commands import eventually, said, sh
from compose_lab import web_root
from machine import disk, entered, inside, power_on
from testnet import AGENT, function, testnet

HOSTS = {"node1": "x1", "node2": "x2", "node3": "x3"}
GIT_HOST = "x3"
PAGE_LAN = "192.168.1."
HOME = "/home/ann"
PAGES = "usr/share/nginx/html"


def nginx_archive(path):
    """Packs Debian's nginx like the official image: with curl, a welcome page, and workers that run as uid 101."""
    root = web_root("nginx")
    (root / PAGES).mkdir(parents=True)
    (root / PAGES / "index.html").write_text("Welcome to nginx!\n")
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\nnginx:x:101:101::/:/bin/false\n")
    (root / "etc/group").write_text("root:x:0:\nnginx:x:101:\n")
    config = root / "etc/nginx.conf"
    config.write_text(config.read_text().replace("user root", "user nginx").replace("/www", f"/{PAGES}"))
    sh("tar", "-C", root, "-cf", path, ".")


def cgroup(host):
    return Path(sh("findmnt", "-nt", "cgroup2", "-o", "TARGET").split()[0], function("ns", host))


class Home:
    def __init__(self):
        # Deleting three root file systems can take minutes.
        testnet("down", timeout=900)
        unittest.addModuleCleanup(testnet, "down", timeout=900)
        function("prepare", "docker", timeout=1500)
        function("make_switch")
        self.lan = f"10.200.{function('subnet')}."
        for node, host in HOSTS.items():
            function("make_host", host, f"1{host[1]}")
            self.boot(host)
            inside(f"""echo {node} >/etc/hostname; hostname {node}
                printf '127.0.0.1 localhost {node}\\n{self.lan}1{GIT_HOST[1]} git.example.org\\n' >/etc/hosts
                useradd -m ann; printf 'Defaults env_keep += SKEIN_WORDS\\nann ALL=NOPASSWD: ALL\\n' >/etc/sudoers.d/ann; systemctl start ssh""", host)
            # At a terminal, curl shows none.
            self.must(node, "echo no-progress-meter >.curlrc")
        self.must("node1", f"""mkdir -p .cargo/bin; ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
            ssh-keyscan {self.lan}12 {self.lan}13 git.example.org >.ssh/known_hosts""")
        sh("strip", "-o", self.path(".cargo/bin/agent"), AGENT)
        nginx_archive(disk("x1") / "srv/root.tar")
        inside("""docker import -c 'CMD ["nginx", "-c", "/etc/nginx.conf"]' -c 'EXPOSE 80' /srv/root.tar nginx:alpine
            docker import /srv/root.tar nginx:stable-alpine
            docker save -o /srv/nginx.tar nginx:alpine nginx:stable-alpine""")
        for host in ("x2", "x3"):
            self.authorize(host, "ann", ".ssh/id_ed25519.pub")
            shutil.copy(disk("x1") / "srv/nginx.tar", disk(host) / "srv")
            inside("docker load -i /srv/nginx.tar", host)

    def boot(self, host):
        power_on(host=host)
        # Synchronous volumes need these, and the machine has no udev.
        inside("cd /dev; [ -e fuse ] || mknod fuse c 10 229; mknod loop-control c 10 237; for n in $(seq 0 63); do mknod loop$n b 7 $n; done", host)

    def path(self, name):
        """Returns a file in the user's home on node1."""
        return disk("x1") / HOME[1:] / name

    def localized(self, text):
        return text.replace(PAGE_LAN, self.lan)

    def type(self, node, command, stdin=""):
        """Runs a command as the user, in the directory where the last one ended. Returns its exit code and output."""
        script = f'exec 2>&1; [ ! -e .cwd ] || cd "$(cat .cwd)"; trap "pwd >~/.cwd" EXIT; {self.localized(command)}'
        # The page shows the words that a terminal gets.
        login = f"cd {HOME}; SKEIN_WORDS=compose PATH=/usr/local/bin:/usr/bin /usr/sbin/runuser -u ann -- bash -ec {shlex.quote(script)}"
        code, text = said(*entered(login, HOSTS[node]), stdin=stdin, timeout=600)
        return code, text.replace(self.lan, PAGE_LAN)

    def must(self, node, command, stdin=""):
        code, text = self.type(node, command, stdin)
        assert code == 0, text

    def authorize(self, host, user, key):
        inside(f"mkdir -p ~{user}/.ssh; echo {shlex.quote(self.path(key).read_text())} >>~{user}/.ssh/authorized_keys", host)

    def create_repository(self):
        inside("useradd -m git; cd ~git; runuser -u git -- git init -q --bare -b main homelab.git", GIT_HOST)
        self.authorize(GIT_HOST, "git", ".ssh/id_ed25519.pub")

    def add_deploy_key(self):
        self.authorize(GIT_HOST, "git", "deploy-key.pub")

    def pull_plug(self):
        """Ends node1's processes and network without a word to the others. Its disk keeps what was not synced."""
        namespace = function("ns", "x1")
        sh("ip", "-n", namespace, "link", "del", "eth0")
        (cgroup("x1") / "cgroup.kill").write_text("1")
        sh("ip", "netns", "del", namespace)
        self.path(".cwd").unlink()

    def plug_in(self):
        eventually("node1 to be off", lambda: not cgroup("x1").exists(), 60)
        function("make_host", "x1")
        self.boot("x1")
