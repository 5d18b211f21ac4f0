"""The edges of HTTP: old clients, odd targets and headers, sloppy backends, and refusals while a client is still sending."""

from urllib.parse import unquote

import backends
import wire
from case import Case, Reply, Request, ingress, only_skein, path

PLAIN = "location / { proxy_pass http://echo; }"
LARGE = b"x" * (12 << 20)
AT_MOST_100 = "an HTTP/1 head has 100 headers at most"
ONE_LIMIT = "the whole head has one limit, of 64 KiB"
MALFORMED = "a malformed head is refused"


def raw(text, **more):
    return Request(raw=text.replace("\n", "\r\n"), **more)


def backend(text, **more):
    return Request(replies={"echo": Reply(raw=wire.encoded(text.replace("\n", "\r\n")))}, **more)


def plain(name, *requests):
    return Case(name, [ingress(tls=True, ssl_redirect="false")], PLAIN, list(requests))


def expecting(target, length=5):
    """Sends a body only if the gateway asks for it, and then another request if the connection lasts."""
    def expect(send):
        with send.connect(Request()) as stream, stream.makefile("rb") as reader:
            stream.sendall(send.fill(f"POST {target} HTTP/1.1\r\nHost: @host@\r\nExpect: 100-continue\r\nContent-Length: {length}\r\n\r\n").encode())
            statuses = [wire.read_answer(reader, interim=True).status]
            if statuses == [100]:
                stream.sendall(b"x" * length)
                statuses.append(wire.read_answer(reader, interim=True).status)
            return statuses

    return expect


def decoded(target):
    """Skein escapes some bytes that nginx passes on. It does so for every request of a connection."""
    def odd_bytes(send):
        with send.connect(Request()) as stream, stream.makefile("rb") as reader:
            for request in (Request(target), Request(target, method="POST", body="hi", chunked=True), Request(target)):
                stream.sendall(wire.request_bytes(send.fill(request)))
                assert wire.read_answer(reader).status == 200, target
        return [unquote(arrival.target, "latin-1") for arrival in backends.arrivals]

    return odd_bytes


def bodies_stay_as_they_are(send):
    """A body that looks like a request with odd bytes arrives on its own, after a head that was pipelined."""
    body = b"GET /<a> HTTP/1.1\r\n\r\n"
    second = wire.request_bytes(send.fill(Request(method="POST", body=body)))
    with send.connect(Request()) as stream, stream.makefile("rb") as reader:
        for part in (wire.request_bytes(send.fill(Request())) + second.removesuffix(body), body):
            stream.sendall(part)
            wire.read_answer(reader)
    return [arrival.body for arrival in backends.arrivals]


def plain_text_to_the_tls_port(send):
    with send.connect(Request(), 443) as stream, stream.makefile("rb") as reader:
        stream.sendall(send.fill("GET / HTTP/1.1\r\nHost: @host@\r\n\r\n").encode())
        answer = wire.read_answer(reader)
        return answer.status, b"plain HTTP request was sent to" in answer.body


def uploads(target, status, **more):
    ways = [{}, {"tls": True}, {"chunked": True}, {"h2": True}, {"h2": True, "chunked": True}, {"headers": {"Connection": "close"}}]
    return [Request(target, method="POST", body=LARGE, status=status, ignore=("arrivals",), **way, **more) for way in ways]


REFUSING = [
    ingress("/small", name="@name@-small", tls=True, ssl_redirect="false", proxy_body_size="1k"),
    ingress("/closed", name="@name@-closed", ssl_redirect="false", whitelist_source_range="192.0.2.0/24"),
    ingress("/login", name="@name@-login", ssl_redirect="false", auth_url="http://auth.default.svc.cluster.local/"),
    ingress("/open", path("/empty", "empty"), path("/dead", "dead"), ssl_redirect="false"),
]
REFUSING_NGINX = """location /small { client_max_body_size 1k; proxy_pass http://echo; }
    location /closed { deny all; }
    location /login { auth_request /check; proxy_pass http://echo; }
    location = /check { internal; proxy_pass_request_body off; proxy_set_header Content-Length ""; proxy_pass http://auth; }
    location /open { proxy_pass http://echo; }
    location /empty { return 503; }
    location /dead { proxy_pass http://dead; }
    location / { return 404; }"""

CASES = [
    plain("methods",
          Request(status=200), Request(tls=True, status=200), Request(h2=True, status=200),
          *(Request(method=method, status=200) for method in ("POST", "DELETE", "OPTIONS", "PROPFIND", "M-SEARCH")),
          *(Request(method=method, body="data", chunked=chunked) for method in ("GET", "POST", "PUT") for chunked in (False, True)),
          Request(method="POST", body="", compare=("content-length",)),
          Request(method="POST", body="", h2=True, compare=("content-length",)),
          Request(method="POST", body=LARGE), Request(method="PUT", body=LARGE, h2=True),
          Request(method="HEAD", compare=("content-length",)), Request(method="HEAD", h2=True, compare=("content-length",)),
          Request(method="TRACE", status=200, differs="the backend decides which methods it allows"),
          raw("OPTIONS * HTTP/1.1\nHost: @host@\n\n", status=400),
          raw("CONNECT @host@:80 HTTP/1.1\nHost: @host@\n\n")),
    plain("http10",
          raw("GET / HTTP/1.0\nHost: @host@\n\n", status=200, compare=("closed",)),
          raw("GET / HTTP/1.0\n\n", status=404, compare=("closed",)),
          raw("GET / HTTP/1.0\nHost: @host@\nConnection: keep-alive\n\n", compare=("closed",)),
          raw("GET / HTTP/1.0\nHost: @host@\nConnection: Keep-Alive\n\n" * 2, answers=2, status=200),
          raw("POST / HTTP/1.0\nHost: @host@\nContent-Length: 2\n\nhi", status=200),
          raw("POST / HTTP/1.0\nHost: @host@\nExpect: 100-continue\nContent-Length: 2\n\nhi", status=200),
          raw("GET / HTTP/1.0\nHost: @host@\n\n", tls=True, status=200),
          raw("GET / HTTP/1.0\n\n", tls=True),
          *(raw(f"GET / HTTP/1.0\nHost: @host@\n{more}\n", compare=("closed", "transfer-encoding"), status=200,
                replies={"echo": Reply(raw=b"HTTP/1.1 200 OK\r\nX-Backend: echo\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n")})
            for more in ("", "Connection: keep-alive\n"))),
    plain("hosts",
          *(Request(host=host, status=200) for host in ("@host@.", "@host@:80", "@host@.:8080", "HOSTS.Test", "@host@:")),
          *(Request(host=host, status=404) for host in ("[::1]", "[2001:db8::1]:80", "192.0.2.1", "under_score.test")),
          *(Request(host=host, status=400) for host in ("", "a/b", "a b")),
          Request(host="@host@.", sni="@host@", tls=True, status=200),
          Request(sni="", tls=True, status=200),
          Request(sni="unknown.example", tls=True, status=200),
          raw("GET / HTTP/1.1\n\n", status=400),
          raw("GET / HTTP/1.1\nHost: @host@\nHost: other.test\n\n", status=400),
          raw("GET http://@host@/a?b HTTP/1.1\nHost: @host@\n\n", status=200),
          raw("GET http://@host@ HTTP/1.1\nHost: @host@\n\n", status=200),
          raw("GET http://@host@?a HTTP/1.1\nHost: @host@\n\n", status=200),
          raw("GET http://@host@/ HTTP/1.1\nHost: other.test\n\n", status=200, differs="the backend is told the host that was routed")),
    plain("targets",
          *(Request(target) for target in (
              "/a%20b", "/a%2Fb", "//a//b", "/a?", "/a??b", "/a;b=c", "/%C3%A4", "/\xc3\xa4?\xc3\xb6=\xe2\x82\xac", "/%E4",
              "/a|b", "/a[0]?b[]=1", '/{"a"}', "/a^b?c^d", "/a\\b?c\\d", "/?a`b", "/?100%", "/.hidden", "/a..b/...", "/../a",
              "/?a=../b", "/a b", "a", "/" + "a" * 8000, "/?" + "a" * 8000)),
          *(decoded(target) for target in ("/\xe4", "/?\xe4", '/?q={"a":1}', "/a`b", "/<a>?b=<c>")),
          bodies_stay_as_they_are,
          *(Request(target, status=200, differs="the backend decides what a stray % means") for target in ("/100%", "/%zz", "/%00")),
          *(Request(target, status=400, differs="servers disagree on dot segments, so these could pass by a guard")
            for target in ("/a/./b", "/a/../b", "/a/..", "/a/%2e%2e/b", "/a/..%2Fb", "/a/..;/b")),
          Request("/a#b", status=200, differs="a fragment is dropped"),
          Request("/" + "a" * 70000, status=431, differs=ONE_LIMIT),
          Request("/\xc3\xa4?a[]={b}|", h2=True)),
    plain("headers",
          Request(headers={"Cookie": "a=" + "b" * 8000}), Request(headers={"Cookie": "a=" + "b" * 8000}, h2=True),
          Request(headers=[("Cookie", "a=1"), ("Cookie", "b=2")], h2=True),
          Request(headers={f"X-{number}": "a" for number in range(95)}),
          Request(headers={f"X-{number}": "a" for number in range(150)}, status=431, differs=AT_MOST_100),
          Request(headers={"X-Large": "a" * 70000}, method="POST", body=LARGE, status=431, differs=ONE_LIMIT),
          Request(headers=[("X-Twice", "a"), ("X-Twice", "b"), ("X-Empty", ""), ("X-Text", "\xc3\xa4 \xe4\t\"")]),
          *(Request(headers=odd, status=400, differs=MALFORMED) for odd in ({"X-Control": "a\x01b"}, {"X(Odd)": "a"})),
          Request(headers={"X_Under": "a", "X.Dot": "a"}, status=200, differs="valid header names are passed on"),
          Request(headers={"X Space": "a"}),
          Request(headers={"Proxy": "http://192.0.2.1", "Keep-Alive": "5", "TE": "gzip", "X-Request-ID": "mine"}),
          Request(headers={"Connection": "close"}, compare=("closed",)),
          Request(headers={"Expect": "other"}),
          Request(raw="GET / HTTP/1.1\nHost: @host@\n\n", status=200),
          raw("\nGET / HTTP/1.1\nHost:@host@  \n\n", status=200),
          raw("GET  /  HTTP/1.1\nHost: @host@\n\n", status=400, differs=MALFORMED),
          raw("GET / HTTP/1.1\nHost: @host@\nX-Folded: a\n b\n\n"),
          raw("GET / HTTP/1.1\nHost: @host@\nNo colon\n\n")),
    plain("framing",
          raw("GET /1 HTTP/1.1\nHost: @host@\n\nPOST /2 HTTP/1.1\nHost: @host@\nContent-Length: 2\n\nhi\nGET /3 HTTP/1.1\nHost: @host@\n\n", answers=3, status=200),
          raw("GET /1 HTTP/1.1\nHost: none.test\n\nGET /2 HTTP/1.1\nHost: @host@\n\n", answers=2, status=404),
          raw("POST /1 HTTP/1.1\nHost: none.test\nContent-Length: 2\n\nhiGET /2 HTTP/1.1\nHost: @host@\n\n", answers=2, status=404),
          raw("POST / HTTP/1.1\nHost: @host@\nTransfer-Encoding: Chunked\n\n2;a=b\nhi\n0\nX-Trailer: a\n\n", status=200),
          raw("POST / HTTP/1.1\nHost: @host@\nTransfer-Encoding: chunked\nContent-Length: 3\n\n0\n\n", status=200,
              differs="the length is dropped, as RFC 9112 allows"),
          raw("POST / HTTP/1.1\nHost: @host@\nContent-Length: 1\nContent-Length: 2\n\nhi", status=400),
          raw("POST / HTTP/1.1\nHost: @host@\nContent-Length: -1\n\n", status=400),
          raw("POST / HTTP/1.1\nHost: @host@\nTransfer-Encoding: chunked\n\nzz\n", status=400),
          raw("GET / HTTP/1.0\nHost: @host@\n\n", half_close=True, replies={"echo": Reply(delay=0.1)}, ignore=("arrivals",)),
          # nginx answers the request above at once, so it may reach the backend only now.
          raw("GET / HTTP/1.0\nHost: none.test\n\n", half_close=True, ignore=("arrivals",))),
    plain("wrong-port", plain_text_to_the_tls_port),
    plain("backends",
          *(Request(replies={"echo": Reply(status)}, h2=h2, status=status) for status in (204, 304, 418, 599) for h2 in (False, True)),
          Request(replies={"echo": Reply(304, {"Content-Length": "7", "ETag": '"a"'})}, compare=("etag", "closed")),
          Request(replies={"echo": Reply(204, {"Content-Length": "0"})}, h2=True),
          Request(replies={"echo": Reply(body=LARGE)}), Request(replies={"echo": Reply(body=LARGE)}, h2=True),
          Request(replies={"echo": Reply(headers=[("Set-Cookie", "a=1"), ("Set-Cookie", "b=2"), ("X-Text", "\xc3\xa4\xe4"), ("X-Empty", "")])}),
          Request(replies={"echo": Reply(headers={f"X-{number}": "a" for number in range(150)})}, status=200),
          backend("HTTP/1.1 200 OK\nX-Backend: echo\nOdd(name): a\nContent-Length: 2\n\nhi", status=200),
          backend("HTTP/1.1 200 OK\nContent-Length: 1\nContent-Length: 2\n\nhi", status=502, differs=MALFORMED),
          backend("HTTP/1.1  200  OK\nX-Backend: echo\nContent-Length: 2\n\nhi", status=502, differs=MALFORMED),
          backend("HTTP/1.1 200 OK\nX-Space : a\nX-Folded: a\n b\nContent-Length: 2\n\nhi", status=200, differs="these are repaired"),
          backend("HTTP/1.1 200 OK\nX-Backend: echo\nNocolon\nContent-Length: 2\n\nhi", status=200),
          backend("HTTP/1.1 200 OK\nX-Backend: echo\nUpgrade: h2,h2c\nConnection: Upgrade, close\nContent-Length: 2\n\nhi", status=200),
          *(backend(text, h2=h2, ignore=("arrivals",)) for h2 in (False, True) for text in (
              "HTTP/1.0 200 OK\nX-Backend: echo\n\nuntil the end",
              "HTTP/1.1 200 OK\nX-Backend: echo\nConnection: close\n\nuntil the end",
              "HTTP/1.1 200\nX-Backend: echo\nContent-Length: 2\n\nhi",
              "HTTP/1.1 200 \xe4\nX-Backend:echo\nContent-Length: 2  \n\nhi and more",
              "HTTP/1.1 200 OK\nX-Backend: echo\nContent-Length: 9\n\ncut",
              "HTTP/1.1 200 OK\nX-Backend: echo\nTransfer-Encoding: chunked\n\n3\ncut\n",
              "HTTP/1.1 204 No Content\nX-Backend: echo\nContent-Length: 2\n\nhi",
              "")),
          Request(replies={"echo": Reply(raw=b"HTTP/1.1 200 OK\nX-Backend: echo\n\nbare line feeds")}, status=200)),
    Case("refusals", REFUSING, REFUSING_NGINX, [
        *uploads("/small", 413), *uploads("/closed", 403), *uploads("/login", 401, replies={"auth": Reply(401)}),
        Request(raw=f"POST /closed HTTP/1.0\r\nHost: @host@\r\nContent-Length: {1 << 23}\r\n\r\n" + "x" * (1 << 23), status=403),
        *uploads("/none", 404), *uploads("/empty", 503),
        # nginx itself sometimes loses a backend's early answer to the reset that follows it.
        *(only_skein(lambda send, upload=upload: send(upload).status, 403) for upload in uploads("/open", 403, replies={"echo": Reply(403, early=True)})),
    ]),
    Case("expect", REFUSING, REFUSING_NGINX, [
        expecting("/open"), expecting("/open", 100_000), expecting("/small", 100_000), expecting("/closed"), expecting("/none"),
        Request("/open", {"Expect": "100-continue"}, method="POST", body="hi", status=200),
    ]),
]
