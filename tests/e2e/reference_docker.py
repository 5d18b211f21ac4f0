"""A Docker engine with Docker Compose and a swarm of one node, in a network namespace of its own: the judge of what containers see."""

import json
import subprocess
import sys
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "lib"), str(TESTS / "clients")]
from commands import eventually, sh  # noqa: E402
from installed import conda, install, place  # noqa: E402
from testnet import RUN  # noqa: E402

LISTED = TESTS / "compose/docker-compose.txt"
HOME = RUN / "judge"
HOST = f"unix://{HOME}/sock"


def start(image, root):
    """Starts the engine for a module, with the directory `root` as an image. A node's engine has live restore, which rules out Swarm."""
    install(conda, LISTED)
    HOME.mkdir()
    settings = {"data-root": f"{HOME}/data", "exec-root": f"{HOME}/x", "pidfile": f"{HOME}/pid", "hosts": [HOST], "shutdown-timeout": 2}
    (HOME / "docker.json").write_text(json.dumps(settings))
    script = 'hostname n1 && ip link set lo up && exec dockerd --config-file "$0/docker.json" >"$0/log" 2>&1'
    engine = subprocess.Popen(["unshare", "--net", "--uts", "sh", "-c", script, HOME])
    unittest.addModuleCleanup(engine.wait, 120)
    unittest.addModuleCleanup(engine.terminate)
    eventually("the judge's engine", lambda: docker("version"), 120)
    sh("sh", "-c", 'tar -C "$0" -c . | docker -H "$1" import - "$2"', root, HOST, image)


def docker(*args, **options):
    return sh("docker", "-H", HOST, *args, **options)


def compose(project, *args):
    """Returns the command line of Docker Compose for a `compose_lab.Project`."""
    return ["env", "-C", str(project.dir), f"DOCKER_HOST={HOST}", str(place(LISTED) / "env/bin/docker-compose"), *args]
