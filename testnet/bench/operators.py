"""Clients that use an API server as controller-runtime and Patroni do. Each has a ServiceAccount and one HTTP/2 connection, and speaks JSON."""

import asyncio
import contextlib
import itertools
import json
import random
import ssl
import struct
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime

NAMES = [f"operator-{n}" for n in range(8)]
RENEW_SECONDS, STATUS_SECONDS, PATRONI_SECONDS = 2, 60, 10
LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
WIDGETS = "/apis/bench.example/v1/namespaces/default/widgets"
PATRONI_LOCK = "/api/v1/namespaces/default/configmaps/postgres-leader"
WATCHED_BY_ALL = [WIDGETS, "/api/v1/pods", "/api/v1/services", "/api/v1/secrets", "/api/v1/configmaps", "/apis/apps/v1/deployments"]
DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM, ACK, END_HEADERS, INITIAL_WINDOW_SIZE, WINDOW_BYTES = 1, 1, 4, 4, 1 << 30


class Refused(Exception):
    pass


def hpack_string(text: str) -> bytes:
    length, rest = [min(len(text), 127)], len(text) - 127
    while rest >= 128:
        length.append(rest % 128 + 128)
        rest //= 128
    return bytes(length + ([rest] if rest >= 0 else [])) + text.encode()


@dataclass
class Session:
    """Just enough HTTP/2 for small requests. It decodes no headers, since the body of an error is a Status."""

    address: tuple[str, int]
    authority: str
    name: str
    token: str
    counts: Counter
    streams: dict[int, tuple[bytearray, asyncio.Event]] = field(default_factory=dict)

    async def connect(self) -> None:
        context = ssl.create_default_context(cadata=self.authority)
        context.set_alpn_protocols(["h2"])
        self.reader, self.writer = await asyncio.open_connection(*self.address, ssl=context)
        self.ids = itertools.count(1, 2)
        self.writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
        self.send(WINDOW_UPDATE, 0, 0, WINDOW_BYTES.to_bytes(4))

    def send(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.writer.write(len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload)

    async def receive(self) -> None:
        with contextlib.closing(self.writer):
            while True:
                length, kind, flags, stream = struct.unpack(">3sBBI", await self.reader.readexactly(9))
                payload = await self.reader.readexactly(int.from_bytes(length))
                if kind in (SETTINGS, PING) and not flags & ACK:
                    self.send(kind, ACK, 0, payload if kind == PING else b"")
                elif stream in self.streams:
                    self.streams[stream][0].extend(payload if kind == DATA else b"")
                    if kind == RST_STREAM or flags & END_STREAM:
                        self.streams.pop(stream)[1].set()

    async def request(self, method: str, path: str, body: dict | None = None) -> bytearray:
        headers = {":method": method, ":scheme": "https", ":authority": self.address[0], ":path": path, "user-agent": f"{self.name}/v1.0.0",
                   "authorization": f"Bearer {self.token}", "accept": "application/json",
                   "content-type": "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"}
        stream = next(self.ids)
        answer, ended = self.streams[stream] = bytearray(), asyncio.Event()
        block = b"".join(b"\0" + hpack_string(name) + hpack_string(value) for name, value in headers.items())
        self.send(HEADERS, END_HEADERS | (0 if body else END_STREAM), stream, block)
        if body:
            self.send(DATA, END_STREAM, stream, json.dumps(body).encode())
        await ended.wait()
        return answer

    async def ask(self, method: str, path: str, body: dict | None = None) -> dict:
        text = await self.request(method, path, body)
        if not text.startswith(b"{") or (answer := json.loads(text))["kind"] == "Status":
            self.counts["failed requests"] += 1
            print(f"{self.address[0]}: {method} {path}: {text[:300].decode().strip()}", flush=True)
            raise Refused
        return answer


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


async def keep_writing(session: Session, what: str, period: float, method: str, path: str, edit: Callable[[dict], dict]) -> None:
    """Writes with the resourceVersion of the last answer, and reads again only after a failure."""
    last = None
    await asyncio.sleep(period * NAMES.index(session.name) / len(NAMES))
    while True:
        pause = asyncio.create_task(asyncio.sleep(period))
        try:
            last = await session.ask(method, path, edit(last or await session.ask("GET", path)))
            session.counts[what] += 1
        except Refused:
            last = None
        await pause


async def hold_lease(session: Session) -> None:
    spec = {"holderIdentity": f"{session.name}-6d4cf56db6-x7k2p_0b5c1f0e-7c1d-4c58-9d0e-3f6a2b8c9d11", "leaseDurationSeconds": 15,
            "acquireTime": now(), "leaseTransitions": 0}
    path = f"{LEASES}/{session.name}?timeout=5s"
    await keep_writing(session, "renewals", RENEW_SECONDS, "PUT", path, lambda it: it | {"spec": spec | {"renewTime": now()}})


async def write_status(session: Session) -> None:
    ready = {"type": "Ready", "status": "True", "reason": "Reconciled", "message": "all resources are up to date", "lastTransitionTime": now()}
    await keep_writing(session, "status writes", STATUS_SECONDS, "PUT", f"{WIDGETS}/{session.name}/status",
                       lambda it: it | {"status": {"conditions": [ready], "observedGeneration": 1, "lastSyncTime": now()}})


async def hold_patroni_lock(session: Session) -> None:
    lock = {"leader": "postgres-0", "ttl": "30", "transitions": "0", "acquireTime": now(), "optime": "67108960"}
    await keep_writing(session, "lock renewals", PATRONI_SECONDS, "PATCH", PATRONI_LOCK, lambda it: {
        "metadata": {"resourceVersion": it["metadata"]["resourceVersion"], "annotations": lock | {"renewTime": now()}}})


async def inform(session: Session, path: str) -> None:
    while True:
        with contextlib.suppress(Refused):
            version = (await session.ask("GET", f"{path}?limit=500&resourceVersion=0"))["metadata"]["resourceVersion"]
            query = f"watch=true&allowWatchBookmarks=true&resourceVersion={version}&timeoutSeconds={random.randint(300, 600)}"
            session.counts["new watches"] += 1
            await session.request("GET", f"{path}?{query}")
        await asyncio.sleep(2)


async def operate(session: Session, collections: list[str]) -> None:
    """A whole operator, which watches its share of `collections`."""
    watched = WATCHED_BY_ALL + collections[NAMES.index(session.name)::len(NAMES)]
    await asyncio.gather(hold_lease(session), write_status(session), *(inform(session, path) for path in watched))


@contextlib.contextmanager
def running(sessions: list[Session], work: Callable[[Session], Awaitable[None]]) -> Iterator[None]:
    """Runs `work` for each session in the background. Fails at the end of the block if any has stopped."""
    async def run() -> None:
        async with asyncio.TaskGroup() as group:
            for session in sessions:
                await session.connect()
                group.create_task(session.receive())
                group.create_task(work(session))

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        task = loop.create_task(run())
        thread = threading.Thread(target=loop.run_until_complete, args=[asyncio.wait([task])])
        thread.start()
        try:
            yield
        finally:
            loop.call_soon_threadsafe(task.cancel)
            thread.join()
        if not task.cancelled():
            task.result()
