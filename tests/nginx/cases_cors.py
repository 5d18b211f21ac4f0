"""Cross-origin resource sharing."""

from case import Case, Reply, Request, ingress, path

DEFAULTS = {"Allow-Credentials": "true", "Allow-Methods": "GET, PUT, POST, DELETE, PATCH, OPTIONS", "Max-Age": "1728000",
            "Allow-Headers": "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization"}
GOOD, ASK = {"Origin": "https://a.example"}, {"Access-Control-Request-Method": "PUT"}


def location(headers, condition, backend="echo"):
    """Sends `headers` and answers OPTIONS where the origin matches `condition`."""
    sent = " ".join(f'add_header Access-Control-{name} "{value}" always;' for name, value in headers.items())
    return f"""error_page 418 = @allowed;
        location / {{ if ($http_origin ~* "{condition}") {{ return 418; }} proxy_pass http://{backend}; }}
        location @allowed {{ {sent} proxy_hide_header Access-Control-Allow-Origin;
            if ($request_method = OPTIONS) {{ return 204; }} proxy_pass http://{backend}; }}"""


CASES = [
    Case("cors-any", [ingress(enable_cors="true")], location(DEFAULTS | {"Allow-Origin": "*"}, ".*"),
         [Request(status=200), Request("/", GOOD, status=200), Request(method="OPTIONS", status=204), Request("/", GOOD | ASK, method="OPTIONS", status=204),
          Request("/", GOOD, replies={"echo": Reply(404, {"Access-Control-Allow-Origin": "https://own.example"})}, status=404)]),
    Case("cors-error", [ingress(path(to="dead"), enable_cors="true")], location(DEFAULTS | {"Allow-Origin": "*"}, ".*", "dead"),
         [Request("/", GOOD, status=502)]),
    Case("cors-listed", [ingress(enable_cors="true", cors_allow_origin="https://a.example, https://*.b.example:8443", cors_allow_credentials="false",
                                 cors_allow_methods="GET, PUT", cors_allow_headers="X-A", cors_expose_headers="*, X-B", cors_max_age="60")],
         location({"Allow-Origin": "$http_origin", "Allow-Methods": "GET, PUT", "Allow-Headers": "X-A", "Expose-Headers": "*, X-B", "Max-Age": "60"},
                  r"^https://(a\.example|[a-z0-9-]+\.b\.example:8443)$"),
         [*(Request("/", {"Origin": origin}, status=200) for origin in
            ("https://A.example", "https://x.b.example:8443", "https://x.y.b.example:8443", "https://a.example.org", "http://a.example")),
          Request(status=200), Request("/", GOOD, method="OPTIONS", status=204),
          Request("/", {"Origin": "https://c.example"} | ASK, method="OPTIONS", status=200)]),
]
