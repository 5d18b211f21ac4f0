//! The CORS annotations.

use crate::rule::{Cors, Filter};

use super::parser::{Parser, Phase, list};

const DEFAULT_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const DEFAULT_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const DEFAULT_MAX_AGE_SECONDS: u32 = 1_728_000;

pub(super) fn read(parser: &mut Parser) {
    let cors = Cors {
        origins: origins(parser),
        credentials: parser.flag("cors-allow-credentials").unwrap_or(true),
        methods: names(parser, "cors-allow-methods").unwrap_or_else(|| DEFAULT_METHODS.into()),
        headers: names(parser, "cors-allow-headers").unwrap_or_else(|| DEFAULT_HEADERS.into()),
        exposed: names(parser, "cors-expose-headers").unwrap_or_default(),
        seconds: parser.parsed("cors-max-age").unwrap_or(DEFAULT_MAX_AGE_SECONDS),
    };
    if parser.is_on("enable-cors") {
        parser.add(Phase::Redirect, Filter::IngressCors(cors));
    }
}

/// Takes a list of methods or headers. A list that YAML spread over several lines is joined.
fn names(parser: &mut Parser, name: &'static str) -> Option<String> {
    parser.read(name, |all| {
        let all = all.split_whitespace().collect::<Vec<_>>().join(" ");
        (!all.contains(char::is_control)).then_some(all)
    })
}

/// Takes the allowed origins. An invalid one allows nothing, whereas ingress-nginx may then allow all.
fn origins(parser: &mut Parser) -> Vec<String> {
    let all = parser.take("cors-allow-origin").unwrap_or("*");
    if list(all).any(|origin| origin == "*") {
        return vec!["*".into()];
    }
    let is_origin =
        |origin: &str| origin == "null" || origin.split_once("://").is_some_and(|(_, at)| !at.contains('/'));
    if let Some(origin) = list(all).find(|origin| !is_origin(origin)) {
        parser
            .reject("cors-allow-origin", &format!("{origin:?} is skipped; write SCHEME://HOST or SCHEME://HOST:PORT"));
    }
    list(all).filter(|origin| is_origin(origin)).map(str::to_ascii_lowercase).collect()
}
