"""The vocabulary of the files cases_*.py, each of which has a list CASES.

In a case's objects, nginx configuration and requests, these words are replaced:
  @name@                 a name of the case's own, for its objects, zones and variables
  @host@                 the case's host, NAME.test; it may use any name that ends in it
  @client@ @second@ @third@ @proxy@   the clients' addresses; only the last one is a trusted proxy
  @dir@                  the directory of its `files`
  @SERVICE@              the ADDRESS:PORT of a backend
"""

import base64
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, field

PREFIX = "nginx.ingress.kubernetes.io/"


@dataclass
class Reply:
    """A backend's answer. Without one, it says 200 and its own name."""

    status: int = 200
    headers: dict | list = field(default_factory=dict)
    body: bytes | str | None = None
    _: KW_ONLY
    # These bytes are sent instead, and the connection is closed.
    raw: bytes | None = None
    delay: float = 0
    # The backend answers before it reads the request's body, and closes.
    early: bool = False


@dataclass
class Request:
    """One request on a new connection. It goes to nginx and to Skein, and both must do the same."""

    target: str = "/"
    headers: dict | list = field(default_factory=dict)
    _: KW_ONLY
    method: str = "GET"
    body: bytes | str | None = None
    chunked: bool = False
    host: str = "@host@"
    source: str = "client"
    tls: bool = False
    sni: str | None = None
    # The files of a client certificate and of its key.
    certificate: tuple[str, str] | None = None
    h2: bool = False
    # These bytes are sent instead. `answers` says how many responses are read.
    raw: bytes | str | None = None
    answers: int = 1
    half_close: bool = False
    # By backend: a Reply, or a function from an Arrival to one.
    replies: dict = field(default_factory=dict)
    # The status that both must give, so that they do not agree by failing alike.
    status: int | None = None
    # The number of arrivals to wait for, if some come after the response.
    arrivals: int = 0
    # More response headers to compare, or "body", "closed" (by the server, afterwards) and "certificate".
    compare: tuple = ()
    # Headers of either direction not to compare, or "body" or "arrivals".
    ignore: tuple = ()
    # The reason for an intended difference. `status` is then Skein's. The test fails if the two agree.
    differs: str | None = None


@dataclass
class Case:
    """Objects for Skein, the same for nginx, and requests.

    `nginx` is the inside of the server @host@, which listens on 80 and 443; None makes no server. `http` stands beside it.
    A request may also be a function of `send`, called once for each gateway; the two results must be equal and not None.
    `send(Request)` returns a wire.Answer.
    """

    name: str
    objects: list
    nginx: str | None
    requests: list[Request | Callable]
    _: KW_ONLY
    http: str = ""
    files: dict = field(default_factory=dict)
    # The files of the certificate and key that nginx presents.
    certificate: tuple[str, str] | None = None
    # Cluster settings that hold during this case only.
    settings: dict = field(default_factory=dict)
    # Texts that must each be part of a Warning about one of the case's objects.
    events: tuple = ()


def only_skein(observe, expected):
    """A request for what this nginx cannot judge: `observe(send)` must return `expected`."""
    def request(send):
        return observe(send) if send.gateway == "skein" else send.fill(expected)

    request.__name__ = repr(expected)
    return request


def path(text="/", to="echo", kind="Prefix"):
    return {"path": text, "pathType": kind, "backend": {"service": {"name": to, "port": {"number": 80}}}}


def ingress(*paths, name="@name@", host="@host@", tls=False, annotations=None, spec=None, **nginx):
    """An Ingress. Keywords are ingress-nginx's annotations. `tls`: True for the certificate that nginx has too, or a Secret."""
    annotations = {PREFIX + key.replace("_", "-"): value for key, value in nginx.items()} | (annotations or {})
    rule = {"host": host, "http": {"paths": [path(one) if isinstance(one, str) else one for one in paths or ["/"]]}}
    secured = {"tls": [{"hosts": [host], "secretName": "site" if tls is True else tls}]} if tls else {}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "annotations": annotations},
            "spec": {"rules": [rule]} | secured | (spec or {})}


def secret(data, name="@name@", kind="Opaque"):
    encoded = {key: base64.b64encode(value.encode() if isinstance(value, str) else value).decode() for key, value in data.items()}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": kind, "data": encoded}


def config_map(data, name="@name@"):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}
