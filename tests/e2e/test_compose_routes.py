"""Traefik's labels in a Compose file, served by the gateway."""

import base64
import hashlib
import http.client
import ssl
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from commands import eventually
from compose_lab import Project, web_image
from testnet import boot, kubectl
from traffic import connect, lan

USERS = "ann:{SHA}" + base64.b64encode(hashlib.sha1(b"open").digest()).decode()
LOGIN = {"Authorization": "Basic " + base64.b64encode(b"ann:open").decode()}
FILE = """
    services:
      proxy:
        image: traefik:v3
        command: [--providers.docker]
        ports: ["80:80", "443:443"]
      login:
        image: web:1
        command: [sh, -c, "mkdir /tmp/www && echo yes >/tmp/www/allow && exec httpd -f -p 9091 -h /tmp/www"]
        entrypoint: []
      web:
        image: web:1
        entrypoint: []
        command: [sh, -c, "mkdir -p /tmp/www/admin /tmp/www/v1 && echo home >/tmp/www/index.html && exec httpd -f -p 3000 -h /tmp/www"]
        depends_on: [proxy]
        labels:
          - traefik.http.services.web.loadbalancer.server.port=3000
          - traefik.http.routers.web.rule=Host(`web.test`) || Host(`www.test`)
          - traefik.http.routers.admin.rule=Host(`web.test`) && PathPrefix(`/admin`) && !ClientIP(`192.0.2.0/24`)
          - traefik.http.routers.api.rule=Host(`web.test`) && PathRegexp(`^/v[0-9]+/`)
          - traefik.http.routers.api.middlewares=users,strip
          - traefik.http.middlewares.users.basicauth.users=@users@
          - traefik.http.middlewares.strip.stripprefixregex.regex=/v[0-9]+
          - traefik.http.routers.plain.rule=Host(`secure.test`)
          - traefik.http.routers.plain.entrypoints=http
          - traefik.http.routers.plain.middlewares=up
          - traefik.http.middlewares.up.redirectscheme.scheme=https
          - traefik.http.routers.secure.rule=Host(`secure.test`)
          - traefik.http.routers.secure.entrypoints=https
          - traefik.http.routers.secure.tls=true
          - traefik.http.routers.sso.rule=Host(`sso.test`)
          - traefik.http.routers.sso.middlewares=sso@docker
          - traefik.http.middlewares.sso.forwardauth.address=http://login:9091/allow
          - traefik.http.routers.lan.rule=Host(`lan.test`)
          - traefik.http.routers.lan.middlewares=lan@file
""".replace("@users@", USERS)
MIDDLEWARE = """{"apiVersion": "traefik.io/v1alpha1", "kind": "Middleware", "metadata": {"name": "lan.file", "namespace": "routes"},
                 "spec": {"ipAllowList": {"sourceRange": ["10.0.0.0/8"]}}}"""
NETWORK = "networks: {default: {name: proxy, external: true}}\n"
EDGE = """
services:
  traefik:
    image: traefik:v3
    ports: ["80:80", "443:443"]
    volumes: ["./conf:/etc/traefik"]
"""
EDGE_FILES = {
    "conf/traefik.yml": """
        entryPoints:
          plain: {address: ":80", http: {redirections: {entryPoint: {to: secure}}}}
          secure: {address: ":443", http: {tls: {}, middlewares: [users@file]}}
        providers:
          docker:
          file: {filename: /etc/traefik/dynamic.toml}
    """,
    "conf/dynamic.toml": f"""
        [http.middlewares]
        users.basicAuth.users = ["{USERS}"]
        sso.forwardAuth.address = "http://portal:3000/allow"
    """,
}
APP = """
services:
  NAME:
    image: web:1
    entrypoint: []
    command: [sh, -c, "mkdir /tmp/www && cd /tmp/www && touch allow index.html && exec httpd -f -p 3000"]
    expose: [3000]
    labels:
      traefik.http.routers.NAME.rule: Host(`NAME.test`)
"""


def request(host, path="/", headers=None, tls=False):
    connection = http.client.HTTPConnection(host)
    connection.sock = connect(lan(1), 443 if tls else 80)
    if tls:
        connection.sock = ssl._create_unverified_context().wrap_socket(connection.sock, server_hostname=host)
    connection.request("GET", path, headers=headers or {})
    answer = connection.getresponse()
    answer.read()
    connection.close()
    return answer


def expect(status, *args, **options):
    def look():
        assert (answer := request(*args, **options)).status == status, answer.status
        return answer

    return eventually(f"{status} for {args}", look, 20, despite=(OSError,))


def setUpModule():
    boot("--nodes", "1", "--bare")


class Routes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        web_image()
        cls.output = Project("routes", FILE)("up", "--wait")
        expect(200, "web.test")

    def test_every_host_of_a_rule_is_served(self):
        expect(200, "www.test")
        expect(200, "www.test", tls=True)
        expect(404, "other.test")

    def test_rule_that_cannot_be_matched_closes_its_path(self):
        self.assertRegex(self.output, r'compose.yaml:18: .*"admin" is closed')
        expect(503, "web.test", "/admin/")

    def test_middlewares_apply_to_an_anchored_expression(self):
        expect(401, "web.test", "/v1/")
        expect(200, "web.test", "/v1/", LOGIN)
        expect(404, "web.test", "/old/v1/")

    def test_plain_http_is_redirected(self):
        self.assertEqual(expect(308, "secure.test", "/a?b").headers["Location"], "https://secure.test/a?b")
        expect(200, "secure.test", tls=True)

    def test_forward_auth_reaches_a_service_of_the_project(self):
        expect(200, "sso.test")

    def test_unknown_middleware_closes_the_route_until_it_is_created(self):
        self.assertIn("create the Middleware lan.file in the namespace routes", self.output)
        expect(503, "lan.test")
        kubectl("apply", "-f", "-", stdin=MIDDLEWARE)
        expect(200, "lan.test")

    def test_traefik_of_another_project_guards_the_routes(self):
        portal, edge = Project("portal", NETWORK + APP.replace("NAME", "portal")), Project("edge", NETWORK + EDGE, files=EDGE_FILES)
        wiki = Project("wiki", NETWORK + APP.replace("NAME", "wiki") + "      traefik.http.routers.wiki.middlewares: sso@file\n")
        self.assertIn("routes get no guards from entry points", portal("up", "-d"))
        self.assertIn("only after `up` in each: portal", edge("up", "--wait"))
        self.assertNotIn("warning", wiki("up", "--wait"))
        self.assertEqual(expect(301, "wiki.test", "/a").headers["Location"], "https://wiki.test/a")
        expect(401, "wiki.test", tls=True)
        expect(200, "wiki.test", "/", LOGIN, tls=True)

        edge.edit("/allow", "/deny", "conf/dynamic.toml")
        edge("up", "-d")
        expect(404, "wiki.test", "/", LOGIN, tls=True)
        edge("down")
        expect(503, "wiki.test", "/", LOGIN, tls=True)


if __name__ == "__main__":
    unittest.main(verbosity=2)
