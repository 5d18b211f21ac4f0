"""Odd but common certificates and keys: each is presented as by nginx, or gets an Event and the default certificate."""

import re
import ssl
from pathlib import Path

import pki
from case import Case, Request, ingress, secret
from commands import sh

PLAIN = "location / { proxy_pass http://echo; }"
ROOT = pki.issue("root", authority=True)
INTERMEDIATE = pki.issue("intermediate", ROOT, authority=True)
LEAF = pki.issue("leaf", INTERMEDIATE, names=("*.test",))
RSA = pki.issue("rsa", key=("rsa:2048",))
P384 = pki.issue("p-384", key=("ec", "-pkeyopt", "ec_paramgen_curve:secp384r1"))
leaf, key, intermediate, root = map(pki.text, (*LEAF, INTERMEDIATE[0], ROOT[0]))


def objects(chain, private):
    return [secret({"tls.crt": chain, "tls.key": private}, kind="kubernetes.io/tls"), ingress(tls="@name@")]


def served(name, chain, private, *more, nginx=None):
    """`nginx` names the files that nginx gets, if it refuses these."""
    own = pki.file(f"{name}.given.crt"), pki.file(f"{name}.given.key")
    for file, text in zip(own, (chain, private), strict=True):
        Path(file).write_bytes(text.encode())
    requests = [Request(tls=True, status=200, compare=("certificate",)), *more]
    return Case(f"pem-{name}", objects(chain, private), PLAIN, requests, certificate=nginx or own)


def refused(name, chain, private, event):
    return Case(f"pem-{name}", objects(chain, private), PLAIN, [Request(tls=True, status=200)], events=(event,))


def generated(name, *kind):
    return map(pki.text, pki.issue(name, key=kind))


def version_1(days):
    request = sh("openssl", "req", "-new", "-key", RSA[1], "-subj", "/CN=old.test")
    return sh("openssl", "x509", "-req", "-signkey", RSA[1], "-days", days, stdin=request)


def without_point(file):
    """The key as Java writes it."""
    return sh("openssl", "pkcs8", "-topk8", "-nocrypt", stdin=sh("openssl", "ec", "-no_public", "-in", file))


def verifies(send):
    """A client that trusts only the root builds the chain."""
    context = ssl.create_default_context(cafile=ROOT[0])
    context.check_hostname = False
    with context.wrap_socket(send.connect(Request(), 443), server_hostname=send.fill("@host@")) as stream:
        return stream.getpeercert()["subject"]


def whole_chain():
    Path(pki.file("chain.crt")).write_text(leaf + intermediate)
    return pki.file("chain.crt"), LEAF[1]


BAG = "Bag Attributes\n    localKeyID: 01 00\n    friendlyName: caf\xe9\nsubject=CN = leaf\n"
CHAIN = whole_chain()

CASES = [
    served("pkcs8", leaf + intermediate, key, verifies),
    served("pkcs1", pki.text(RSA[0]), sh("openssl", "rsa", "-traditional", "-in", RSA[1])),
    served("sec1", leaf, sh("openssl", "ecparam", "-name", "prime256v1") + sh("openssl", "ec", "-in", LEAF[1])),
    served("version-1", version_1(30), pki.text(RSA[1])),
    served("expired", version_1(-1), pki.text(RSA[1])),
    served("with-root", leaf + intermediate + root, key, verifies),
    served("repeated", leaf + leaf + root + intermediate + intermediate, key, verifies),
    served("reversed", root + intermediate + leaf, key, verifies, nginx=CHAIN),
    served("one-file", key + leaf + intermediate, leaf + key, verifies),
    served("crlf", (leaf + intermediate).replace("\n", "\r\n"), key.replace("\n", "\r\n"), verifies),
    served("bom", "\ufeff" + leaf, "\ufeff" + key),
    served("bag", BAG + leaf + BAG + intermediate, BAG + key, verifies),
    served("unterminated", leaf.rstrip(), key.rstrip()),
    served("joined", leaf.rstrip() + intermediate, key, verifies, nginx=CHAIN),
    served("indented", re.sub("(?m)^", "  ", leaf), re.sub("(?m)^", "  ", key), nginx=LEAF),
    served("rsa-3072", *generated("rsa-3072", "rsa:3072")),
    served("rsa-4096", *generated("rsa-4096", "rsa:4096")),
    served("p-384", *map(pki.text, P384)),
    served("no-point", intermediate + leaf, without_point(LEAF[1]), verifies, nginx=CHAIN),
    served("no-point-384", pki.text(P384[0]), without_point(P384[1])),
    served("no-point-sec1", leaf, sh("openssl", "ec", "-no_public", "-in", LEAF[1])),
    served("label-ec", leaf, key.replace("PRIVATE", "EC PRIVATE")),
    served("label-rsa", pki.text(RSA[0]), pki.text(RSA[1]).replace("PRIVATE", "RSA PRIVATE")),
    served("label-pkcs8", pki.text(RSA[0]), sh("openssl", "rsa", "-traditional", "-in", RSA[1]).replace("RSA PRIVATE", "PRIVATE"), nginx=RSA),
    refused("no-point-other", leaf, without_point(ROOT[1]), "tls.key"),
    served("ed25519", *generated("ed25519", "ed25519")),
    refused("rsa-1024", *generated("rsa-1024", "rsa:1024"), "RSA of 1024 bits"),
    refused("p-521", *generated("p-521", "ec", "-pkeyopt", "ec_paramgen_curve:secp521r1"), "ECDSA P-521"),
    refused("encrypted", leaf, sh("openssl", "pkey", "-in", LEAF[1], "-aes128", "-passout", "pass:word"), "tls.key is encrypted"),
    refused("encrypted-pkcs1", leaf, sh("openssl", "rsa", "-traditional", "-in", RSA[1], "-aes128", "-passout", "pass:word"), "is encrypted"),
    refused("other-key", leaf, pki.text(RSA[1]), "tls.key does not match tls.crt"),
    refused("cut", leaf[:300], key, "damaged"),
]
