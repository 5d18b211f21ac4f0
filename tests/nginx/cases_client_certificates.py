"""Client certificates and cipher settings."""

import ssl
import textwrap
from pathlib import Path

import backends
import pki
import wire
from case import Case, Request, ingress, secret
from commands import sh

CA = pki.issue("clients", authority=True, subject="/O=Home/CN=clients")
UPPER = pki.issue("upper", CA, authority=True)
LOWER = pki.issue("lower", UPPER, authority=True)
ADA = pki.issue("ada", CA, subject="/C=DE/O=Home, Ltd./OU=a+OU=b/CN=ada/emailAddress=ada@home.test")
BOB = pki.issue("bob", CA, key=("rsa:2048",))
STRANGER = pki.issue("stranger", pki.issue("strangers", authority=True))
SELF_SIGNED = pki.issue("self-signed")
P521 = pki.issue("p-521-ca", authority=True, key=("ec", "-pkeyopt", "ec_paramgen_curve:secp521r1"))


def chain(name, *issuers):
    leaf, key = pki.issue(name, issuers[0])
    Path(whole := pki.file(f"{name}.chain")).write_text("".join(map(pki.text, [leaf, *(issuer[0] for issuer in issuers)])))
    return whole, key


def revocations(revoked):
    Path(index := pki.file("index")).touch()
    Path(config := pki.file("ca.conf")).write_text(f"[ca]\ndefault_ca=own\n[own]\ndatabase={index}\ndefault_md=sha256\n")
    command = "openssl", "ca", "-config", config, "-cert", CA[0], "-keyfile", CA[1]
    sh(*command, "-revoke", revoked[0])
    return sh(*command, "-gencrl", "-crldays", "30") + "\n"


OLD, EXPIRED, CRL = pki.plain("old", CA), pki.plain("expired", CA, "-1"), revocations(BOB)
SECOND, THIRD = chain("second", UPPER), chain("third", LOWER, UPPER)
FORGED = {"ssl-client-verify": "SUCCESS", "ssl-client-subject-dn": "CN=root", "ssl-client-issuer-dn": "CN=root"}
HEADERS = """include proxy.conf; proxy_set_header ssl-client-verify $ssl_client_verify;
    proxy_set_header ssl-client-subject-dn $ssl_client_s_dn; proxy_set_header ssl-client-issuer-dn $ssl_client_i_dn;"""


def case(name, nginx, requests, *, verify="on", data=(), **annotations):
    guarded = ingress("/a", tls=True, auth_tls_secret="default/@name@", auth_tls_verify_client=verify, **annotations)
    return Case(name, [guarded, ingress("/", name="@name@-rest", ssl_redirect="false"), secret({"ca.crt": pki.text(CA[0]), **dict(data)})],
                f"ssl_client_certificate {CA[0]}; ssl_verify_client {verify}; {HEADERS} {nginx} location / {{ proxy_pass http://echo; }}",
                requests, files={"crl": CRL})


def holding(certificate, status, target="/a", headers=(), **more):
    return Request(target, dict(headers), tls=True, certificate=certificate, status=status, **more)


def client(version, certificate=None, ciphers=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, version
    if certificate:
        context.load_cert_chain(*certificate)
    if ciphers:
        context.set_ciphers(ciphers)
    return context


def visit(send, context, name="@host@", session=None, resumes=False):
    """Returns the status, the subject that the backend saw, the cipher and the session."""
    with send.connect(Request(), 443) as raw, context.wrap_socket(raw, server_hostname=send.fill(name), session=session) as stream:
        stream.sendall(wire.request_bytes(send.fill(Request("/a", host=name))))
        assert stream.session_reused or not resumes, "the session was not resumed"
        with stream.makefile("rb") as reader:
            status = wire.read_answer(reader).status
        return status, [arrival.headers.get("ssl-client-subject-dn") for arrival in backends.arrivals], stream.cipher()[0], stream.session


def resumed_sessions(send):
    found = []
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        for context in (client(version, OLD), client(version, BOB), client(version, STRANGER), client(version)):
            first = visit(send, context)
            found += [first[:2], visit(send, context, session=first[3], resumes=send.gateway == "skein")[:2]]
        found.append(is_refused_with_foreign_session(send, client(version)))
    return found


def is_refused_with_foreign_session(send, context):
    session = visit(send, context, "auth-open.test")[3]
    try:
        return visit(send, context, session=session)[0] in (400, 421)
    except ssl.SSLError:
        return True


def chosen_ciphers(send):
    def chosen(offered):
        try:
            return visit(send, client(ssl.TLSVersion.TLSv1_2, ciphers=offered))[2]
        except ssl.SSLError:
            return "refused"

    return [chosen(offered) for offered in ("AES128:CHACHA20", "AES128", "AES256")], visit(send, client(ssl.TLSVersion.TLSv1_3))[0]


CIPHERS = "ECDHE+CHACHA20:ECDHE-ECDSA-AES128-GCM-SHA256:!aNULL"
CASES = [
    Case("auth-open", [ingress(tls=True)], "location / { proxy_pass http://echo; }",
         [Request("/", FORGED, tls=True, status=200, differs="no route passes on a client's ssl-client-* headers")]),
    case("client-on", "", [
        holding(ADA, 200, headers=FORGED), holding(BOB, 200, h2=True), holding(OLD, 200), holding(SECOND, 200), holding(ADA, 200, "/rest"),
        *(holding(certificate, 400, headers=FORGED) for certificate in (None, STRANGER, SELF_SIGNED, EXPIRED, THIRD)),
        holding(None, 400, "/rest"), holding(None, 421, sni="auth-open.test"), holding(ADA, 421, sni="auth-open.test", h2=True),
        holding(None, 400, sni=""), resumed_sessions,
        Request("/rest", FORGED, status=400, differs="nginx asks for no certificate without TLS")]),
    case("client-depth", "ssl_verify_depth 2; proxy_set_header ssl-client-cert $ssl_client_escaped_cert;", [holding(THIRD, 200)],
         auth_tls_verify_depth="2", auth_tls_pass_certificate_to_upstream="true"),
    case("client-optional", "", [holding(ADA, 200), holding(None, 200, headers=FORGED), holding(STRANGER, 400), Request("/rest", FORGED, status=200)],
         verify="optional"),
    case("client-no-ca", "", [holding(ADA, 200), holding(None, 200), holding(STRANGER, 200), holding(SELF_SIGNED, 200), holding(EXPIRED, 400)],
         verify="optional_no_ca"),
    case("client-off", "", [holding(ADA, 200, headers=FORGED)], verify="off"),
    case("client-revoked", "ssl_crl @dir@/crl; error_page 495 496 = https://help.test/certificate;",
         [holding(ADA, 200), holding(BOB, 302), holding(None, 302), holding(SECOND, 302)],
         data={"ca.crl": CRL}, auth_tls_error_page="https://help.test/certificate"),
    case("client-name", 'if ($ssl_client_s_dn !~ "CN=(ada|eve)") { return 403; }', [holding(ADA, 200), holding(BOB, 403), holding(None, 400)],
         auth_tls_match_cn="CN=(ada|eve)"),
    case("client-alias", "server_name client-alias-too.test;",
         [holding(certificate, status, target, host="client-alias-too.test") for certificate, status in ((ADA, 200), (None, 400)) for target in ("/a", "/")],
         server_alias="client-alias-too.test"),
    case("client-joined", "", [holding(ADA, 200)], data={"ca.crt": pki.text(SELF_SIGNED[0]).rstrip() + textwrap.indent(pki.text(CA[0]), "  ")}),
    case("client-upload", "", [holding(None, 400, method="POST", body=b"x" * (12 << 20), h2=h2) for h2 in (False, True)]),
    Case("client-p-521", [ingress(tls=True, auth_tls_secret="@name@"), secret({"ca.crt": pki.text(P521[0])})], "return 503;",
         [holding(None, 503)], events=("a root CA with an unsupported key",)),
    Case("ciphers", [ingress(tls=True, ssl_ciphers=CIPHERS)],
         f"ssl_ciphers {CIPHERS}; ssl_prefer_server_ciphers on; location / {{ proxy_pass http://echo; }}", [chosen_ciphers]),
]
