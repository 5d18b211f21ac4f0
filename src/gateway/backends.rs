//! Resolution of backend references: Service ports, ReferenceGrants and BackendTLSPolicies.

use std::collections::BTreeMap;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use skein_base::transport::Protocol;
use skein_object::cause::Cause;
use skein_object::{gateway, kinds};
use skein_state::reader::{Object, Reader, items, number, text};
use skein_topology::listen::Listen;

use super::conditions::{Condition, ParentStatuses, Rejection};
use super::guards;
use super::rule::{BackendAddress, BackendTls, Roots, Upstream};

/// Maximum number of ancestors in a policy status, as limited by the Gateway API.
const MAX_ANCESTORS: usize = 16;
const NOT_FOUND: &str = "BackendNotFound";

pub(super) struct Backends<'a> {
    reader: &'a Reader<'a>,
    /// ReferenceGrants by namespace. `policies` is keyed the same way.
    grants: BTreeMap<String, Vec<Object>>,
    policies: BTreeMap<String, Vec<Policy>>,
    /// CA bundles collected for [`GatewayConfig::authorities`](super::GatewayConfig).
    pub authorities: BTreeMap<String, String>,
}

struct Policy {
    object: Object,
    /// The Gateways whose routes use this policy.
    ancestors: ParentStatuses,
    /// The parsed policy, computed when the first route uses it.
    trust: Option<Result<BackendTls, Rejection>>,
}

impl<'a> Backends<'a> {
    pub fn new(reader: &'a Reader<'a>) -> Self {
        let mut new = Self { reader, grants: BTreeMap::new(), policies: BTreeMap::new(), authorities: BTreeMap::new() };
        for grant in reader.by_age(gateway::kind("ReferenceGrant")) {
            new.grants.entry(grant.namespace().to_owned()).or_default().push(grant);
        }
        for object in reader.by_age(gateway::kind("BackendTLSPolicy")) {
            let in_namespace = new.policies.entry(object.namespace().to_owned()).or_default();
            in_namespace.push(Policy { object, ancestors: Vec::new(), trust: None });
        }
        new
    }

    pub fn report(self) -> Vec<(Object, ParentStatuses)> {
        self.policies.into_values().flatten().map(|policy| (policy.object, policy.ancestors)).collect()
    }

    /// Returns the namespace and name of the Service or Secret that `from` references, if the reference is permitted.
    pub fn permitted<'b>(&self, from: &'b Object, to: &'b Value, kind: &str) -> Result<(&'b str, &'b str), Rejection> {
        let (namespace, name) = (to["namespace"].as_str().unwrap_or(from.namespace()), text(&to["name"]));
        if !text(&to["group"]).is_empty() || to["kind"].as_str().is_some_and(|given| given != kind) {
            return Err((
                "InvalidKind",
                format!("{name:?} is a {} in group {}, not a {kind}", to["kind"], to["group"]).into(),
            ));
        }
        let referrer = (gateway::GROUP, from.entry.key.kind.kind, from.namespace());
        if namespace != from.namespace() && !self.is_granted(referrer, (kind, namespace, name)) {
            let cause =
                Cause::ReferenceNotPermitted { kind: kind.into(), namespace: namespace.into(), name: name.into() };
            let message = format!("no ReferenceGrant permits a reference to {kind} {namespace}/{name}");
            return Err(("RefNotPermitted", cause.saying(message)));
        }
        Ok((namespace, name))
    }

    /// Returns whether a ReferenceGrant lets `from` (group, kind, namespace) reference an object of the core group.
    pub fn is_granted(&self, from: (&str, &str, &str), (kind, namespace, name): (&str, &str, &str)) -> bool {
        let is_from = |f: &Value| (text(&f["group"]), text(&f["kind"]), text(&f["namespace"])) == from;
        let is_to = |t: &Value| {
            text(&t["group"]).is_empty() && t["kind"] == kind && t["name"].as_str().is_none_or(|n| n == name)
        };
        let grants = |g: &Object| items(&g.spec()["from"]).any(is_from) && items(&g.spec()["to"]).any(is_to);
        self.grants.get(namespace).into_iter().flatten().any(grants)
    }

    /// Finds a Service port by number or name. Returns the upstream and the port's name.
    pub fn service(
        &self,
        namespace: &str,
        name: &str,
        wanted: &Value,
        protocol: Protocol,
    ) -> Result<(Upstream, String), Rejection> {
        let not_found = |cause: fn(String, String) -> Cause, lack: &str| {
            (NOT_FOUND, cause(namespace.into(), name.into()).saying(format!("Service {namespace}/{name} {lack}")))
        };
        let entry = self.reader.get(&kinds::SERVICE, namespace, name);
        let entry = entry.ok_or_else(|| not_found(Cause::BackendServiceMissing, "does not exist"))?;
        let service = entry.value();
        // Kong, HAProxy and AWS read guards from Services too; ingress-nginx does not.
        if let Some((key, _)) = guards::of(&service).find(|(key, _)| !key.starts_with(guards::NGINX)) {
            return Err(("Unguarded", guards::not_applied(&format!("{key} of Service {namespace}/{name}")).into()));
        }
        let spec = &service["spec"];
        let fits = |port: &&Value| {
            !wanted.is_null()
                && [&port["port"], &port["name"]].contains(&wanted)
                && Protocol::of(port["protocol"].as_str()) == Some(protocol)
        };
        let found = items(&spec["ports"]).find(fits).unwrap_or(&Value::Null);
        let is_alias = spec["type"] == "ExternalName";
        let port = number(&found["port"]).or(number(wanted).filter(|_| is_alias));
        let port = port.ok_or_else(|| {
            not_found(Cause::BackendPortMissing, &format!("has no {} port {wanted}", protocol.name()))
        })?;
        let destination = match text(&spec["clusterIP"]).parse() {
            _ if is_alias => BackendAddress::Named(
                text(&spec["externalName"]).to_owned(),
                number(&found["targetPort"]).unwrap_or(port),
            ),
            Ok(address) if spec["internalTrafficPolicy"] != "Local" => BackendAddress::Service(Listen::Virtual {
                protocol,
                address: std::net::SocketAddrV4::new(address, port),
            }),
            _ => BackendAddress::Service(Listen::Nowhere { protocol, service: entry.uid, port }),
        };
        let h2 = matches!(text(&found["appProtocol"]), "kubernetes.io/h2c" | "grpc");
        Ok((Upstream { destination, h2, tls: None }, text(&found["name"]).to_owned()))
    }

    /// Resolves a `backendRef` of a route that is attached to `gateways`.
    pub fn of_route(&mut self, route: &Object, to: &Value, gateways: &[&Object]) -> Result<Upstream, Rejection> {
        let kind = route.entry.key.kind.kind;
        let (namespace, name) = self.permitted(route, to, "Service")?;
        let protocol = if kind == "UDPRoute" { Protocol::Udp } else { Protocol::Tcp };
        let (mut upstream, port) = self.service(namespace, name, &to["port"], protocol)?;
        if let BackendAddress::Named(..) = upstream.destination {
            // The external name could point to a Service for which there is no grant.
            return Err((
                "InvalidKind",
                format!(
                    "Service {namespace}/{name} has type ExternalName, which routes do not support; use an \
                     EndpointSlice instead"
                )
                .into(),
            ));
        }
        upstream.h2 |= kind == "GRPCRoute";
        let [of_port, of_all] = [&*port, ""].map(|section| self.backend_tls((namespace, name, section), gateways));
        upstream.tls = of_port.or(of_all).transpose().map_err(|(_, why)| ("UnsupportedProtocol", why))?.map(Box::new);
        Ok(upstream)
    }

    /// Returns the TLS settings of the oldest policy that targets a Service section, and records the status of every
    /// such policy.
    fn backend_tls(
        &mut self,
        (namespace, name, section): (&str, &str, &str),
        gateways: &[&Object],
    ) -> Option<Result<BackendTls, Rejection>> {
        let is_target = |t: &Value| t["kind"] == "Service" && t["name"] == name && text(&t["sectionName"]) == section;
        let mut first = None;
        for Policy { object, ancestors, trust: known } in self.policies.get_mut(namespace)? {
            if !items(&object.spec()["targetRefs"]).any(is_target) {
                continue;
            }
            let trust =
                known.get_or_insert_with(|| parse_backend_tls(self.reader, object, &mut self.authorities)).clone();
            let accepted = match (&first, &trust) {
                (Some(_), _) => {
                    Err(("Conflicted", format!("an older policy targets Service {namespace}/{name}").into()))
                }
                (None, Err((_, why))) => Err(("NoValidCACertificate", why.clone())),
                (None, Ok(_)) => Ok(()),
            };
            let conditions =
                [Condition::of("Accepted", accepted), Condition::of("ResolvedRefs", trust.clone().map(drop))];
            for key in gateways.iter().map(|gateway| &gateway.entry.key) {
                let ancestor =
                    json!({"group": gateway::GROUP, "kind": "Gateway", "namespace": key.namespace, "name": key.name});
                if ancestors.len() < MAX_ANCESTORS && ancestors.iter().all(|(known, _)| *known != ancestor) {
                    ancestors.push((ancestor, conditions.to_vec()));
                }
            }
            first.get_or_insert(trust);
        }
        first
    }
}

fn parse_backend_tls(
    reader: &Reader,
    policy: &Object,
    authorities: &mut BTreeMap<String, String>,
) -> Result<BackendTls, Rejection> {
    let validation = &policy.spec()["validation"];
    let authority = |to: &Value| {
        if !text(&to["group"]).is_empty() || to["kind"] != "ConfigMap" {
            return Err(("InvalidKind", format!("{}: {} is not a ConfigMap", policy.title(), to["name"]).into()));
        }
        let map = reader
            .get(&kinds::CONFIG_MAP, policy.namespace(), text(&to["name"]))
            .map(|map| map.value())
            .unwrap_or_default();
        let pem = text(&map["data"]["ca.crt"]).replace('\u{feff}', "");
        let why = || {
            (
                "InvalidCACertificateRef",
                format!("{}: ConfigMap {} is missing or has no certificate in ca.crt", policy.title(), to["name"])
                    .into(),
            )
        };
        CertificateDer::from_pem_slice(pem.as_bytes()).map(|_| format!("{pem}\n")).map_err(|_| why())
    };
    let given: String = items(&validation["caCertificateRefs"]).map(authority).collect::<Result<_, _>>()?;
    let others =
        items(&validation["subjectAltNames"]).map(|name| text(&name[text(&name["type"]).to_lowercase()]).to_owned());
    let roots = if validation["wellKnownCACertificates"] == "System" {
        Roots::System
    } else {
        let hash = blake3::hash(given.as_bytes()).to_string();
        authorities.insert(hash.clone(), given);
        Roots::Given(hash)
    };
    Ok(BackendTls { alt_names: others.collect(), ..BackendTls::new(text(&validation["hostname"]).to_owned(), roots) })
}
