"""Runs beside Patroni in each pod. Inserts rows, and logs each acknowledged one as `KIND POD TIME TIMELINE`."""

import contextlib
import os
import socket
import threading
import time

import psycopg2

POD, SCOPE = socket.gethostname(), os.environ["PATRONI_SCOPE"]
INSERT = "INSERT INTO rows VALUES (%s) RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)"
# A connection through the Service must not outlast a primary that has been cut off.
TIMEOUTS = {"connect_timeout": 5, "tcp_user_timeout": 5000, "keepalives_idle": 2, "keepalives_interval": 1}


def insert_rows(kind, connection):
    connection.autocommit = True
    with connection.cursor() as cursor, open(f"/logs/{POD}.{kind}", "a") as log:
        while True:
            row = f"{kind} {POD} {time.time():.3f}"
            with contextlib.suppress(psycopg2.errors.ReadOnlySqlTransaction if kind != "service" else ()):
                cursor.execute(INSERT, [row])
                log.write(f"{row} {cursor.fetchone()[0]}\n")
                log.flush()
            time.sleep(0.25)


def keep_inserting(kind, host, commit):
    while True:
        with contextlib.suppress(psycopg2.Error):
            connection = psycopg2.connect(host=host, user="postgres", options=f"-c synchronous_commit={commit} -c log_min_messages=fatal", **TIMEOUTS)
            with contextlib.closing(connection):
                insert_rows(kind, connection)
        time.sleep(1)


# A probe waits for no standby. It shows that a server is writable, and may be lost.
for arguments in (("probe", "127.0.0.1", "off"), ("direct", "127.0.0.1", "on"), ("service", SCOPE, "on")):
    threading.Thread(target=keep_inserting, args=arguments).start()
