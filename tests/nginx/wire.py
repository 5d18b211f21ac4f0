"""An HTTP/1.1 client that sends exactly what it is given. Text stands for bytes as in Latin-1. HTTP/2 is left to curl."""

import io
import socket
import ssl
import subprocess
from dataclasses import dataclass, field

TIMEOUT = 8


@dataclass
class Answer:
    # None if the connection failed or ended before a whole response.
    status: int | None = None
    # By lower-case name; several values are joined by line feeds.
    headers: dict = field(default_factory=dict)
    body: bytes = b""
    # The answers to pipelined requests after the first.
    later: list = field(default_factory=list)
    closed: bool | None = None
    certificate: bytes | None = None
    arrivals: list = field(default_factory=list)
    error: str = ""


def encoded(text):
    return text.encode("latin-1") if isinstance(text, str) else text


def pairs(headers):
    return list(headers.items() if isinstance(headers, dict) else headers)


def head_bytes(line, headers):
    return encoded("".join([line, "\r\n", *(f"{name}: {value}\r\n" for name, value in headers), "\r\n"]))


def read_line(reader):
    if not (line := reader.readline()):
        raise EOFError("the connection ended")
    return line.decode("latin-1").rstrip("\r\n")


def read_head(reader):
    first, headers = read_line(reader), {}
    while line := read_line(reader):
        name, _, value = line.partition(":")
        name, value = name.lower(), value.strip(" \t")
        headers[name] = f"{headers[name]}\n{value}" if name in headers else value
    return first, headers


def read_exactly(reader, length):
    if len(data := reader.read(length)) < length:
        raise EOFError("the body was cut short")
    return data


def read_body(reader, headers, until_closed=False):
    if headers.get("transfer-encoding", "").lower() == "chunked":
        chunks = []
        while length := int(read_line(reader).split(";")[0], 16):
            chunks.append(read_exactly(reader, length + 2)[:-2])
        while read_line(reader):
            pass
        return b"".join(chunks)
    if "content-length" in headers:
        return read_exactly(reader, int(headers["content-length"]))
    return reader.read() if until_closed else b""


def read_answer(reader, method="GET", interim=False):
    """Reads a response. Those with a status of 1xx are skipped unless `interim` is set."""
    line, headers = read_head(reader)
    status = int(line.split(" ")[1])
    if status < 200 and status != 101 and not interim:
        return read_answer(reader, method)
    is_empty = method == "HEAD" or status < 200 or status in (204, 304)
    return Answer(status, headers, b"" if is_empty else read_body(reader, headers, until_closed=True))


def request_bytes(request):
    if request.raw is not None:
        return encoded(request.raw)
    headers, body = [("Host", request.host), *pairs(request.headers)], encoded(request.body or b"")
    if request.chunked:
        headers.append(("Transfer-Encoding", "chunked"))
        chunks = [body[at:at + 16384] for at in range(0, len(body), 16384)]
        body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])
    elif request.body is not None:
        headers.append(("Content-Length", len(body)))
    return head_bytes(f"{request.method} {request.target} HTTP/1.1", headers) + body


def server_name(request):
    return request.host.split(":")[0] if request.sni is None else request.sni


def connect(address, source, request, port=None):
    stream = socket.create_connection((address, port or (443 if request.tls else 80)), TIMEOUT, (source, 0))
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return secure(stream, request) if request.tls else stream


def secure(stream, request):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if request.certificate:
        context.load_cert_chain(*request.certificate)
    return context.wrap_socket(stream, server_hostname=server_name(request) or None)


def send(address, source, request):
    """Sends the whole request before it reads, as most client libraries do."""
    if request.h2:
        return curl(address, source, request)
    try:
        with connect(address, source, request) as stream, stream.makefile("rb") as reader:
            certificate = stream.getpeercert(True) if request.tls else None
            # A corked request arrives in one segment with its FIN.
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, request.half_close)
            stream.sendall(request_bytes(request))
            if request.half_close:
                stream.shutdown(socket.SHUT_WR)
            answer, *later = [read_answer(reader, request.method) for _ in range(request.answers)]
            answer.later, answer.certificate = later, certificate
            answer.closed = is_closed(stream, reader) if "closed" in request.compare else None
            return answer
    except (OSError, EOFError) as error:
        return Answer(error=repr(error))


def is_closed(stream, reader):
    stream.settimeout(0.3)
    try:
        return reader.read(1) == b""
    except TimeoutError:
        return False


def curl(address, source, request):
    name = server_name(request)
    command = ["curl", "-sSik", "--http2", "--noproxy", "*", "-m", str(TIMEOUT), "--interface", source, "--resolve", f"{name}:443:{address}",
               "--request-target", request.target, *(["-I"] if request.method == "HEAD" else ["-X", request.method]), f"https://{name}/"]
    for key, value in [("Host", request.host), *pairs(request.headers)]:
        command += ["-H", encoded(f"{key}: {value}")]
    if request.body is not None:
        command += ["-T", "-"] if request.chunked else ["--data-binary", "@-"]
    if request.certificate:
        command += ["--cert", request.certificate[0], "--key", request.certificate[1]]
    done = subprocess.run(command, input=encoded(request.body or b""), capture_output=True)
    if done.returncode != 0:
        return Answer(error=done.stderr.decode())
    assert done.stdout.startswith(b"HTTP/2 "), done.stdout[:99]
    return read_answer(io.BytesIO(done.stdout), request.method)
