//! The configuration of a replaced Traefik, within its project and across projects.

use serde_json::{Value, json};

use super::{Converted, convert_in, service};

const CLOSED: &str = "unsupported-traefik-label@skein";
const RULE: &str = "routers.web.rule=Host(`shop.example`)";
const STATIC: &str = "
entryPoints:
  plain: {address: ':8000', http: {redirections: {entryPoint: {to: secure}}}}
  secure: {address: ':8443', http: {middlewares: [all@file], tls: {certResolver: le}}}
  vpn: {address: ':443'}
providers: {docker: {endpoint: 'tcp://socket-proxy:2375'}, file: {directory: /etc/traefik/rules}}
metrics: {prometheus: {}}
";
const DYNAMIC: &str = r#"
# {{ a comment }}
[http.middlewares]
all.chain.middlewares = ["lan", "login", "zip", "strip"]
lan.ipAllowList.sourceRange = ["{{ env "LAN" }}"]
login.basicAuth.usersFile = "/etc/traefik/users"
zip.compress = {}
strip.stripPrefixRegex.regex = ["/v[0-9]{1,2}"]
"#;
const FILES: [(&str, &str); 3] = [("traefik.yml", STATIC), ("rules/a/b.toml", DYNAMIC), ("users", "# all\r\na:x\r\n")];

fn proxy() -> Value {
    let port = |published: &str, target: u16| json!({"published": published, "target": target});
    json!({
        "image": "traefik:v3",
        "command": ["--providers.docker.exposedByDefault=false"],
        "environment": {"LAN": "10.0.0.0/8"},
        "ports": [port("80", 8000), port("443", 8443), port("4443", 443)],
        "volumes": [{"type": "bind", "source": "/shop", "target": "/etc/traefik/"}],
    })
}

fn shop(labels: &[&str], more: &[(&str, &str)]) -> Converted {
    convert_in(&json!({"proxy": proxy(), "web": service(labels)}), &[&FILES, more].concat(), "shop", &[])
}

fn edge(others: &[&Converted]) -> Converted {
    convert_in(&json!({"proxy": proxy()}), &FILES, "edge", others)
}

fn app(name: &str, labels: &[&str], others: &[&Converted]) -> Converted {
    convert_in(&json!({"web": service(labels)}), &[], name, others)
}

#[test]
fn files_override_flags_and_provide_middlewares() {
    let shop = shop(&[RULE], &[]);
    assert_eq!(shop.warnings, ["traefik.yml:7: Traefik's \"metrics\" has no effect"]);
    assert_eq!(shop.annotation("web", "middlewares"), "shop-all.file@kubernetescrd");
    assert_eq!(shop.annotation("web", "entrypoints"), "websecure");
    assert_eq!(shop.annotation("web", "tls.certresolver"), "default");
    assert_eq!(shop.annotation("https", "middlewares"), "shop-https.internal@kubernetescrd");
    assert_eq!(shop.annotation("https", "entrypoints"), "web");
    let specs: Vec<_> = shop.all("Middleware").iter().map(|it| it["spec"].clone()).collect();
    assert!(specs.contains(&json!({"ipAllowList": {"sourceRange": ["10.0.0.0/8"]}})));
    assert!(specs.contains(&json!({"stripPrefixRegex": {"regex": ["/v[0-9]{1,2}"]}})));
    assert_eq!(shop.all("Secret")[0]["data"]["users"], "YTp4Cg==");
}

#[test]
fn entry_point_on_another_host_port_is_not_served() {
    for name in ["vpn", "websecure"] {
        let shop = shop(&[RULE, &format!("routers.web.entrypoints={name}")], &[]);
        assert_eq!(shop.annotation("web", "middlewares"), CLOSED, "{name}");
    }
}

#[test]
fn configuration_that_may_hide_a_guard_closes_the_routes() {
    let router = |rule: &str| format!("http: {{routers: {{a: {{rule: '{rule}', middlewares: [lan], service: b}}}}}}");
    for (file, text, reason) in [
        ("traefik.yml", "entryPoints: [", "invalid YAML"),
        ("traefik.toml", "\n[entryPoints", "traefik.toml:2: invalid TOML"),
        ("traefik.yml", "providers: {docker: {}, file: {filename: /gone.yml}}", "\"/gone.yml\" is in none"),
        ("rules/c.yml", "\n{{ range $i := until 3 }}", "rules/c.yml:2 has a template"),
        ("rules/c.yml", "tls: {options: {default: {clientAuth: {caFiles: [ca]}}}}", "clientauth"),
        ("rules/c.yml", &router("Host(`shop.example`) && Path(`/admin`)"), "guards \"shop.example\""),
        ("rules/c.yml", &router("PathPrefix(`/admin`)"), "may guard any host"),
        ("rules/c.yml", &router("HostRegexp(`.+`) && !ClientIP(`10.0.0.0/8`)"), "may guard any host"),
        ("rules/c.yml", &router("Host(`shop.example`)").replace("{a:", "{a.b:"), "may guard any host"),
        ("rules/c.yml", "http: {routers: {a: {rule: 'Host(`shop.example`)', service: noop@internal}}}", "guards"),
    ] {
        let shop = shop(&[RULE, "traefik.enable=true"], &[(file, text)]);
        assert_eq!(shop.annotation("web", "middlewares"), CLOSED, "{text}");
        assert!(shop.warnings.concat().contains(reason), "{:?}", shop.warnings);
    }
    let other_host = shop(&[RULE], &[("rules/c.yml", &router("Host(`nas.example`)"))]);
    assert_ne!(other_host.annotation("web", "middlewares"), CLOSED);
    assert!(other_host.warnings[1].starts_with("rules/c.yml:1: Traefik's own router \"a@file\" has no effect"));
}

#[test]
fn guards_of_a_traefik_apply_to_the_projects_on_its_network() {
    let (mut edge, sso) = (edge(&[]), app("sso", &["middlewares.sso.basicauth.users=a:x"], &[]));
    let wiki = app("wiki", &[RULE, "routers.web.middlewares=lan@file,sso@docker"], &[&edge, &sso]);
    let expected = "edge-all.file@kubernetescrd,edge-lan.file@kubernetescrd,sso-sso@kubernetescrd";
    assert_eq!(wiki.annotation("web", "middlewares"), expected);
    assert!(wiki.warnings.is_empty(), "{:?}", wiki.warnings);

    edge.namespace["metadata"]["annotations"]["skein.dev/compose-traefik"] = r#"{"newGuard": true}"#.into();
    assert_eq!(app("wiki", &[RULE], &[&edge]).annotation("web", "middlewares"), CLOSED);
    edge.namespace["metadata"]["labels"] = json!({"network.skein.dev/other": "true"});
    assert!(app("wiki", &[RULE], &[&edge]).annotation("web", "middlewares").is_null());
}

#[test]
fn middleware_of_two_other_projects_is_not_chosen() {
    let [one, two] = ["one", "two"].map(|name| app(name, &["middlewares.sso.compress=true"], &[]));
    let wiki = app("wiki", &[RULE, "routers.web.middlewares=sso"], &[&one, &two]);
    assert_eq!(wiki.annotation("web", "middlewares"), "wiki-sso@kubernetescrd");
    assert!(wiki.all("Middleware").is_empty() && wiki.warnings[0].contains("one and two both define"));
}

#[test]
fn changed_settings_name_the_projects_that_lack_them() {
    let wiki = app("wiki", &[RULE], &[]);
    let first = edge(&[&wiki]);
    assert!(first.warnings.concat().contains("`up` in each: wiki"));
    assert!(!edge(&[&wiki, &first]).warnings.concat().contains("wiki"));
}

#[test]
fn directory_of_another_machine_may_hold_the_configuration() {
    let shop = convert_in(&json!({"proxy": proxy(), "web": service(&[RULE, "traefik.enable=true"])}), &[], "shop", &[]);
    assert_eq!(shop.annotation("web", "middlewares"), CLOSED);
    assert!(shop.warnings[0].contains("\"/shop\" does not exist on this machine"));
}

#[test]
fn custom_image_keeps_its_guard_and_its_catch_all_redirect() {
    let mut proxy = service(&[
        "middlewares.lan.ipallowlist.sourcerange=10.0.0.0/8",
        "middlewares.up.redirectscheme.scheme=https",
        "routers.all.rule=HostRegexp(`.+`)",
        "routers.all.middlewares=up",
    ]);
    let script = "exec traefik --providers.docker --entrypoints.a.address=:80 --entrypoints.b.address=:443 \
                  --entrypoints.b.http.middlewares=lan@docker";
    proxy["command"] = json!(["sh", "-c", script]);
    proxy["ports"] = json!([{"target": 80, "published": "8080"}, {"target": 443, "published": "443"}]);
    let shop = convert_in(&json!({"proxy": proxy, "web": service(&[RULE])}), &[], "shop", &[]);
    assert_eq!(shop.annotation("web", "middlewares"), "shop-lan@kubernetescrd");
    assert_eq!(shop.annotation("web", "entrypoints"), "websecure");
    assert_eq!(shop.warnings, ["service \"proxy\": its routes move to port 80 of every node"]);
}
