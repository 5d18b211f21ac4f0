"""Certificates for the cases, made by openssl in a directory that lasts as long as the process."""

import functools
import tempfile
from pathlib import Path

from commands import sh

DIRECTORY = tempfile.TemporaryDirectory(prefix="skein-nginx-")
P256 = ("ec", "-pkeyopt", "ec_paramgen_curve:prime256v1")


def file(name):
    return f"{DIRECTORY.name}/{name}"


def text(name):
    return Path(name).read_text()


@functools.cache
def issue(name, by=None, *, authority=False, names=(), key=P256, subject=None):
    """Returns the files of a certificate and its key. `by` is such a pair; without it, the certificate signs itself."""
    pair = file(f"{name}.crt"), file(f"{name}.key")
    alternatives = ("-addext", "subjectAltName=" + ",".join(f"DNS:{one}" for one in names)) if names else ()
    sh("openssl", "req", "-x509", "-newkey", *key, "-nodes", "-days", "90", "-subj", subject or f"/CN={name}", *alternatives,
       "-addext", f"basicConstraints=critical,CA:{str(authority).upper()}", *(("-CA", by[0], "-CAkey", by[1]) if by else ()),
       "-out", pair[0], "-keyout", pair[1])
    return pair


def site():
    """The certificate of both gateways, unless a case has another."""
    return issue("site", names=("*.test",))


def backend(name="secure"):
    """The certificate of the backend `secure` or `dated`."""
    ca = issue("backend-ca", authority=True)
    return issue("secure", ca, names=("secure.test",)) if name == "secure" else plain("dated.test", ca)


def plain(name, by, days="30"):
    """A certificate as ingress-nginx's guide makes it, which is of version 1 before OpenSSL 3.2."""
    crt, key, request = (file(f"{name}.{kind}") for kind in ("crt", "key", "csr"))
    sh("openssl", "req", "-new", "-newkey", *P256, "-nodes", "-subj", f"/CN={name}", "-keyout", key, "-out", request)
    sh("openssl", "x509", "-req", "-in", request, "-CA", by[0], "-CAkey", by[1], "-set_serial", "2", "-days", days, "-out", crt)
    return crt, key
