"""The choice of an endpoint. ingress-nginx makes it in Lua, which Debian's nginx lacks, so these cases state what they expect."""

import functools
import json
import re

import gateways
from case import Case, Reply, Request, ingress, path
from testnet import kubectl

POOL = path("/", "pool")
ALL = {"pool-0", "pool-1", "pool-2"}


def only_skein(check):
    @functools.wraps(check)
    def checked(send):
        if send.gateway == "skein":
            check(send)
        return True

    return checked


def visit(send, cookie=None, target="/", headers=None, **request):
    """Returns the endpoint that answers, and the new cookie if there is one."""
    answer = send(Request(target, ({"Cookie": f"a=b; {cookie}"} if cookie else {}) | (headers or {}), **request))
    return answer.headers.get("x-backend", answer.status), answer.headers.get("set-cookie", "").split(";")[0] or None


def set_ready(endpoint, ready):
    kubectl("patch", "endpointslice", endpoint, "--type=json", "-p", json.dumps([{"op": "add", "path": "/endpoints/0/conditions/ready", "value": ready}]))
    gateways.configure({})


@only_skein
def sessions_spread_and_stay(send):
    sessions = [visit(send) for _ in range(40)]
    assert {endpoint for endpoint, _ in sessions} == ALL, sessions
    for endpoint, cookie in sessions:
        assert visit(send, cookie, source="second") == (endpoint, None)
    assert visit(send, "INGRESSCOOKIE=1700000000.1.2|junk")[1]


@only_skein
def unready_endpoint_is_replaced(send):
    first, cookie = visit(send)
    set_ready(first, False)
    try:
        second, new = visit(send, cookie)
        assert second in ALL - {first} and new not in (None, cookie), (first, second, new)
        assert [visit(send, new) for _ in range(5)] == [(second, None)] * 5
    finally:
        set_ready(first, True)
    if send.case.name == "affinity-persistent":
        assert visit(send, new) == (second, None)


@only_skein
def failing_endpoint_is_kept(send):
    endpoint, cookie = visit(send)
    assert visit(send, cookie, replies={endpoint: Reply(raw=b"")}) == (502, None)
    assert visit(send, cookie) == (endpoint, None)


@only_skein
def failing_endpoint_is_left(send):
    first, cookie = visit(send)
    second, new = visit(send, cookie, replies={first: Reply(raw=b"")})
    assert second in ALL - {first} and visit(send, new) == (second, None), (first, second, new)


@only_skein
def one_cookie_serves_two_services(send):
    first, cookie = visit(send)
    for _ in range(10):
        cookie = visit(send, cookie, "/b")[1] or cookie
        endpoint, new = visit(send, cookie)
        assert endpoint == first, (endpoint, first)
        cookie = new or cookie


def sets(pattern, **request):
    @only_skein
    def attributes(send):
        cookie = send(Request(**request)).headers["set-cookie"]
        assert re.fullmatch(send.fill(pattern), cookie), cookie

    return attributes


def canary_cookies(expected):
    @only_skein
    def sides(send):
        sessions = dict(visit(send) for _ in range(30))
        assert {side: bool(cookie) for side, cookie in sessions.items()} == expected, sessions
        for side, cookie in sessions.items():
            for word in ("always", "never", "neither") * 3 if cookie else ():
                assert visit(send, cookie, headers={"X-Canary": word}) == (side, None)

    return sides


def with_canary(**annotations):
    return [ingress(affinity="cookie"),
            ingress(path("/", "other"), name="@name@-canary", canary="true", canary_weight="50", canary_by_header="X-Canary", **annotations)]


def hashes_to(size):
    @only_skein
    def keys(send):
        found = [{visit(send, target=f"/?user={user}&{count}")[0] for count in range(2 if size == 1 else 20)} for user in range(30 if size == 1 else 2)]
        assert all(len(endpoints) == size for endpoints in found) and (size > 1 or set().union(*found) == ALL), found

    return keys


def takes_turns(send):
    order = [visit(send)[0] for _ in range(9)]
    return set(order) == ALL and order[:3] * 3 == order or None


CASES = [
    Case("affinity-balanced", [ingress(POOL, affinity="cookie")], None, [sessions_spread_and_stay, unready_endpoint_is_replaced, failing_endpoint_is_kept]),
    Case("affinity-persistent", [ingress(POOL, affinity="cookie", affinity_mode="persistent", session_cookie_change_on_failure="true")], None,
         [sessions_spread_and_stay, unready_endpoint_is_replaced, failing_endpoint_is_left]),
    Case("affinity-defaults", [ingress("/shop", affinity="cookie", tls=True, ssl_redirect="false")], None,
         [sets("INGRESSCOOKIE=[0-9a-f]{48}; Path=/shop; HttpOnly", target="/shop/a"), sets(".*; Secure", target="/shop", tls=True)]),
    Case("affinity-attributes",
         [ingress(affinity="cookie", session_cookie_name="route", session_cookie_path="/a", session_cookie_domain="@host@", session_cookie_secure="true",
                  session_cookie_expires="60", session_cookie_max_age="90", session_cookie_samesite="None",
                  session_cookie_conditional_samesite_none="true")], None,
         [sets(r"route=\w+; Expires=\w{3}, \d\d \w{3} \d{4} [\d:]{8} GMT; Max-Age=90; Domain=@host@; Path=/a; Secure; HttpOnly; SameSite=None"),
          sets(".*HttpOnly", headers={"User-Agent": "Mozilla/5.0 Chrome/62.0"})]),
    Case("affinity-invalid", [ingress(affinity="cookie", session_cookie_path="/; Domain=test")], None, [sets(r"\w+=\w+; Path=/; HttpOnly")],
         events=("session-cookie-path",)),
    Case("affinity-canary", with_canary(), None, [canary_cookies({"echo": True, "other": True})]),
    Case("affinity-canary-legacy", with_canary(affinity_canary_behavior="legacy"), None, [canary_cookies({"echo": True, "other": False})]),
    Case("canary-without-endpoints", [ingress(), ingress(path("/", "empty"), name="@name@-canary", canary="true", canary_weight="100")],
         "location / { proxy_pass http://echo; }", [Request(status=200)]),
    Case("hash-by", [ingress(POOL, upstream_hash_by="$host$arg_user")], None, [hashes_to(1)]),
    Case("hash-by-subset", [ingress(POOL, upstream_hash_by="$arg_user", upstream_hash_by_subset="true", upstream_hash_by_subset_size="2")], None,
         [hashes_to(2)]),
    Case("round-robin", [ingress(POOL, load_balance="round_robin")], "location / { proxy_pass http://pool; }", [takes_turns]),
    *(Case(f"affinity-shared-{mode}", [ingress(POOL, path("/b", "echo"), affinity="cookie", affinity_mode=mode, session_cookie_path="/")], None,
           [one_cookie_serves_two_services]) for mode in ("balanced", "persistent")),
    Case("canary-hash-by", [ingress(), ingress(POOL, name="@name@-canary", canary="true", canary_weight="100", upstream_hash_by="$arg_user")], None,
         [hashes_to(1)]),
]
