//! The keys of Services, networks, routes and certificates.

use super::fates::{DERIVED, ESSENTIAL, Fate, Fates, IDENTITY, ORIGINAL_ONLY, OUT_OF_REACH, SETTING};

declare! {
    /// The prefix of the pod and Namespace labels that name a network. Without them, a project's networks end at its
    /// namespace.
    NETWORK_PREFIX = "network.skein.dev/": IDENTITY,
    /// The annotation of a Compose service's Service: a JSON object with its fixed address on each network.
    ADDRESSES = "skein.dev/addresses": Fates { drill: Fate::Kept, ..ORIGINAL_ONLY },
    /// The annotation of a Compose service's Service: a JSON object with a list of DNS names for each network.
    NAMES = "skein.dev/names": Fates { drill: Fate::Kept, ..IDENTITY },
    /// The annotation of a Compose service's Service with the names that resolve to pods, each with a replica's number,
    /// or with 0 for all.
    POD_NAMES = "skein.dev/pod-names": SETTING,
    /// Service label: its ClusterIP forwards every port and protocol to its pods.
    ALL_PORTS = "skein.dev/all-ports": ESSENTIAL,
    /// Annotation of a Service with `publishNotReadyAddresses`: unready pods get traffic only while no other is ready.
    PREFER_READY = "skein.dev/prefer-ready": ESSENTIAL,
    /// Pod annotation with its links, and whether the cluster's DNS server forwards its other queries.
    DNS = "skein.dev/dns": ESSENTIAL,
    /// The Service annotation that asks for a fixed address.
    LOAD_BALANCER_IPS = "skein.dev/loadBalancerIPs": ORIGINAL_ONLY,
    /// Service annotation: those with the same value get one address.
    ALLOW_SHARED_IP = "skein.dev/allow-shared-ip": SETTING,
    /// Service annotation that keeps it on the nodes' own addresses although the cluster has a LAN range.
    NODE_ADDRESSES = "skein.dev/node-addresses": SETTING,
    /// The annotation of a Service with published Compose ports: a JSON object that says, by a port's name, whether it
    /// answers on IPv6. The setting [`IPV6_PORTS`] decides for the others.
    IPV6 = "skein.dev/ipv6": SETTING,
    /// The cluster's setting that says which ports answer on IPv6.
    IPV6_PORTS = "skein.dev/ipv6-ports": SETTING,
    /// Service annotation that passes client addresses to its pods with the PROXY protocol.
    PROXY_PROTOCOL = "skein.dev/proxy-protocol": SETTING,
    /// Service label that enables scale to zero. Its value is the idle time, such as `10m`.
    SCALE_TO_ZERO = "skein.dev/scale-to-zero": SETTING,
    /// The label of a public Node, and of the objects that it serves.
    PUBLIC = "skein.dev/public": SETTING,
    /// The Namespace annotation with the grants that an administrator gave, separated by commas. The editors of a copy
    /// must not get the original's hosts and ports.
    GRANTS = "skein.dev/grants": IDENTITY,
    /// The Namespace annotation with the grants that the leader recorded. It is separate so that applying a Namespace's
    /// manifest does not remove them.
    RECORDED_GRANTS = "skein.dev/recorded-grants": IDENTITY,
    /// Annotation of an Ingress or route that overrides the cluster's `compression` setting.
    COMPRESSION = "skein.dev/compression": SETTING,
    /// Middleware annotation: whether other namespaces may use it.
    SHARED = "skein.dev/shared": SETTING,
    /// CRD annotation: with `true`, the gateway serves the IngressRoutes of a stored CRD.
    SERVE = "skein.dev/serve": SETTING,
    /// Ingress or Gateway annotation that selects the issuer: `acme`, `cluster` or `none`.
    CERTIFICATE = "skein.dev/certificate": SETTING,
    /// Annotation on Secrets issued by Skein, recording the issuer and hosts.
    ISSUED = "skein.dev/issued": SETTING,
    /// Secret annotation: a certificate's ARI identifier, and the time chosen in its suggested window.
    RENEW_AT = "skein.dev/renew-at": SETTING,
    /// Secret annotation: the earliest time at which a suggested window may cause a renewal.
    RENEW_NOT_BEFORE = "skein.dev/renew-not-before": SETTING,
    /// The label of a Secret that every worker may decrypt, such as a certificate for their gateways.
    FOR_WORKERS = "skein.dev/for-workers": SETTING,
    /// The label that marks an EndpointSlice as a projection. Its manager's label is not enough, because a slice
    /// restored from another cluster has the same value.
    COMPUTED_BY = "skein.dev/computed-by": DERIVED,
    /// Controller name of the gateway. Every class that names it is served.
    GATEWAY = "skein.dev/gateway": OUT_OF_REACH,
    /// Type of the Secrets in `kube-system` that configure DNS providers.
    DNS_PROVIDER = "skein.dev/dns-provider": OUT_OF_REACH,
    /// The `loadBalancerClass` of the built-in load balancer. Also the Node annotation that describes the node's LAN.
    LAN = "skein.dev/lan": OUT_OF_REACH,
    /// The Service condition maintained by the built-in load balancer.
    LOAD_BALANCER = "skein.dev/LoadBalancer": OUT_OF_REACH,
    /// Condition of a Service that has waited for ports of another namespace. Its message lists them, separated by
    /// commas.
    PORTS_REFUSED = "skein.dev/PortsRefused": OUT_OF_REACH,
    /// Like [`PORTS_REFUSED`], for ports that a Service was serving when it lost them to another namespace. It gets
    /// them back.
    PORTS_LOST = "skein.dev/PortsLost": OUT_OF_REACH,
}
