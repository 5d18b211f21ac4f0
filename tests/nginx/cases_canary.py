"""Canaries."""

from case import Case, Request, ingress, path


def canary(name, choice, requests, to="other", **annotations):
    """`choice` maps HEADER/COOKIE to a backend."""
    return Case(f"canary-{name}", [ingress(), ingress(path(to=to), name="@name@-2", canary="true", **annotations)],
                f"location / {{ proxy_pass http://$side_{name}; }}", [Request("/", headers, status=200) for headers in requests],
                http=f'map "$http_x_bird/$cookie_bird" $side_{name} {{ {choice} }}')


CASES = [
    canary("words", "~^always/ other; ~^never/ echo; ~/always$ other; default echo;",
           [{}, {"X-Bird": "always"}, {"X-Bird": "never", "Cookie": "bird=always"}, {"X-Bird": "x", "Cookie": "a=1; bird=always"}, {"Cookie": "abird=always"}],
           canary_by_header="X-Bird", canary_by_cookie="bird"),
    canary("value", "~^tit/ other; default echo;", [{"X-Bird": "tit"}, {"X-Bird": "always"}, {"X-Bird": "tot"}],
           canary_by_header="X-Bird", canary_by_header_value="tit", canary_by_header_pattern="t.t"),
    canary("pattern", "~t.t.*/ other; default echo;", [{"X-Bird": "a tot"}, {"X-Bird": "always"}],
           canary_by_header="X-Bird", canary_by_header_pattern="t.t"),
    canary("all", "~/never$ echo; default other;", [{}, {"Cookie": "bird=never"}], canary_weight="1000", canary_weight_total="1000", canary_by_cookie="bird"),
    canary("empty", "default echo;", [{}], to="empty", canary_weight="100"),
    Case("canary-protocol", [ingress(path(to="dead"), backend_protocol="HTTPS"),
                             ingress(path(to="secure"), name="@name@-2", canary="true", canary_weight="100")],
         "location / { proxy_pass https://secure; }", [Request(status=200)]),
    Case("canary-types", [ingress(path("/a", kind="Exact"), "/a"),
                          ingress(path("/a", "other"), path("/a", "auth", "Exact"), name="@name@-2", canary="true", canary_weight="100")],
         "location = /a { proxy_pass http://auth; } location /a/ { proxy_pass http://other; }", [Request("/a", status=200), Request("/a/b", status=200)]),
]
