//! `x-skein.host`: a host name with HTTPS, without any label.

use serde_json::json;

use skein_gateway::traefik::resolver_secret;

use super::backend::{self, Backends};
use crate::convert::context::{Context, Service};
use crate::convert::report::warn;
use crate::convert::settings::{KEY, hosts};

/// Adds the Ingress of a service that has the key. The gateway redirects its HTTP to HTTPS.
pub fn add(cx: &mut Context<'_>, backends: &mut Backends, service: &Service<'_>) {
    let (mut names, mut rules) = (Vec::new(), Vec::new());
    for (host, port) in hosts(service.spec.settings().host()).unwrap_or_default() {
        let port = port.or_else(|| backend::lowest_port(service)).unwrap_or_else(|| {
            let message = format!("{host} goes to port 80, since the service lists none; {host}:PORT names another");
            warn(cx, service, &format!("{KEY}.host"), &message);
            80
        });
        let backend =
            json!({"service": {"name": backends.add(cx, service, port, json!({})), "port": {"number": port}}});
        rules.push(json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}));
        names.push(host);
    }
    if !names.is_empty() {
        let name = format!("{}-host", service.label);
        let mut ingress = cx.object("networking.k8s.io/v1", "Ingress", &name, Some(service));
        ingress["spec"] = json!({"rules": rules, "tls": [{"hosts": names, "secretName": resolver_secret(&name)}]});
        cx.objects.push(ingress);
    }
}
