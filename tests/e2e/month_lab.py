"""A small home server's three projects, on a machine with Docker Compose and on a cluster, and what their users see."""

import io
import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import tarfile
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(TESTS / "lib"), str(TESTS / "clients")]
from commands import said, sh  # noqa: E402
from compose_lab import Project, copy_libraries, unpacked, web_root  # noqa: E402
from installed import place  # noqa: E402
from reference_docker import LISTED  # noqa: E402
from testnet import CACHE, RUN, docker, function, get, testnet  # noqa: E402
from traffic import host, lan, within  # noqa: E402
from update_registry import ARCHITECTURE  # noqa: E402

# The clients stand on the switch, which is the hosts' gateway.
SWITCH = host("lab")
OUTSIDER, OUTSIDER6 = "203.0.113.5", "2001:db8::ff"
DATABASE_UID = 999

PROXY = """
services:
  nginx:
    image: web:1
    command: nginx -c /etc/proxy/nginx.conf
    restart: unless-stopped
    ports: ["80:80"]
    volumes: ["./conf:/etc/proxy:ro"]
    networks: [front]
networks:
  front: {external: true}
"""
NGINX = """
user root;
daemon off;
pid /run/nginx.pid;
error_log /dev/stderr;
events {}
http {
  access_log /dev/stdout;
  server {
    listen 80;
    allow 10.0.0.0/8;
    allow 172.16.0.0/12;
    allow 192.168.0.0/16;
    deny all;
    location = /motto { return 200 "one"; }
    location / { proxy_pass http://photos:8080; proxy_connect_timeout 2s; }
  }
}
"""
PHOTOS = """
services:
  photos:
    image: ${REGISTRY}/photos:release
    command: httpd -f -p 8080 -h /www
    init: true
    restart: unless-stopped
    ports: ["2283:8080"]
    volumes: ["${LIBRARY:-./library}:/library"]
    networks: [default, front]
    depends_on: {db: {condition: service_healthy}, redis: {condition: service_started}}
  db:
    image: databases:1
    user: "999:999"
    command:
    - sh
    - -ec
    - >-
      [ -e /data/PG_VERSION ] || { initdb --no-sync --no-locale --auth=trust; echo 'host all all all trust' >>/data/pg_hba.conf; };
      exec postgres -c listen_addresses='*'
    environment: {PGDATA: /data}
    stop_signal: SIGINT
    restart: unless-stopped
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1], interval: 3s, retries: 40}
    volumes: ["./postgres:/data"]
  redis:
    image: databases:1
    command: redis-server --dir /data --appendonly yes --appendfsync always --protected-mode no
    restart: unless-stopped
    volumes: ["redis:/data"]
volumes: {redis: {}}
networks:
  front: {external: true}
"""
# An upload can be repeated, since its answer may get lost.
APP = """#!/bin/sh -e
sql() { PGCONNECT_TIMEOUT=3 psql -h db -U postgres -qAtc "set client_min_messages = error; create table if not exists photos (name text primary key); $1"; }
if [ "$QUERY_STRING" ]; then
  echo "$QUERY_STRING" | dd of="/library/$QUERY_STRING" conv=fsync 2>/dev/null
  sync /library
  sql "insert into photos values ('$QUERY_STRING') on conflict do nothing"
  redis-cli -e -h redis sadd thumbnails "$QUERY_STRING" >/dev/null
fi
rows=$(sql "select name from photos")
thumbnails=$(redis-cli -e -h redis smembers thumbnails)
printf 'Content-Type: text/plain\\r\\n\\r\\n'
echo rows $rows
echo thumbnails $thumbnails
echo files $(cat /library/* 2>/dev/null)
echo version "$VERSION"
echo host "$(hostname)"
"""
DNS = """
services:
  dnsmasq:
    image: dns:1
    command: dnsmasq -d --no-resolv --log-queries --local=/home/ --addn-hosts=/etc/zone/hosts
    init: true
    restart: unless-stopped
    ports: ["53:53/udp", "53:53/tcp"]
    volumes: ["./zone:/etc/zone:ro"]
"""


def load_images():
    """Loads nginx, dnsmasq, PostgreSQL and Redis on all hosts."""
    testnet("image", "web:1", web_root())
    tree, root = unpacked("dnsmasq-base"), web_root("dns")
    copy_libraries(shutil.copy(tree / "usr/sbin/dnsmasq", root / "bin"), tree, root)
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n")
    testnet("image", "dns:1", root)
    testnet("manifests/databases", timeout=900)


def publish(registry, version):
    """Moves the tag photos:release to a version of the app."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        archive.add(CACHE / "databases-1", ".")
        script = tarfile.TarInfo("./www/cgi-bin/photos")
        script.size, script.mode = len(APP), 0o755
        archive.addfile(script, io.BytesIO(APP.encode()))
    layer = registry.put("photos", "layer", content.getvalue())
    search_path = (CACHE / "databases-1.changes").read_text().split()[1]
    config = {"os": "linux", "architecture": ARCHITECTURE, "created": f"202{version}-01-01T00:00:00Z",
              "config": {"Env": [search_path, f"VERSION={version}"]}, "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}}
    registry.put("photos", "manifest", {"config": registry.put("photos", "config", json.dumps(config).encode()), "layers": [layer]}, "release")


def request(client, server, port, path):
    """Returns the status and the body, as a client with this address gets them."""
    url = f"http://[{server}]:{port}{path}" if ":" in server else f"http://{server}:{port}{path}"
    text = said("nsenter", f"--net={SWITCH}", "curl", "-s", "--noproxy", "*", "-m", 10, "--interface", client, "-w", "%{http_code}", url)[1]
    return int(text[-3:]), text[:-3]


def resolve(client, server, name):
    """Returns the address that a DNS server has for a name, if any."""
    question = b"".join(bytes([len(label)]) + label.encode() for label in [*name.split("."), ""]) + struct.pack(">2H", 1, 1)
    with within(SWITCH), socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(3)
        udp.bind((client, 0))
        udp.connect((server, 53))
        udp.send(struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + question)
        answer = udp.recv(512)
    return socket.inet_ntoa(answer[-4:]) if answer[7] else None


class Home:
    """The projects in one machine's Docker. The commands for those in `adopted` go to Skein instead."""

    def __init__(self, node, registry, terminal=None):
        self.node, self.terminal, self.adopted, self.questions = node, terminal, set(), 0
        # Further addresses on which each project has to answer.
        self.further = {}
        self.projects = {
            "proxy": Project(f"{node}/proxy", PROXY, node, {"conf/nginx.conf": NGINX}),
            "photos": Project(f"{node}/photos", PHOTOS, node, {".env": f"REGISTRY={registry.address}\n"}),
            "dns": Project(f"{node}/dns", DNS, node, {"zone/hosts": "192.0.2.7 nas.home\n"}),
        }
        database = self.projects["photos"].dir / "postgres"
        database.mkdir(mode=0o700)
        os.chown(database, DATABASE_UID, DATABASE_UID)
        self.address, self.address6 = function("address", node), f"2001:db8::{node[1:]}"
        sh("nsenter", f"--net={host(node)}", "ip", "address", "add", f"{self.address6}/64", "dev", "eth0", "nodad")
        docker("network", "create", "front", node=node)
        self.first_host_name = None

    def run(self, command, may_fail=False):
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, input="", timeout=900)
        assert may_fail or done.returncode == 0, f"{' '.join(command)} exited {done.returncode}:\n{done.stdout}"
        return done.stdout

    def docker_compose(self, project, *args, **options):
        engine = f"DOCKER_HOST=unix://{RUN / self.node}/docker.sock"
        return self.run(["env", "-C", str(self.projects[project].dir), engine, str(place(LISTED) / "env/bin/docker-compose"), *args], **options)

    def agent(self, project, *args, **options):
        """Runs `agent` in the project's folder, at the terminal. Logs are the apps' own words, and go to a pipe."""
        if args[:2] == ("compose", "logs"):
            return self.run([*self.projects[project].command()[:-1], *args], **options)
        return self.terminal.type(self.projects[project], *args, **options)

    def compose(self, project, *args, **options):
        """Runs the Compose that the project belongs to."""
        if project in self.adopted:
            return self.agent(project, "compose", *args, **options)
        return self.docker_compose(project, *args, **options)

    def floating(self, project):
        services = get("services", "-n", project, "-l", "skein.dev/floating")["items"]
        return services[0]["status"]["loadBalancer"]["ingress"][0]["ip"]

    def upload(self, name, address=None):
        return request(lan(254), address or self.address, 80, f"/cgi-bin/photos?{name}")[0] == 200

    def on_all(self, project, probe):
        """Returns what all of a project's addresses answer, or each answer if they differ."""
        answers = {address: probe(address) for address in (self.address, *self.further.get(project, ()))}
        return answers[self.address] if len(set(answers.values())) == 1 else answers

    def dns_client(self, address):
        """Returns the address under which the DNS server logs an outsider."""
        self.questions += 1
        name = f"q{self.questions}.home"
        resolve(OUTSIDER, address, name)
        lines = [line for line in self.compose("dns", "logs").splitlines() if f"query[A] {name} from" in line]
        return lines[0].split()[-1] if lines else None

    def look(self):
        """Returns a probe for each thing that a user can see."""
        page = request(lan(254), self.address, 2283, "/cgi-bin/photos")[1]
        app = {words[0]: sorted(words[1:]) for words in map(str.split, page.splitlines()) if words}
        self.first_host_name = self.first_host_name or app.get("host")

        def status(client, path):
            return lambda: self.on_all("proxy", lambda it: request(client, it, 80, path)[0])

        return {
            **{key: lambda key=key: app.get(key) for key in ("rows", "thumbnails", "files", "version")},
            "has_first_host_name": lambda: app.get("host") == self.first_host_name,
            "neighbour": status(lan(254), "/cgi-bin/photos"),
            "outsider": status(OUTSIDER, "/cgi-bin/photos"),
            "motto": lambda: request(lan(254), self.address, 80, "/motto")[1],
            "ipv6": lambda: request(OUTSIDER6, self.address6, 2283, "/cgi-bin/photos")[0],
            "nas": lambda: self.on_all("dns", lambda it: resolve(lan(254), it, "nas.home")),
            "dns_client": lambda: self.on_all("dns", self.dns_client),
            "has_old_log": lambda: "/cgi-bin/photos?adopted " in self.compose("proxy", "logs"),
        }
