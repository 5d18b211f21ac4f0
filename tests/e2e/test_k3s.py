"""Manifests written for k3s: the classes that it preinstalls, Traefik's annotations, Middlewares and IngressRoutes, and HelmChart.

With SKEIN_LONG, Traefik must pass the table of cases too, configured as k3s configures it. It comes from conda-forge, unless
SKEIN_TRAEFIK names a Traefik 3 binary.
"""

import base64
import hashlib
import json
import os
import ssl
import subprocess
import sys
import unittest
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / name) for name in ("lib", "nginx")]
import backends
import gateways
import pki
import wire
from case import Reply, Request, ingress, path, secret
from commands import eventually, sh
from testnet import ROOT, RUN, boot, get, kubectl, kubectl_said, on
from traffic import host, lan, listed, within

PREFIX = "traefik.ingress.kubernetes.io/"
USERS = "ann:{SHA}" + base64.b64encode(hashlib.sha1(b"open").digest()).decode()
LOGIN = {"Authorization": "Basic " + base64.b64encode(b"ann:open").decode()}
OWN_TRAEFIK = os.environ.get("SKEIN_TRAEFIK")
TRAEFIK = (OWN_TRAEFIK,) if OWN_TRAEFIK else (ROOT / "tests/lib/conda-tool", "traefik", "3.7.1")


@dataclass
class Check:
    """A request, its status and response headers, and what the backends see. None stands for an absent header."""

    request: Request
    status: int = 200
    headers: dict = field(default_factory=dict)
    seen: dict = field(default_factory=dict)
    body: bytes | None = None


def reaches(target, arrives, seen=None, **more):
    return Check(Request(target, **more), seen={"echo": {"target": arrives} | (seen or {})})


def moves(target, status, location, **more):
    return Check(Request(target, **more), status, {"location": location})


ALLOWED = {"auth": Reply(204, [("X-User", "ann"), ("X-Extra-A", "1"), ("X-Other", "2"), ("Set-Cookie", "s=1"), ("Set-Cookie", "t=2")])}
PREFLIGHT = {"Origin": "https://a.test", "Access-Control-Request-Method": "PUT"}
# By name: the Middlewares in order, and the checks.
CASES = {
    "plain": ([], [
        reaches("/", "/"), reaches("/", "/", {"x-forwarded-proto": "https"}, tls=True)]),
    "scheme": ([{"redirectScheme": {"scheme": "https", "permanent": True}}], [
        moves("/a?b=%20", 301, "https://@host@/a?b=%20"), moves("/", 308, "https://@host@/", method="POST", body=""),
        moves("/", 301, "https://@host@/", host="@host@:80"), reaches("/", "/", tls=True),
        moves("/", 301, "https://@host@/", headers={"X-Forwarded-Proto": "https"}),
        reaches("/", "/", headers={"X-Forwarded-Proto": "https"}, source="proxy")]),
    "port": ([{"redirectScheme": {"scheme": "https", "port": "8443"}}], [
        moves("/", 302, "https://@host@:8443/"), moves("/", 307, "https://@host@:8443/", method="DELETE", tls=True)]),
    "regex": ([{"redirectRegex": {"regex": "^https?://(.*)/.well-known/(card|cal)dav", "replacement": "https://${1}/dav/$2"}}], [
        moves("/.well-known/caldav?x", 302, "https://@host@/dav/cal?x"), reaches("/else", "/else")]),
    "strip": ([{"stripPrefix": {"prefixes": ["/api/", "/a"], "forceSlash": False}}], [
        reaches("/api/v1?q=1", "/v1?q=1", {"x-forwarded-prefix": "/api/"}, headers={"X-Forwarded-Prefix": "/forged"}),
        reaches("/a", "/"), reaches("/ab", "/b"), reaches("/a/b%2Fc", "/b%2Fc"), reaches("/%61/b", "/b"), reaches("//a//b", "/b"),
        reaches("/z", "/z", {"x-forwarded-prefix": None})]),
    "strip-regex": ([{"stripPrefixRegex": {"regex": ["/v[0-9]+"]}}], [
        reaches("/v12/x", "/x", {"x-forwarded-prefix": "/v12"}), reaches("/x/v1", "/x/v1")]),
    "paths": ([{"stripPrefix": {"prefixes": ["/old"]}}, {"addPrefix": {"prefix": "/new"}}], [
        reaches("/old/x?y", "/new/x?y"), reaches("/", "/new/")]),
    "replace": ([{"replacePath": {"path": "/fixed"}}], [
        reaches("/any?q", "/fixed?q", {"x-replaced-path": "/any"})]),
    "replace-regex": ([{"replacePathRegex": {"regex": "^/foo/(.*)", "replacement": "/bar/$1"}}], [
        reaches("/foo/a%20b?q", "/bar/a%20b?q", {"x-replaced-path": "/foo/a%20b"}), reaches("/x", "/x")]),
    "basic": ([{"basicAuth": {"secret": "users", "removeHeader": True, "headerField": "X-User"}}], [
        Check(Request(), 401, {"www-authenticate": 'Basic realm="traefik"'}),
        Check(Request("/", {"Authorization": "Basic YW5uOng="}), 401),
        reaches("/", "/", {"x-user": "ann", "authorization": None}, headers=LOGIN | {"X-User": "root"})]),
    "forward": ([{"forwardAuth": {
        "address": "http://@auth@/verify?rd=1", "authResponseHeaders": ["X-User", "X-Groups"], "authResponseHeadersRegex": "^X-Extra-",
        "addAuthCookiesToResponse": ["s"], "trustForwardHeader": True}}], [
        Check(Request("/a?b", {"X-Groups": "admin", "X-Extra-B": "x", "X-Forwarded-Uri": "/public", "Cookie": "c=1"},
                      method="POST", body="data", replies=ALLOWED), 200, {"set-cookie": "s=1"}, {
            "auth": {"target": "/verify?rd=1", "host": "@auth@", "cookie": "c=1", "x-forwarded-method": "POST", "x-forwarded-uri": "/a?b",
                     "x-forwarded-host": "@host@", "x-forwarded-proto": "http", "x-forwarded-for": "@client@"},
            "echo": {"x-user": "ann", "x-groups": None, "x-extra-a": "1", "x-extra-b": None, "x-other": None}}),
        moves("/", 302, "http://@auth@/login", replies={"auth": Reply(302, {"Location": "/login"})}),
        Check(Request(replies={"auth": Reply(401, {"WWW-Authenticate": "Bearer"}, "no")}), 401, {"www-authenticate": "Bearer"}, body=b"no")]),
    "forward-down": ([{"forwardAuth": {"address": "http://@dead@/"}}], [Check(Request(), 500)]),
    "allow": ([{"ipAllowList": {"sourceRange": ["@client@", "2001:db8::/32"]}}], [
        reaches("/", "/"), Check(Request("/", {"X-Forwarded-For": "@client@"}, source="second"), 403)]),
    "depth": ([{"ipWhiteList": {"sourceRange": ["198.51.100.0/24"], "ipStrategy": {"depth": 2}}}], [
        reaches("/", "/", headers={"X-Forwarded-For": "198.51.100.7, 203.0.113.1"}, source="proxy"),
        Check(Request("/", {"X-Forwarded-For": "198.51.100.7"}, source="proxy"), 403),
        Check(Request("/", dict.fromkeys(["X-Forwarded-For", "X-Original-Forwarded-For"], "198.51.100.7, 203.0.113.1")), 403)]),
    "excluded": ([{"ipAllowList": {"sourceRange": ["198.51.100.7"], "ipStrategy": {"excludedIPs": ["203.0.113.0/24"]}, "rejectStatusCode": 404}}], [
        reaches("/", "/", headers={"X-Forwarded-For": "198.51.100.7, 203.0.113.1"}, source="proxy"),
        Check(Request("/", {"X-Forwarded-For": "198.51.100.7, 192.0.2.1"}, source="proxy"), 404)]),
    "headers": ([{"headers": {
        "customRequestHeaders": {"X-Script-Name": "/app", "X-Gone": ""}, "customResponseHeaders": {"X-A": "outer", "X-Powered-By": ""},
        "frameDeny": True, "customFrameOptionsValue": "SAMEORIGIN", "contentTypeNosniff": True, "browserXssFilter": True,
        "stsSeconds": 60, "stsIncludeSubdomains": True, "stsPreload": True, "referrerPolicy": "same-origin"}},
        {"headers": {"customResponseHeaders": {"X-A": "inner"}}}, {"ipAllowList": {"sourceRange": ["@client@"]}}], [
        Check(Request("/", {"X-Gone": "1"}, replies={"echo": Reply(200, {"X-Powered-By": "php"})}), 200, {
            "x-a": "outer", "x-powered-by": None, "x-frame-options": "SAMEORIGIN", "x-content-type-options": "nosniff",
            "x-xss-protection": "1; mode=block", "referrer-policy": "same-origin", "strict-transport-security": None},
            {"echo": {"x-script-name": "/app", "x-gone": None}}),
        Check(Request(tls=True), 200, {"strict-transport-security": "max-age=60; includeSubDomains; preload"}),
        Check(Request(source="second"), 403, {"x-a": "outer"})]),
    "cors": ([{"headers": {"accessControlAllowOriginList": ["https://a.test"], "accessControlAllowMethods": ["GET", "PUT"],
                           "accessControlMaxAge": 100, "addVaryHeader": True, "accessControlAllowCredentials": True}}], [
        Check(Request("/", PREFLIGHT, method="OPTIONS"), 200, {
            "access-control-allow-origin": "https://a.test", "access-control-allow-methods": "GET,PUT", "access-control-max-age": "100",
            "x-backend": None}),
        Check(Request("/", {"Origin": "https://b.test"}), 200, {"access-control-allow-origin": None, "vary": "Origin"})]),
    "compress": ([{"compress": {}}], [
        Check(Request("/", {"Accept-Encoding": "gzip"}, replies={"echo": Reply(body="a" * 2000)}), 200, {"content-encoding": "gzip"}),
        Check(Request("/", {"Accept-Encoding": "gzip"}), 200, {"content-encoding": None})]),
    "rate": ([{"rateLimit": {"average": 1, "period": "1h", "burst": 2}}], [
        reaches("/", "/"), reaches("/", "/"), Check(Request(), 429), reaches("/", "/", source="second")]),
    "rate-by-header": ([{"rateLimit": {"average": 1, "period": "1h", "sourceCriterion": {"requestHeaderName": "X-Key"}}}], [
        reaches("/", "/", headers={"X-Key": "a"}), Check(Request("/", {"X-Key": "a"}, source="second"), 429),
        reaches("/", "/", headers={"X-Key": "b"})]),
    "in-flight": ([{"inFlightReq": {"amount": 1}}, {"retry": {"attempts": 3}}], [reaches("/", "/"), reaches("/", "/")]),
    "typed-secret": ([{"basicAuth": {"secret": "ann", "realm": "Home"}}], [
        Check(Request(), 401, {"www-authenticate": 'Basic realm="Home"'}),
        reaches("/", "/", {"authorization": LOGIN["Authorization"]}, headers=LOGIN)]),
    "hosts": ([{"headers": {"allowedHosts": ["other.test"]}}], [Check(Request(), 500)]),
    "buffering": ([{"buffering": {"maxRequestBodyBytes": 10}}], [
        reaches("/", "/", method="POST", body="a" * 10), Check(Request(method="POST", body="a" * 11), 413)]),
    "errors": ([{"errors": {"status": ["500-502"], "query": "/{status}.html", "service": {"name": "errors", "port": 80}}}], [
        Check(Request(replies={"echo": Reply(501)}), 501, seen={"errors": {"target": "/501.html"}}, body=b"errors")]),
    "oauth2-proxy": ([{"errors": {"status": ["401-403"], "statusRewrites": {"401": 302}, "query": "/{originalStatus}/{status}",
                                  "service": {"name": "errors", "port": 80}}}, {"forwardAuth": {"address": "http://@auth@/"}}], [
        Check(Request(replies={"auth": Reply(401), "errors": Reply(302, {"Location": "https://sso.test/"})}), 302,
              {"location": "https://sso.test/"}, {"errors": {"target": "/401/302"}}),
        Check(Request(replies={"auth": Reply(403)}), 403, body=b"errors")]),
    "sign-in": ([{"forwardAuth": {"address": "http://@auth@/", "authSigninURL": "https://sso.test/"}}], [
        moves("/", 302, "https://sso.test/", replies={"auth": Reply(401)}), Check(Request(replies={"auth": Reply(403)}), 403)]),
    "chain": ([{"chain": {"middlewares": [{"name": "scheme-0"}, {"name": "basic-0"}]}}], [
        moves("/", 301, "https://@host@/"), Check(Request(tls=True), 401), reaches("/", "/", headers=LOGIN, tls=True)]),
}


def fill(value, name):
    return gateways.fill(value, SimpleNamespace(name=name))


def middleware(name, spec, group="traefik.io"):
    return {"apiVersion": f"{group}/v1alpha1", "kind": "Middleware", "metadata": {"name": name}, "spec": spec}


def routed(name, *paths, of=None, kind="traefik", **router):
    """An Ingress for the host `of`, or else its own. Keywords are Traefik's router annotations."""
    annotations = {f"{PREFIX}router.{key}": value for key, value in router.items()}
    return ingress(*paths, name=name, host=f"{of or name}.test", annotations=annotations, spec={"ingressClassName": kind})


def ingress_route(name, *routes, group="traefik.io", metadata=None, **spec):
    return {"apiVersion": f"{group}/v1alpha1", "kind": "IngressRoute", "metadata": {"name": name} | (metadata or {}), "spec": {"routes": routes} | spec}


def rule(match, *services, **more):
    return {"kind": "Rule", "match": match, "services": services or [to("echo")]} | more


def to(service, **more):
    return {"name": service, "port": 80} | more


def why(subject):
    return on("n1", "sh", "-c", f"agent why {subject} || true")


def send(name, request=None, gateway="skein"):
    request = fill(request or Request(), name)
    backends.arrivals.clear()
    backends.replies = request.replies
    return wire.send(gateways.address(gateway), gateways.words[request.source], request)


def apply(*objects):
    """Returns once the gateway serves the objects."""
    kubectl("apply", "-f", "-", stdin=listed(objects))
    gateways.configure({})


def setUpModule():
    boot("--nodes", "1", "--no-docker")
    gateways.words.update({name: gateways.own_address(last) for name, last in gateways.CLIENTS.items()})
    for last, name in enumerate([one for endpoints in backends.SERVICES.values() for one in endpoints], gateways.FIRST_BACKEND):
        gateways.words[name] = f"{lan(last)}:{backends.start(name, gateways.own_address(last))}"
    on("n1", "agent", "settings", "set", "trusted-proxies", gateways.words["proxy"])
    objects = [*gateways.services(), secret({"users": USERS}, "users"),
               secret({"username": "ann", "password": "open"}, "ann", "kubernetes.io/basic-auth")]
    for name, (specs, _) in CASES.items():
        objects += [middleware(f"{name}-{number}", fill(spec, name)) for number, spec in enumerate(specs)]
        objects.append(routed(name, middlewares=", ".join(f"default-{name}-{number}@kubernetescrd" for number in range(len(specs)))))
    apply(*objects)


def start_traefik():
    """Gives Traefik the same cases through its file provider."""
    def translated(spec):
        ((kind, body),) = spec.items()
        own = {"basicAuth": {"users": [USERS], "secret": None}, "errors": {"service": "errors"}, "chain": {"middlewares": ["scheme-0", "basic-0"]}}
        return {kind: {key: value for key, value in (body | own.get(kind, {})).items() if value is not None}}

    http = {"routers": {}, "middlewares": {}, "services": {
        name: {"loadBalancer": {"servers": [{"url": f"http://{gateways.words[name]}"}]}} for name in ("echo", "errors")}}
    for name, (specs, _) in CASES.items():
        own = {f"{name}-{number}": translated(fill(spec, name)) for number, spec in enumerate(specs)}
        http["middlewares"] |= own
        http["routers"][name] = {"rule": f"Host(`{name}.test`)", "service": "echo"} | ({"middlewares": list(own)} if own else {})
    (RUN / "traefik.yaml").write_text(json.dumps({"http": http}))
    flags = [f"--providers.file.filename={RUN}/traefik.yaml", "--entrypoints.web.address=:80", "--entrypoints.websecure.address=:443",
             "--entrypoints.websecure.http.tls=true", f"--entrypoints.web.forwardedHeaders.trustedIPs={gateways.words['proxy']}",
             "--global.checknewversion=false"]
    # This fetches it, which the testnet's hosts cannot.
    sh(*TRAEFIK, "version", timeout=900)
    with within(host("lab")):
        process = subprocess.Popen([*TRAEFIK, *flags])
    unittest.addModuleCleanup(process.wait)
    unittest.addModuleCleanup(process.terminate)
    eventually("Traefik", lambda: send("plain", gateway="traefik").status == 200)


class Habits(unittest.TestCase):
    def run_cases(self, gateway):
        for name, (_, checks) in CASES.items():
            for number, check in enumerate(fill(checks, name)):
                with self.subTest(case=name, check=number):
                    answer = send(name, check.request, gateway)
                    self.assertEqual((answer.status, {key: answer.headers.get(key) for key in check.headers}), (check.status, check.headers))
                    self.assertEqual(answer.body, check.body or answer.body)
                    seen = {arrival.backend: arrival.headers | {"target": arrival.target} for arrival in backends.arrivals}
                    for backend, wanted in check.seen.items():
                        self.assertEqual({key: seen[backend].get(key) for key in wanted}, wanted)
                    self.assertTrue(check.status in (200, 501) or "echo" not in seen)

    def assert_warned(self, name, text):
        eventually(text, lambda: self.assertIn(text, "\n".join(gateways.warnings([name]))) is None, 15)

    def test_1_middlewares_act(self):
        self.run_cases("skein")
        # Traefik 3.7.1 passes the resulting `/../secret` on.
        self.assertEqual(send("strip", Request("/a../secret")).status, 400)

    @unittest.skipUnless(OWN_TRAEFIK or os.environ.get("SKEIN_LONG"), "part of `long`")
    def test_1_traefik_agrees(self):
        start_traefik()
        self.run_cases("traefik")

    def test_2_entry_points_and_string_prefixes(self):
        apply(routed("pair", entrypoints="web", middlewares="default-scheme-0@kubernetescrd"),
              routed("pair-tls", "/", path("/api", "other"), of="pair", entrypoints="websecure"),
              routed("secure", tls="true"), routed("from-nginx", path("/api"), kind="nginx"))
        self.assertEqual([send(name).status for name in ("pair", "secure")], [301, 404])
        self.assertEqual([send("pair", Request(target, tls=True)).body for target in ("/", "/apix")], [b"echo", b"other"])
        self.assertEqual([send("from-nginx", Request(target)).status for target in ("/api/x", "/apix")], [200, 404])
        self.assertEqual(gateways.warnings(["pair", "pair-tls", "secure", "from-nginx"]), [])

    def test_2_one_ingress_redirects_port_80_for_all(self):
        everything = routed("everything", entrypoints="web", middlewares="default-scheme-0@kubernetescrd")
        del everything["spec"]["rules"][0]["host"]
        apply(everything, routed("lonely", entrypoints="websecure"))
        self.assertEqual([send("lonely", Request(tls=tls)).status for tls in (False, True)], [301, 200])
        kubectl("delete", "ingress", "everything")
        gateways.configure({})

    def test_2_a_guard_on_port_443_is_not_bypassed_on_port_80(self):
        apply(routed("vault"), routed("vault-admin", "/admin", of="vault", entrypoints="websecure", middlewares="default-basic-0@kubernetescrd"))
        requests = [Request("/"), Request("/admin"), Request("/admin", tls=True), Request("/admin", {"X-Forwarded-Proto": "https"}, source="proxy")]
        self.assertEqual([send("vault", request).status for request in requests], [200, 308, 401, 404])

    def test_3_the_auth_server_judges_the_host_of_the_route(self):
        send("forward", Request("/", {"X-Forwarded-Host": "public.test"}, source="proxy"))
        self.assertEqual(backends.arrivals[0].headers["x-forwarded-host"], "forward.test")

    def test_3_no_middleware_resets_the_count_of_hops(self):
        apply(middleware("unset", {"headers": {"customRequestHeaders": {"X-Skein-Hops": ""}}}),
              middleware("all", fill({"forwardAuth": {"address": "http://@auth@/", "authResponseHeadersRegex": "^(Remote|X).*$"}}, "hops")),
              routed("hops", middlewares="default-unset@kubernetescrd,default-all@kubernetescrd"))
        send("hops", Request("/", {"X-Skein-Hops": "earlier"}))
        self.assertEqual(["earlier" in arrival.headers["x-skein-hops"] for arrival in backends.arrivals], [True, True])

    def test_3_service_annotations(self):
        kubectl("annotate", "service", "pool", f"{PREFIX}service.sticky.cookie=true", f"{PREFIX}service.sticky.cookie.name=stick",
                f"{PREFIX}service.passhostheader=false")
        kubectl("annotate", "service", "secure", f"{PREFIX}service.serversscheme=https")
        apply(routed("services", path("/", "pool"), path("/tls", "secure")))
        first = send("services")
        self.assertEqual(backends.arrivals[0].headers["host"], gateways.words[first.body.decode()])
        cookie = {"Cookie": first.headers["set-cookie"].split(";")[0]}
        self.assertEqual({send("services", Request("/", cookie)).body for _ in range(12)}, {first.body})
        self.assertEqual(send("services", Request("/tls")).body, b"secure")

    def test_3_a_failed_handshake_with_a_backend_gets_an_event(self):
        apply(secret({"ca.crt": pki.text(pki.issue("unrelated", authority=True)[0])}, "unrelated"),
              ingress(path("/", "secure"), name="untrusted", host="untrusted.test", backend_protocol="HTTPS", proxy_ssl_verify="on",
                      proxy_ssl_secret="default/unrelated"))
        self.assertEqual(send("untrusted").status, 502)
        self.assert_warned("untrusted", "BackendTLSFailed: failed to start TLS")

    def test_4_an_unknown_middleware_closes_its_route_until_it_is_mended(self):
        code, output = kubectl_said("apply", "-f", "-", stdin=listed([middleware("waf", {"plugin": {"bouncer": {}}}, "traefik.containo.us")]))
        self.assertEqual(code, 0, output)
        self.assertIn("Warning: routes that use this Middleware will answer 503: spec.plugin is not supported", output)
        apply(routed("closed", middlewares="default-waf@kubernetescrd"))
        self.assertEqual(send("closed").status, 503)
        self.assert_warned("closed", "Middleware default/waf cannot be applied: spec.plugin is not supported")
        self.assertIn("spec.plugin", why("ingress/closed"))
        apply(middleware("waf", {"addPrefix": {"prefix": "/x"}}))
        self.assertEqual(send("closed").status, 200)
        self.assertIn("basic-0", kubectl("get", "middlewares"))
        kubectl("delete", "middlewares.traefik.io,middlewares.traefik.containo.us", "waf")
        gateways.configure({})
        self.assertEqual(send("closed").status, 503)

    def test_4_an_unknown_hash_locks_out_only_its_user(self):
        apply(secret({"users": f"bob:$9$secret\n{USERS}"}, "odd"), middleware("odd", {"basicAuth": {"secret": "odd"}}),
              routed("hashes", middlewares="default-odd@kubernetescrd"))
        self.assertEqual([send("hashes", Request("/", headers)).status for headers in ({}, LOGIN)], [401, 200])
        self.assert_warned("hashes", "InvalidCredentials: Secret default/odd")

    def test_4_another_namespace_shares_its_forward_auth(self):
        kubectl("create", "namespace", "sso")
        shared = middleware("login", {"forwardAuth": {"address": "http://auth.default.svc.cluster.local/"}})
        shared["metadata"]["namespace"] = "sso"
        apply(shared, routed("shared", middlewares="sso-login@kubernetescrd"))
        self.assertEqual([send("shared", Request(replies={"auth": Reply(status)})).status for status in (200, 403)], [200, 403])

    def test_4_ingress_route_rules_priorities_and_weights(self):
        apply(ingress_route(
            "rules", rule("Host(`rules.test`) || Host(`alias.test`)", priority=2),
            rule("Host(`rules.test`) && PathPrefix(`/low`)", to("other"), priority=1),
            rule("Host(`rules.test`) && (Path(`/one`) || PathRegexp(`^/v[0-9]+$`))", to("other", port="web")),
            rule("Host(`rules.test`) && PathPrefix(`/api`)", to("secure", scheme="https"), middlewares=[{"name": "strip-0"}]),
            rule("Host(`split.test`)", to("errors", weight=0), to("echo", weight=4), to("other")),
            rule("Host(`sticky.test`)", to("pool", passHostHeader=False, sticky={"cookie": {"name": "own", "httpOnly": True}}))))
        wanted = {"/low": b"echo", "/one": b"other", "/one/": b"echo", "/v12": b"other", "/api/x": b"secure"}
        self.assertEqual({target: send("rules", Request(target)).body for target in wanted}, wanted)
        self.assertEqual(backends.arrivals[0].target, "/x")
        self.assertEqual(send("alias", Request("/one", tls=True)).body, b"echo")
        shares = [send("split").body for _ in range(150)]
        self.assertEqual(set(shares), {b"echo", b"other"})
        self.assertGreater(shares.count(b"echo"), 90)
        first = send("sticky")
        self.assertEqual(backends.arrivals[0].headers["host"], gateways.words[first.body.decode()])
        self.assertRegex(first.headers["set-cookie"], "^own=.*HttpOnly")
        cookie = {"Cookie": first.headers["set-cookie"].split(";")[0]}
        self.assertEqual({send("sticky", Request("/", cookie)).body for _ in range(12)}, {first.body})
        self.assertEqual(gateways.warnings(["rules"]), [])
        self.assertIn("is served", why("ingressroute/rules"))

    def test_4_ingress_route_entry_points_and_certificates(self):
        chain, key = map(pki.text, pki.issue("own", names=("own.test",)))
        noop = {"name": "noop@internal", "kind": "TraefikService"}
        apply(secret({"tls.crt": chain, "tls.key": key}, "own", "kubernetes.io/tls"),
              ingress_route("own", rule("Host(`own.test`)", middlewares=[{"name": "basic-0"}]), entryPoints=["websecure"], tls={"secretName": "own"}),
              ingress_route("own-web", rule("Host(`own.test`)", noop, middlewares=[{"name": "scheme-0"}]), entryPoints=["web"], group="traefik.containo.us"),
              ingress_route("issued", rule("Host(`issued.test`)"), tls={"certResolver": "le"}, metadata={"annotations": {"skein.dev/certificate": "cluster"}}))
        answers = [send("own", request) for request in (Request(), Request(tls=True), Request("/", LOGIN, tls=True))]
        self.assertEqual([answer.status for answer in answers], [301, 401, 200])
        self.assertEqual(answers[2].certificate, ssl.PEM_cert_to_DER_cert(chain))
        self.assertEqual(*(why(f"ingressroute{group}/own-web").partition("\n")[0] for group in ("", ".traefik.containo.us")))
        self.assertEqual(send("issued").status, 404)
        eventually("the issued certificate", lambda: ssl.DER_cert_to_PEM_cert(send("issued", Request(tls=True)).certificate)
                   in base64.b64decode(get("secret", "issued-certresolver")["data"]["tls.crt"]).decode())

    def test_4_ingress_route_fails_closed(self):
        faulty = ingress_route("faulty", rule("Host(`faulty.test`)"), rule("Host(`faulty.test`) && Path(`/a`) && ClientIP(`192.0.2.1`)"),
                               rule("Host(`faulty.test`) && Path(`/b`)", middlewares=[{"name": "sso@file"}]))
        self.assertIn("Warning: spec.routes[1] fails closed", kubectl_said("apply", "-f", "-", stdin=listed([faulty]))[1])
        apply(ingress_route("mutual", rule("Host(`mutual.test`)"), tls={"options": {"name": "mtls"}}),
              ingress_route("any-host", rule("Path(`/private`)", priority=99, middlewares=[{"name": "basic-0"}]), entryPoints=["websecure"]))
        self.assertEqual([send("faulty", Request("/private", tls=tls)).status for tls in (False, True)], [308, 401])
        kubectl("delete", "ingressroutes.traefik.io", "any-host")
        self.assertEqual([send("faulty", Request(target)).status for target in ("/", "/a", "/b", "//%62")], [200, 503, 503, 503])
        self.assertEqual(send("mutual", Request(tls=True)).status, 503)
        for name, text in [("faulty", "cannot match ClientIP"), ("faulty", "sso@file is not a Middleware"), ("mutual", "spec.tls.options")]:
            self.assert_warned(name, text)
            self.assertIn(text, why(f"ingressroute/{name}"))

    def test_4_ingress_route_stays_in_its_namespace(self):
        kubectl("create", "namespace", "guest")
        kubectl("-n", "guest", "create", "role", "routes", "--verb=create", "--resource=ingressroutes.traefik.io")
        kubectl("-n", "guest", "create", "rolebinding", "bob", "--role=routes", "--user=bob")
        create = "--as=bob", "-n", "guest", "create", "--validate=false", "-f", "-"
        eventually("the right", lambda: kubectl(*create, stdin=listed([ingress_route("guest", rule("Host(`guest.test`)", to("echo", namespace="default")))])))
        self.assertIn("belongs to another namespace", kubectl_said(*create, stdin=listed([ingress_route("taken", rule("Host(`plain.test`)"))]))[1])
        eventually("the refusal", lambda: send("guest").status == 503)
        apply({"apiVersion": "gateway.networking.k8s.io/v1beta1", "kind": "ReferenceGrant", "metadata": {"name": "guest"},
               "spec": {"from": [{"group": "traefik.io", "kind": "IngressRoute", "namespace": "guest"}], "to": [{"group": "", "kind": "Service"}]}})
        self.assertEqual(send("guest").status, 200)

    def test_5_kinds_without_a_controller_are_refused_with_their_replacement(self):
        for version, kind, spec, answer in [
            ("helm.cattle.io/v1", "HelmChart", {"chart": "oci://r.test/c", "version": "1 2"},
             "helm upgrade --install app oci://r.test/c --namespace=default --version='1 2'"),
            ("helm.cattle.io/v1", "HelmChartConfig", {"valuesContent": "a: b"}, "--reuse-values"),
            ("traefik.io/v1alpha1", "IngressRouteTCP", {"routes": []}, "a TCPRoute or a TLSRoute"),
            ("traefik.io/v1alpha1", "TLSStore", {"defaultCertificate": {"secretName": "all"}}, "set default-certificate default/all"),
            ("traefik.io/v1alpha1", "ServersTransport", {"rootCAsSecrets": ["ca"]}, "use a BackendTLSPolicy"),
        ]:
            code, output = kubectl_said("apply", "-f", "-", stdin=listed([{"apiVersion": version, "kind": kind, "metadata": {"name": "app"}, "spec": spec}]))
            self.assertNotEqual(code, 0)
            self.assertIn(answer, output)
        apply({"apiVersion": "traefik.io/v1alpha1", "kind": "ServersTransport", "metadata": {"name": "app"}, "spec": {"insecureSkipVerify": True}})

    def test_6_an_editor_may_write_middlewares(self):
        kubectl("create", "rolebinding", "ann", "--clusterrole=edit", "--user=ann")
        eventually("the right", lambda: kubectl("--as=ann", "apply", "-f", "-", stdin=listed([middleware("own", {"compress": {}})])))

    def test_7_the_real_traefik_takes_over(self):
        def definition(kind):
            schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
            return {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{kind.lower()}s.traefik.io"},
                    "spec": {"group": "traefik.io", "scope": "Namespaced", "names": {"kind": kind, "plural": f"{kind.lower()}s"},
                             "versions": [{"name": "v1alpha1", "served": True, "storage": True, "schema": schema}]}}

        apply(ingress_route("theirs", rule("Host(`theirs.test`)")))
        self.assertEqual(send("theirs").status, 200)
        output = kubectl_said("create", "-f", "-", stdin=listed([definition("Middleware"), definition("IngressRoute")]))[1]
        self.assertIn("Warning: the gateway now leaves all IngressRoutes to Traefik", output)
        eventually("the handover", lambda: send("theirs").status == 404)
        route = {"apiVersion": "traefik.io/v1alpha1", "kind": "IngressRoute", "metadata": {"name": "dashboard"}, "spec": {}}
        code, output = kubectl_said("create", "-f", "-", stdin=listed([route, middleware("digest", {"digestAuth": {}})]))
        self.assertEqual(code, 0, output)
        self.assertIn("Warning: Traefik's CRD is installed", output)
        self.assertIn("spec.digestAuth is not supported", output)
        self.assertEqual(send("basic").status, 401)
        command = "annotate --overwrite crd ingressroutes.traefik.io skein.dev/serve=true"
        self.assertIn(command, why("ingressroute/theirs"))
        kubectl(*command.split())
        eventually("the route", lambda: send("theirs").status == 200)
        apply({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "traefik"},
               "spec": {"controller": "traefik.io/ingress-controller"}})
        self.assertEqual([send(name).status for name in ("plain", "theirs")], [404, 404])
        self.assertNotIn("Warning", kubectl_said("create", "-f", "-", stdin=listed([route | {"metadata": {"name": "app"}}]))[1])
        self.assertTrue(get("ingress", "from-nginx")["status"]["loadBalancer"])
        code, output = kubectl_said("create", "service", "loadbalancer", "traefik", "--tcp=80:8000", "--tcp=443:8443")
        self.assertIn("Warning: this Service takes port 80/TCP and port 443/TCP", output)
        eventually("no address", lambda: not get("ingress", "from-nginx")["status"]["loadBalancer"])


if __name__ == "__main__":
    unittest.main(verbosity=2)
