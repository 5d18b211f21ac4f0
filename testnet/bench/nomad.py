"""Nomad on the testnet's hosts, each of them a server and a client. It comes from conda-forge, unless SKEIN_NOMAD names the program."""

import contextlib
import http.client
import json
import os
import subprocess
from pathlib import Path

import client
from client import net, sh

VERSION = "1.11.3"
# The agent contacts nothing but its peers and its Docker engine. The hosts share their cores, so `cpu_total_compute` is nominal.
CONFIG = """
name = "{node}"
data_dir = "{directory}"
bind_addr = "{address}"
log_level = "WARN"
disable_update_check = true
consul {{
  address = "unix://{directory}/no-consul.sock"
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}}
server {{
  enabled = true
  bootstrap_expect = {count}
  server_join {{
    retry_join = {peers}
    retry_interval = "1s"
  }}
  default_scheduler_config {{ scheduler_algorithm = "spread" }}
}}
client {{
  enabled = true
  servers = {peers}
  network_interface = "eth0"
  cpu_total_compute = 4000
  options {{
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist" = "docker"
  }}
}}
plugin "docker" {{
  config {{
    endpoint = "unix://{socket}"
    disable_log_collection = true
    gc {{ image = false }}
  }}
}}
"""


def install() -> Path:
    """Returns the path of the program, and installs it if it is missing."""
    if given := os.environ.get("SKEIN_NOMAD"):
        return Path(given)
    prefix = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / f"skein/tools/nomad-{VERSION}"
    if not (prefix / "bin/nomad").exists():
        sh("micromamba", "create", "--yes", "--prefix", prefix, "--override-channels", "--channel", "conda-forge", f"nomad={VERSION}")
    return prefix / "bin/nomad"


def cgroups() -> set[Path]:
    """Returns the cgroups of Nomad, which it leaves behind."""
    return {path for pattern in ("*/nomad/**/", "nomad.slice/**/") for path in Path("/sys/fs/cgroup").glob(pattern)}


class Nomad:
    """A cluster that runs one job on Docker's bridge, without the log collectors and deployments that would slow it."""

    def __init__(self, sockets: dict[str, Path]) -> None:
        program = install()
        self.addresses = [net.function("address", node) for node in sockets]
        self.agents: list[subprocess.Popen] = []
        self.jobs = 0
        self.foreign_cgroups = cgroups()
        for (node, socket), address in zip(sockets.items(), self.addresses, strict=True):
            directory = net.RUN / "nomad" / node
            directory.mkdir(parents=True)
            config, peers = directory / "agent.hcl", json.dumps(self.addresses)
            config.write_text(CONFIG.format(node=node, directory=directory, address=address, count=len(sockets), peers=peers, socket=socket))
            with (directory / "log").open("w") as log:
                self.agents.append(net.started(node, program, "agent", "-config", config, stdout=log, stderr=log))

    def ask(self, method: str, path: str, body: dict | None = None) -> dict | list:
        connection = http.client.HTTPConnection(self.addresses[0], 4646, timeout=60)
        connection.request(method, f"/v1/{path}", body and json.dumps(body))
        with connection.getresponse() as response:
            text = response.read()
        connection.close()
        assert response.status == 200, (path, text)
        return json.loads(text)

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            nodes = self.ask("GET", "nodes")
            return sum(node["Status"] == "ready" and node["Drivers"]["docker"]["Healthy"] for node in nodes) == len(self.agents)

        client.eventually("Nomad's nodes", is_ready, seconds=90, despite=(OSError, KeyError))

    def create(self, count: int) -> None:
        self.jobs += 1
        task = {
            "Name": "c",
            "Driver": "docker",
            "Config": {"image": "web:1", "entrypoint": ["/bin/sleep", "100000"]},
            "Resources": {"CPU": 10, "MemoryMB": 16},
            "LogConfig": {"Disabled": True},
            "KillSignal": "SIGKILL",
        }
        group = {"Name": "idle", "Count": count, "Tasks": [task], "Update": {"MaxParallel": 0}, "EphemeralDisk": {"SizeMB": 101}}
        self.ask("POST", "jobs", {"Job": {"ID": f"idle-{self.jobs}", "TaskGroups": [group]}})

    def running(self) -> int:
        return self.ask("GET", f"job/idle-{self.jobs}/summary")["Summary"]["idle"]["Running"]

    def delete(self) -> None:
        self.ask("DELETE", f"job/idle-{self.jobs}?purge=true")

    def end(self) -> None:
        for agent in self.agents:
            agent.kill()
            agent.wait()
        for cgroup in sorted(cgroups() - self.foreign_cgroups, reverse=True):
            with contextlib.suppress(OSError):
                cgroup.rmdir()
