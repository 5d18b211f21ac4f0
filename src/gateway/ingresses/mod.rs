//! Ingress compilation. All Ingresses share ports 80 and 443 on every node and on one LAN address.

mod aliases;
mod classes;
mod compiler;
mod entry_points;
mod fail_closed;
mod ingress_routes;
mod path_compiler;
mod paths;
mod redirects;
mod tls;

use serde_json::Value;

use skein_base::order::Order as _;
use skein_base::transport::Protocol;
use skein_state::reader::Object;
use skein_topology::listen::Listen;

use super::annotations::Annotations;
use super::builder::Builder;

pub use classes::admit;
pub use classes::default_class;
use compiler::IngressCompiler;
use path_compiler::Job;
pub(super) use paths::{IngressPath, ingress_paths};

pub(super) fn add(builder: &mut Builder) {
    let (mut ours, mut classless) = classes::partition_by_class(builder);
    aliases::expand(builder, &mut ours, &mut classless);
    let (mut routes, mut classless_routes) = ingress_routes::read(builder);
    let address = ours
        .iter()
        .find_map(|ingress| builder.lan_address(&ingress.value["status"]["loadBalancer"]["ingress"][0]["ip"]));
    let ports = |address| [80, 443].map(|port| (Listen::outside(Protocol::Tcp, address, port), port == 443));
    let mut compiler = IngressCompiler::new(builder, [None, address].into_iter().flat_map(ports).collect());
    let mut all: Vec<_> = ours.iter().map(|ingress| (ingress, compiler.annotations(ingress))).collect();
    all.retain(|(ingress, annotations)| is_small_enough(&mut compiler, ingress, annotations));
    all.iter().for_each(|(ingress, _)| compiler.certificates(ingress, true));
    routes.iter().for_each(|route| compiler.prepare_hosts(route));
    all.iter().for_each(|(ingress, _)| compiler.alias_certificates(ingress));
    all.iter().for_each(|(ingress, _)| compiler.report_default_certificates(ingress));
    all.order_by_key(|(_, annotations)| annotations.canary.is_some());
    all.iter().for_each(|(ingress, annotations)| add_paths(&mut compiler, ingress, annotations));
    all.retain(|(_, annotations)| annotations.canary.is_none());
    all.iter().for_each(|(ingress, annotations)| add_default_backend(&mut compiler, ingress, annotations));
    all.iter().for_each(|(ingress, annotations)| add_not_found_page(&mut compiler, ingress, annotations));
    all.iter().for_each(|(ingress, annotations)| compiler.edit_sites(ingress, annotations));
    compiler.add_ingress_routes(&mut routes, &mut classless_routes, &ours);
    compiler.cover_plain_port(&all, &routes);
    let served: Vec<_> = ours.iter().chain(routes.iter().map(|route| &route.object)).collect();
    classless.iter().for_each(|ingress| compiler.close_classless(ingress, &served));
    add_redirects(&mut compiler, &all);
    ours.extend(routes.into_iter().map(|route| route.object));
    (builder.report.ingresses, builder.report.ingress_address) = (ours, address);
}

/// Returns whether an Ingress can be served. If not, reports that and closes what it guards.
fn is_small_enough(compiler: &mut IngressCompiler, ingress: &Object, annotations: &Annotations) -> bool {
    let fits = paths::fits(ingress, annotations);
    if !fits {
        compiler.builder.warn(ingress, "InvalidRule", "the Ingress has too many paths and is not served; split it");
        if annotations.is_guarded() {
            compiler.close_all(ingress, "it has too many paths", |_| true);
        }
    }
    fits
}

fn add_paths(compiler: &mut IngressCompiler, ingress: &Object, annotations: &Annotations) {
    annotations.effects.warnings.iter().for_each(|(reason, why)| compiler.builder.warn(ingress, reason, why.clone()));
    let entries = ingress_paths(ingress);
    for entry in &entries {
        if let Err(why) = compiler.add_path(&Job { ingress, annotations, entry, paths: entries.len() }, true) {
            compiler.builder.warn(ingress, "InvalidRule", why);
        }
    }
}

/// Lets a default backend serve the hosts that no rule names. Those of Ingresses without rules were added with the
/// paths, and take precedence.
fn add_default_backend(compiler: &mut IngressCompiler, ingress: &Object, annotations: &Annotations) {
    if let Some(backend) = ingress.spec().get("defaultBackend").filter(|_| !ingress.spec()["rules"][0].is_null()) {
        let entry = &IngressPath { host: "", is_alias: false, path: None, backend };
        // A conflict with another default backend is not this Ingress's error.
        compiler.add_path(&Job { ingress, annotations, entry, paths: 1 }, false).ok();
    }
}

/// Lets an error page for 404 answer the requests that match no path of its hosts.
fn add_not_found_page(compiler: &mut IngressCompiler, ingress: &Object, annotations: &Annotations) {
    let mut pages = annotations.effects.rule.options.iter().flat_map(|options| &options.error_pages);
    let has_page = pages.any(|pages| pages.query.is_none() && pages.statuses.contains(&(404, 404)));
    if !has_page || annotations.effects.is_closed {
        return;
    }
    let mut entries = ingress_paths(ingress);
    entries.dedup_by_key(|entry| entry.host);
    for entry in entries {
        let entry = &IngressPath { path: None, backend: &Value::Null, ..entry };
        compiler.add_path(&Job { ingress, annotations, entry, paths: 1 }, false).ok();
    }
}

fn add_redirects(compiler: &mut IngressCompiler, all: &[(&Object, Annotations)]) {
    let entries: Vec<_> = all.iter().flat_map(|(ingress, _)| ingress_paths(ingress)).collect();
    let written = entries.iter().map(|entry| (entry.host, entry.written().unwrap_or_default())).collect();
    for (ingress, annotations) in all.iter().filter(|(_, annotations)| !annotations.effects.is_closed) {
        compiler.add_redirects(ingress, annotations, &written);
    }
}
