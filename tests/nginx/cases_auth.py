"""Source ranges, basic and external authentication, and `satisfy`."""

import base64
import hashlib
import time
from concurrent.futures import ThreadPoolExecutor

from case import Case, Reply, Request, config_map, ingress, only_skein, path, secret
from commands import sh

URL = "http://auth.default.svc.cluster.local/check"
BASIC = 'auth_basic "Who is there"; auth_basic_user_file @dir@/users; include proxy.conf; proxy_set_header Authorization "";'
ASK = "auth_request /_auth; auth_request_set $cookies $upstream_http_set_cookie;"
USER = "auth_request_set $user $upstream_http_x_user; proxy_set_header X-User $user;"
# Skein tells an auth server more than ingress-nginx does: all that a backend gets, and Traefik's two headers.
EXTRA = ("x-forwarded-host", "x-forwarded-port", "x-forwarded-proto", "x-forwarded-scheme", "x-scheme", "x-original-uri",
         "x-forwarded-method", "x-forwarded-uri")


def subrequest(more="", target="/check", host="auth.default.svc.cluster.local", back="$request_uri"):
    headers = {"Host": host, "Content-Length": '""', "X-Request-ID": "$req_id", "X-Real-IP": "$remote_addr",
               "X-Forwarded-For": "$remote_addr", "X-Original-URL": "$scheme://$http_host$request_uri",
               "X-Original-Method": "$request_method", "X-Sent-From": "nginx-ingress-controller", "X-Auth-Request-Redirect": back}
    lines = "".join(f"proxy_set_header {name} {value}; " for name, value in headers.items())
    return f"location = /_auth {{ internal; proxy_pass_request_body off; {lines} {more} set $to http://auth{target}; proxy_pass $to; }}"


def site(inside):
    return f"location / {{ {inside} proxy_pass http://echo; }}"


def login(user, password="pw"):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def asked(verdict, status, target="/", headers=(), reply=(), backend=200, ignore=(), **more):
    replies = {"auth": Reply(verdict, dict(reply)), "echo": Reply(backend)}
    return Request(target, dict(headers), replies=replies, status=status, ignore=EXTRA + ignore, **more)


def encoded(data):
    return base64.b64encode(data).decode()


HASHES = {kind: sh("openssl", "passwd", f"-{kind}", "pw").strip() for kind in ("apr1", "1", "5", "6")} | {
    **{kind: f"${kind}$04$abcdefghijklmnopqrstuuyvPXIbu7xe6/CED2DzX8z6Si09MlzlW" for kind in ("2a", "2b", "2y")},
    "sha": "{SHA}" + encoded(hashlib.sha1(b"pw").digest()),
    "ssha": "{SSHA}" + encoded(hashlib.sha1(b"pwsalt").digest() + b"salt"),
    "plain": "{PLAIN}pw",
}
USERS = "#hidden:{PLAIN}pw\r\n\r\nodd:$9$unknown\nnoted:{PLAIN}pw:a note\n" + "".join(f"{user}:{hash}\r\n" for user, hash in HASHES.items())
PASSWORD = {"auth_type": "basic", "auth_secret": "@name@", "auth_realm": "Who is there"}
SLOW = "slow:$2b$10$abcdefghijklmnopqrstuuyvPXIbu7xe6/CED2DzX8z6Si09MlzlW\n"
COOKIE = {"Set-Cookie": "id=2; Path=/"}


def cached_verdicts(send):
    def is_asked(session, verdict=200, reply=(), target="/"):
        answer = send(asked(verdict, None, target, {"Cookie": f"id={session}"}, {"X-User": session, **dict(reply)}))
        return answer.status, [(arrival.backend, arrival.headers.get("x-user")) for arrival in answer.arrivals]

    return [is_asked("a"), is_asked("a", 401, target="/other"), is_asked("b", 401), is_asked("b"), is_asked("c", 403), is_asked("c"),
            is_asked("d", reply=COOKIE), is_asked("d", 403), is_asked("e", reply={"Cache-Control": "no-store"}), is_asked("e", 403),
            is_asked("f", reply={"Expires": "Thu, 01 Jan 1970 00:00:01 GMT"}), is_asked("f", 403),
            is_asked("g", reply={"X-Accel-Expires": "0"}), is_asked("g", 403)]


def disguised_identity(send):
    answer = send(asked(200, None, headers={"X_User": "forged"}))
    return [arrival.headers.get("x_user") for arrival in answer.arrivals if arrival.backend == "echo"]


def judged_host(send):
    """A trusted proxy may pass on a client's X-Forwarded-Host, which must not choose the auth server's policy."""
    answer = send(asked(403, None, headers={"X-Forwarded-Host": "public.test"}, source="proxy"))
    return answer.arrivals[0].headers["x-original-url"], send.gateway == "skein" and "public.test" in answer.arrivals[0].headers.values()


def authentik(send):
    """The outpost chooses the application by X-Forwarded-Host, and sets several cookies."""
    reply = [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2"), ("X-authentik-username", "ada")]
    refused = send(Request("/a?b=c", replies={"auth": Reply(401, reply)}))
    admitted = send(Request("/", {"X-authentik-groups": "forged"}, replies={"auth": Reply(200, reply)}))
    question, request = (arrival.headers for arrival in admitted.arrivals)
    return [refused.headers["location"], refused.headers["set-cookie"], admitted.headers["set-cookie"], question["x-forwarded-host"],
            request["x-authentik-username"], "x-authentik-groups" in request]


def guesses_delay_no_other_route(send):
    if send.gateway == "nginx":
        return True
    with ThreadPoolExecutor(2) as pool:
        guesses = [pool.submit(send, Request("/", login("slow", number))) for number in range(2)]
        served = 0
        while not all(guess.done() for guess in guesses):
            served += send(Request("/open")).status == 200
            time.sleep(0.001)
    return served > 3 and [guess.result().status for guess in guesses] == [401, 401]


CASES = [
    Case("auth-ranges", [ingress(allowlist_source_range="@client@, @second@/32, 2001:db8::/32", denylist_source_range="@second@,2001:db8::7")],
         site("deny @second@; deny 2001:db8::7; allow @client@; allow @second@; allow 2001:db8::/32; deny all;"),
         [Request(status=200), Request(source="second", status=403), Request("/", {"X-Forwarded-For": "@client@"}, source="third", status=403),
          *(Request("/", {"X-Forwarded-For": client}, source="proxy", status=status)
            for client, status in (("2001:db8::1", 200), ("2001:db8::7", 403), ("2001:db9::1", 403), ("@client@", 200)))]),
    Case("auth-basic", [ingress(**PASSWORD), secret({"auth": USERS})], site(BASIC),
         [Request(status=401), *(Request("/", login(user), status=200) for user in [*HASHES, "noted"]),
          *(Request("/", login(user, "pw2"), status=401) for user in HASHES),
          *(Request("/", login(user), status=401) for user in ("#hidden", "nobody", "", "PLAIN")),
          *(Request("/", {"Authorization": value}, status=401) for value in ("Basic", "Basic !!", "Basic cGxhaW4=", "Bearer cGxhaW46cHc=")),
          Request("/", {"Authorization": "basic  cGxhaW46cHc"}, status=200),
          Request("/", login("odd"), status=401, ignore=("status", "www-authenticate"))],
         files={"users": USERS}, events=('user "odd" cannot log in',)),
    Case("auth-map", [ingress(**PASSWORD, auth_secret_type="auth-map"), secret({"ada": HASHES["apr1"] + "\n", "bob": HASHES["2y"]})],
         site(BASIC), [Request("/", login("ada"), status=200), Request("/", login("bob"), status=200), Request("/", login("eve"), status=401)],
         files={"users": f"ada:{HASHES['apr1']}\nbob:{HASHES['2y']}\n"}),
    Case("auth-slow", [ingress(**PASSWORD), ingress("/open", name="@name@-open"), secret({"auth": SLOW})], "", [guesses_delay_no_other_route]),
    Case("auth-no-secret", [ingress(**PASSWORD)], "return 503;", [Request("/", login("plain"), status=503)],
         events=("cannot be applied: Secret default/auth-no-secret does not exist",)),
    Case("auth-url", [ingress(auth_url=URL + "?from=$remote_addr&uri=$request_uri", auth_response_headers="X-User")],
         subrequest(target="/check?from=$remote_addr&uri=$request_uri") + site(f"{ASK} add_header Set-Cookie $cookies; include proxy.conf; {USER}"),
         [asked(200, 200, "/a?b=c", {"Cookie": "id=1", "X-User": "forged", "X-Original-URL": "forged"}, {"X-User": "ada", "X-Other": "1"}),
          asked(204, 200, headers={"X-User": "forged"}), disguised_identity, judged_host, asked(200, 200, method="POST", body="text"),
          asked(200, 200, reply=COOKIE), asked(200, 404, reply=COOKIE, backend=404),
          asked(401, 401, reply={"WWW-Authenticate": "Bearer", **COOKIE}), asked(403, 403),
          asked(302, 500, reply={"Location": "/login"}), asked(404, 500), asked(503, 500)]),
    Case("auth-options", [ingress(auth_url=URL, auth_method="POST", auth_request_redirect="/back", auth_always_set_cookie="true",
                                  auth_proxy_set_headers="default/@name@", auth_keepalive="8",
                                  auth_snippet="# from a guide\nproxy_set_header X-Place 'at $http_host';\nproxy_set_header Cookie \"\";"),
                          config_map({"X-Group": "admins", "X-Method": "$request_method"})],
         subrequest("proxy_method POST; proxy_set_header X-Group admins; proxy_set_header X-Method $request_method;"
                    "proxy_set_header X-Place 'at $http_host'; proxy_set_header Cookie '';", back="/back")
         + site(f"{ASK} add_header Set-Cookie $cookies always;"),
         [asked(200, 404, headers={"X-Group": "forged", "Cookie": "a=1"}, reply=COOKIE, backend=404), asked(403, 403, reply=COOKIE)]),
    Case("auth-cookie", [ingress(auth_url=URL + "?id=$cookie_id&next=1")], None,
         [only_skein(lambda send: send(Request("/", {"Cookie": 'id="a #b"'})).arrivals[0].target, "/check?id=%22a%20%23b%22&next=1")]),
    Case("auth-dead", [ingress(auth_url="http://dead.default.svc/")], "location = /_auth { proxy_pass http://dead; }" + site(ASK),
         [Request(status=500)]),
    Case("auth-signin", [ingress(auth_url=URL, auth_signin="https://login.test/?rm=$request_method", auth_signin_redirect_param="next")],
         subrequest() + site(f"{ASK} error_page 401 = @signin;") +
         'location @signin { add_header Set-Cookie $cookies; return 302 "https://login.test/?rm=GET&next=http://@host@%2Fa%3Fb%3Dc%26d"; }',
         [asked(401, 302, "/a?b=c&d", reply=COOKIE), asked(403, 403)]),
    # No resolver knows the host, and its certificate is from no trusted CA.
    Case("auth-own-host", [ingress(path("/oauth2", "auth"), name="@name@-proxy", tls=True),
                           ingress(tls=True, auth_url="https://$host/oauth2/auth", auth_signin="https://$host/oauth2/start?rd=$escaped_request_uri")],
         subrequest(target="/oauth2/auth", host="$host") + site(f"{ASK} error_page 401 = @signin;") +
         "location /oauth2 { proxy_pass http://auth; } location @signin { return 302 https://$host/oauth2/start?rd=%2Fa; }",
         [asked(202, 200, tls=True), asked(401, 302, "/a", tls=True), Request("/oauth2/start", tls=True, status=200)]),
    Case("authentik", [ingress(auth_url="http://auth.default.svc.cluster.local:80/outpost.goauthentik.io/auth/nginx",
                               auth_signin="https://@host@/outpost.goauthentik.io/start?rd=$scheme://$http_host$escaped_request_uri",
                               auth_response_headers="Set-Cookie,X-authentik-username,X-authentik-groups",
                               auth_snippet="proxy_set_header X-Forwarded-Host $http_host;\n")], None,
         [only_skein(authentik, ["https://@host@/outpost.goauthentik.io/start?rd=http://@host@%2Fa%3Fb%3Dc", "a=1\nb=2", "a=1\nb=2", "@host@",
                                 "ada", False])]),
    Case("auth-cache", [ingress(auth_url=URL, auth_cache_key="$cookie_id", auth_response_headers="X-User")],
         subrequest("proxy_buffering on; proxy_cache verdicts; proxy_cache_key $cookie_id; proxy_cache_valid 200 202 401 5m;")
         + site(f"{ASK} include proxy.conf; {USER}"), [cached_verdicts], http="proxy_cache_path @dir@/cache keys_zone=verdicts:1m;"),
    Case("auth-all", [ingress(**PASSWORD, auth_url=URL, denylist_source_range="@second@"), secret({"auth": "a:{PLAIN}pw"})],
         subrequest() + site(f"deny @second@; {BASIC} {ASK}"),
         [asked(200, 200, headers=login("a")), asked(200, 401), asked(403, 403, headers=login("a")),
          asked(200, 403, headers=login("a"), source="second")], files={"users": "a:{PLAIN}pw"}),
    Case("auth-any", [ingress(**PASSWORD, auth_url=URL, auth_response_headers="X-User", satisfy="any", allowlist_source_range="@second@"),
                      secret({"auth": "a:{PLAIN}pw"})],
         subrequest() + site(f"satisfy any; allow @second@; deny all; {BASIC} {ASK} {USER}"),
         [asked(403, 200, headers={"X-User": "forged", **login("b")}, source="second"), asked(403, 200, headers=login("a")),
          asked(200, 200, reply={"X-User": "ada"}), asked(403, 401), asked(500, 500, ignore=("www-authenticate",))], files={"users": "a:{PLAIN}pw"}),
    Case("auth-any-denied", [ingress(**PASSWORD, satisfy="any", denylist_source_range="@second@"), secret({"auth": "a:{PLAIN}pw"})],
         site(f"satisfy any; deny @second@; {BASIC}"),
         [Request(status=401), Request(source="second", status=401), Request("/", login("a"), source="second", status=200)],
         files={"users": "a:{PLAIN}pw"}),
]
