"""Drives a testnet with sites (`testnet/up --sites`): addresses, uplinks, and the paths between members."""

import json
import re
from collections.abc import Iterable

from commands import eventually, sh
from testnet import AGENT, RUN, function, leader, on, ready_nodes, testnet


def outside(node: str) -> str:
    """Returns the public address of a host's site."""
    return function("address", node)


def inside(node: str) -> str:
    """Returns the address on a host's own interface."""
    return function("inside_address", node)


def on_router(node: str, *command: object, **options: object) -> str:
    return function("on_router", node, *command, **options)


def join(*nodes: str) -> None:
    """Starts the member that creates the cluster, unless it runs, and joins these."""
    function("join_nodes", *nodes)


def configure(node: str, **settings: object) -> None:
    """Replaces the settings with which an agent next starts."""
    (RUN / node / "config.yaml").write_text(json.dumps({key.replace("_", "-"): value for key, value in settings.items()}))


def restart(node: str, **settings: object) -> None:
    configure(node, **settings)
    testnet("kill", node)
    testnet("start", node)


def uplink(node: str, **shape: float) -> None:
    """Sets a site's `delay`, `loss`, `rate` and `queue`, as testnet/uplink does. Without any, removes them."""
    testnet("uplink", node, *(word for key, value in shape.items() for word in (f"--{key}", value)))


def uplink_bytes(node: str) -> tuple[int, int]:
    """Returns the bytes that a site has sent and received, with Ethernet headers."""
    [link] = json.loads(sh("ip", "-n", function("line_ns", node), "-j", "-s", "link", "show", "site"))
    return link["stats64"]["rx"]["bytes"], link["stats64"]["tx"]["bytes"]


def links(node: str) -> dict[str, dict]:
    """Returns the links in a node's `agent status` by peer; none if its agent does not answer."""
    status = json.loads(on(node, AGENT, "status", "-o", "json", check=False) or "{}")
    return {link["node"]: link for link in status.get("links", [])}


def wait_for_link(node: str, peer: str, path: str, relay: str | None = None, seconds: float = 30) -> dict:
    """Waits until a link's path matches a pattern such as `direct|reversed`, and returns the link."""
    def look() -> dict:
        link = links(node)[peer]
        assert re.fullmatch(path, link["path"]) and relay in (None, link["relay"]), link
        return link

    return eventually(f"the link from {node} to {peer} to be {path}", look, seconds)


def elect_a_home() -> str:
    """Restarts the server if it leads, and returns the leader."""
    for _ in range(5):
        if (found := eventually("a leader", lambda: leader("n1"))) != "n1":
            return found
        testnet("kill", "n1")
        testnet("start", "n1")
    raise AssertionError("the witness n1 won five elections in a row")


def wait_for_ready(nodes: Iterable[str], seconds: float = 30) -> None:
    """Waits until each of these nodes sees all of them Ready."""
    wanted = set(nodes)
    for node in sorted(wanted):
        eventually(f"{sorted(wanted)} to be Ready at {node}", lambda n=node: ready_nodes(n, own=True) >= wanted, seconds)
