"""Sets up Skein and Debian's nginx with the same cases, in front of the same backends."""

import dataclasses
import itertools
import re
import subprocess
import unittest
from pathlib import Path

import backends
import pki
import wire
from case import Request, ingress, secret
from commands import eventually, sh
from testnet import AGENT, NAME, RUN, boot, get, kubectl, on
from traffic import host, lan, listed, unpacked, within

CLIENTS = {"client": 201, "second": 202, "third": 203, "proxy": 204}
FIRST_BACKEND = 210
# The headers that ingress-nginx sends to a backend. A location that sets one of its own must include the rest again.
PROXY_HEADERS = {
    "Host": "$best_http_host", "X-Request-ID": "$req_id", "X-Real-IP": "$remote_addr", "X-Forwarded-For": "$remote_addr",
    "X-Forwarded-Host": "$best_http_host", "X-Forwarded-Port": "$pass_port", "X-Forwarded-Proto": "$pass_access_scheme",
    "X-Forwarded-Scheme": "$pass_access_scheme", "X-Scheme": "$pass_access_scheme", "X-Original-Forwarded-For": "$trusted_for",
    "Proxy": '""', "Upgrade": "$http_upgrade", "Connection": "$connection_upgrade",
}
NGINX = """daemon off; user root; pid nginx.pid; error_log error.log info; events { worker_connections 1024; }
http {
  access_log off; server_names_hash_bucket_size 128; server_names_hash_max_size 4096; variables_hash_max_size 4096;
  client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
  ssl_protocols TLSv1.2 TLSv1.3; client_max_body_size 0; proxy_http_version 1.1; proxy_redirect off; proxy_buffering off;
  set_real_ip_from @proxy@; real_ip_header X-Forwarded-For; real_ip_recursive on;
  map $realip_remote_addr $trusted { default 0; @proxy@ 1; }
  map $trusted $trusted_for { default ""; 1 $http_x_forwarded_for; }
  map $http_host $own_host { default $http_host; "" $host; }
  map $trusted$http_x_forwarded_host $best_http_host { default $own_host; "~^1(?<first_host>[^,]+)" $first_host; }
  map $trusted$http_x_forwarded_proto $pass_access_scheme { default $scheme; ~^1. $http_x_forwarded_proto; }
  map $trusted$http_x_forwarded_port $pass_port { default $server_port; ~^1. $http_x_forwarded_port; }
  map $http_x_request_id $req_id { default $http_x_request_id; "" $request_id; }
  map $http_upgrade $connection_upgrade { default upgrade; "" ""; }
  include proxy.conf;
  server { listen 80 default_server; listen 443 ssl http2 default_server; include site.conf; return 404; }
"""

words = {}
marks = itertools.count()


def address(gateway):
    return lan(1 if gateway == "skein" else 254)


def fill(value, case=None):
    """Replaces the words that case.py lists."""
    if isinstance(value, str):
        own = {"name": case.name, "host": f"{case.name}.test", "dir": str(RUN / "nginx" / case.name)} if case else {}
        return re.sub(r"@([a-z0-9-]+)@", lambda found: own.get(found[1]) or words.get(found[1], found[0]), value)
    if isinstance(value, dict):
        return {fill(key, case): fill(item, case) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(fill(item, case) for item in value)
    if dataclasses.is_dataclass(value):
        return dataclasses.replace(value, **fill(vars(value), case))
    return value


def start(cases):
    boot("--nodes", "1", "--no-docker")
    words.update({name: own_address(last) for name, last in CLIENTS.items()})
    for last, name in enumerate(itertools.chain(*backends.SERVICES.values()), FIRST_BACKEND):
        words[name] = f"{lan(last)}:{backends.start(name, own_address(last))}"
    start_nginx(cases)
    site = secret(dict(zip(("tls.crt", "tls.key"), map(pki.text, pki.site()), strict=True)), "site", "kubernetes.io/tls")
    create([site, *services(), *(fill(thing, case) for case in cases for thing in case.objects)])
    configure({"trusted-proxies": words["proxy"]})


def own_address(last):
    sh("ip", "addr", "add", f"{lan(last)}/24", "dev", f"sw-{NAME[:11]}")
    return lan(last)


def create(things):
    kubectl("create", "--validate=false", "-f", "-", stdin=listed(things))


def services():
    for name, endpoints in backends.SERVICES.items():
        yield {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"name": "web", "port": 80}]}}
        for endpoint in endpoints:
            ip, port = words[endpoint].split(":")
            yield {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                   "metadata": {"name": endpoint, "labels": {"kubernetes.io/service-name": name}},
                   "endpoints": [{"addresses": [ip], "conditions": {"ready": True}}], "ports": [{"name": "web", "port": int(port)}]}


def configure(settings):
    """Changes cluster settings; None unsets one. Returns once they, and all objects so far, are in force."""
    for name, value in settings.items():
        on("n1", AGENT, "settings", *(("unset", name) if value is None else ("set", name, value)))
    mark = f"mark-{next(marks)}"
    create([ingress(name=mark, host=f"{mark}.test")])
    eventually(mark, lambda: wire.send(address("skein"), words["client"], Request(host=f"{mark}.test")).status == 200, every=0.05)


def warnings(names):
    events = get("events", "--all-namespaces")["items"]
    return [f"{event['reason']}: {event['message']}" for event in events if event["type"] == "Warning" and event["involvedObject"]["name"] in names]


def start_nginx(cases):
    directory = RUN / "nginx"
    (directory / "temp").mkdir(parents=True)
    (directory / "site.conf").write_text(certificate(pki.site()))
    for file, without in (("proxy.conf", ""), ("proxy-but-host.conf", "Host")):
        (directory / file).write_text("".join(f"proxy_set_header {name} {value};\n" for name, value in PROXY_HEADERS.items() if name != without))
    upstreams = [f"upstream {name} {{ {''.join(f'server {words[one]} max_fails=0; ' for one in endpoints)}}}\n"
                 for name, endpoints in backends.SERVICES.items() if endpoints]
    (directory / "nginx.conf").write_text("".join([fill(NGINX), *upstreams, *(server(case, directory) for case in cases), "}\n"]))
    command = unpacked("nginx", "usr/sbin/nginx"), "-e", "stderr", "-p", directory, "-c", "nginx.conf"
    with within(host("lab")):
        sh(*command, "-t")
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    unittest.addModuleCleanup(process.wait)
    unittest.addModuleCleanup(process.terminate)
    eventually("nginx", lambda: wire.send(address("nginx"), words["client"], Request(host="none.test")).status)


def certificate(pair):
    return f"ssl_certificate {pair[0]}; ssl_certificate_key {pair[1]};"


def server(case, directory):
    """Writes a case's configuration into a file of its own, which nginx then names in its errors."""
    own = directory / case.name
    own.mkdir()
    for name, content in case.files.items():
        Path(own, name).write_bytes(wire.encoded(fill(content, case)))
    head = f"listen 80; listen 443 ssl; server_name @host@; {certificate(case.certificate or pki.site())}"
    (own / "case.conf").write_text(fill(case.http + ("" if case.nginx is None else f"\nserver {{ {head}\n{case.nginx}\n}}\n"), case))
    return f"include {own}/case.conf;\n"
