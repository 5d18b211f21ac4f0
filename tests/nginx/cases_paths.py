"""The choice of a path, and rewrites."""

from case import Case, Request, ingress, path

FREE = "ImplementationSpecific"
NOWHERE = "location / { return 404; }"


def to(backend):
    return f"{{ proxy_pass http://{backend}; }}"


def rewrite(name, expression, target, targets, status=200):
    """One path with a rewrite-target, and the requests for `targets`."""
    nginx = f'location ~* "^{expression}" {{ rewrite "(?i){expression}" "{target}" break; proxy_pass http://echo; }} {NOWHERE}'
    requests = [one if isinstance(one, Request) else Request(one, status=status) for one in targets]
    return Case(f"rewrite-{name}", [ingress(path(expression, kind=FREE), rewrite_target=target)], nginx, requests)


def around(name, expression, targets):
    """An expression beside a site at the root."""
    return Case(f"around-{name}", [ingress(path(expression, "other", FREE), "/", use_regex="true")],
                f'location ~* "^{expression}" {to("other")} location ~* "^/" {to("echo")}', [Request(one, status=200) for one in targets])


def slow_expression(send):
    """A path that takes the expression to its limit gets an error at once, and other paths are served."""
    return send(Request("/x/" + "a" * 60 + "!b")).status >= 500, send(Request("/x/aab")).status, send(Request("/y")).status


CASES = [
    rewrite("strip", "/app(/|$)(.*)", "/$2", ["/app", "/app/", "/APP/a/b?x=1&y=%20", "/app//a", "/app/a?", Request("/apple", status=404)]),
    rewrite("escapes", "/a/(.*)", "/b/$1", ["/a/x%20y", "/a/x%2Fy", "/a/%c3%a9", "/a/%25%3F%23", "/a/x%3By;z", "/a/%5B1%5D", "/a/a+b%2B",
                                           "/a/%7C%22", "/a/x%0Ay", "/%61/%41"]),
    rewrite("fixed", "/old", "/", ["/old", "/old/deep?q=1", "/older"]),
    rewrite("query", "/p/(.*)", "/index.php?page=$1", ["/p/a", "/p/a?x=1", "/p/a%20b%26c", "/p/a+b"]),
    rewrite("no-query", "/p/(.*)", "/n/$1?", ["/p/a?x=1"]),
    rewrite("own-query", "/p/(.*)", "/n?p=$1?", ["/p/a?x=1"]),
    rewrite("missing", "/m/(a)?(b)", "/$1-$2-$3", ["/m/b", "/m/ab"]),
    rewrite("named", "/u/(?<user>[a-z]+)/(.*)", "/${user}s/$2", ["/u/ann/x"]),
    rewrite("variables", "/v/(.*)", "/$host/$request_method/$arg_id/$cookie_c/$http_x_a/$1",
            [Request("/v/x?id=7", {"Cookie": "b=1; c=2", "X-A": "a b"}, status=200)]),
    rewrite("uri", "/v", "/base$uri", ["/v/a%20b?x=1"]),
    rewrite("url", "/go/(.*)", "https://there.example/$1", ["/go/a?x=1", "/go/a%20b"], 302),
    rewrite("scheme", "/go/(.*)", "$scheme://there.example/n?p=$1", ["/go/a?x=1"], 302),
    rewrite("lookahead", "/api/((?!internal).*)", "/$1", ["/api/items", Request("/api/%69nternal/x", status=404)]),
    rewrite("lookbehind", "/f/(.*)(?<!\\.php)$", "/files/$1", ["/f/a%20b.txt", Request("/f/a.php", status=404)]),
    Case("rewrite-to-itself", [ingress("/", rewrite_target="/", x_forwarded_prefix="/p")], f"location / {to('echo')}",
         [Request("/static/app.js", status=200)]),
    Case("forwarded-prefix", [ingress(path("/(a|b)/(.*)", kind=FREE), rewrite_target="/$2", x_forwarded_prefix="/$1")],
         'location ~* "^/(a|b)/(.*)" { rewrite "(?i)/(a|b)/(.*)" /$2 break; include proxy.conf; proxy_set_header X-Forwarded-Prefix /$1;'
         "proxy_pass http://echo; }", [Request("/b/x", {"X-Forwarded-Prefix": "/forged"}, status=200)]),
    Case("backend-host", [ingress("/", path("/b", "other"), upstream_vhost="$service_name.$namespace.inner")],
         "location / { include proxy-but-host.conf; proxy_set_header Host echo.default.inner; proxy_pass http://echo; }"
         "location /b { include proxy-but-host.conf; proxy_set_header Host other.default.inner; proxy_pass http://other; }",
         [Request(status=200), Request("/b", status=200)]),
    around("each", "/a/((?!public).)*$", ["/a/x", "/a/x/public", "/A/x/%70ublic/y", "/b"]),
    around("after-group", "/(en|de)/(?!static)", ["/en/x", "/de/static/x"]),
    around("positive", "/(?=.*\\.js$)assets", ["/assets/a.js", "/assets/a.css"]),
    Case("around-limit", [ingress(path("/x/((?=a)a|a(?<=a))+b", "other", FREE), "/", use_regex="true")],
         f'location ~* "^/x/((?=a)a|a(?<=a))+b" {to("other")} location ~* "^/" {to("echo")}', [slow_expression], events=("too many steps",)),
    Case("path-types", [ingress("/", path("/api", "other", FREE), path("/app", "auth"), path("/one", "errors", "Exact"))],
         f"location / {to('echo')} location /api {to('other')} location /app/ {to('auth')} location = /app {to('auth')} location = /one {to('errors')}",
         [Request(one, status=200) for one in ("/api-docs", "/api/x", "/API", "/app", "/app/x", "/apple", "/one", "/one/", "/ONE")]),
    Case("expression-host", [ingress("/", path("/app", "auth"), path("/one", "errors", "Exact")),
                             ingress(path("/app/v[0-9]", "other", FREE), name="@name@-2", use_regex="true")],
         " ".join(f'location ~* "^{text}" {to(backend)}' for text, backend in
                  [("/app/v[0-9]", "other"), ("/app/", "auth"), ("/one", "errors"), ("/app", "auth"), ("/", "echo")]),
         [Request(one, status=200) for one in ("/app/v1", "/APP/V2/x", "/app/vx", "/APP", "/apple", "/one/two", "/ONE", "/other")]),
    Case("equal-length", [ingress(path("/(.*)", kind=FREE), path("/docs", "other"), path("/a.*s", "auth", FREE), use_regex="true")],
         f'location ~* "^/docs" {to("other")} location ~* "^/a.*s" {to("auth")} location ~* "^/(.*)" {to("echo")}',
         [Request(one, status=200) for one in ("/docs/a", "/apps", "/x")]),
    around("branches", "/static|\\.css$", ["/static/a", "/a/b.css", "/a/static", "/a.css.map"]),
    around("line-end", "/admin$", ["/admin", "/admin%0A", "/admin%0A%0A"]),
    Case("rewrite-subdomain", [ingress(path("/(.*)", kind=FREE), host="*.@host@", rewrite_target="/$subdomain/$1")],
         'server_name "~^(?<subdomain>[^.]+)\\.@host@$"; location / { rewrite /(.*) /$subdomain/$1 break; proxy_pass http://echo; }',
         [Request("/a", host="ann.@host@", status=200)]),
]
