"""Limits on each client's request rate and concurrent requests."""

import time

import backends
import gateways
import wire
from case import Case, Reply, Request, ingress
from commands import eventually


def statuses(send, count, target="/", **more):
    return [send(Request(target, **more)).status for _ in range(count)]


def burst_per_client(send):
    forged = [send(Request("/", {"X-Forwarded-For": f"2001:db8::{last}"}, source=source)).status
              for source in ("client", "proxy") for last in range(7)]
    return forged, statuses(send, 2, "/b"), statuses(send, 7, source="second"), statuses(send, 8, source="third")


def limit_outlives_other_changes(send):
    gateways.configure({})
    return statuses(send, 1)


def bucket_drains(send):
    first = statuses(send, 3)
    time.sleep(1.05)
    return first, statuses(send, 2)


def requests_in_flight(send):
    slow = Request(replies={"echo": lambda arrival: Reply(delay=1 if arrival.target == "/slow" else 0)})
    with send.connect(slow) as stream, stream.makefile("rb") as reader:
        stream.sendall(wire.request_bytes(send.fill(Request("/slow"))))
        eventually("the slow request", lambda: backends.arrivals, every=0.01)
        during = statuses(send, 1) + statuses(send, 1, source="second")
        return during, wire.read_answer(reader).status, statuses(send, 2)


CASES = [
    Case("limit-rpm", [ingress("/", "/b", limit_rpm="1", limit_whitelist="@third@/32")],
         "location / { limit_req zone=rpm burst=5 nodelay; proxy_pass http://echo; }",
         [burst_per_client, Request(status=503), limit_outlives_other_changes],
         http='map $remote_addr $limited { default $binary_remote_addr; @third@ ""; } limit_req_zone $limited zone=rpm:1m rate=1r/m;'),
    Case("limit-rps", [ingress(limit_rps="1", limit_burst_multiplier="1")],
         "location / { limit_req zone=rps burst=1 nodelay; proxy_pass http://echo; }", [bucket_drains],
         http="limit_req_zone $binary_remote_addr zone=rps:1m rate=1r/s;"),
    Case("limit-connections", [ingress(limit_connections="1")], "location / { limit_conn flight 1; proxy_pass http://echo; }",
         [requests_in_flight], http="limit_conn_zone $binary_remote_addr zone=flight:1m;"),
]
