//! Parsing of the ingress-nginx annotations. Each file takes one group of them from the shared [`Parser`].

mod affinity;
mod auth;
mod auth_url;
mod canary;
mod client_cert;
mod cors;
mod hosts;
mod limits;
mod modules;
pub(super) mod parser;
pub(super) mod passthrough;
mod paths;
mod responses;
mod upstream;
mod upstream_tls;

use skein_state::reader::Object;

use super::builder::Builder;
use super::guards::{self, NGINX};
use super::traefik;

pub(super) use affinity::balance_canary;
pub(super) use canary::Canary;
pub use hosts::alias_names;
pub(super) use hosts::aliases;
use parser::{Effects, Parser};

/// The parsed annotations of an Ingress.
pub(super) struct Annotations {
    pub effects: Effects,
    pub paths: paths::PathOptions,
    pub hosts: hosts::HostOptions,
    /// Whether the Ingress has the class `nginx` or one of its annotations.
    pub is_for_nginx: bool,
    pub canary: Option<Canary>,
    pub router: traefik::Router,
}

impl Annotations {
    pub fn of(ingress: &Object, builder: &mut Builder) -> Self {
        let mut parser = Parser::new(ingress);
        let class = ingress.spec()["ingressClassName"].as_str().or(ingress.annotation("kubernetes.io/ingress.class"));
        let is_for_nginx = !parser.remaining.is_empty() || class == Some("nginx");
        modules::read(&mut parser);
        cors::read(&mut parser);
        auth::read(&mut parser, builder);
        upstream::read(&mut parser, builder);
        upstream_tls::read(&mut parser, builder);
        affinity::read(&mut parser);
        passthrough::read(&mut parser);
        responses::read(&mut parser, builder);
        let router = traefik::read(&mut parser, builder, is_for_nginx);
        let (mut paths, hosts, canary) =
            (paths::read(&mut parser), hosts::read(&mut parser), canary::read(&mut parser));
        paths.secure = paths.secure.or(router.redirects());
        Self { effects: finish(parser), paths, hosts, is_for_nginx: is_for_nginx && !router.is_native, canary, router }
    }

    /// Returns whether any annotation restricts access, whether or not it is supported.
    pub fn is_guarded(&self) -> bool {
        let Effects { is_closed, filters, host_filters, .. } = &self.effects;
        *is_closed || filters.iter().chain(host_filters).any(|(_, filter)| filter.is_guard())
    }
}

/// Reports the annotations that nothing took, and fails closed for guards that are not applied.
fn finish(mut parser: Parser) -> Effects {
    if !parser.remaining.is_empty() {
        let names: Vec<_> = parser.remaining.keys().map(|name| format!("{NGINX}{name}")).collect();
        parser.warn("UnsupportedAnnotation", format!("unsupported annotations: {}", names.join(", ")));
    }
    let is_applied = |key: &str, value: &str| {
        // Charts often repeat a guard under the prefixes of several controllers.
        let name = key.rsplit('/').next().unwrap_or(key);
        parser.peek(name) == Some(value) && !parser.remaining.contains_key(name)
            || parser.applied.iter().any(|applied| applied == key)
    };
    let ignored = guards::of(&parser.ingress.value).filter(|(key, value)| !is_applied(key, value));
    let invalid = parser.invalid.iter().map(|(name, _)| name).filter(|name| guards::closes_if_invalid(name));
    let failed: Vec<_> =
        invalid.map(|name| format!("{NGINX}{name}")).chain(ignored.map(|(key, _)| key.to_owned())).collect();
    if let Some(key) = failed.iter().find(|key| guards::covers_host(key)) {
        parser.effects.host_guard = Some(key.clone());
    }
    if let Some(key) = failed.first() {
        let own = parser.invalid.iter().find(|(name, _)| key.strip_prefix(NGINX) == Some(name));
        parser.fail_closed(guards::not_applied(key) + own.map_or("", |(_, why)| why));
    }
    parser.effects
}
