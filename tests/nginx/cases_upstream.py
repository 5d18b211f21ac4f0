"""The way to the backend: retries, timeouts, protocols, buffering, TLS and mirrors."""

import time

import pki
from case import Case, Reply, Request, ingress, path, secret

CA = pki.issue("backend-ca", authority=True)
CLIENT = pki.issue("gateway-client", CA)
STRANGER = pki.issue("stranger-ca", authority=True)
BUSY = {"pool": Reply(503)}
LARGE = bytes(range(256)) * 1200


def tries(request, status, count):
    """Expects `count` attempts, each at another endpoint."""

    def attempts(send):
        answer = send(request)
        return (answer.status, len(answer.arrivals), len({one.backend for one in answer.arrivals})) == (status, count, count) or None

    return attempts


def last_healthy_endpoint_answers(send):
    return [send(Request(replies={"pool-0": Reply(503), "pool-1": Reply(503)})).body for _ in range(3)]


def waits(request, status, seconds):
    def waiting(send):
        started = time.monotonic()
        return send(request).status == status and seconds <= time.monotonic() - started < seconds + 0.9 or None

    return waiting


def slow_client_is_no_slow_backend(send):
    with send.connect(Request()) as stream:
        stream.sendall(send.fill("POST / HTTP/1.1\r\nHost: @host@\r\nContent-Length: 2\r\n\r\na").encode())
        time.sleep(1.3)
        stream.sendall(b"b")
        return stream.recv(12)


def handshake(send):
    [arrival] = send(Request()).arrivals
    return arrival.sni, arrival.certificate


def verified(case, name, ca, status, backend="secure"):
    """A case in which the backend's certificate must be for `name` and from `ca`."""
    objects = [ingress(path("/", backend), backend_protocol="HTTPS", proxy_ssl_secret="default/@name@", proxy_ssl_verify="on", proxy_ssl_name=name),
               secret({"ca.crt": pki.text(ca[0])})]
    nginx = f"location / {{ proxy_pass https://{backend}; proxy_ssl_session_reuse off; proxy_ssl_verify on; proxy_ssl_name {name}; proxy_ssl_trusted_certificate {ca[0]}; }}"
    return Case(case, objects, nginx, [Request(status=status)])


def mirrored(target, directives=""):
    return f"location / {{ mirror /copy; {directives} proxy_pass http://echo; }} location = /copy {{ internal; include proxy-but-host.conf; {target} }}"


CASES = [
    Case("next-status", [ingress(path("/", "pool"), proxy_next_upstream="error http_503")],
         "location / { proxy_pass http://pool; proxy_next_upstream error http_503; proxy_next_upstream_tries 3; }",
         [tries(Request(replies=BUSY), 503, 3), tries(Request(replies={"pool": Reply(500)}), 500, 1),
          tries(Request(method="PUT", body="a", replies=BUSY), 503, 3), tries(Request(method="POST", body="a", replies=BUSY), 503, 1),
          tries(Request(replies={"pool": Reply(raw=b"")}), 502, 3), last_healthy_endpoint_answers]),
    Case("next-post", [ingress(path("/", "pool"), proxy_next_upstream="http_503 non_idempotent", proxy_next_upstream_tries="2")],
         "location / { proxy_pass http://pool; proxy_next_upstream http_503 non_idempotent; proxy_next_upstream_tries 2; }",
         [tries(Request(method="POST", body="a", replies=BUSY), 503, 2), tries(Request(replies={"pool": Reply(raw=b"")}), 502, 1)]),
    Case("next-off", [ingress(path("/", "pool"), proxy_next_upstream="off")], "location / { proxy_pass http://pool; proxy_next_upstream off; }",
         [tries(Request(replies={"pool": Reply(raw=b"")}), 502, 1)]),
    Case("next-timeout", [ingress(path("/", "pool"), proxy_next_upstream="http_503", proxy_next_upstream_timeout="1")],
         "location / { proxy_pass http://pool; proxy_next_upstream http_503; proxy_next_upstream_timeout 1s; }",
         [tries(Request(replies={"pool": Reply(503, delay=0.55)}), 503, 2)]),
    Case("read-timeout", [ingress(proxy_read_timeout="1", proxy_send_timeout="600", proxy_connect_timeout="600")],
         "location / { proxy_pass http://echo; proxy_read_timeout 1s; proxy_send_timeout 600s; }",
         [waits(Request(method="POST", body="a", replies={"echo": Reply(delay=3)}), 504, 1), slow_client_is_no_slow_backend]),
    Case("http-10", [ingress(proxy_http_version="1.0")], "location / { proxy_pass http://echo; proxy_http_version 1.0; }",
         [Request(status=200), Request(method="POST", body=LARGE, chunked=True, compare=("transfer-encoding",), status=200),
          lambda send: send(Request(method="POST", body="abc", chunked=True)).arrivals[0].headers["content-length"]]),
    Case("request-buffering", [ingress(proxy_request_buffering="on", proxy_body_size="20m")],
         "location / { proxy_pass http://echo; client_max_body_size 20m; }",
         [Request(method="POST", body=body, chunked=True, compare=("content-length", "transfer-encoding"), status=200) for body in (b"", LARGE)]
         + [Request(method="POST", body=LARGE * 60, chunked=chunked, status=200) for chunked in (True, False)]
         + [Request(method="POST", body=LARGE, chunked=True, tls=True, h2=True, compare=("content-length",), ignore=("accept", "user-agent"))]),
    Case("buffered-limit", [ingress(proxy_request_buffering="on", proxy_body_size="1k")],
         "location / { proxy_pass http://echo; client_max_body_size 1k; }", [Request(method="POST", body="a" * 2000, chunked=True, status=413)]),
    Case("large-head", [ingress(proxy_buffer_size="128k", proxy_buffers_number="4", proxy_buffering="on", proxy_max_temp_file_size="0")],
         "location / { proxy_pass http://echo; proxy_buffer_size 128k; proxy_buffers 4 128k; }",
         [Request(replies={"echo": Reply(headers=[("Set-Cookie", "a=" + "b" * 4000)] * 25)}, status=200)]),
    Case("connection-header", [ingress(connection_proxy_header="keep-alive")],
         "location / { proxy_pass http://echo; proxy_set_header Connection keep-alive; }",
         [lambda send: send(Request()).arrivals[0].headers["connection"]]),
    Case("connection-hops", [ingress(connection_proxy_header="X-Skein-Hops")], None, [], events=("connection-proxy-header",)),
    Case("auto-http", [ingress("/plain", path("/tls", "secure"), tls=True, ssl_redirect="false", backend_protocol="AUTO_HTTP")],
         "location /plain { proxy_pass $scheme://echo; } location /tls { proxy_pass $scheme://secure; }",
         [Request("/plain", status=200), Request("/tls", tls=True, status=200)]),
    Case("fastcgi", [ingress(backend_protocol="FCGI")], None, [], events=("does not speak FastCGI",)),
    verified("ssl-verified", "secure.test", CA, 200),
    verified("ssl-wrong-name", "other.test", CA, 502),
    verified("ssl-wrong-ca", "secure.test", STRANGER, 502),
    verified("ssl-dated", "dated.test", CA, 200, "dated"),
    verified("ssl-dated-wrong-name", "other.test", CA, 502, "dated"),
    verified("ssl-dated-wrong-ca", "dated.test", STRANGER, 502, "dated"),
    Case("ssl-dated-unverified", [ingress(path("/", "dated"), backend_protocol="HTTPS")],
         "location / { proxy_pass https://dated; proxy_ssl_session_reuse off; }", [Request(status=200)]),
    Case("ssl-dated-tls12",
         [ingress(path("/", "dated"), backend_protocol="HTTPS", proxy_ssl_secret="default/@name@", proxy_ssl_protocols="TLSv1.2"),
          secret({"ca.crt": pki.text(CA[0])})],
         "location / { proxy_pass https://dated; proxy_ssl_session_reuse off; }", [Request(status=200)]),
    Case("ssl-client",
         [ingress(path("/", "secure"), backend_protocol="HTTPS", proxy_ssl_secret="default/@name@", proxy_ssl_name="named.test",
                  proxy_ssl_server_name="on", proxy_ssl_protocols="TLSv1.2"),
          secret({"ca.crt": pki.text(STRANGER[0]), "tls.crt": pki.text(CLIENT[0]), "tls.key": pki.text(CLIENT[1])})],
         f"""location / {{ proxy_pass https://secure; proxy_ssl_session_reuse off; proxy_ssl_name named.test; proxy_ssl_server_name on;
             proxy_ssl_certificate {CLIENT[0]}; proxy_ssl_certificate_key {CLIENT[1]}; }}""", [handshake]),
    Case("ssl-foreign-secret", [ingress(path("/", "secure"), backend_protocol="HTTPS", proxy_ssl_secret="kube-system/site")],
         "location / { return 503; }", [Request(status=503)], events=("must be in the namespace of the Ingress",)),
    Case("mirror-body", [ingress(mirror_target="http://mirror.default.svc.cluster.local/copy$request_uri")],
         mirrored("proxy_set_header Host mirror.default.svc.cluster.local; proxy_pass http://mirror/copy$request_uri;"),
         [Request("/a?b=c", arrivals=2, replies={"mirror": Reply(500)}, status=200), Request(method="POST", body=LARGE, arrivals=2, status=200)]),
    Case("mirror-head", [ingress(mirror_target="http://mirror.default.svc$request_uri", mirror_host="copy.test", mirror_request_body="off")],
         mirrored('proxy_set_header Host copy.test; proxy_set_header Content-Length ""; proxy_pass http://mirror$request_uri;', "mirror_request_body off;"),
         [Request("/a", method="POST", body="secret", arrivals=2, status=200)]),
    Case("mirror-fixed", [ingress(mirror_target="http://mirror.default.svc/all")],
         mirrored("proxy_set_header Host mirror.default.svc; proxy_pass http://mirror/all;"), [Request("/a?b=c", arrivals=2, status=200)]),
    Case("mirror-chosen-by-client", [ingress(mirror_target="http://mirror$http_x_to/")], "location / { proxy_pass http://echo; }",
         [Request(headers={"X-To": ".default.svc"}, status=200)], events=("a server without variables",)),
]
