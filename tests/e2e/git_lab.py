"""Helpers for tests of `agent sync`: a real git server, repositories on it, and readers of a source's status."""

import base64
import contextlib
import http.server
import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import textwrap
import threading
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
from apps_lab import laptop, read
from commands import eventually, sh
from compose_lab import web_image
from testnet import CACHE, ROOT, function, testnet

USER, PASSWORD = "deploy", "sesame-51c7"
TOOLS = {"sops": ("go-sops", "3.13"), "kustomize": ("kustomize", "5.8"), "helm": ("kubernetes-helm", "4.2")}
GIT = ("env", "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_NOSYSTEM=1", "git", "-c", "user.name=Ada", "-c", "user.email=ada@example.org")


def tool(name):
    """Returns the path of conda-forge's sops, kustomize or helm."""
    package, version = TOOLS[name]
    CACHE.mkdir(parents=True, exist_ok=True)
    sh("flock", CACHE / f"{name}.lock", ROOT / "tests/lib/conda-tool", f"{package}/{name}", version, "--help", timeout=900)
    return CACHE / f"tools/{name}-{version}/bin/{name}"


def web(text, port=None, broken=False, volume=False, **service):
    """Returns a Compose file whose service `web` serves `text`, or exits if `broken`. With `volume`, it has one at /data."""
    script = "exit 1" if broken else 'echo -n "$$TEXT" >/www/index.html; exec httpd -f -h /www'
    keys = {"image": "web:1", "restart": "always", "stop_signal": "SIGKILL", "command": ["sh", "-c", script], "environment": {"TEXT": text}}
    keys |= {"ports": [f"{port}:80"]} if port else {}
    keys |= {"volumes": ["data:/data"]} if volume else {}
    lines = "".join(f"    {key}: {json.dumps(value)}\n" for key, value in (keys | service).items())
    return f"services:\n  web:\n{lines}" + ("volumes:\n  data: {}\n" if volume else "")


def certificate(directory, *addresses):
    """Creates a self-signed certificate. Returns its file and its key's."""
    directory.mkdir(parents=True, exist_ok=True)
    files = directory / "cert.pem", directory / "key.pem"
    sh("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/CN=git",
       "-addext", "subjectAltName=" + ",".join(f"IP:{it}" for it in addresses), "-out", files[0], "-keyout", files[1])
    return files


class Backend(http.server.BaseHTTPRequestHandler):
    """Runs `git http-backend` for each request that has the password."""

    def handle(self):
        # A client may refuse the certificate or end a download.
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass

    def answer(self, code, headers):
        self.send_response(code)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()

    def do_GET(self):
        server, (path, _, query) = self.server.owner, self.path.partition("?")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        server.requests.append(self.path)
        if server.redirect:
            self.answer(301, {"Location": server.redirect + self.path, "Content-Length": 0})
            return
        if self.headers["Authorization"] != "Basic " + base64.b64encode(f"{USER}:{server.password}".encode()).decode():
            self.answer(401, {"WWW-Authenticate": 'Basic realm="git"', "Content-Length": 0})
            return
        env = {"PATH": os.environ["PATH"], "GIT_PROJECT_ROOT": server.dir, "GIT_HTTP_EXPORT_ALL": "1", "PATH_INFO": path,
               "QUERY_STRING": query, "REQUEST_METHOD": self.command, "CONTENT_TYPE": self.headers.get("Content-Type", ""),
               "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""), "GIT_PROTOCOL": self.headers.get("Git-Protocol", "")}
        with subprocess.Popen(["git", "http-backend"], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as git:
            git.stdin.write(body)
            git.stdin.close()
            headers = dict(line.split(": ", 1) for line in iter(lambda: git.stdout.readline().decode().strip(), ""))
            self.answer(int(headers.pop("Status", "200")[:3]), headers | {"Transfer-Encoding": "chunked"})
            while data := git.stdout.read1(1 << 16):
                server.sent += len(data)
                self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
            self.wfile.write(b"0\r\n\r\n")

    def do_POST(self):
        self.do_GET()

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True


class Server:
    """Serves the repositories in `directory` by HTTPS. Servers on the switches of several testnets may share a directory."""

    def __init__(self, directory, address=None):
        self.dir, self.address, self.port = Path(directory), address or f"10.200.{function('subnet')}.253", 0
        self.password, self.redirect, self.requests, self.sent, self.listener = PASSWORD, None, [], 0, None
        self.ca, self.key = certificate(Path(tempfile.mkdtemp(dir=self.dir)), self.address)
        self.password_file = self.ca.with_name("password")
        self.password_file.write_text(f"{PASSWORD}\n")
        self.flags = ("--username", USER, "--password-file", str(self.password_file), "--ca-file", str(self.ca))
        self.start()
        self.url = f"https://{self.address}:{self.port}"

    def start(self):
        """Listens, on the same port as before."""
        if self.listener:
            return
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.ca, self.key)
        self.listener = http.server.ThreadingHTTPServer((self.address, self.port), Backend)
        self.listener.socket = tls.wrap_socket(self.listener.socket, server_side=True, do_handshake_on_connect=False)
        self.listener.owner, self.port = self, self.listener.server_port
        threading.Thread(target=self.listener.serve_forever, daemon=True).start()

    def stop(self):
        if self.listener:
            self.listener.shutdown()
            self.listener.server_close()
            self.listener = None


class Repository:
    """A repository at `url` with the default branch `main`, and a working directory `dir` of it."""

    def __init__(self, server, name):
        self.server, self.name, self.url = server, name, f"{server.url}/{name}.git"
        self.bare, self.dir = server.dir / f"{name}.git", server.dir / "work" / name
        sh(*GIT, "init", "-q", "--bare", "-b", "main", self.bare)
        sh(*GIT, "init", "-q", "-b", "main", self.dir)
        self.git("remote", "add", "origin", self.bare)

    def git(self, *args, **options):
        return sh(*GIT, "-C", self.dir, *args, **options).strip()

    def write(self, files):
        """Writes text (dedented) or bytes. A Path makes a link to it, and None removes a file or directory."""
        for name, content in files.items():
            path = self.dir / name
            sh("rm", "-rf", path)
            if content is None:
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            if isinstance(content, Path):
                path.symlink_to(content)
            else:
                path.write_bytes(content if isinstance(content, bytes) else textwrap.dedent(content).lstrip("\n").encode())

    def commit(self, files=None, message="Change the apps", branch="main"):
        """Writes the files, commits the whole working directory, and pushes unless `branch` is None. Returns the ID."""
        self.write(files or {})
        self.git("add", "-Af")
        self.git("commit", "-q", "--allow-empty", "-m", message)
        if branch:
            self.push(branch)
        return self.git("rev-parse", "HEAD")

    def push(self, branch="main", revision="HEAD"):
        """Moves a branch, by force if necessary."""
        self.git("push", "-qf", "origin", f"{revision}:refs/heads/{branch}")


class GitLab(unittest.TestCase):
    """A testnet with the image web:1, and a git `server`. Readers default to the source that the test has added last."""

    nodes = 1
    # The names of TOOLS to put on the PATH of the tests and the agents.
    tools = ()
    source = None

    @classmethod
    def setUpClass(cls):
        cls.dir = Path(tempfile.mkdtemp(prefix="skein-git-"))
        cls.addClassCleanup(shutil.rmtree, cls.dir)
        cls.addClassCleanup(os.environ.update, PATH=os.environ["PATH"])
        os.environ["PATH"] = ":".join([*(str(tool(it).parent) for it in cls.tools), os.environ["PATH"]])
        testnet("down")
        cls.addClassCleanup(testnet, "down")
        testnet("up", "--nodes", cls.nodes, "--bare", timeout=1500)
        web_image()
        cls.server = Server(cls.dir)
        cls.addClassCleanup(cls.server.stop)

    def repository(self, name):
        return Repository(self.server, name)

    def sync(self, *args, code=0):
        """Runs `agent sync` on a laptop. Returns all that it said. With `code=None` it may fail."""
        return laptop("sync", *map(str, args), code=code)

    def add(self, repository, *flags, name=None, url=None, access=None, code=0):
        """Adds a source, named as the repository, until the test ends. `access` replaces the flags for password and CA."""
        self.source = name or repository.name
        self.addCleanup(self.sync, "remove", self.source, code=None)
        return self.sync("add", self.source, url or repository.url, *(repository.server.flags if access is None else access), *flags, code=code)

    def poll(self, source=None):
        """Asks for a poll, and does not wait for it."""
        self.sync("now", source or self.source, code=None)

    def status(self, source=None):
        text = self.sync("status", source or self.source, "-o", "json", code=None)
        assert "{" in text, text
        return json.JSONDecoder().raw_decode(text[text.index("{"):])[0]["sources"][0]

    def apps(self, source=None):
        return {it["name"]: it for it in self.status(source)["apps"]}

    def app(self, name, source=None):
        return self.apps(source)[name]

    def wait_until(self, what, probe, source=None, seconds=180, poll=True):
        """Asks for a poll, and waits until `probe` returns something true for the source's status. Returns that."""
        def look():
            status = self.status(source)
            found = probe(status)
            assert found, json.dumps(status, indent=1)
            return found

        if poll:
            self.poll(source)
        return eventually(what, look, seconds, every=1)

    def wait_for(self, app, state="Synced", commit=None, **options):
        """Waits until an app has a state, or one of a tuple of states, for a commit. Returns the app."""
        states = (state,) if isinstance(state, str) else state

        def matches(it):
            return it["name"] == app and it["state"] in states and commit in (None, it["commit"]["id"])

        return self.wait_until(f"{app} is {state} at {commit}", lambda it: next(filter(matches, it["apps"]), None), **options)

    def wait_for_head(self, commit, **options):
        """Waits until every app has been compared with a commit. Returns the status."""
        return self.wait_until(f"{commit} is checked", lambda it: (it["head"] or {}).get("id") == commit and it["isChecked"] and it, **options)

    def wait_for_problem(self, text, **options):
        return self.wait_until(f"a problem with {text!r}", lambda it: text in (it["problem"] or "") and it["problem"], **options)

    def page(self, port, node="n1"):
        """Returns what a published port serves, or nothing."""
        return read(f"http://{function('address', node)}:{port}/")

    def wait_for_page(self, port, text, node="n1", seconds=120):
        eventually(f"port {port} serves {text!r}", lambda: self.page(port, node) == text, seconds)
