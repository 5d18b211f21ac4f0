"""The way back: error pages, rewritten and added headers, bandwidth and compression."""

import gzip
import time
import zlib

from case import Case, Reply, Request, config_map, ingress, path, secret

TEXT = b"All work and no play makes a long response.\n" * 20_000
GZIP = "gzip on; gzip_vary on; gzip_proxied any; gzip_min_length 256; gzip_types text/plain application/json;"
ACCEPTS = {"Accept-Encoding": "br, gzip"}
PAGE = {"errors": Reply(418, body="page")}


def described(code, service):
    values = {"X-Code": code, "X-Format": "$http_accept", "X-Namespace": "default", "X-Ingress-Name": "@name@", "X-Service-Name": service,
              "X-Service-Port": 80}
    return "include proxy.conf; " + "".join(f"proxy_set_header {name} {value}; " for name, value in values.items())


def pages(service, codes, directives):
    page = "proxy_set_header X-Original-URI $request_uri; rewrite ^ / break; proxy_pass http://errors;"
    return (f"location / {{ {directives} proxy_pass http://{service}; {''.join(f'error_page {code} = @e{code}; ' for code in codes)}}}"
            + "".join(f"location @e{code} {{ {described(code, service)} {page} }}" for code in codes))


def answered(*headers, status=200):
    return Request(replies={"echo": Reply(status, list(headers))})


def encoding(headers=ACCEPTS, reply=None, status=200, body=TEXT, **request):
    def decoded(send):
        answer = send(Request(headers=headers, replies={"echo": Reply(status, reply or {}, body)}, **request))
        is_compressed = answer.body.startswith(b"\x1f\x8b")
        content = gzip.decompress(answer.body) if is_compressed else answer.body
        return answer.status, is_compressed, zlib.crc32(content), [answer.headers.get(name) for name in ("content-encoding", "vary", "etag", "accept-ranges")]

    return decoded


def body_of_unknown_length(send):
    def reply(_):
        return Reply(raw=b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n" + TEXT)

    return gzip.decompress(send(Request(headers=ACCEPTS, replies={"echo": reply})).body) == TEXT or None


def takes_about_a_second(send):
    started = time.monotonic()
    answer = send(Request(replies={"echo": Reply(body=TEXT[:500 << 10])}))
    return answer.body == TEXT[:500 << 10] and 0.9 < time.monotonic() - started < 2.2 or None


CASES = [
    Case("error-pages", [ingress(custom_http_errors="401, 404,413", default_backend="errors", proxy_body_size="1k")],
         pages("echo", (401, 404, 413), "proxy_intercept_errors on; client_max_body_size 1k;"),
         [Request("/a?b=c", {"Accept": "application/json", "X-Code": "200"}, replies={"echo": Reply(404, {"X-Lost": "1"})} | PAGE, status=418),
          Request(headers={"X-Format": "forged"}, replies={"echo": Reply(401, {"WWW-Authenticate": "Basic"})} | PAGE, status=418),
          Request(replies={"echo": Reply(500)} | PAGE, status=500), Request(method="HEAD", replies={"echo": Reply(404)} | PAGE, status=418),
          Request(method="POST", body="a" * 2000, replies=PAGE, status=418, ignore=("arrivals",))]),
    Case("error-pages-own", [ingress(path("/", "dead"), custom_http_errors="502", default_backend="errors")], pages("dead", (502,), ""),
         [Request("/a", replies=PAGE, status=418)]),
    Case("error-pages-unintercepted",
         [ingress(custom_http_errors="403,404", default_backend="errors", disable_proxy_intercept_errors="true", denylist_source_range="@second@")],
         pages("echo", (403, 404), "deny @second@;").replace("rewrite ^", "allow all; rewrite ^"),
         [Request(replies={"echo": Reply(404)} | PAGE, status=404), Request(source="second", replies=PAGE, status=418)]),
    Case("error-pages-closed", [ingress(custom_http_errors="503", default_backend="echo", auth_type="basic", auth_secret="@name@"), secret({})],
         "location / { return 503; }", [Request(status=503)]),
    Case("error-pages-plain", [ingress(custom_http_errors="401,500")],
         "location / { proxy_pass http://echo; proxy_intercept_errors on; error_page 401 500 @plain; } location @plain { return 200 plain; }",
         [answered(("X-Trace", "1"), status=500), answered(("WWW-Authenticate", "Basic"), status=401), answered(status=404)]),
    Case("error-pages-unmatched", [ingress("/app", custom_http_errors="404", default_backend="errors")], pages("echo", (404,), "return 404;"),
         [Request("/a", replies=PAGE, status=418, ignore=("x-service-name", "x-service-port"))]),
    Case("no-endpoints", [ingress(path("/empty", "empty"), "/full", default_backend="errors")],
         f"location /empty {{ {described(503, 'empty')} proxy_pass http://errors; }} location /full {{ proxy_pass http://echo; }}",
         [Request("/empty/a?b", {"Accept": "text/html"}, method="POST", body="c", status=200), Request("/full", status=200)]),
    Case("proxy-redirect", [ingress(proxy_redirect_from="http://app:8080/", proxy_redirect_to="$scheme://$host/app/")],
         "location / { proxy_pass http://echo; proxy_redirect http://app:8080/ $scheme://$host/app/; }",
         [answered(("Location", url), status=302) for url in ("http://app:8080/a?b", "http://app:80/a", "/a")]
         + [answered(("Refresh", "3; url=http://app:8080/a"))]),
    Case("proxy-redirect-pattern", [ingress(proxy_redirect_from="~*^http://[^/]+/(.*)$", proxy_redirect_to="/app/$1")],
         "location / { proxy_pass http://echo; proxy_redirect ~*^http://[^/]+/(.*)$ /app/$1; }",
         [answered(("Location", url), status=302) for url in ("HTTP://app/a?b", "https://app/a")]),
    Case("proxy-cookie", [ingress(proxy_cookie_domain="app.internal $host", proxy_cookie_path="/ /app/")],
         "location / { proxy_pass http://echo; proxy_cookie_domain app.internal $host; proxy_cookie_path / /app/; }",
         [answered(("Set-Cookie", "a=1; Domain=.App.Internal; Path=/x; HttpOnly"), ("Set-Cookie", "path=/; domain=x.app.internal"),
                   ("Set-Cookie", "c=3; path=/"))]),
    Case("proxy-cookie-flags", [ingress(proxy_cookie_path='/ "/; Secure; SameSite=None"')],
         'location / { proxy_pass http://echo; proxy_cookie_path / "/; Secure; SameSite=None"; }', [answered(("Set-Cookie", "a=1; Path=/"))]),
    Case("custom-headers", [ingress("/", path("/dead", "dead"), custom_headers="default/@name@"), config_map({"X-Frame-Options": "DENY", "X-Gone": ""})],
         """proxy_hide_header X-Frame-Options; proxy_hide_header X-Gone; add_header X-Frame-Options DENY always;
            location / { proxy_pass http://echo; } location /dead { proxy_pass http://dead; }""",
         [answered(("X-Frame-Options", "SAMEORIGIN"), ("X-Gone", "1")), Request("/dead", status=502)]),
    Case("custom-headers-split", [ingress(custom_headers="default/@name@"), config_map({"X-A": "1\r\nX-B: 2"})], "location / { return 503; }",
         [Request(status=503)], events=("line break",)),
    Case("limit-rate", [ingress(limit_rate="200", limit_rate_after="100", proxy_buffering="on")],
         "location / { proxy_pass http://echo; proxy_buffering on; limit_rate 200k; limit_rate_after 100k; }", [takes_about_a_second]),
    Case("gzip", [ingress(tls=True, ssl_redirect="false", annotations={"skein.dev/compression": "on"})], GZIP + "location / { proxy_pass http://echo; }",
         [encoding(), encoding(tls=True, h2=True), encoding(method="HEAD"), encoding({}), encoding({"Accept-Encoding": "gzip;q=0"}),
          encoding({"Accept-Encoding": "br;q=1, gzip;q=0.2"}), encoding({"Accept-Encoding": "*"}), encoding(body=TEXT[:255]), encoding(body=TEXT[:256]),
          encoding(reply={"ETag": '"a"', "Accept-Ranges": "bytes"}), encoding(reply={"ETag": 'W/"a"'}), encoding(reply={"ETag": "a"}),
          encoding(reply={"Content-Encoding": "br"}), encoding(reply={"Content-Range": "bytes 0-879999/990000"}, status=206),
          *(encoding(status=status) for status in (201, 304, 404, 500)),
          *(encoding(reply={"Content-Type": kind}) for kind in ("text/html; charset=utf-8", "Application/JSON", "image/png", "text/event-stream")),
          encoding(raw="GET / HTTP/1.0\r\nHost: @host@\r\nAccept-Encoding: gzip\r\n\r\n"), body_of_unknown_length]),
    Case("gzip-setting", [ingress("/on"), ingress("/off", name="@name@-off", annotations={"skein.dev/compression": "off"})],
         f"location /on {{ {GZIP} proxy_pass http://echo; }} location /off {{ proxy_pass http://echo; }}",
         [encoding(target="/on"), encoding(target="/off")], settings={"compression": "on"}),
    Case("gzip-default", [ingress()], "location / { proxy_pass http://echo; }", [encoding()]),
]
