"""What the benchmarks of traffic share: pods to ask from and to answer, peers beside Skein, and load."""

import contextlib
import json
import math
import re
import shutil
import statistics
import subprocess
import tempfile
from types import SimpleNamespace

import client
from client import net
from commands import eventually, sh
from traffic import apply, thing, within

SECONDS = 3
# The sample image's nginx, without a log of requests and with room for all connections.
SERVE = """echo ok >/www/index.html
busybox sed -e 's/access_log .*/access_log off; keepalive_requests 1000000;/' -e 's/256/16384/' /etc/nginx.conf >/tmp/nginx.conf
exec nginx -c /tmp/nginx.conf"""
running = contextlib.ExitStack()


@contextlib.contextmanager
def cluster(nodes, **packages):
    """A testnet with the sample image, and programs by their packages."""
    if missing := [package for program, package in packages.items() if not shutil.which(program)]:
        sh("apt-get", "install", "-y", "-qq", "--no-install-recommends", *missing, timeout=600)
    with running:
        running.callback(client.down)
        client.up(nodes)
        client.image()
        yield


def pod(name, node):
    """A pod with a web server, and a Service of its name."""
    apply(thing("Pod", name, labels={"bench": name}, nodeName=node, terminationGracePeriodSeconds=0,
                containers=[{"name": "c", "image": "web:1", "command": ["/bin/sh", "-c", SERVE]}]))
    found = net.settled(1, f"bench={name}")[name]
    process = net.docker("inspect", "-f", "{{.State.Pid}}", net.container_of(found), node=node).strip()
    return SimpleNamespace(address=found["status"]["podIP"], network=f"/proc/{process}/ns/net", vip=service(name, name))


def service(name, of, **more):
    apply(thing("Service", name, selector={"bench": of}, ports=[{"name": "http", "port": 80}, {"name": "bulk", "port": 5201}], **more))
    return net.get("service", name)["spec"]["clusterIP"]


def file(name, text):
    (net.RUN / name).write_text(text)
    return net.RUN / name


def start(network, *command):
    """Starts a server in a session of its own, like an agent: the kernel shares CPU time between sessions first. Returns its pid."""
    with within(network):
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
    running.callback(process.terminate)
    return process.pid


def floors() -> str:
    """Builds the program in floors/ and returns its path."""
    target = running.enter_context(tempfile.TemporaryDirectory())
    sh("cargo", "build", "--release", "--locked", "--example", "floors", "--target-dir", target,
       "--manifest-path", net.ROOT / "testnet/bench/floors/Cargo.toml", timeout=900)
    return f"{target}/release/examples/floors"


def bulk(address, port, connections):
    """Gbit/s that arrive. The server takes one client at a time, and may not have noticed that the last one has left."""
    command = "iperf3", "-J", "-c", address, "-p", port, "-t", SECONDS, "-P", connections
    return [eventually("iperf3", lambda: json.loads(sh(*command))["end"]["sum_received"]["bits_per_second"] / 1e9)]


def wrk(url, *options, clients=32):
    """Requests a second, and the microseconds of the median and of p99."""
    text = sh("wrk", "-t1", f"-c{clients}", f"-d{SECONDS}s", "--latency", *options, url)
    for line in re.findall("Socket errors.*|Non-2xx.*", text):
        print(f"  {url}: {line}")
    times = [float(number) * {"us": 1, "ms": 1e3, "s": 1e6}[unit] for number, unit in re.findall(r" (?:50|99)% +([\d.]+)(\w+)", text)]
    return [float(re.search(r"Requests/sec: +(\S+)", text)[1]), *times]


def compare(what, rounds, measure, **ways):
    """Measures all ways by turns. Prints the medians, the range of the first figure, and the first way's ratio to each other."""
    taken = [[measure(*way) for way in ways.values()] for _ in range(rounds)]
    medians = [[statistics.median(values) for values in zip(*of_way)] for of_way in zip(*taken)]
    print(what)
    for name, figures, of_way in zip(ways, medians, zip(*taken)):
        spread = f"[{min(of_way)[0]:.5g} to {max(of_way)[0]:.5g}]"
        print(f"  {name}: {' / '.join(f'{figure:.5g}' for figure in figures)}  {spread}  ({medians[0][0] / figures[0]:.2f} x)", flush=True)
    for name, of_way in list(zip(ways, zip(*taken)))[1:] if rounds > 1 else []:
        print(f"  beside {name} in the same round: {paired([it[0][0] for it in taken], [it[0] for it in of_way])}", flush=True)


def paired(ours: list[float], theirs: list[float]) -> str:
    """The geometric mean of the rounds' ratios, and its standard error. Unlike a ratio of medians, it cancels the machine's drift."""
    logs = [math.log(one / other) for one, other in zip(ours, theirs, strict=True)]
    mean = math.exp(statistics.mean(logs))
    return f"{mean:.2f} x ± {mean * statistics.stdev(logs) / math.sqrt(len(logs)):.2f}"
