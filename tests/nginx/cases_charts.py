"""Ingresses in the style of well-known charts and their guides."""

from case import Case, Reply, Request, ingress, path

FREE = "ImplementationSpecific"
SECURE = "if ($scheme = http) { return 308 https://$host$request_uri; }"
PASS = f"location / {{ {SECURE} proxy_pass http://echo; }}"
UPLOAD = Request("/upload", method="PUT", body="a" * 3_000_000, tls=True, status=200)

CASES = [
    Case("chart-grafana", [ingress("/grafana/?(.*)", rewrite_target="/$1", use_regex="true")],
         'location ~* "^/grafana/?(.*)" { rewrite "(?i)/grafana/?(.*)" /$1 break; proxy_pass http://echo; }',
         [Request(one, status=200) for one in ("/grafana", "/grafana/", "/grafana/d/a%20b?var-x=%24__all")]),
    Case("chart-vaultwarden",
         [ingress("/", tls=True, connection_proxy_header="keep-alive", force_ssl_redirect="true", proxy_body_size="1024m", proxy_connect_timeout="10",
                  proxy_read_timeout="1800", proxy_send_timeout="1800", configuration_snippet='more_set_headers "Request-Id: $req_id";')],
         PASS, [Request(status=308), UPLOAD], events=("configuration-snippet",)),
    Case("chart-immich", [ingress("/", tls=True, proxy_body_size="0", proxy_request_buffering="off", proxy_buffering="off")], PASS, [UPLOAD]),
    Case("chart-nextcloud", [ingress("/", tls=True, proxy_body_size="4G", client_body_buffer_size="1M"),
                             ingress(path("/.well-known/(card|cal)dav", kind=FREE), name="@name@-dav", use_regex="true",
                                     permanent_redirect="https://$host/remote.php/dav/")],
         PASS + ' location ~* "^/.well-known/(card|cal)dav" { return 301 https://$host/remote.php/dav/; }',
         [Request("/.well-known/caldav", method="PROPFIND", tls=True, status=301), UPLOAD,
          Request("/remote.php/dav/files/a/%C3%A9%20%231.txt", {"Destination": "https://@host@/b"}, method="MOVE", tls=True, status=200)]),
    Case("chart-argocd", [ingress(path(to="secure"), tls=True, force_ssl_redirect="true", backend_protocol="HTTPS")],
         f"location / {{ {SECURE} proxy_pass https://secure; }}",
         [Request(status=308), Request("/api/v1/repositories/https%3A%2F%2Fgit.example%2Fa.git", tls=True, status=200)]),
    Case("chart-keycloak", [ingress("/", tls=True, proxy_buffer_size="128k", custom_http_errors="", service_upstream="true")],
         PASS.replace("proxy_pass", "proxy_buffer_size 128k; proxy_buffers 4 128k; proxy_pass"),
         [Request(tls=True, replies={"echo": Reply(302, [("Location", "/realms/a"), ("Set-Cookie", "a=" + "b" * 9000)])}, status=302)]),
    Case("chart-legacy-class", [ingress(path("/jellyfin/", kind=FREE), annotations={"kubernetes.io/ingress.class": "nginx"})],
         "location /jellyfin/ { proxy_pass http://echo; }", [Request("/jellyfin", status=301), Request("/jellyfin/web/", status=200)]),
]
