//! Tests that guards fail closed, rewrites follow ingress-nginx, and backends stay within their namespace.

use std::borrow::Cow;

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_base::transport::Protocol;
use skein_routing::fixtures::{node, settle, view, web, yaml_object};
use skein_routing::status;
use skein_state::reader::Reader;
use skein_topology::listen::Listen;

use super::*;

const RANGE: (&str, &str) = ("whitelist-source-range", "198.51.100.0/24");
const REGEX: (&str, &str) = ("use-regex", "true");

pub(super) struct Get;

impl RequestInfo for Get {
    fn method(&self) -> &str {
        "GET"
    }

    fn query(&self) -> &str {
        ""
    }

    fn header(&self, _: &str) -> Option<Cow<'_, str>> {
        None
    }
}

/// The compiled routes, and the Events as `object reason`.
pub(super) struct Compiled(pub GatewayConfig, pub Vec<String>);

impl Compiled {
    pub fn of(objects: impl IntoIterator<Item = Value>) -> Self {
        let mut view = view([node(1, json!({})), web()].into_iter().chain(objects));
        settle(&mut view, 0);
        let notes = Reader::track(&view, |reader| status::plan(reader, Wall(0))).0.notes;
        let web = serde_json::from_value(json!(Reader::track(&view, GatewayConfig::of).0)).unwrap();
        Self(web, notes.iter().map(|note| format!("{} {}", note.regarding.name, note.reason)).collect())
    }

    /// Returns the status for a client outside every range, or the path that reaches the backend.
    pub fn get(&self, path: &str) -> String {
        let gateway_port = self.0.port(Listen::Node { protocol: Protocol::Tcp, port: 80 }).unwrap();
        let Ok(route_match) = gateway_port.choose(None, "a.test", &normalize(path).unwrap(), &Get) else {
            return "404".into();
        };
        let (rule, mut sent) = (&self.0.rules[route_match.rule], path.to_owned());
        let backend = rule.backends.iter().rfind(|backend| backend.weight > 0);
        for filter in rule.filters.iter().chain(backend.iter().flat_map(|backend| &backend.filters)) {
            match filter {
                Filter::Fail(status) => return status.to_string(),
                Filter::Allow(_) => return "403".into(),
                Filter::Path(new) => sent = route_match.rewritten(path, new),
                _ => {}
            }
        }
        backend.map_or(Err(500), |backend| backend.to.clone()).map_or_else(|status| status.to_string(), |_| sent)
    }

    pub fn has(&self, event: &str) -> bool {
        self.1.iter().any(|found| found == event)
    }
}

/// An Ingress for `a.test`. Annotation names without a slash get the ingress-nginx prefix. Name order stands in for
/// age.
pub(super) fn ingress(name: &str, path: &str, annotations: &[(&str, &str)]) -> Value {
    let mut ingress = yaml_object("Ingress", name, "");
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let path = json!({"path": path, "pathType": "ImplementationSpecific", "backend": backend});
    ingress["spec"]["rules"] = json!([{"host": "a.test", "http": {"paths": [path]}}]);
    for (name, value) in annotations {
        let prefix = if name.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
        ingress["metadata"]["annotations"][format!("{prefix}{name}")] = json!(value);
    }
    ingress
}

pub(super) fn within(namespace: &str, mut object: Value) -> Value {
    object["metadata"]["namespace"] = namespace.into();
    object
}

/// Compiles an unguarded site at `/` together with a newer `object`.
fn beside_site(object: Value) -> Compiled {
    Compiled::of([ingress("a", "/", &[]), object])
}

#[test]
fn a_guarded_path_that_does_not_compile_closes_what_it_might_cover() {
    for (path, closed, open) in [
        ("/admins?(", "/admin/users", Some("/about")),
        ("/admin/a{999}{999}", "/admin/a", Some("/about")),
        ("/admin(|/root", "/admin", Some("/about")),
        ("/admin|/root(", "/root", None),
    ] {
        let site = beside_site(ingress("b", path, &[REGEX, RANGE]));
        assert_eq!((&*site.get(closed), site.has("b Unguarded")), ("503", true), "{path}");
        assert_eq!(open.map(|open| site.get(open)).as_deref(), open, "{path}");
        assert_eq!(beside_site(ingress("b", path, &[REGEX])).get(closed), closed, "without a guard {path}");
    }
}

#[test]
fn a_guarded_rule_that_is_dropped_for_another_reason_closes_too() {
    let mut large = ingress("b", "/admin", &[REGEX, RANGE]);
    let paths = &mut large["spec"]["rules"][0]["http"]["paths"];
    *paths = vec![paths[0].clone(); 1_100].into();
    let mut classless = ingress("b", "/admin", &[RANGE]);
    classless["spec"]["ingressClassName"] = "haproxy".into();
    for (why, dropped) in [
        ("too large", large),
        ("unknown class", classless),
        ("dot segment", ingress("b", "/x/../admin", &[RANGE])),
        ("expression without use-regex", ingress("b", "/admin(/|$)(.*)", &[RANGE])),
        ("canary without a main Ingress", ingress("b", "/admin", &[RANGE, ("canary", "true")])),
        ("same match as an older rule", ingress("b", "/", &[RANGE])),
    ] {
        let site = beside_site(dropped);
        assert_eq!((&*site.get("/admin/users"), site.has("b Unguarded")), ("503", true), "{why}");
    }
}

#[test]
fn a_guard_covers_every_spelling_of_its_path() {
    for spellings in [
        &["/café", "/caf%C3%A9", "/caf%c3%a9", "/%63af%C3%a9"][..],
        &["/my files", "/my%20files"],
        &["/a;b", "/a%3Bb", "/a%3bb"],
        &["/@me", "/%40me"],
    ] {
        for (written, annotations) in spellings.iter().flat_map(|it| [(it, &[RANGE][..]), (it, &[RANGE, REGEX][..])]) {
            let site = beside_site(ingress("b", written, annotations));
            for requested in spellings {
                assert_eq!(site.get(&format!("{requested}/x")), "403", "{written} {annotations:?} {requested}");
            }
            assert_eq!(site.get("/caf%C3%A8"), "/caf%C3%A8", "{written} {annotations:?}");
        }
    }
}

#[test]
fn a_rewrite_keeps_the_escapes_of_what_it_captures() {
    for (path, requested, expected) in [
        ("/a/(.*)", "/a/b;c%3bd", "/b;c;d"),
        ("/café/(.*)", "/caf%C3%A9/a%3Fb%0A", "/a%3Fb"),
        ("/caf%C3%A9/(.*)", "/café/a%20b", "/a%20b"),
    ] {
        assert_eq!(Compiled::of([ingress("a", path, &[("rewrite-target", "/$1")])]).get(requested), expected, "{path}");
    }
    let prefix = RouteMatch::of(0, path::matcher("/café", false).unwrap());
    assert_eq!(prefix.rewritten("/café/a%2Fb", &PathRewrite::Prefix("/x".into())), "/x/a%2Fb");
}

#[test]
fn a_guarded_implementation_specific_path_is_a_prefix_of_the_text() {
    let longer = ingress("c", "/admin-help", &[]);
    let site = Compiled::of([ingress("a", "/", &[]), ingress("b", "/admin", &[RANGE]), longer]);
    let requested = ["/adminer", "/admin;x/users", "/admin-help/x", "/admi"];
    assert_eq!(requested.map(|path| site.get(path)), ["403", "403", "/admin-help/x", "/admi"]);

    let (mut by_segment, mut classless) = (ingress("b", "/admin", &[RANGE]), ingress("b", "/admin", &[RANGE]));
    by_segment["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "Prefix".into();
    classless["spec"]["ingressClassName"] = "haproxy".into();
    let others = [by_segment, ingress("b", "/admin/", &[RANGE]), classless];
    assert_eq!(others.map(|other| beside_site(other).get("/adminer")), ["/adminer", "/adminer", "503"]);
    assert_eq!(Compiled::of([ingress("a", "/admin", &[])]).get("/adminer"), "/adminer");
}

#[test]
fn a_duplicate_closes_neither_another_namespace_nor_a_rule_with_the_same_guard() {
    assert_eq!(beside_site(within("zoo", ingress("b", "/", &[RANGE]))).get("/x"), "/x");
    assert_eq!(Compiled::of([ingress("a", "/", &[RANGE]), ingress("b", "/", &[RANGE])]).get("/x"), "403");
}

#[test]
fn a_canary_keeps_its_own_guard() {
    let canary = |guard| beside_site(ingress("b", "/", &[("canary", "true"), ("canary-weight", "100"), guard]));
    assert_eq!([RANGE, ("auth-type", "basic")].map(|guard| canary(guard).get("/")), ["403", "503"]);
}

#[test]
fn unsupported_guards_return_503() {
    for guard in [
        ("traefik.ingress.kubernetes.io/router.middlewares", "shop-login@kubernetescrd"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "internal"),
        ("ingress.kubernetes.io/auth-type", "basic"),
        ("ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8"),
        ("haproxy.org/allow-list", "10.0.0.0/8"),
        ("haproxy-ingress.github.io/oauth", "oauth2_proxy"),
        ("haproxy-ingress.github.io/config-backend", "http-request deny if { path_beg /admin }"),
        ("konghq.com/plugins", "key-auth"),
        ("nginx.org/basic-auth-secret", "users"),
        ("alb.ingress.kubernetes.io/inbound-cidrs", "10.0.0.0/8"),
        ("whitelist-source-range", "10.0.0.0/33"),
        ("auth-secret", "users"),
        ("auth-ulr", "http://login.test/"),
        ("auth-type", "basic"),
        ("auth-type", "digest"),
        ("auth-secret-type", "auth-list"),
        ("auth-url", "http://login.test/?from=$geoip_city"),
        ("auth-url", "http://$http_x_server/"),
        ("auth-url", "http://login.$host/"),
        ("auth-url", "http://login.test$request_uri"),
        ("auth-url", "ftp://login.test/"),
        ("auth-method", "FETCH"),
        ("auth-response-headers", "X-User; X-Group"),
        ("auth-response-headers", "Content-Length"),
        ("auth-proxy-set-headers", "shop/missing"),
        ("auth-snippet", "proxy_set_header X-A b; return 200;"),
        ("auth-snippet", "proxy_set_header X-A \"b;c\";"),
        ("enable-global-auth", "true"),
        ("configuration-snippet", "# office only\nallow 10.0.0.0/8;\ndeny all;"),
        ("configuration-snippet", "if ($request_uri ~ secret) { return 403; }"),
        ("configuration-snippet", "if ($cookie_session = '') { return 302 /login; }"),
    ] {
        let site = beside_site(ingress("b", "/admin", &[guard]));
        assert_eq!([site.get("/admin"), site.get("/about")], ["503", "/about"], "{guard:?}");
        assert!(site.has("b Unguarded"), "{guard:?}");
    }
}

#[test]
fn annotations_that_guard_nothing_close_nothing() {
    for harmless in [
        ("traefik.ingress.kubernetes.io/router.entrypoints", "web, websecure"),
        ("traefik.ingress.kubernetes.io/router.middlewares", ""),
        ("konghq.com/strip-path", "true"),
        ("example.org/author", "ann"),
        ("limit-whitelist", "10.0.0.0/8"),
        ("enable-global-auth", "false"),
        ("auth-method", "GET"),
        ("auth-keepalive", "many"),
        ("auth-cache-duration", "forever"),
        ("auth-tls-verify-client", "off"),
        ("limit-rps", "-1"),
        ("auth-cache-key", "$cookie_session"),
        ("auth-snippet", "proxy_set_header X-Forwarded-Method $request_method;"),
        ("configuration-snippet", "more_set_headers \"X-Frame-Options: deny\"; # deny all;"),
        ("server-snippet", "location = /.well-known/caldav { return 301 /dav; }"),
    ] {
        let site = beside_site(ingress("b", "/admin", &[harmless]));
        assert_eq!((&*site.get("/admin"), site.has("b Unguarded")), ("/admin", false), "{harmless:?}");
    }
    let both = [RANGE, ("ingress.kubernetes.io/whitelist-source-range", RANGE.1)];
    assert_eq!(beside_site(ingress("b", "/admin", &both)).get("/admin"), "403");
}

#[test]
fn a_guard_of_a_whole_host_closes_the_other_paths_of_its_namespace() {
    for guard in [
        ("auth-tls-secret", "shop/clients"),
        ("auth-tls-verify-client", "on"),
        ("server-snippet", "location /metrics { deny all; }"),
    ] {
        let site = beside_site(ingress("b", "/admin", &[guard]));
        assert_eq!((&*site.get("/metrics"), site.has("a Unguarded")), ("503", true), "{guard:?}");
        assert_eq!(beside_site(within("zoo", ingress("b", "/admin", &[guard]))).get("/metrics"), "/metrics");
    }
}

#[test]
fn guard_on_service_fails_closed() {
    let mut service = web();
    service["metadata"]["annotations"] = json!({"konghq.com/plugins": "key-auth"});
    let site = beside_site(service);
    assert_eq!((&*site.get("/"), site.has("a Unguarded")), ("503", true));
}

#[test]
fn routes_with_unsupported_guards_return_503() {
    let route =
        |name, rules: &str| yaml_object("HTTPRoute", name, &format!("parentRefs: [{{name: door}}], rules: [{rules}]"));
    let (to, login) =
        ("backendRefs: [{name: web, port: 80}]", "filters: [{type: ExtensionRef, extensionRef: {name: login}}]");
    let admin = "matches: [{path: {value: /admin}}]";
    let broken = "matches: [{path: {type: RegularExpression, value: '/admin(?<!x).*'}}]";
    let mut annotated = route("b", &format!("{{{admin}, {to}}}"));
    annotated["metadata"]["annotations"] = json!({"konghq.com/plugins": "key-auth"});
    for guarded in [
        route("b", &format!("{{{admin}, {login}, {to}}}")),
        route("b", &format!("{{{broken}, {login}, {to}}}")),
        route("b", &format!("{{{broken}}}")),
        route("b", &format!("{{{admin}, {login}, {to}}}, {{filters: [{{type: CORS}}]}}")),
        route("b", &format!("{{{admin}, filters: [{{type: ExtensionRef}}], {to}}}")),
        annotated,
    ] {
        let gateway =
            yaml_object("Gateway", "door", "gatewayClassName: skein, listeners: [{name: l, port: 80, protocol: HTTP}]");
        let site = Compiled::of([gateway, route("a", &format!("{{{to}}}")), guarded.clone()]);
        assert_eq!([site.get("/admin/users"), site.get("/about")], ["503", "/about"], "{guarded}");
        assert!(site.has("b Unguarded"), "{guarded}");
    }
}

#[test]
fn negative_lookahead_after_literal_is_matched() {
    let site = beside_site(ingress("b", "/admin(?!/public)", &[REGEX, RANGE]));
    assert_eq!(["/admin/users", "/ADMIN", "/admin/public"].map(|path| site.get(path)), ["403", "403", "/admin/public"]);
    assert_eq!(site.1, [""; 0]);
}

/// Expected values come from nginx 1.22 with the `location` and `rewrite` directives that ingress-nginx generates.
#[test]
fn paths_are_rewritten_as_ingress_nginx_does() {
    for (path, target, requested, expected) in [
        ("/", "/", "/static/app.js", "/static/app.js"),
        ("/app", "/app", "/app/x", "/app/x"),
        ("/app", "/", "/app/x", "/"),
        ("/app(/|$)(.*)", "/$2", "/APP", "/"),
        ("/api/((?!internal).*)", "/$1", "/api/items", "/items"),
        ("/api/((?!internal).*)", "/$1", "/api/internal/x", "404"),
        ("/(?!(a|b)/)(.*)", "/$2", "/c/d", "/c/d"),
        ("/(?!(a|b)/)(.*)", "/$2", "/a/d", "404"),
        ("/(?!a)(?!b)(.*)", "/$1", "/b", "404"),
        ("/old/(.*)", "/n?p=$1", "/old/a&b=c+d", "/n?p=a%26b=c%2Bd"),
        ("/old/(.*)", "https://b.example/$1", "/old/x", "https://b.example/x"),
    ] {
        assert_eq!(
            Compiled::of([ingress("a", path, &[("rewrite-target", target)])]).get(requested),
            expected,
            "{path}"
        );
    }
    let mut exact = ingress("a", "/exact", &[("rewrite-target", "/e/$1")]);
    exact["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "Exact".into();
    assert_eq!(Compiled::of([exact]).get("/exact"), "/e/");
}

#[test]
fn tls_without_a_secret_is_reported() {
    let mut secured = ingress("a", "/", &[]);
    secured["spec"]["tls"] = json!([{"hosts": ["a.test"]}]);
    assert_eq!(Compiled::of([secured]).1, ["a DefaultCertificate"]);
}

fn alias(name: &str, target: &str) -> Value {
    yaml_object("Service", name, &format!("type: ExternalName, externalName: '{target}'"))
}

/// The Service `vault` of the namespace `bank`.
fn vault() -> Value {
    within("bank", yaml_object("Service", "vault", "clusterIP: 10.96.9.9, selector: {app: vault}, ports: [{port: 80}]"))
}

fn grant(from: &str) -> Value {
    let from = format!("{{group: networking.k8s.io, kind: Ingress, namespace: {from}}}");
    within("bank", yaml_object("ReferenceGrant", "g", &format!("from: [{from}], to: [{{kind: Service, name: vault}}]")))
}

fn through_alias(target: &str, more: impl IntoIterator<Item = Value>) -> Compiled {
    let mut site = ingress("a", "/", &[]);
    site["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = "out".into();
    let hops = [alias("hop", "vault.bank.svc.cluster.local"), alias("nas", "nas.lan"), alias("loop", "loop.shop.svc")];
    Compiled::of([site, alias("out", target), vault()].into_iter().chain(hops).chain(more))
}

#[test]
fn an_external_name_does_not_lead_to_another_namespace_a_pod_or_a_node() {
    for target in [
        "vault.bank.svc.cluster.local",
        "Vault.Bank.svc.cluster.local.",
        "vault.bank.svc",
        "vault.bank",
        "vault-0.vault.bank.svc.cluster.local",
        "10-240-1-5.bank.pod.cluster.local",
        "hop.shop.svc.cluster.local",
        "loop.shop",
        "10.96.9.9",
        "10.240.1.5",
        "192.0.2.1",
        "127.0.0.1",
    ] {
        let site = through_alias(target, [grant("zoo")]);
        assert_eq!((&*site.get("/"), site.has("a BackendNotPermitted")), ("503", true), "{target}");
    }
    for target in ["nas.lan", "192.0.2.77", "web.shop.svc.cluster.local", "10.96.7.7", "nas.shop"] {
        let site = through_alias(target, []);
        assert_eq!((&*site.get("/"), site.1.len()), ("/", 0), "{target}");
    }
    assert_eq!(through_alias("hop.shop", [grant("shop")]).get("/"), "/");
}

#[test]
fn a_lan_name_that_looks_like_a_service_stays_outside() {
    for target in ["nas.lan", "files.nas.lan", "www.vault.bank"] {
        let site = through_alias(target, [within("lan", alias("nas", "nas.lan"))]);
        assert_eq!((&*site.get("/"), site.1.len()), ("/", 0), "{target}");
        let mut backends = site.0.rules.iter().flat_map(|rule| &rule.backends).flat_map(|backend| &backend.to);
        assert!(backends.all(|to| to.destination == BackendAddress::Named(target.into(), 80)), "{target}");
    }
}

#[test]
fn an_auth_url_reaches_another_namespace_unless_a_network_policy_protects_it() {
    let policy = |app: &str| {
        let spec = format!("podSelector: {{matchLabels: {{{app}}}}}, policyTypes: [Ingress]");
        within("bank", yaml_object("NetworkPolicy", "p", &spec))
    };
    let on_network = |name: &str| {
        let (mut policy, selector) = (policy(""), json!({"matchLabels": {"network.skein.dev/proxy": "true"}}));
        policy["spec"]["ingress"] = json!([{"from": [{"namespaceSelector": selector, "podSelector": selector}]}]);
        let metadata = json!({"name": "shop", "labels": {format!("network.skein.dev/{name}"): "true"}});
        vec![policy, json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})]
    };
    for (host, more, expected) in [
        ("vault.bank", on_network("proxy"), "/"),
        ("vault.bank", on_network("other"), "503"),
        ("vault.bank.svc.cluster.local", vec![], "/"),
        ("vault.bank.svc.cluster.local", vec![policy("app: other")], "/"),
        ("vault.bank.svc.cluster.local", vec![policy("app: vault")], "503"),
        ("vault.bank", vec![policy("")], "503"),
        ("10.96.9.9", vec![policy("")], "503"),
        ("vault.bank", vec![policy(""), grant("shop")], "/"),
        ("10.240.1.5", vec![], "503"),
        ("login.example.org", vec![], "/"),
        ("192.0.2.1", vec![], "/"),
    ] {
        let guarded = ingress("a", "/", &[("auth-url", &format!("http://{host}/verify"))]);
        let site = Compiled::of([guarded, vault()].into_iter().chain(more));
        assert_eq!((&*site.get("/"), site.has("a Unguarded")), (expected, expected == "503"), "{host}");
    }
}
