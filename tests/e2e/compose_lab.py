"""Helpers for tests of `agent compose`: projects on disk, the command on a node or a laptop, and images from Debian packages."""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import sh  # noqa: E402
from testnet import AGENT, CACHE, ROOT, RUN, testnet  # noqa: E402

POSTGRES_START = """#!/bin/sh
set -e
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  initdb --no-sync --no-locale --auth=trust >/dev/null
  echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c fsync=off
"""


class Project:
    """A directory with a Compose file. Commands run on `node`, or with `node=None` on a machine that is no node."""

    def __init__(self, name, text, node="n1", files=None):
        self.name, self.node, self.dir = name, node, RUN / "projects" / name
        self.kubeconfig = RUN / "kubeconfig"
        shutil.rmtree(self.dir, ignore_errors=True)
        for path, content in {"compose.yaml": text, **(files or {})}.items():
            self.write(path, content)

    def write(self, path, text):
        (self.dir / path).parent.mkdir(parents=True, exist_ok=True)
        (self.dir / path).write_text(textwrap.dedent(text).lstrip("\n"))

    def edit(self, old, new, path="compose.yaml"):
        text = (self.dir / path).read_text()
        assert old in text, f"{path} has no {old!r}"
        (self.dir / path).write_text(text.replace(old, new))

    def command(self, *args):
        """The command line, which runs in the project's directory and is one process."""
        if self.node:
            folder = RUN / self.node
            place = [f"DOCKER_HOST=unix://{folder}/docker.sock", f"SKEIN_DATA={folder}/data", f"KUBECONFIG={folder}/data/kubeconfig",
                     "nsenter", f"--net=/run/netns/{os.environ['SKEIN_TESTNET']}-{self.node}"]
        else:
            place = [f"DOCKER_HOST=unix://{RUN}/none.sock", f"SKEIN_DATA={RUN}/none", f"KUBECONFIG={self.kubeconfig}"]
        return ["env", "-C", str(self.dir), "SKEIN_CONFIG=/dev/null", *place, str(AGENT), "compose", *map(str, args)]

    def run(self, *args, stdin="", timeout=120):
        """Runs a subcommand that may fail."""
        return subprocess.run(self.command(*args), capture_output=True, text=True, input=stdin, timeout=timeout)

    def __call__(self, *args, **options):
        """Runs a subcommand that must succeed; returns its standard output, and then its standard error."""
        done = self.run(*args, **options)
        assert done.returncode == 0, f"compose {' '.join(args)} exited {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def refused(self, *args, **options):
        """Runs a subcommand that must fail; returns its last line."""
        done = self.run(*args, **options)
        assert done.returncode == 1, f"compose {' '.join(args)} exited {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stderr.splitlines()[-1]


def unpacked(*packages):
    """A directory with Debian packages and the libraries for them that this machine lacks. Nothing is installed."""
    tree = CACHE / "unpacked" / "+".join(packages)
    tree.mkdir(parents=True, exist_ok=True)
    with open(tree / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (tree / "complete").exists():
            missing = re.findall(r"^Inst (lib\S+)", sh("apt-get", "install", "-s", "--no-install-recommends", *packages), re.M)
            # PostgreSQL loads LLVM only to compile queries.
            needed = [name for name in missing if not name.startswith(("libllvm", "libz3"))]
            script = 'cd "$0" && apt-get download -qq "$@" && for deb in *.deb; do dpkg -x "$deb" . && rm "$deb"; done'
            sh("sh", "-c", script, tree, *packages, *needed, timeout=600)
            (tree / "complete").touch()
    return tree


def copy_libraries(program, tree, root):
    """Copies the shared libraries of a program from `tree`, or else from this machine, into the root of an image."""
    path = ":".join(str(folder) for pattern in ("lib/*-linux-*", "usr/lib/*-linux-*") for folder in tree.glob(pattern))
    for library in re.findall(r"(/\S+) \(0x", sh("env", f"LD_LIBRARY_PATH={path}", "ldd", program)):
        target = root / library.removeprefix(str(tree)).lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, target)


def web_root(name="web-1"):
    """The root of an image with nginx, curl and all of busybox."""
    root = RUN / "images" / name
    sh(ROOT / "testnet/sample/build", 1, root)
    for applet in sh(root / "bin/busybox", "--list").split():
        if not os.path.lexists(root / "bin" / applet):
            (root / "bin" / applet).symlink_to("busybox")
    return root


def web_image(name="web:1"):
    """Loads nginx, curl and busybox on all nodes."""
    testnet("image", name, web_root())


def postgres_image(name="postgres:1"):
    """Loads PostgreSQL with psql and busybox on all nodes. It runs as `postgres`, keeps its data in /data and trusts everybody."""
    if not sh("apt-cache", "depends", "postgresql", check=False):
        sh("flock", "/run/skein-apt.lock", "apt-get", "update", "-qq")
    server = re.search(r"Depends: (postgresql-(\d+))", sh("apt-cache", "depends", "postgresql"))
    tree, root = unpacked(server[1], f"postgresql-client-{server[2]}"), web_root("postgres")
    home = f"usr/lib/postgresql/{server[2]}"
    (root / home / "bin").mkdir(parents=True, exist_ok=True)
    for program in ("postgres", "initdb", "psql", "pg_isready"):
        copy_libraries(shutil.copy(tree / home / "bin" / program, root / home / "bin"), tree, root)
    for folder in (f"{home}/lib", "usr/share/postgresql"):
        shutil.copytree(tree / folder, root / folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("bitcode", "man"))
    for folder in ("usr/share/zoneinfo", "data"):
        (root / folder).mkdir(exist_ok=True)
    (root / "tmp").chmod(0o1777)
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\npostgres:x:70:70::/data:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\npostgres:x:70:\n")
    (root / "bin/start").write_text(POSTGRES_START)
    # The image's files all belong to root, so the data is in a directory that the server's user creates.
    (root / "data").chmod(0o1777)
    changes = ['CMD ["/bin/start"]', f"ENV PATH=/bin:/{home}/bin PGDATA=/data/pg PGUSER=postgres PGHOST=/tmp", "USER postgres"]
    Path(f"{root}.changes").write_text("\n".join(changes) + "\n")
    testnet("image", name, root)
