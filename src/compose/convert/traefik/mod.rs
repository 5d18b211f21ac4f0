//! Turns Traefik's container labels into Ingresses and Middlewares for the built-in gateway.
//!
//! A router that cannot be expressed answers 503 instead of being left out: otherwise a wider router would serve the
//! paths that it guards.

mod backend;
mod ingress;
mod labels;
mod middleware;
mod options;
mod proxy;
mod router;
mod rule;
mod static_file;
#[cfg(test)]
mod tests;

pub use proxy::without_proxy;

use serde_json::Value;

use super::context::{Context, Service};

use backend::Backends;
use labels::{Labels, Section};
use middleware::Middlewares;
use router::Router;

/// Adds the routes of all services. Returns the ports that the gateway has to reach, indexed like the services.
pub fn convert(cx: &mut Context<'_>) -> Vec<Vec<u16>> {
    let settings = proxy::settings(cx);
    let is_exposed = |labels: &Labels<'_>| labels.is_enabled.unwrap_or(!settings.needs_enable);
    let all = cx.services.iter().map(|service| (service, labels::read(service.name, service.spec)));
    let exposed: Vec<_> = all.filter(|(_, labels)| is_exposed(labels)).collect();
    let mut routes = Routes { exposed: &exposed, middlewares: Middlewares::default(), backends: Backends::new(cx) };
    let proxies = cx.project.disabled.iter().filter(|(_, spec)| proxy::is_proxy(spec));
    let of_proxies = proxies.flat_map(|(name, spec)| labels::read(name, spec).middlewares);
    for (name, section) in exposed.iter().flat_map(|(_, labels)| labels.middlewares.clone()).chain(of_proxies) {
        routes.middlewares.define(name, section);
    }
    for (service, labels) in &exposed {
        for key in &labels.unknown {
            let message = format!("service {:?}: the label {key:?} has no effect", service.name);
            cx.warn(&["services", service.name, "labels", key], message);
        }
        let routers = labels.routers.iter().map(|(name, section)| Router::read(name, section.clone(), &settings));
        let mut routers: Vec<_> = routers.collect();
        routes.merge_redirects(&mut routers);
        routes.extend_guards(&mut routers);
        routers.iter_mut().for_each(|router| routes.add(cx, service, labels, router));
    }
    routes.backends.ports
}

struct Routes<'a, 'b> {
    exposed: &'b [(&'a Service<'a>, Labels<'a>)],
    middlewares: Middlewares<'a>,
    backends: Backends,
}

impl<'a, 'b> Routes<'a, 'b> {
    /// Drops each router that only redirects another's hosts to HTTPS. The gateway does that without a Middleware, which
    /// is a kind that other clusters lack.
    fn merge_redirects(&self, routers: &mut Vec<Router<'a>>) {
        let is_redirect = |router: &Router<'_>| {
            let only_redirects = matches!(&router.middlewares[..], [one] if self.middlewares.is_https_redirect(one));
            only_redirects && !router.has_https && router.is_whole_hosts()
        };
        let (redirects, mut others): (Vec<_>, Vec<_>) = routers.drain(..).partition(is_redirect);
        for redirect in redirects {
            let target = others.iter_mut().find(|it| {
                it.alternatives == redirect.alternatives
                    && !it.has_http
                    && it.middlewares.is_empty()
                    && it.is_whole_hosts()
            });
            match target {
                Some(target) => target.takes_redirect = true,
                None => routers.push(redirect),
            }
        }
        routers.append(&mut others);
    }

    /// Applies each router that has middlewares but no host to the hosts of the service's other routers too. The gateway
    /// tries a route without a host last, but Traefik orders routers by priority alone.
    fn extend_guards(&self, routers: &mut [Router<'a>]) {
        let hosts: Vec<_> = routers.iter().flat_map(|it| &it.alternatives).filter_map(|it| it.host.clone()).collect();
        let is_guard = |it: &Router<'_>| !it.middlewares.iter().all(|name| self.middlewares.is_https_redirect(name));
        let is_catch_all = |it: &rule::Alternative| it.host.is_none() && it.unsupported.is_none();
        let has_catch_all = routers.iter().any(|it| it.fault.is_none() && it.alternatives.iter().any(is_catch_all));
        for router in routers.iter_mut().filter(|it| it.lacks_host() && is_guard(it)) {
            router.guards_any_host = has_catch_all;
            let mut hostless: Vec<_> = router.alternatives.iter().filter(|it| it.host.is_none()).cloned().collect();
            if router.alternatives.is_empty() {
                hostless.push(rule::Alternative::default());
                router.alternatives.push(rule::Alternative::default());
                router.fault.get_or_insert(("rule", "its rule matches no request".to_owned()));
            }
            for (alternative, host) in hostless.iter().flat_map(|it| hosts.iter().map(move |host| (it, host))) {
                router.alternatives.push(rule::Alternative { host: Some(host.clone()), ..alternative.clone() });
            }
        }
    }

    fn add(&mut self, cx: &mut Context<'_>, service: &'a Service<'a>, labels: &'b Labels<'a>, router: &mut Router<'a>) {
        let (target, section) = self.backend(service, labels, &router.section).unwrap_or_else(|why| {
            router.fault.get_or_insert(("service", why));
            (service, labels.backends.values().next())
        });
        let unsupported = router.alternatives.iter().find_map(|it| it.unsupported.as_ref());
        let mut faults: Vec<_> = router.fault.iter().cloned().collect();
        faults.extend(unsupported.map(|what| ("rule", format!("the gateway cannot match {what}"))));
        for name in &router.middlewares {
            faults.extend(self.middlewares.create(cx, &mut self.backends, name).err().map(|why| ("middlewares", why)));
        }
        for (option, why) in faults {
            let message = format!("service {:?}: the router {:?} is closed, since {why}", service.name, router.name);
            cx.warn(&router.section.path(option).each_ref().map(String::as_str), message);
        }
        if !router.groups().is_empty() {
            let backend: Value = self.backends.of_labels(cx, target, section);
            ingress::add(cx, service, router, &backend);
        }
    }

    /// Finds the Traefik service of a router, which may be defined on another Compose service.
    fn backend(
        &self,
        service: &'a Service<'a>,
        labels: &'b Labels<'a>,
        router: &Section<'a>,
    ) -> Result<(&'a Service<'a>, Option<&'b Section<'a>>), String> {
        let Some(name) = router.get("service").map(middleware::local_name) else {
            return match labels.backends.len() {
                0 | 1 => Ok((service, labels.backends.values().next())),
                _ => Err("it does not say which of several Traefik services it uses".into()),
            };
        };
        let mut all = [(service, labels)].into_iter().chain(self.exposed.iter().map(|(it, labels)| (*it, labels)));
        let found = all.find_map(|(service, labels)| Some((service, Some(labels.backends.get(name)?))));
        // Traefik names the implied service SERVICE-PROJECT.
        let is_implied = labels.backends.is_empty() && name.starts_with(service.name) && !name.contains('@');
        let found = found.or(is_implied.then_some((service, None)));
        found.ok_or_else(|| format!("its Traefik service {name:?} is not defined in this project"))
    }
}
