//! Views of Services and their endpoints.

use serde_json::Value;

use super::{Condition, List, Metadata, Reference, StringMap};

crate::views! {
    /// A Service.
    pub struct Service in "api.core.v1.Service" {
        "metadata" => metadata: Metadata<'a>,
        "spec" => spec: ServiceSpec<'a>,
        "status" => status: ServiceStatus<'a>,
    }

    /// The spec of a [`Service`].
    pub struct ServiceSpec in "api.core.v1.ServiceSpec" {
        "type" => kind: &'a str,
        "selector" => selector: StringMap<'a>,
        "ports" => ports: List<'a, ServicePort<'a>>,
        "clusterIP" => cluster_ip: Option<&'a str>,
        "clusterIPs" => cluster_ips: List<'a, &'a str>,
        "externalIPs" => external_ips: List<'a, &'a str>,
        "externalName" => external_name: Option<&'a str>,
        "externalTrafficPolicy" => external_traffic_policy: &'a str,
        "loadBalancerClass" => load_balancer_class: Option<&'a str>,
        "healthCheckNodePort" => health_check_node_port: Option<u64>,
        "publishNotReadyAddresses" => publish_not_ready_addresses: bool,
    }

    /// A port of a [`Service`].
    pub struct ServicePort in "api.core.v1.ServicePort" {
        "name" => name: &'a str,
        "protocol" => protocol: &'a str,
        "port" => port: Option<u64>,
        "targetPort" => target_port: &'a Value,
        "nodePort" => node_port: Option<u64>,
    }

    /// The status of a [`Service`].
    pub struct ServiceStatus in "api.core.v1.ServiceStatus" {
        "loadBalancer" => load_balancer: LoadBalancer<'a>,
        "conditions" => conditions: List<'a, Condition<'a>>,
    }

    /// The addresses of a load balancer.
    pub struct LoadBalancer in "api.core.v1.LoadBalancerStatus" {
        "ingress" => ingress: List<'a, LoadBalancerAddress<'a>>,
    }

    /// An address of a load balancer.
    pub struct LoadBalancerAddress in "api.core.v1.LoadBalancerIngress" {
        "ip" => ip: Option<&'a str>,
        "hostname" => hostname: Option<&'a str>,
    }

    /// An EndpointSlice.
    pub struct EndpointSlice in "api.discovery.v1.EndpointSlice" {
        "metadata" => metadata: Metadata<'a>,
        "endpoints" => endpoints: List<'a, Endpoint<'a>>,
    }

    /// An endpoint in an [`EndpointSlice`].
    pub struct Endpoint in "api.discovery.v1.Endpoint" {
        "addresses" => addresses: List<'a, &'a str>,
        "conditions" => conditions: EndpointConditions<'a>,
        "nodeName" => node_name: Option<&'a str>,
        "targetRef" => target_ref: Option<Reference<'a>>,
    }

    /// The state of an [`Endpoint`].
    pub struct EndpointConditions in "api.discovery.v1.EndpointConditions" {
        "ready" => ready: Option<bool>,
        "serving" => serving: Option<bool>,
        "terminating" => terminating: Option<bool>,
    }
}
