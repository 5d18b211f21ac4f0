"""An app on PostgreSQL whose every release is an image that migrates the schema to its own number.

A release also runs on a newer schema, so that a test can see it do so. Each start is reported to the test, where no rollback erases it."""

import json
import threading
import unittest
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from compose_lab import postgres_image
from testnet import RUN, docker, function

DATABASE_IMAGE = "ledger-db:1"
SCHEMA = "(select coalesce(max(release), 0) from migrations)"
DATABASE = 'curl -sm2 "$OBSERVER/start/$NAME/0/0"; exec /bin/start'
APP = rf"""
trap 'exit 0' TERM
sql() {{ until psql -qAtc "$1"; do sleep 0.3; done; }}
sql 'create table if not exists migrations (release int, is_broken bool); create table if not exists entries (id int)'
curl -sm2 "$OBSERVER/start/$NAME/$RELEASE/$(sql 'select {SCHEMA}')"
sql "insert into migrations select $RELEASE, $CRASHES where {SCHEMA} < $RELEASE"
[ "$(sql "select count(*) from migrations where release = $RELEASE and is_broken")" = 0 ] || {{ echo 'fatal: bad migration'; exit 1; }}

mkdir -p /tmp/cgi-bin
route() {{ printf '#!/bin/sh\nif body=$(%s); then echo; echo "$body"; else echo "Status: 503"; echo; fi\n' "$2" >/tmp/cgi-bin/$1; }}
route health 'pg_isready -q'
route write 'psql -qAtc "insert into entries values ($QUERY_STRING) returning $RELEASE, {SCHEMA}" && hostname'
route break 'psql -qc "update migrations set is_broken = true where release = $RELEASE"'
chmod +x /tmp/cgi-bin/*
httpd -f -p 8080 -h /tmp & wait
exit 1
"""


@dataclass(frozen=True)
class Start:
    """A start of the container with this variable NAME, and the schema that it found. The database gives 0 for both numbers."""

    name: str
    release: int
    schema: int


class Observer(ThreadingHTTPServer):
    """Collects the starts on the testnet's switch, and answers any other request with 404."""

    def __init__(self):
        super().__init__((f"10.200.{function('subnet')}.253", 0), Handler)
        self.address = "{}:{}".format(*self.server_address)
        self.starts = []
        threading.Thread(target=self.serve_forever, daemon=True).start()
        unittest.addModuleCleanup(self.server_close)
        unittest.addModuleCleanup(self.shutdown)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        match self.path.split("/"):
            case ["", "start", name, release, schema]:
                self.server.starts.append(Start(name, int(release), int(schema)))
                self.send_response(200)
            case _:
                self.send_response(404)
        self.end_headers()

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


def load_images(releases, crashing, nodes=("n1",)):
    """Loads the database and `ledger:N` for each release. Those in `crashing` exit after their migration. Returns the observer."""
    observer = Observer()
    postgres_image()
    base = docker("create", "postgres:1").strip()
    images = {DATABASE_IMAGE: (DATABASE, "")}
    images |= {f"ledger:{it}": (APP, f"RELEASE={it} CRASHES={it in crashing} PGHOST=db PGCONNECT_TIMEOUT=2") for it in releases}
    for name, (script, variables) in images.items():
        docker("commit", "-c", f"ENV OBSERVER=http://{observer.address} {variables}", "-c", f"CMD {json.dumps(['sh', '-c', script])}", base, name)
    docker("rm", base)
    # A commit on each node would give one release several image IDs.
    if others := set(nodes) - {"n1"}:
        docker("save", "-o", RUN / "ledger.tar", *images)
        for node in others:
            docker("load", "-i", RUN / "ledger.tar", node=node)
    return observer
