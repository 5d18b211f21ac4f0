"""Certificates from Pebble, the test server of Let's Encrypt, with Knot as the DNS server. No Docker, and nothing outside the testnet.

With SKEIN_LONG, there are three nodes, and Pebble is Debian sid's, which has ARI of its own."""

import base64
import json
import os
import ssl
import sys
import time
import unittest
from pathlib import Path
from types import SimpleNamespace

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))
import certificates_lab as lab  # noqa: E402
from commands import eventually, sh  # noqa: E402
from testnet import CACHE, RUN, boot, function, get, kubectl, leader, on, on_said, testnet  # noqa: E402
from traffic import apply, connect, lan, thing, unpacked  # noqa: E402

LONG = bool(os.environ.get("SKEIN_LONG"))
SERVERS = SimpleNamespace()
KNOT = {"provider": "rfc2136", "tsig_key_name": "acme", "tsig_secret": lab.TSIG_SECRET}


def setUpModule():
    # The agent reads this file for each order, so it may be written once the testnet has its addresses.
    os.environ["SSL_CERT_FILE"] = str(lab.FOLDER / "ca.crt")
    boot("--nodes", 3 if LONG else 1, "--bare", "--no-docker")
    lab.create_server_certificate()
    lab.start_dns(lan(1))
    SERVERS.root = lab.start_pebble(newest_pebble() if LONG else unpacked("pebble", "usr/bin/pebble"))
    SERVERS.front, SERVERS.webhook = lab.Front(), lab.Webhook()
    on("n1", "agent", "settings", "set", "acme", f"{SERVERS.front.url}/dir")


def newest_pebble():
    tree = CACHE / "pebble-sid"
    if not (tree / "usr/bin/pebble").exists():
        function("eval", f'. "$here/debian.sh"; unpack sid "$(dpkg --print-architecture)" "{tree}" pebble', timeout=600)
    return tree / "usr/bin/pebble"


def provider(name, **keys):
    literals = [f"--from-literal={key.replace('_', '-')}={value}" for key, value in keys.items()]
    manifest = kubectl("-n", "kube-system", "create", "secret", "generic", name, "--type=skein.dev/dns-provider", *literals, "--dry-run=client", "-ojson")
    kubectl("apply", "-f", "-", stdin=manifest)


def hook(name, **keys):
    login = {"url": SERVERS.webhook.url, "username": "user", "password": lab.PASSWORD, "resolvers": lan(lab.PARENT)}
    provider(name, provider="webhook", **login | keys)


def site(name, *hosts, secret=True):
    tls = {"hosts": hosts} | ({"secretName": name} if secret else {})
    apply(thing("Ingress", name, tls=[tls], defaultBackend={"service": {"name": "none", "port": {"number": 80}}}, rules=[{"host": it} for it in hosts]))


def chain(secret, namespace="default"):
    return base64.b64decode(get("-n", namespace, "secret", secret)["data"]["tls.crt"]).decode()


def issued(secret, *names, namespace="default", seconds=60):
    """Waits for a certificate with exactly these names; returns its chain."""
    def look():
        text = sh("openssl", "x509", "-noout", "-ext", "subjectAltName", stdin=(pem := chain(secret, namespace)))
        assert sorted(it[4:].rstrip(",") for it in text.split() if it.startswith("DNS:")) == sorted(names), text
        return pem

    try:
        return eventually(f"{secret} for {names}", look, seconds, 0.4)
    except AssertionError as error:
        raise AssertionError(f"{error}\n{kubectl('events', '-A')}") from None


def says(name, *words, seconds=60):
    def look():
        messages = [it["message"] for it in get("events", "-A", f"--field-selector=involvedObject.name={name},type=Warning")["items"]]
        assert any(all(word in message for word in words) for message in messages), messages
        return True

    eventually(f"{name} to say {words}", look, seconds, 0.4)


def trusted(name):
    eventually(f"a trusted handshake for {name}", lambda: connect(lan(1), 443, name, SERVERS.root).close() or True, 10, despite=(OSError,))


def presented(name):
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with context.wrap_socket(connect(lan(1), 443), server_hostname=name) as client:
        return ssl.DER_cert_to_PEM_cert(client.getpeercert(True))


def state():
    return json.loads(get("-n", "kube-system", "configmap", "skein-certificates")["data"]["orders"])


def orders(name):
    return [order for order in SERVERS.front.orders if name in order.names]


def renew_at(secret):
    """Waits until ARI has set the renewal time of a Secret; returns its certificate's identifier and that time."""
    return eventually("a renewal time", lambda: get("secret", secret)["metadata"]["annotations"]["skein.dev/renew-at"].split())


class Certificates(unittest.TestCase):
    def tearDown(self):
        kubectl("delete", "ingress", "--all")

    def test_1_names_that_cannot_be_proved_block_no_others(self):
        site("mixed", "plain.example.org", "typo.example.org", "blocked.example.org", "*.example.org", "nas.lan")
        issued("mixed", "plain.example.org")
        trusted("plain.example.org")
        says("mixed", "for typo.example.org: HTTP-01: ", "TLS-ALPN-01: ", "next try at")
        says("mixed", "for blocked.example.org: ", "forbidden")
        says("mixed", "*.example.org is left out")
        says("mixed", "nas.lan is left out")
        report = on_said("n1", "agent", "why", "ingress/mixed")[1]
        self.assertIn("typo.example.org", report)
        self.assertIn("nas.lan is left out", report)
        # A new name is added although port 80 is shut, and the failed names keep their back-off.
        on("n1", "nft", "add table ip shut; add chain ip shut in { type filter hook input priority 0; tcp dport 80 reject; }")
        self.addCleanup(on, "n1", "nft", "delete table ip shut")
        site("mixed", "plain.example.org", "typo.example.org", "alpn.example.org")
        issued("mixed", "plain.example.org", "alpn.example.org")
        self.assertEqual(len(orders("typo.example.org")), 2)

    def test_2_one_wildcard_by_rfc_2136_serves_as_the_default(self):
        provider("knot", zones="home.example", server=lan(lab.ZONES), **KNOT | {"tsig_secret": "d3Jvbmcga2V5"})
        on("n1", "agent", "settings", "set", "default-certificate", "kube-system/wildcard")
        self.addCleanup(on, "n1", "agent", "settings", "unset", "default-certificate")
        says("kube-system", "for *.home.example", "BADSIG")
        lab.update("add", "_acme-challenge.home.example", "foreign")
        provider("knot", zones="home.example", server=lan(lab.ZONES), **KNOT)
        site("music", "music.home.example", secret=False)
        site("photos", "photos.home.example")
        # One is delegated by a CNAME, one lies below a wildcard CNAME, and the namespace may have no wildcard.
        site("deep", "far.home.example", "a.dyn.home.example", "*.x.home.example")
        wildcard = issued("wildcard", "home.example", "*.home.example", namespace="kube-system")
        issued("deep", "far.home.example", "a.dyn.home.example")
        says("deep", "*.x.home.example is left out", "wildcard-namespaces")
        for name in ("music.home.example", "photos.home.example", "unknown.home.example"):
            trusted(name)
        self.assertTrue(wildcard.startswith(presented(None)) and wildcard.startswith(presented("elsewhere.test")))
        self.assertEqual(orders("photos.home.example"), [])
        self.assertEqual([lab.txt(f"_acme-challenge.{name}home.example") for name in ("", "far.", "a.dyn.")], [["foreign"], [], []])

    def test_3_providers_work_beside_those_that_lag_or_refuse(self):
        cloudflare, common = lab.Cloudflare(), {"resolvers": lan(lab.PARENT), "wildcard_namespaces": "default"}
        hook("slow", zones="lag.hook.example", propagation_timeout="5m")
        hook("brief", zones="brief.hook.example", propagation_timeout="2s")
        hook("split", zones="split.example.org", propagation_timeout="2s")
        hook("hook", zones="hook.example", **common)
        hook("locked", zones="locked.hook.example", password="wrong-" + lab.PASSWORD)
        provider("cf", provider="cloudflare", zones="cf.example", url=cloudflare.url, api_token=lab.TOKEN, propagation_delay=0, **common)
        provider("cf2", provider="cloudflare", zones="two.cf.example", url=cloudflare.url, api_token="wrong-" + lab.TOKEN, **common)
        provider("acmedns", provider="acme-dns", zones="acmedns.example", url=lab.AcmeDns().url, username="user", password=lab.PASSWORD,
                 subdomain="account", **common)
        wanted = {"cf": ["cf.example", "*.cf.example", "a.b.cf.example"], "hook": ["hook.example", "*.hook.example"],
                  "acmedns": ["acmedns.example", "*.acmedns.example", "a.b.acmedns.example"], "late": ["late.example.org"],
                  "split": ["split.example.org"]}
        site("slow", "lag.hook.example")
        eventually("the slow order", lambda: SERVERS.webhook.present)
        site("refused", "locked.hook.example", "two.cf.example", "lag.brief.hook.example", "second.example.org")
        for name, hosts in wanted.items():
            site(name, *hosts)
        for name, hosts in (wanted | {"refused": ["second.example.org"]}).items():
            issued(name, *hosts)
        says("refused", "for locked.hook.example", "the webhook answered 401")
        says("refused", "for two.cf.example", "Invalid access token (code 9109)")
        says("refused", "for lag.brief.hook.example", f"did not appear at the name server {lan(lab.ZONES)} within 2 s")
        self.assertEqual((cloudflare.records, [name for name, _ in SERVERS.webhook.present]), ({}, ["_acme-challenge.lag.hook.example."]))
        seen = kubectl("events", "-A") + json.dumps(state()) + "".join(path.read_text() for path in RUN.glob("n*/agent.log"))
        for credential in (lab.TOKEN, lab.PASSWORD, lab.TSIG_SECRET, base64.b64encode(f"user:wrong-{lab.PASSWORD}".encode()).decode()):
            self.assertNotIn(credential, seen)

    def test_4_the_record_of_an_interrupted_order_is_removed(self):
        self.assertEqual(len(state()["records"]), 1)
        former = leader("n1")
        testnet("kill", former)
        if not LONG:
            testnet("start", former)
        eventually("the cleanup", lambda: not SERVERS.webhook.present, 90)
        if LONG:
            testnet("start", former)
        eventually("an empty list of records", lambda: "records" not in state())

    def test_5_a_certificate_is_renewed_when_ari_says_so(self):
        front, revoked = SERVERS.front, set()
        past, future = ({"start": f"{year}-01-01T00:00:00Z", "end": f"{year}-01-02T00:00:00Z"} for year in (2020, 2090))
        front.windows = lambda serial: past if serial in revoked else future
        self.addCleanup(vars(front).update, windows=None, refuses_replaces=False)
        site("ari", "ari.example.org")
        first, (serial, _) = issued("ari", "ari.example.org"), renew_at("ari")
        revoked.add(serial)
        eventually("the renewal", lambda: chain("ari") != first)
        self.assertEqual([order.replaces for order in orders("ari.example.org")], [None, serial])
        polls = [at for polled, at in front.polls if polled == serial]
        self.assertGreaterEqual(polls[1] - polls[0], 6)
        front.refuses_replaces = True
        site("ari", "ari.example.org", "second.example.org")
        issued("ari", "ari.example.org", "second.example.org")

    def test_6_a_proof_is_not_reused_without_its_provider_and_the_name_keeps_its_certificate(self):
        provider("mail", zones="mail.example.org", server=lan(lab.ZONES), **KNOT)
        site("kept", "plain.example.org", "mail.example.org")
        first = issued("kept", "plain.example.org", "mail.example.org")
        provider("mail", zones="mail.example.org", server=lan(lab.ZONES), namespaces="mail", **KNOT)
        site("kept", "plain.example.org", "mail.example.org", "second.example.org")
        second = issued("kept", "plain.example.org", "second.example.org")
        says("kept", "for mail.example.org: HTTP-01: ", "its previous certificate is valid until")
        trusted("second.example.org")
        trusted("mail.example.org")
        self.assertTrue(first.startswith(presented("mail.example.org")) and second.startswith(presented("plain.example.org")))

    @unittest.skipUnless(LONG, "Debian 12's Pebble has no ARI")
    def test_7_pebble_s_own_ari_is_understood(self):
        site("real", "late.example.org")
        issued("real", "late.example.org")
        serial, at = renew_at("real")
        self.assertGreater(at, time.strftime("%Y-%m-%d", time.gmtime(time.time() + 50 * 86400)))
        site("real", "late.example.org", "second.example.org")
        issued("real", "late.example.org", "second.example.org")
        self.assertIn(serial, [order.replaces for order in orders("second.example.org")])


if __name__ == "__main__":
    unittest.main(verbosity=2)
