"""The servers of test_certificates.py, all on the testnet's switch: Pebble, two Knot DNS servers, and mocks of DNS providers."""

import base64
import contextlib
import http.client
import http.server
import itertools
import json
import ssl
import subprocess
import threading
import time
import unittest
import urllib.parse
from types import SimpleNamespace

from commands import eventually, sh
from testnet import RUN
from traffic import host, lan, unpacked, within

FOLDER = RUN / "acme"
TSIG_SECRET = base64.b64encode(b"the secret of the TSIG key").decode()
TOKEN = "cloudflare-token-0123"
PASSWORD = "provider-password-0123"
# The last bytes of the addresses: this machine, the zones' server, and the server of their parent, which stands in for a resolver.
MACHINE, ZONES, PARENT = 253, 254, 252
RECORDS = {
    "example.org": "plain A {node}\nalpn A {node}\nlate A {node}\nsecond A {node}\nari A {node}\n",
    "home.example": "*.dyn CNAME plain.example.org.\n_acme-challenge.far CNAME far.proofs\n",
    "cf.example": "",
    "hook.example": "",
    "acmedns.example": "".join(f"_acme-challenge{name} CNAME account.auth\n" for name in ("", ".a.b")),
}


def create_server_certificate():
    """Returns the file of a CA, which has signed server.crt for the addresses of Pebble and of its front."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    new = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2")
    sh(*new, "-subj", "/CN=lab", "-keyout", FOLDER / "ca.key", "-out", FOLDER / "ca.crt")
    sh(*new, "-subj", "/CN=server", "-CA", FOLDER / "ca.crt", "-CAkey", FOLDER / "ca.key", "-addext", "basicConstraints=CA:FALSE",
       "-addext", f"subjectAltName=IP:{lan(MACHINE)},IP:{lan(ZONES)}", "-keyout", FOLDER / "server.key", "-out", FOLDER / "server.crt")
    return FOLDER / "ca.crt"


def start(name, *command, **env):
    with within(host("lab")):
        process = subprocess.Popen(command, cwd=FOLDER, env=env, stdout=(FOLDER / f"{name}.log").open("w"), stderr=subprocess.STDOUT)
    unittest.addModuleCleanup(process.wait)
    unittest.addModuleCleanup(process.kill)


def start_knot(program, address, zones):
    folder = FOLDER / address
    folder.mkdir()
    for zone, records in zones.items():
        (folder / f"{zone}.zone").write_text(f"$TTL 1\n@ SOA ns admin 1 60 60 600 1\n@ NS ns\nns A {address}\n{records}")
    (folder / "knot.conf").write_text(
        f"server:\n  listen: {address}@53\n  rundir: {folder}\n  udp-workers: 1\n  tcp-workers: 1\ndatabase:\n  storage: {folder}\n"
        f"key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {TSIG_SECRET}\nacl:\n  - id: update\n    key: acme\n    action: update\n"
        f"template:\n  - id: default\n    storage: {folder}\n    acl: update\n    journal-content: none\nzone:\n"
        + "".join(f"  - domain: {zone}\n" for zone in zones))
    start(address, program, "-c", folder / "knot.conf")
    eventually(f"Knot at {address}", lambda: sh("dig", "+short", "+time=1", "+tries=1", f"@{address}", "SOA", next(iter(zones))))


def start_dns(node):
    """Starts the server of RECORDS, whose hosts point at the address `node`, and one that delegates to it but has its own example.org."""
    with within(host("lab")):
        sh("ip", "link", "set", "lo", "up")
        sh("ip", "addr", "add", f"{lan(PARENT)}/24", "dev", "sw0")
    program = unpacked("knot", "usr/sbin/knotd")
    start_knot(program, lan(ZONES), {zone: records.format(node=node) for zone, records in RECORDS.items()})
    children = [zone.removesuffix(".example") for zone in RECORDS if zone.endswith(".example")]
    delegations = "".join(f"{child} NS ns.{child}\nns.{child} A {lan(ZONES)}\n" for child in children)
    start_knot(program, lan(PARENT), {"example": delegations, "example.org": ""})


def update(action, name, value):
    sh("nsupdate", "-y", f"hmac-sha256:acme:{TSIG_SECRET}", stdin=f'server {lan(ZONES)}\nupdate {action} {name} 1 TXT "{value}"\nsend\n')


def txt(name):
    return [line.strip('"') for line in sh("dig", "+short", f"@{lan(ZONES)}", "TXT", name).split() if line.startswith('"')]


def pebble(method, path, body=None, headers=None, port=14000):
    """Asks Pebble; returns the status, the headers and the body."""
    context = ssl.create_default_context(cafile=FOLDER / "ca.crt")
    with contextlib.closing(http.client.HTTPSConnection(lan(ZONES), port, context=context, timeout=20)) as connection:
        connection.request(method, path, body, headers or {})
        answer = connection.getresponse()
        return answer.status, dict(answer.headers), answer.read()


def start_pebble(program):
    """Starts Pebble, which rejects a third of all nonces and reuses every authorization. Returns the file of the root that it issues from."""
    config = {"listenAddress": f"{lan(ZONES)}:14000", "managementListenAddress": f"{lan(ZONES)}:15000", "certificate": "server.crt",
              "privateKey": "server.key", "httpPort": 80, "tlsPort": 443, "domainBlocklist": ["blocked.example.org"],
              "profiles": {"default": {"description": "90 days", "validityPeriod": 90 * 86400}}}
    (FOLDER / "pebble.json").write_text(json.dumps({"pebble": config}))
    start("pebble", program, "-config", "pebble.json", "-dnsserver", f"{lan(ZONES)}:53", PEBBLE_VA_NOSLEEP="1", PEBBLE_WFE_NONCEREJECT="33",
          PEBBLE_AUTHZREUSE="100")
    (FOLDER / "root.crt").write_bytes(eventually("Pebble", lambda: pebble("GET", "/roots/0", port=15000)[2], despite=(OSError,)))
    return FOLDER / "root.crt"


class Handler(http.server.BaseHTTPRequestHandler):
    """Passes every request to the server's `answer`, which returns the status, the headers and the body."""

    def handle_any(self):
        url = urllib.parse.urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = SimpleNamespace(method=self.command, path=url.path, query=dict(urllib.parse.parse_qsl(url.query)), headers=self.headers,
                                  raw=body, body=json.loads(body or "{}"))
        status, headers, answer = self.server.answer(request)
        answer = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": len(answer)}).items():
            if name != "Transfer-Encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_HEAD = do_POST = do_DELETE = handle_any


def serve(answer, secure=False):
    """Serves on this machine's address; returns the URL."""
    server = http.server.ThreadingHTTPServer((lan(MACHINE), 0), Handler)
    server.answer, server.handle_error = answer, lambda *_: None
    if secure:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(FOLDER / "server.crt", FOLDER / "server.key")
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http{'s' * secure}://{lan(MACHINE)}:{server.server_port}"


class Front:
    """Stands before Pebble, lists the orders that it accepts, and adds ARI (RFC 9773) while `windows` is not None."""

    def __init__(self):
        self.orders, self.polls, self.windows, self.refuses_replaces = [], [], None, False
        self.url = serve(self.answer, secure=True)

    def answer(self, request):
        if request.path.startswith("/ari/"):
            self.polls.append((serial := request.path.removeprefix("/ari/"), time.monotonic()))
            return 200, {"Retry-After": "6"}, {"suggestedWindow": self.windows(serial)}
        is_order = request.path == "/order-plz"
        order = json.loads(base64.urlsafe_b64decode(request.body["payload"] + "==")) if is_order else {}
        if "replaces" in order and self.refuses_replaces:
            return 409, {}, {"type": "urn:ietf:params:acme:error:alreadyReplaced", "detail": "it has been replaced"}
        status, headers, body = pebble(request.method, request.path, request.raw or None, dict(request.headers))
        if request.path == "/dir" and self.windows:
            return status, headers, json.loads(body) | {"renewalInfo": f"{self.url}/ari"}
        if is_order and status == 201:
            self.orders.append(SimpleNamespace(names=sorted(it["value"] for it in order["identifiers"]), replaces=order.get("replaces")))
            if "replaces" in order and self.windows:
                body = json.loads(body) | {"replaces": order["replaces"]}
        return status, headers, body


class Cloudflare:
    """The zones and DNS records of Cloudflare's API, with one result a page. New records reach the name server after a second."""

    def __init__(self):
        self.records, self.ids = {}, itertools.count()
        self.url = serve(self.answer, secure=True) + "/client/v4"

    def answer(self, request):
        if request.headers["Authorization"] != f"Bearer {TOKEN}":
            return 403, {}, {"success": False, "errors": [{"code": 9109, "message": "Invalid access token"}], "messages": [], "result": None}
        match request.method, request.path.removeprefix("/client/v4/").split("/"):
            case "GET", ["zones"]:
                return self.page(request, [{"id": "z0", "name": "cf.example", "status": "pending"}, {"id": "z1", "name": "cf.example", "status": "active"}])
            case "GET", ["zones", "z1", "dns_records"]:
                return self.page(request, list(self.records.values()))
            case "POST", ["zones", "z1", "dns_records"]:
                record = request.body | {"id": f"r{next(self.ids)}"}
                self.records[record["id"]] = record | {"content": f'"{record["content"]}"'}
                threading.Timer(1, update, ("add", record["name"], record["content"])).start()
                return 200, {}, {"success": True, "errors": [], "messages": [], "result": record}
            case "DELETE", ["zones", "z1", "dns_records", found]:
                record = self.records.pop(found)
                update("delete", record["name"], record["content"].strip('"'))
                return 200, {}, {"result": {"id": found}}
        return 400, {}, {"success": False, "errors": [{"code": 7003, "message": "Could not route"}], "messages": [], "result": None}

    @staticmethod
    def page(request, everything):
        found, page = [it for it in everything if it["name"] == request.query["name"]], int(request.query.get("page", 1))
        info = {"page": page, "per_page": 1, "count": len(found[page - 1:page]), "total_count": len(found), "total_pages": len(found)}
        return 200, {}, {"success": True, "errors": [], "messages": [], "result": found[page - 1:page], "result_info": info}


class AcmeDns:
    """One account of acme-dns, which keeps its last two values."""

    def __init__(self):
        self.values = []
        self.url = serve(self.answer)

    def answer(self, request):
        login = request.headers["X-Api-User"], request.headers["X-Api-Key"], request.body["subdomain"], request.path
        if login != ("user", PASSWORD, "account", "/update"):
            return 401, {}, {"error": "forbidden"}
        self.values.append(request.body["txt"])
        update("add", "account.auth.acmedns.example", self.values[-1])
        if len(self.values) > 2 and (oldest := self.values.pop(0)) not in self.values:
            update("delete", "account.auth.acmedns.example", oldest)
        return 200, {}, {"txt": request.body["txt"]}


class Webhook:
    """A server for lego's httpreq. It accepts the records of names with `lag` in them, but never publishes them."""

    def __init__(self):
        self.present = set()
        self.url = serve(self.answer) + "/hook"

    def answer(self, request):
        if request.headers["Authorization"] != "Basic " + base64.b64encode(f"user:{PASSWORD}".encode()).decode():
            return 401, {}, f"no such login: {request.headers['Authorization']}".encode()
        record, adds = (request.body["fqdn"], request.body["value"]), {"/hook/present": True, "/hook/cleanup": False}[request.path]
        if "lag" not in record[0]:
            update("add" if adds else "delete", *record)
        (self.present.add if adds else self.present.discard)(record)
        return 200, {}, b""
