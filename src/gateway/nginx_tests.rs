//! Tests that paths, rewrites, redirects, aliases and canaries follow ingress-nginx, and that the table of annotations
//! is true.

use std::borrow::Cow;

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_base::transport::Protocol;
use skein_routing::fixtures::{node, settle, view, web, yaml_object};
use skein_routing::status;
use skein_state::reader::Reader;
use skein_topology::listen::Listen;

use super::guards::NGINX;
use super::*;

const RANGE: (&str, &str) = ("whitelist-source-range", "198.51.100.0/24");
const REGEX: (&str, &str) = ("use-regex", "true");

#[derive(Default)]
struct Get<'a> {
    headers: &'a [(&'a str, &'a str)],
    ruled_out: Vec<&'a Backtracking>,
}

impl RequestInfo for Get<'_> {
    fn method(&self) -> &str {
        "GET"
    }

    fn query(&self) -> &str {
        ""
    }

    fn header(&self, name: &str) -> Option<Cow<'_, str>> {
        self.headers.iter().find(|(found, _)| *found == name).map(|(_, value)| Cow::Borrowed(*value))
    }

    fn rules_out(&self, expression: &Backtracking) -> bool {
        self.ruled_out.contains(&expression)
    }
}

/// The compiled routes, and the Events as `object reason: message`.
struct Compiled(GatewayConfig, Vec<String>);

impl Compiled {
    fn of(objects: impl IntoIterator<Item = Value>) -> Self {
        let mut view = view([node(1, json!({})), web()].into_iter().chain(objects));
        settle(&mut view, 0);
        let notes = Reader::track(&view, |reader| status::plan(reader, Wall(0))).0.notes;
        let web = serde_json::from_value(json!(Reader::track(&view, GatewayConfig::of).0)).unwrap();
        Self(
            web,
            notes.iter().map(|note| format!("{} {}: {}", note.regarding.name, note.reason, note.message)).collect(),
        )
    }

    /// Routes a request as the data path does, and returns its rule and capture groups.
    fn route(&self, host: &str, path: &str, headers: &[(&str, &str)]) -> Result<(&Rule, Vec<String>), u16> {
        let port = self.0.port(Listen::Node { protocol: Protocol::Tcp, port: 80 }).unwrap();
        let (mut request, plain) = (Get { headers, ..Get::default() }, normalize(path).unwrap());
        loop {
            let found = port.choose(None, host, &plain, &request)?;
            let Some(expression) = found.backtracking() else {
                return Ok((&self.0.rules[found.rule], found.groups(path)));
            };
            match expression.groups(&plain).or(Err(503_u16))? {
                Some(groups) => return Ok((&self.0.rules[found.rule], groups)),
                None => request.ruled_out.push(expression),
            }
        }
    }

    /// Returns the name of the Ingress that serves a path, or the status.
    fn owner_at(&self, host: &str, path: &str) -> String {
        let name = |(rule, _): (&Rule, _)| rule.source.split('/').nth(1).unwrap().to_owned();
        self.route(host, path, &[]).map_or_else(|status| status.to_string(), name)
    }

    fn owner(&self, path: &str) -> String {
        self.owner_at("a.test", path)
    }

    fn has(&self, event: &str) -> bool {
        self.1.iter().any(|found| found.contains(event))
    }
}

/// An Ingress for `a.test`. A path may start with its type and a space. Name order stands in for age.
fn ingress(name: &str, path: &str, annotations: &[(&str, &str)]) -> Value {
    let mut ingress = yaml_object("Ingress", name, "");
    let (kind, path) = path.split_once(' ').unwrap_or(("ImplementationSpecific", path));
    let path = json!({"path": path, "pathType": kind, "backend": {"service": {"name": "web", "port": {"number": 80}}}});
    ingress["spec"]["rules"] = json!([{"host": "a.test", "http": {"paths": [path]}}]);
    for (name, value) in annotations {
        ingress["metadata"]["annotations"][format!("{NGINX}{name}")] = json!(value);
    }
    ingress
}

fn within(namespace: &str, mut object: Value) -> Value {
    object["metadata"]["namespace"] = namespace.into();
    object
}

#[test]
fn lookarounds_match_anywhere() {
    for (path, taken, left) in [
        ("/admin(?<!x)/.*", "/Admin/users", "/admin"),
        ("/admin(/|$)(?!public)", "/admin", "/admin/public"),
        ("/admin/((?!public).)*$", "/admin/us%0Aers", "/admin/a/%70ublic"),
        ("/.*(?<!\\.php)$", "/a.html", "/a.PHP"),
        ("/(?=.*v[0-9])api", "/api/v1", "/api/vx"),
        ("/(a|b)/\\1", "/b/b", "/a/b"),
        ("/.*/café(?!s)", "/a/caf%C3%A9", "/a/caf%C3%A9s"),
        ("/.*/my%20files(?!/x)", "/a/my%20files", "/a/my%20files/x"),
    ] {
        let site = Compiled::of([ingress("a", "/", &[]), ingress("b", path, &[REGEX, RANGE])]);
        assert_eq!((site.owner(taken), site.owner(left), site.1.len()), ("b".into(), "a".into(), 0), "{path}");
    }
}

#[test]
fn plain_expressions_need_no_backtracking() {
    for path in ["/a(/|$)(.*)", "/(a+)+b", "/api/((?!internal).*)"] {
        assert!(RouteMatch::of(0, expression::compile(path).unwrap()).backtracking().is_none(), "{path}");
    }
}

#[test]
fn an_expression_at_its_limit_does_not_fall_through() {
    let site = Compiled::of([ingress("a", "/", &[]), ingress("b", "/x/((?=a)a|a(?<=a))+b", &[REGEX, RANGE])]);
    let requested = ["/x/aab".into(), format!("/x/{}", "a".repeat(60)), format!("/y/{}", "a".repeat(60))];
    assert_eq!(requested.map(|path| site.owner(&path)), ["b", "503", "a"]);
}

#[test]
fn a_sound_expression_takes_the_longest_path() {
    let site = Compiled::of([ingress("a", "/", &[]), ingress("b", "/((?!public).)*$", &[REGEX])]);
    let long = "/a".repeat(MAX_BACKTRACKING_PATH_BYTES / 2 - 8);
    assert_eq!([site.owner(&long), site.owner(&format!("{long}/public"))], ["b", "a"]);
}

#[test]
fn expressions_whose_time_has_no_bound_are_refused() {
    for path in ["/((?=((?=.*x).)*y).)*", "/.*(?>((?=.*x).)*)y", "/(a\\g<1>?b)", &"/.*(?!a)".repeat(200)] {
        assert!(expression::compile(path).is_err(), "{path}");
    }
}

#[test]
fn implementation_specific_is_a_prefix_of_the_text() {
    let site = Compiled::of([ingress("a", "/", &[]), ingress("b", "/api", &[]), ingress("c", "Prefix /app", &[])]);
    assert_eq!(["/api-docs", "/API", "/apple"].map(|path| site.owner(path)), ["b", "a", "a"]);
}

#[test]
fn one_expression_makes_expressions_of_the_paths_of_its_namespace() {
    let site = |last| {
        Compiled::of([ingress("a", "/", &[]), ingress("b", "Prefix /app", &[]), ingress("c", "Exact /one", &[]), last])
    };
    let requested = ["/APP/x", "/apple", "/one/two", "/other"];
    for last in [ingress("d", "/d", &[REGEX]), ingress("d", "/d", &[("rewrite-target", "/")])] {
        let (own, foreign) = (site(last.clone()), site(within("zoo", last)));
        assert_eq!(requested.map(|path| own.owner(path)), ["b", "b", "c", "a"]);
        assert_eq!(requested.map(|path| foreign.owner(path)), ["a"; 4]);
    }
}

#[test]
fn a_wider_reading_takes_nothing_from_a_guard() {
    let open = [ingress("b", "/public", &[]), ingress("c", "Exact /health", &[REGEX])];
    let site = Compiled::of([ingress("a", "/", &[RANGE])].into_iter().chain(open));
    let requested = ["/public/x", "/publicity", "/PUBLIC", "/health", "/health/secrets"];
    assert_eq!(requested.map(|path| site.owner(path)), ["b", "a", "a", "c", "a"]);
}

#[test]
fn rewrites_substitute_groups_and_variables() {
    for (path, target, requested, query, expected) in [
        ("/a/(?<rest>.*)", "/b/$rest", "/a/x", "q=1", "/b/x?q=1"),
        ("/(?:a)(/)(?P<id>\\d+)(?<!0)(.*)", "/${id}x$3$4", "/a/12/z", "", "/12x/z"),
        ("/a/(.*)", "/$1?", "/a/x", "q=1", "/x"),
        ("/a/(.*)", "/n?p=$1", "/a/x&y", "q=1", "/n?p=x%26y&q=1"),
        ("/a/(.*)", "/$1", "/a/%3b%5B%c3%a9%25%3F%23", "", "/;[%C3%A9%25%3F%23"),
        ("/a/(.*)", "/$http_x/$namespace/$1", "/a/x", "", "/v%3F%20/shop/x"),
        ("/a/(.*)", "$scheme://b.test/$1", "/a/x", "q=1", "v?%20://b.test/x?q=1"),
        ("/a", "/$unknown", "/a", "", "/$unknown"),
    ] {
        let site = Compiled::of([ingress("a", path, &[("rewrite-target", target)])]);
        let (rule, groups) = site.route("a.test", requested, &[]).unwrap();
        let [Filter::Path(PathRewrite::Groups(new))] = &rule.filters[..] else { panic!("{rule:?}") };
        assert_eq!(new.expand(&groups, query, &|_| "v? ".into()), expected);
        assert_eq!(site.has("unknown variable"), target == "/$unknown", "{target}");
    }
}

#[test]
fn a_default_backend_is_rewritten_only_as_the_root_of_its_host() {
    for (target, expected) in [("/", [false, false]), ("/x", [true, false])] {
        let mut ingress = ingress("a", "/app", &[("rewrite-target", target)]);
        ingress["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
        let site = Compiled::of([ingress]);
        assert_eq!(
            ["a.test", "b.test"].map(|host| !site.route(host, "/b", &[]).unwrap().0.filters.is_empty()),
            expected
        );
    }
}

#[test]
fn a_page_for_unmatched_paths_is_guarded_and_takes_none_from_others() {
    let page = ingress("a", "/own", &[RANGE, ("custom-http-errors", "404"), ("default-backend", "web")]);
    let site = Compiled::of([page, ingress("b", "/api", &[])]);
    let (rule, _) = site.route("a.test", "/x", &[]).unwrap();
    assert!(matches!(rule.filters[..], [Filter::Allow(_)]) && rule.backends[0].to == Err(404), "{rule:?}");
    assert_eq!(site.owner("/api-docs"), "b");
}

#[test]
fn an_expression_that_is_too_large_says_so() {
    assert!(expression::compile("/.{1,2000}$").unwrap_err().contains("too large"));
}

#[test]
fn an_alias_has_the_paths_and_guards_of_its_host() {
    let aliased = ingress("a", "/", &[("server-alias", "b.test, *.c.test, taken.test, ~^d.*")]);
    let (mut taken, mut classless) = (ingress("d", "/d", &[]), ingress("e", "/lost", &[RANGE]));
    taken["spec"]["rules"][0]["host"] = "taken.test".into();
    classless["spec"]["ingressClassName"] = "haproxy".into();
    let foreign = within("zoo", ingress("c", "/zoo", &[]));
    let site = Compiled::of([aliased, ingress("b", "/admin", &[RANGE]), foreign, taken, classless]);
    for host in ["b.test", "x.c.test"] {
        assert_eq!(["/", "/admin", "/zoo", "/lost"].map(|path| site.owner_at(host, path)), ["a", "b", "a", "e"]);
    }
    assert_eq!(site.owner_at("taken.test", "/"), "404");
    assert!(site.has("\"taken.test\" is skipped") && site.has("\"~^d.*\" is skipped"), "{:?}", site.1);
}

#[test]
fn app_root_does_not_close_a_guarded_root() {
    let site = Compiled::of([ingress("a", "/app", &[("app-root", "/app")]), ingress("b", "Exact /", &[RANGE])]);
    let (rule, _) = site.route("a.test", "/", &[]).unwrap();
    assert!(matches!(rule.filters[0], Filter::Location(_, 302)) && site.1.is_empty(), "{rule:?} {:?}", site.1);
}

#[test]
fn a_canary_is_chosen_by_header_then_cookie_then_weight() {
    let by = [("canary-by-header", "Bird"), ("canary-by-header-pattern", "^t.t$"), ("canary-by-cookie", "c")];
    let canary = ingress("b", "/a", &[&by[..], &[("canary", "true"), ("canary-weight", "30")]].concat());
    let site = Compiled::of([ingress("a", "/a", &[]), canary]);
    for (headers, expected) in [
        (&[("bird", "tit"), ("cookie", "c=never")][..], [0, 1]),
        (&[("bird", "always"), ("cookie", "x=1; c=never")], [1, 0]),
        (&[("cookie", "C=always")], [0, 1]),
        (&[("bird", "never")], [70, 30]),
    ] {
        for path in ["/a", "/apple"] {
            let (rule, _) = site.route("a.test", path, headers).unwrap();
            assert_eq!(rule.backends.iter().map(|it| it.weight).collect::<Vec<_>>(), expected, "{headers:?}");
        }
    }
}

/// Returns the annotations in the table, with their states.
fn table() -> Vec<(&'static str, &'static str)> {
    let page = std::fs::read_to_string("../../docs/reference/ingress-annotations.md").unwrap().leak();
    let rows = page.lines().take_while(|line| *line != "## Paths");
    let rows = rows.filter(|line| line.starts_with("| `"));
    let cells = rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
    cells.flat_map(|cells| cells[1].split(", ").map(move |name| (name.trim_matches('`'), cells[2]))).collect()
}

#[test]
fn the_table_gives_the_state_of_each_annotation() {
    let mut wrong = Vec::new();
    for (name, state) in table() {
        let site = Compiled::of([ingress("a", "/", &[(name, "true")])]);
        // A supported annotation may well reject this value.
        let found = match (site.has("UnsupportedAnnotation"), site.has("Unguarded")) {
            (true, true) => &["closes"][..],
            (true, false) => &["ignored"],
            (false, _) if site.1.is_empty() => &["works", "no effect"],
            (false, _) => &["works", "no effect", "closes"],
        };
        wrong.extend((!found.contains(&state)).then(|| format!("{name} is listed as {state:?}: {:?}", site.1)));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_table_lists_every_annotation_that_the_parser_asks_for() {
    let listed: Vec<_> = table().into_iter().map(|(name, _)| name).collect();
    let all: Vec<_> = listed.iter().map(|name| (*name, "true")).collect();
    Compiled::of([ingress("a", "/", &all)]);
    Compiled::of([ingress("a", "/", &[])]);
    let asked = annotations::parser::ASKED.take();
    let missing: Vec<_> = asked.iter().filter(|name| !listed.contains(&name.as_str())).collect();
    assert!(asked.len() > 50 && missing.is_empty(), "{missing:?}");
}
