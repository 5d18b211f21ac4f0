//! A parser for the `registries.yaml` of k3s. A faulty entry is left out and reported; the others apply.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};
use serde_yaml_ng::Value;

use skein_base::image::canonical_registry;
use skein_kubelet::action::RegistryAuth;
use skein_kubelet::pull_secrets::decode_auth;

/// Maximum size of a compiled `rewrite` expression.
const MAX_EXPRESSION_BYTES: usize = 1 << 20;

/// The contents of the file. The key `*` stands for any registry.
#[derive(Debug, Default)]
pub struct Registries {
    pub mirrors: BTreeMap<String, Mirror>,
    pub logins: BTreeMap<String, RegistryAuth>,
    pub problems: Vec<String>,
}

/// The mirrors of one registry.
#[derive(Debug, Default)]
pub struct Mirror {
    pub endpoints: Vec<Endpoint>,
    /// Expressions for repository paths, with their replacements. The first that matches applies.
    pub rewrites: Vec<(Regex, String)>,
}

/// A registry that serves as a mirror.
#[derive(Debug)]
pub struct Endpoint {
    /// The host and port as written, which is the key in `configs`.
    pub host: String,
    /// The same in a form that Docker recognizes as a registry.
    pub registry: String,
    /// The start of each repository path; empty or ending in a slash.
    pub prefix: String,
}

/// Parses the file.
pub fn parse(text: &str) -> Registries {
    let mut parser = Parser { text, found: Registries::default() };
    match serde_yaml_ng::from_str::<Value>(text).and_then(|mut root| root.apply_merge().map(|()| root)) {
        Ok(root) => parser.root(&root),
        Err(error) => parser.found.problems.push(format!("invalid YAML: {error}")),
    }
    parser.found
}

struct Parser<'a> {
    text: &'a str,
    found: Registries,
}

impl Parser<'_> {
    fn root(&mut self, root: &Value) {
        self.fields("the file", root, &["mirrors", "configs"]);
        for (registry, mirror) in self.entries("mirrors", &root["mirrors"]) {
            let mirror = self.mirror(&format!("mirrors[{registry:?}]"), mirror);
            self.found.mirrors.insert(registry_key(&registry), mirror);
        }
        for (registry, config) in self.entries("configs", &root["configs"]) {
            let at = format!("configs[{registry:?}]");
            self.fields(&at, config, &["auth", "tls"]);
            let login = self.login(&format!("{at}.auth"), &config["auth"]);
            self.found.logins.extend(login.map(|login| (registry_key(&registry), login)));
        }
    }

    fn mirror(&mut self, at: &str, value: &Value) -> Mirror {
        self.fields(at, value, &["endpoint", "rewrite"]);
        let (mut mirror, listed) = (Mirror::default(), &value["endpoint"]);
        let urls = listed.as_sequence().map_or(std::slice::from_ref(listed), Vec::as_slice);
        for url in urls.iter().filter(|url| !url.is_null()) {
            match url.as_str().ok_or_else(|| "expected a URL".to_owned()).and_then(|url| endpoint(url.trim())) {
                Ok(endpoint) => mirror.endpoints.push(endpoint),
                Err(why) => self.found.problems.push(format!("{at}.endpoint: {why}")),
            }
        }
        for (pattern, replacement) in self.entries(&format!("{at}.rewrite"), &value["rewrite"]) {
            match (RegexBuilder::new(&pattern).size_limit(MAX_EXPRESSION_BYTES).build(), replacement.as_str()) {
                (Ok(expression), Some(replacement)) => mirror.rewrites.push((expression, replacement.into())),
                _ => {
                    let why = "expected a regular expression and its replacement";
                    self.found.problems.push(format!("{at}.rewrite: {pattern:?}: {why}"));
                    // Without the rule, a mirror could serve another image under the same path.
                    mirror.endpoints.clear();
                }
            }
        }
        mirror
    }

    fn login(&mut self, at: &str, value: &Value) -> Option<RegistryAuth> {
        self.fields(at, value, &["username", "password", "auth", "identity_token"]);
        let [user, password, auth, token] =
            ["username", "password", "auth", "identity_token"].map(|key| self.secret(at, key, &value[key]));
        let login = match (user, password, auth, token) {
            (None, None, None, None) => return None,
            (.., Some(token)) => Ok(RegistryAuth::identity_token(token)),
            (Some(user), Some(password), ..) => Ok(RegistryAuth { user, password }),
            (_, _, Some(auth), _) => decode_auth(&auth).ok_or("auth is not USER:PASSWORD in base64"),
            _ => Err("expected both username and password"),
        };
        login.map_err(|why| self.found.problems.push(format!("{at}: {why}"))).ok()
    }

    /// Reads a text that no message may show. A bare number counts if it prints as it was written.
    fn secret(&mut self, at: &str, key: &str, value: &Value) -> Option<String> {
        let is_written =
            |number: &String| self.text.split([' ', '\t', '\r', '\n', ',', '}']).any(|word| word == number);
        let text = match value {
            Value::Null => return None,
            Value::String(text) => return Some(text.clone()).filter(|text| !text.is_empty()),
            Value::Number(number) => Some(number.to_string()).filter(is_written),
            _ => None,
        };
        if text.is_none() {
            self.found.problems.push(format!("{at}.{key}: expected a text; put it in quotes"));
        }
        text
    }

    /// Reports the keys of a map that are not `known`.
    fn fields(&mut self, at: &str, value: &Value, known: &[&str]) {
        for (key, _) in self.entries(at, value).into_iter().filter(|(key, _)| !known.contains(&key.as_str())) {
            // Without a space after the colon, a password is part of its key.
            let key = key.split([':', '=', ' ']).next().unwrap_or_default();
            self.found.problems.push(format!("{at}: unknown key {key:?}; expected {}", known.join(", ")));
        }
    }

    fn entries<'v>(&mut self, at: &str, value: &'v Value) -> Vec<(String, &'v Value)> {
        let entries = value.as_mapping().into_iter().flatten();
        let entries: Option<Vec<_>> = entries.map(|(key, value)| Some((key.as_str()?.to_owned(), value))).collect();
        let entries = entries.filter(|_| value.is_mapping() || value.is_null());
        if entries.is_none() {
            self.found.problems.push(format!("{at}: expected a map of names"));
        }
        entries.unwrap_or_default()
    }
}

/// Reduces a key, which may be written as a URL, to the registry's name.
fn registry_key(key: &str) -> String {
    let host = key.split_once("://").map_or(key, |(_, rest)| rest).trim().trim_end_matches('/');
    canonical_registry(&host.to_lowercase()).to_owned()
}

fn endpoint(text: &str) -> Result<Endpoint, String> {
    if let Some((_, host)) = text.rsplit_once('@') {
        return Err(format!("the URL of {host:?} contains a login; put that under configs"));
    }
    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
    let url = url::Url::parse(&format!("{scheme}://{rest}")).map_err(|error| format!("{text:?}: {error}"))?;
    let (Some(name), Some(port), "http" | "https") = (url.host_str(), url.port_or_known_default(), url.scheme()) else {
        return Err(format!("{text:?}: expected an http or https URL"));
    };
    let prefix = match url.path().trim_matches('/') {
        "" | "v2" => String::new(),
        path => path.strip_prefix("v2/").map(|prefix| format!("{prefix}/")).ok_or_else(|| {
            format!("{text:?}: Docker reaches a registry only at /v2, so a path must start with that")
        })?,
    };
    let has_port = rest.split('/').next().is_some_and(|host| host.ends_with(&format!(":{port}")));
    let host = if has_port { format!("{name}:{port}") } else { canonical_registry(name).to_owned() };
    // Docker would take a bare word for a user of Docker Hub, and send the mirror's password there.
    let registry = if host.contains(['.', ':']) { host.clone() } else { format!("{host}:{port}") };
    Ok(Endpoint { host, registry, prefix })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_named_and_shows_no_password() {
        let mirror = |text: &str| format!("mirrors: {{a.example: {text}}}");
        let auth = |text: &str| format!("configs: {{a.example: {{auth: {text}}}}}");
        for (text, expected) in [
            ("mirrors: [".into(), "invalid YAML"),
            ("mirror: {}".into(), "the file: unknown key \"mirror\""),
            ("mirrors: [a]".into(), "mirrors: expected a map"),
            (mirror("{endpoints: [b.example]}"), "mirrors[\"a.example\"]: unknown key \"endpoints\""),
            (mirror("{endpoint: ['ftp://b']}"), "\"ftp://b\": expected an http or https URL"),
            (mirror("{endpoint: ['b:x']}"), "\"b:x\": invalid port number"),
            (mirror("{endpoint: ['https://b/api/v2']}"), "only at /v2"),
            (mirror("{endpoint: ['https://u:hunter2@b']}"), "the URL of \"b\" contains a login"),
            (mirror("{endpoint: [b], rewrite: {'(': x}}"), "rewrite: \"(\": expected a regular expression"),
            (auth("hunter2"), "configs[\"a.example\"].auth: expected a map"),
            (auth("{password: hunter2}"), "expected both username and password"),
            (auth("{username: u, password=hunter2}"), "unknown key \"password\""),
            (auth("{auth: hunter2}"), "auth is not USER:PASSWORD in base64"),
            (auth("{username: u, password: 1.10}"), "auth.password: expected a text"),
        ] {
            let found = parse(&text);
            let said = found.problems.join("\n");
            assert!(said.contains(expected) && !said.contains("hunter2"), "{text}: {said}");
            assert!(found.logins.is_empty() && found.mirrors.values().all(|mirror| mirror.endpoints.is_empty()));
        }
    }

    #[test]
    fn harmless_forms_are_accepted() {
        for text in ["", "# none\n", "mirrors:\n  '*':\n", "configs: {a: {tls: {insecure_skip_verify: true}}}"] {
            assert_eq!(parse(text).problems, [""; 0], "{text}");
        }
        let found = parse("configs:\n  https://Registry-1.docker.io/: {auth: {username: u, password: 1234}}");
        assert_eq!(found.logins["docker.io"].password, "1234");
    }
}
