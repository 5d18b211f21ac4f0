"""Redirects, and further names of a host."""

from case import Case, Request, ingress, path

PASS = "location / { proxy_pass http://echo; }"
BARE = {"rules": [{"host": "@host@"}]}


def server(name, inside):
    return f"server {{ server_name {name}; listen 80; listen 443 ssl; include site.conf; {inside} }}"


def fixed(name, code, url, **annotations):
    return Case(f"redirect-{name}", [ingress(**annotations)], f"location / {{ return {code} {url}; }}",
                [Request("/a%20b/?x=1", status=code), Request("/", method="POST", body="x", status=code)])


def secure(name, url, http="", **annotations):
    nginx = f"location / {{ if ($scheme = http) {{ return 308 {url}; }} proxy_pass http://echo; }}"
    return Case(f"secure-{name}", [ingress(**annotations)], nginx, [Request("/a?x=1", status=308), Request("/a/", status=308)],
                http=http)


CASES = [
    fixed("permanent", 301, "https://there.example$request_uri", permanent_redirect="https://there.example$request_uri"),
    fixed("code", 308, "https://there.example/", permanent_redirect="https://there.example/", permanent_redirect_code="308"),
    fixed("temporal", 307, "https://b.example/$host$is_args$args", temporal_redirect="https://b.example/$host$is_args$args",
          temporal_redirect_code="307", permanent_redirect="https://a.example/"),
    fixed("path", 301, "/new", permanent_redirect="/new"),
    fixed("before-tls", 301, "https://there.example/", permanent_redirect="https://there.example/", tls=True),
    Case("redirect-relative", [ingress(permanent_redirect="/new", relative_redirects="true")],
         "location / { absolute_redirect off; return 301 /new; }", [Request(status=301)]),
    Case("redirect-group", [ingress(path("/old/(.*)", kind="ImplementationSpecific"), use_regex="true", permanent_redirect="https://b.example/$1")],
         'location ~* "^/old/(.*)" { return 301 https://b.example/$1; }', [Request("/old/a/b?x=1", status=301)]),
    secure("kept", "https://$host$request_uri", tls=True, preserve_trailing_slash="true"),
    secure("trimmed", "https://$host$trimmed", 'map $request_uri $trimmed { "~^(.*)/$" $1; default $request_uri; }',
           force_ssl_redirect="true", preserve_trailing_slash="false"),
    secure("port", "https://$host:443$request_uri", tls=True, use_port_in_redirects="true"),
    Case("secure-off", [ingress(tls=True, ssl_redirect="false")], PASS, [Request(status=200), Request(tls=True, status=200)]),
    Case("app-root", [ingress("/app", app_root="/app/start")],
         "if ($uri = /) { return 302 $scheme://$http_host/app/start; } location /app { proxy_pass http://echo; } location / { return 404; }",
         [Request("/", status=302), Request("/?x=1", status=302), Request("/app/start", status=200), Request("/x", status=404)]),
    Case("directory", [ingress(path("/docs/", kind="ImplementationSpecific"), path("/one/", kind="Exact"), ssl_redirect="false")],
         "location /docs/ { proxy_pass http://echo; } location = /one/ { proxy_pass http://echo; } location / { return 404; }",
         [Request("/docs?x=1", status=301), Request("/one", status=301), Request("/docs/", status=200), Request("/docsx", status=404)]),
    Case("from-www", [ingress(from_to_www_redirect="true")], PASS,
         [Request("/a?x=1", host="www.@host@", status=308), Request(status=200)],
         http=server("www.@host@", "return 308 $scheme://@host@$request_uri;")),
    Case("to-www", [ingress(host="www.@host@", from_to_www_redirect="true")], "return 308 $scheme://www.@host@$request_uri;",
         [Request("/a", status=308), Request(host="www.@host@", status=200)], http=server("www.@host@", PASS)),
    Case("alias-tls", [ingress(tls=True, ssl_redirect="false", server_alias="a.@host@")], f"server_name a.@host@; {PASS}",
         [Request(host="a.@host@", tls=True, status=200)]),
    Case("alias", [ingress(server_alias="a.@host@, *.b.@host@"),
                   ingress("/admin", name="@name@-2", whitelist_source_range="@second@")],
         f"server_name a.@host@ *.b.@host@; {PASS} location /admin {{ allow @second@; deny all; proxy_pass http://echo; }}",
         [Request(host="a.@host@", status=200), Request(host="x.b.@host@", status=200), Request("/admin", host="a.@host@", status=403),
          Request("/admin", host="a.@host@", source="second", status=200)]),
    Case("alias-depth", [ingress(server_alias="*.@host@")], f"server_name *.@host@; {PASS}", [Request(host="a.b.@host@", status=200)]),
    Case("bare-host", [ingress(permanent_redirect="https://there.example$request_uri", spec=BARE)],
         "return 301 https://there.example$request_uri;", [Request("/a?b", status=301)]),
    Case("bare-root", [ingress(app_root="/app", spec=BARE), ingress("/app", name="@name@-2")],
         "if ($uri = /) { return 302 $scheme://$http_host/app; } location /app { proxy_pass http://echo; } location / { return 404; }",
         [Request(status=302), Request("/app", status=200), Request("/x", status=404)]),
]
