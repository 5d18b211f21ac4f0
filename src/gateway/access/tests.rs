//! Tests of how logins, client certificates and cipher settings are compiled.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use skein_base::transport::Protocol;
use skein_routing::fixtures::yaml_object;
use skein_topology::listen::Listen;

use crate::guard_tests::{Compiled, Get, ingress, within};
use crate::*;

const OWN_HOST: (&str, &str) = ("auth-url", "https://$host/oauth2/auth?next=$request_uri");
const CLIENTS: (&str, &str) = ("auth-tls-secret", "shop/clients");

fn secret(name: &str, data: &[(&str, &str)]) -> Value {
    let data: serde_json::Map<_, _> =
        data.iter().map(|(key, value)| ((*key).to_owned(), BASE64_STANDARD.encode(value).into())).collect();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "shop", "name": name}, "data": data})
}

fn authority() -> String {
    rcgen::generate_simple_self_signed(["ca.test".to_owned()]).unwrap().cert.pem()
}

fn port(site: &Compiled) -> &GatewayPort {
    site.0.port(Listen::Node { protocol: Protocol::Tcp, port: 443 }).unwrap()
}

fn rule<'a>(site: &'a Compiled, host: &str, path: &str) -> &'a Rule {
    &site.0.rules[port(site).choose(None, host, path, &Get).unwrap().rule]
}

fn login(rule: &Rule) -> Option<&Login> {
    rule.filters.iter().find_map(|filter| if let Filter::Login(login) = filter { Some(&**login) } else { None })
}

fn verifications(site: &Compiled, path: &str) -> Vec<VerifyClient> {
    let filters = rule(site, "a.test", path).filters.iter();
    filters.filter_map(|filter| if let Filter::ClientCert(it) = filter { Some(it.verify) } else { None }).collect()
}

/// An Ingress with a Service of its own, whose address ends in `number`.
fn server(namespace: &str, number: u8, host: &str, path: &str, annotations: &[(&str, &str)]) -> [Value; 2] {
    let name = format!("s{number}");
    let mut route = ingress(&name, path, annotations);
    route["spec"]["rules"][0]["host"] = host.into();
    route["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = name.clone().into();
    let service = yaml_object("Service", &name, &format!("clusterIP: 10.96.8.{number}, ports: [{{port: 80}}]"));
    [route, service].map(|object| within(namespace, object))
}

/// Returns the source of the rule whose backend is the auth server of `/admin`.
fn asked(site: &Compiled, host: &str) -> Option<String> {
    let server = login(rule(site, host, "/admin")).unwrap().server.as_ref()?;
    let serves = |rule: &&Rule| rule.backends.iter().any(|backend| backend.to.as_ref() == Ok(server));
    site.0.rules.iter().find(serves).map(|rule| rule.source.clone())
}

#[test]
fn a_password_file_comes_from_the_own_namespace_and_reports_unusable_users() {
    let compile = |reference, namespace| {
        let users = within(namespace, secret("users", &[("auth", "ada:{PLAIN}a\nbob:$9$x")]));
        Compiled::of([ingress("a", "/", &[("auth-type", "basic"), ("auth-secret", reference)]), users])
    };
    for reference in ["users", "shop/users"] {
        let site = compile(reference, "shop");
        let file = &site.0.password_files[&login(rule(&site, "a.test", "/")).unwrap().basic.as_ref().unwrap().users];
        assert_eq!([file.hash_of("ada"), file.hash_of("bob")], [Some("{PLAIN}a"), None]);
        assert_eq!(site.1, ["a InvalidCredentials"]);
    }
    let foreign = compile("bank/users", "bank");
    assert_eq!((&*foreign.get("/"), foreign.has("a Unguarded"), foreign.0.password_files.len()), ("503", true, 0));
}

#[test]
fn the_own_host_of_an_auth_url_is_served_by_the_route_for_its_path() {
    let (own, public) = (server("shop", 1, "a.test", "/oauth2", &[]), server("shop", 2, "a.test", "/", &[]));
    let foreign = server("zoo", 3, "a.test", "/oauth2/auth", &[]);
    let fenced = server("zoo", 4, "a.test", "/oauth2", &[("allowlist-source-range", "10.0.0.0/8")]);
    for (others, expected) in [
        (vec![own.clone(), public.clone()], Some("Ingress shop/s1")),
        (vec![public.clone(), foreign.clone()], Some("Ingress zoo/s3")),
        (vec![own, foreign.clone()], Some("Ingress shop/s1")),
        (vec![server("login", 6, "a.test", "/oauth2", &[]), foreign], Some("Ingress login/s6")),
        (vec![public.clone(), server("zoo", 7, "a.test", "/.*", &[("use-regex", "true")])], Some("Ingress shop/s2")),
        (vec![server("portal", 8, "a.test", "/", &[])], Some("Ingress portal/s8")),
        (vec![server("zoo", 8, "", "/", &[]), server("zoo", 9, "*.test", "/oauth2", &[])], None),
        (vec![fenced], None),
        (vec![server("shop", 5, "a.test", "/oauth2", &[OWN_HOST])], None),
        (vec![], None),
    ] {
        let site = Compiled::of([ingress("a", "/admin", &[OWN_HOST])].into_iter().chain(others.concat()));
        assert_eq!((asked(&site, "a.test").as_deref(), site.has("a Unguarded")), (expected, expected.is_none()));
    }
}

#[test]
fn a_guarded_look_around_hides_no_auth_server_but_lets_no_site_stand_in() {
    let guarded = ingress("a", "/(?:(?!oauth2).)*$", &[OWN_HOST, ("use-regex", "true")]);
    for (path, expected) in [("/oauth2", Some("Ingress shop/s1")), ("/", None)] {
        let site = Compiled::of([guarded.clone()].into_iter().chain(server("shop", 1, "a.test", path, &[])));
        assert_eq!(asked(&site, "a.test").as_deref(), expected);
    }
}

#[test]
fn a_subrequest_cannot_drop_the_count_of_hops() {
    for name in ["X-Skein-Hops", "x_skein_hops"] {
        let snippet = format!("proxy_set_header {name} '';");
        let site = Compiled::of([ingress("a", "/", &[("auth-url", "http://a.test/"), ("auth-snippet", &snippet)])]);
        assert_eq!((&*site.get("/"), site.has("a Unguarded")), ("503", true));
    }
}

#[test]
fn an_acme_solver_keeps_the_ranges_that_stood_beside_a_login() {
    let path = "/.well-known/acme-challenge/token";
    let any = [("auth-url", "http://login.test/"), ("satisfy", "any"), ("allowlist-source-range", "10.0.0.0/8")];
    assert_eq!(Compiled::of([ingress("a", path, &any)]).get(path), "403");
}

#[test]
fn an_older_setting_does_not_lift_the_check_of_a_subject() {
    let site = Compiled::of([
        ingress("a", "/", &[CLIENTS, ("auth-tls-verify-client", "off")]),
        ingress("b", "/admin", &[CLIENTS, ("auth-tls-verify-client", "optional"), ("auth-tls-match-cn", "CN=ada")]),
        secret("clients", &[("ca.crt", &authority())]),
    ]);
    assert_eq!(verifications(&site, "/admin"), [VerifyClient::Optional]);
}

#[test]
fn a_client_does_not_choose_the_auth_server_by_its_host() {
    for pattern in ["*.a.test", ""] {
        let all = [
            server("shop", 1, pattern, "/admin", &[OWN_HOST]),
            server("shop", 2, pattern, "/oauth2", &[]),
            server("zoo", 3, "zoo.a.test", "/oauth2", &[]),
        ];
        assert_eq!(asked(&Compiled::of(all.concat()), "zoo.a.test").as_deref(), Some("Ingress shop/s2"), "{pattern}");
    }
}

#[test]
fn the_subrequest_to_the_own_host_follows_a_rewrite() {
    let proxy = server("shop", 1, "a.test", "/oauth2/(.*)", &[("rewrite-target", "/$1")]);
    let site = Compiled::of([ingress("a", "/admin", &[OWN_HOST])].into_iter().chain(proxy));
    let auth = login(rule(&site, "a.test", "/admin")).unwrap().external.as_ref().unwrap();
    assert_eq!(auth.path, Template::parse("/auth?next=$request_uri").unwrap());
}

#[test]
fn cached_verdicts_are_not_shared_between_paths() {
    let mut both = ingress("a", "/one", &[("auth-url", "http://login.test/"), ("auth-cache-key", "$cookie_id")]);
    let paths = both["spec"]["rules"][0]["http"]["paths"].as_array_mut().unwrap();
    paths.push(paths[0].clone());
    paths[1]["path"] = "/two".into();
    let site = Compiled::of([both]);
    let cache = |path| login(rule(&site, "a.test", path)).unwrap().external.clone().unwrap().cache.unwrap();
    assert_ne!(cache("/one").scope, cache("/two").scope);
}

#[test]
fn client_certificates_cover_the_namespaces_paths_on_the_host_but_no_acme_solver() {
    let site = Compiled::of([
        ingress("a", "/", &[]),
        ingress("b", "/optional", &[CLIENTS, ("auth-tls-verify-client", "optional")]),
        ingress("c", "/admin", &[CLIENTS]),
        ingress("d", "/.well-known/acme-challenge/token", &[("auth-url", "http://login.test/")]),
        within("zoo", ingress("e", "/zoo", &[])),
        secret("clients", &[("ca.crt", &authority())]),
    ]);
    let found = ["/", "/admin", "/zoo"].map(|path| verifications(&site, path));
    assert_eq!(found, [vec![VerifyClient::Optional], vec![VerifyClient::On], vec![]]);
    assert!(!rule(&site, "a.test", "/.well-known/acme-challenge/token").filters.iter().any(Filter::is_guard));
    assert_eq!(port(&site).handshake("a.test").unwrap().client_authorities.len(), 1);
    assert_eq!(port(&site).handshake("b.test"), None);
    assert!(site.has("e ClientCertificateNotRequired"));
}

#[test]
fn a_default_backend_needs_the_certificate_on_other_hosts_too() {
    let mut guarded = ingress("a", "/", &[CLIENTS]);
    guarded["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    let site = Compiled::of([guarded, secret("clients", &[("ca.crt", &authority())])]);
    assert!(rule(&site, "other.test", "/").filters.iter().any(|filter| matches!(filter, Filter::ClientCert(_))));
}

#[test]
fn an_unusable_ca_secret_closes_the_host() {
    let pem = authority();
    for data in [&[("tls.crt", &*pem)][..], &[("ca.crt", "text")], &[("ca.crt", &pem), ("ca.crl", "text")]] {
        let site = Compiled::of([ingress("a", "/", &[]), ingress("b", "/admin", &[CLIENTS]), secret("clients", data)]);
        assert_eq!([site.get("/"), site.get("/admin")], ["503"; 2], "{data:?}");
    }
}

#[test]
fn only_the_first_namespace_of_a_host_chooses_its_ciphers() {
    let narrow = ingress("b", "/b", &[("ssl-ciphers", "ECDHE-RSA-AES128-GCM-SHA256")]);
    let own = Compiled::of([ingress("a", "/", &[]), narrow.clone()]);
    assert_eq!(port(&own).handshake("a.test").unwrap().ciphers, [0xc02f]);
    let foreign = Compiled::of([ingress("a", "/", &[]), within("zoo", narrow)]);
    assert_eq!((port(&foreign).handshake("a.test"), foreign.has("b InvalidAnnotation")), (None, true));
}
