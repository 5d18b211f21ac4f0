//! The annotations that restrict access by address or by login.

use serde_json::Value;

use skein_object::kinds;

use crate::access::{BasicAuth, ranges};
use crate::builder::Builder;
use crate::pairs::data;
use crate::rule::{Filter, Login};

use super::parser::{Parser, Phase};
use super::{auth_url, client_cert, limits};

pub(super) fn read(parser: &mut Parser, builder: &mut Builder) {
    client_cert::read(parser, builder);
    limits::read(parser);
    let addresses = [
        parser.read("denylist-source-range", ranges).map(Filter::Deny),
        parser.read("whitelist-source-range", ranges).map(Filter::Allow),
        parser.read("allowlist-source-range", ranges).map(Filter::Allow),
    ];
    let mut addresses: Vec<_> = addresses.into_iter().flatten().collect();
    let (basic, (external, server)) = (basic(parser, builder), auth_url::read(parser, builder).unzip());
    if parser.is_on("enable-global-auth") && parser.peek("auth-url").is_none() {
        parser.reject("enable-global-auth", "the gateway has no global auth server; set auth-url");
    }
    let satisfy = parser.read("satisfy", |value| ["any", "all"].contains(&value).then_some(value));
    if basic.is_some() || external.is_some() {
        let any_of = (satisfy == Some("any")).then(|| std::mem::take(&mut addresses));
        let login = Login { basic, external, server: server.flatten(), any_of };
        parser.add(Phase::Access, Filter::Login(Box::new(login)));
    }
    addresses.into_iter().for_each(|filter| parser.add(Phase::Address, filter));
}

fn basic(parser: &mut Parser, builder: &mut Builder) -> Option<BasicAuth> {
    let (kind, secret) = (parser.take("auth-type"), parser.take("auth-secret"));
    let realm = parser.text("auth-realm").unwrap_or_default();
    let is_map = parser.read("auth-secret-type", |value| match value {
        "auth-file" => Some(false),
        "auth-map" => Some(true),
        _ => None,
    });
    let (name, why) = match (kind, secret) {
        (None | Some("none" | "off" | "false"), None) => return None,
        (None, Some(_)) => ("auth-secret", "auth-type is not set".to_owned()),
        (Some("basic"), None) => ("auth-type", "auth-secret is not set".to_owned()),
        (Some("basic"), Some(secret)) => match users(parser, builder, secret, is_map == Some(true)) {
            Ok(users) => return Some(BasicAuth { realm, users, remove_header: true, user_header: None }),
            Err(why) => ("auth-secret", why),
        },
        (Some(_), _) => ("auth-type", "only basic is supported".to_owned()),
    };
    parser.reject(name, &why);
    None
}

/// Loads the password file from a Secret, and returns its key.
fn users(parser: &mut Parser, builder: &mut Builder, reference: &str, is_map: bool) -> Result<String, String> {
    let (title, secret) = builder.own_object(&kinds::SECRET, parser.ingress.namespace(), reference)?;
    let (key, text) = match (is_map, &secret["data"]["auth"]) {
        (true, _) => {
            let names = secret["data"].as_object().into_iter().flat_map(|all| all.keys());
            (format!("{title} (auth-map)"), names.map(|user| format!("{user}:{}\n", data(&secret, user))).collect())
        }
        (false, Value::Null) => return Err(format!("{title} has no key \"auth\"")),
        (false, _) => (format!("{title} (auth-file)"), data(&secret, "auth")),
    };
    if let Some(why) = builder.add_password_file(&key, &text) {
        parser.warn("InvalidCredentials", why);
    }
    Ok(key)
}
