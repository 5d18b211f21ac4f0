"""Proxies in front of the gateway, and TLS passthrough to the backends behind it."""

import ipaddress
import ssl
import struct

import backends
import pki
import wire
from case import Case, Request, ingress, only_skein, path, secret

PLAIN = "location / { proxy_pass http://echo; }"
FORWARDED = {"X-Forwarded-For": "198.51.100.7", "X-Forwarded-Proto": "https", "X-Forwarded-Port": "8443", "X-Forwarded-Host": "outer.example"}
FORGED = FORWARDED | {"X-Real-IP": "198.51.100.7", "X-Scheme": "https", "X-Forwarded-Scheme": "https", "X_Forwarded_For": "198.51.100.7",
                      "X-Original-Forwarded-For": "198.51.100.7"}
HTTPS = {"X-Forwarded-Proto": "https", "X-Forwarded-Port": "443"}


def via(*chain, **more):
    return Request(headers=[("X-Forwarded-For", line) for line in chain], source="proxy", **more)


def announced(header, expected, source="proxy", tls=False):
    """Opens a connection with a header of the PROXY protocol, sent in two parts. Expects what the backend is told, or a status."""
    def observe(send):
        request = send.fill(Request(headers={"X-Forwarded-For": "203.0.113.1"}, source=source))
        try:
            with send.connect(request, 443 if tls else 80) as plain:
                plain.sendall(header[:3])
                plain.sendall(header[3:])
                with wire.secure(plain, request) if tls else plain as stream, stream.makefile("rb") as reader:
                    stream.sendall(wire.request_bytes(request))
                    status = wire.read_answer(reader).status
        except (OSError, EOFError):
            return "closed"
        return [backends.arrivals[0].headers[f"x-forwarded-{name}"] for name in ("for", "proto", "port")] if status == 200 else status

    return only_skein(observe, expected)


def version_2(family, source, port):
    body = ipaddress.ip_address(source).packed * 2 + struct.pack(">HH", 4711, port) + b"\x04\x00\x02ab"
    return b"\r\n\r\n\0\r\nQUIT\n\x21" + struct.pack(">BH", family, len(body)) + body


def passed(expected, **more):
    """Expects the party that ends the TLS connection, or "closed"."""
    def observe(send):
        answer = send(Request(tls=True, **more))
        is_backend = answer.certificate == ssl.PEM_cert_to_DER_cert(pki.text(pki.backend()[0]))
        return "closed" if answer.status is None else "backend" if is_backend else "gateway"

    return only_skein(observe, expected)


def passthrough(*paths, **more):
    return ingress(*paths or [path("/", "secure")], ssl_passthrough="true", **more)


def of_tenant(thing):
    return [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "tenant"}}, thing | {"metadata": thing["metadata"] | {"namespace": "tenant"}}]


LOGIN = {"auth_type": "basic", "auth_secret": "@name@"}
USERS = secret({"auth": "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="})

CASES = [
    Case("forwarded", [ingress(tls=True, ssl_redirect="false")], PLAIN, [
        Request(headers=FORGED, status=200), Request(headers=FORGED, h2=True, status=200),
        Request(source="proxy", status=200), Request(headers=FORWARDED, source="proxy"), Request(headers=FORWARDED, source="proxy", h2=True),
        Request(headers={"X-Forwarded-Proto": "http", "X-Forwarded-Port": "80"}, source="proxy", tls=True),
        Request(headers={"X-Forwarded-Host": "a.example:8080, b.example"}, source="proxy"),
        via("203.0.113.1, 198.51.100.7"), via("203.0.113.1,198.51.100.7, @proxy@"), via("@proxy@"), via("2001:db8::7"),
        via("[2001:db8::7]:4711"), via("198.51.100.7:4711"), via("198.51.100.7, unknown"), via("unknown, 198.51.100.7"),
        via("203.0.113.1", "198.51.100.7", ignore=("x-original-forwarded-for",)),
        Request(headers={"X-Forwarded-Proto": "https"}, source="proxy", status=200, differs="the port follows the scheme, not the proxy's connection"),
        Request(headers={"X-Forwarded-Proto": "ftp", "X-Forwarded-Host": "a/b"}, source="proxy", status=200, differs="garbled values are ignored"),
    ]),
    Case("behind-tunnel", [ingress(force_ssl_redirect="true")],
         "location / { if ($pass_access_scheme = http) { return 308 https://$best_http_host$request_uri; } proxy_pass http://echo; }", [
             Request("/a", HTTPS, source="proxy", status=200), Request("/a", HTTPS, status=308), Request("/a", source="proxy", status=308),
             Request("/a", {"X-Forwarded-Host": "outer.example"}, source="proxy", status=308),
             Request("/a", {"X-Forwarded-Host": "outer.example"}, status=308)]),
    Case("forwarded-ranges", [ingress(whitelist_source_range="198.51.100.0/24,2001:db8::/32")],
         "location / { allow 198.51.100.0/24; allow 2001:db8::/32; deny all; proxy_pass http://echo; }", [
             via("198.51.100.7", status=200), via("2001:db8::7", status=200), via("198.51.100.7, 203.0.113.1", status=403),
             via("2001:db9::7", status=403), via(status=403), Request(headers=FORGED, status=403)]),
    Case("proxy-protocol", [ingress(tls=True, ssl_redirect="false")], None, [
        announced(b"PROXY TCP4 198.51.100.7 192.0.2.1 4711 80\r\n", ["198.51.100.7", "http", "80"]),
        announced(b"PROXY TCP6 2001:db8::7 2001:db8::1 4711 443\r\n", ["2001:db8::7", "https", "443"]),
        announced(b"PROXY UNKNOWN\r\n", ["203.0.113.1", "http", "80"]),
        announced(version_2(0x11, "198.51.100.7", 8443), ["198.51.100.7", "https", "8443"], tls=True),
        announced(version_2(0x21, "2001:db8::7", 80), ["2001:db8::7", "http", "80"]),
        announced(b"PROXY TCP4 nobody 192.0.2.1 4711 80\r\n", "closed"), announced(b"PROXY " * 30, "closed"),
        announced(b"PROXY TCP4 198.51.100.7 192.0.2.1 4711 80\r\n", 400, source="client")]),
    Case("passthrough", [passthrough(path("/", "secure"), path("/other", "other"))], "location /other { proxy_pass http://other; }",
         [passed("backend"), passed("backend", target="/other"), Request("/other", status=200),
          Request("/other", sni="other.test", h2=True, status=421, differs="a browser that shares a connection must open one of its own")]),
    Case("passthrough-redirect", [passthrough(tls=True)], "location / { return 308 https://$host$request_uri; }",
         [passed("backend"), Request("/a", status=308)]),
    Case("passthrough-ranges", [passthrough(whitelist_source_range="@second@/32")], None, [passed("backend", source="second"), passed("closed")]),
    Case("passthrough-login", [passthrough(**LOGIN), USERS], None, [passed("closed")], events=("cannot act on ssl-passthrough",)),
    Case("passthrough-admin", [passthrough(), ingress(path("/admin", "secure"), name="@name@-admin", **LOGIN), USERS], None, [passed("closed")],
         events=("a guard of Ingress default/@name@-admin",)),
    Case("passthrough-tenant", [ingress(tls=True), *of_tenant(passthrough())], PLAIN, [Request(tls=True, status=200, compare=("certificate",))],
         events=("another namespace's Ingress serves it and is older",)),
    Case("passthrough-subpath", [passthrough("/app", tls=True)], None, [passed("gateway", target="/app")], events=("it needs the path /",)),
]
