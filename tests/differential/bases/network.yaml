{apiVersion: v1, kind: Service, metadata: {name: inner}, spec: {type: ClusterIP, selector: {app: a}, ipFamilies: [IPv4], ipFamilyPolicy: SingleStack,
  internalTrafficPolicy: Local, trafficDistribution: PreferClose, publishNotReadyAddresses: true, sessionAffinity: ClientIP,
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 60}},
  ports: [{name: http, port: 80, targetPort: web, protocol: TCP, appProtocol: http}, {name: dns, port: 53, targetPort: 5353, protocol: UDP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: outer}, spec: {type: LoadBalancer, selector: {app: a}, externalTrafficPolicy: Local,
  healthCheckNodePort: 30011, allocateLoadBalancerNodePorts: true, loadBalancerClass: example.com/a, loadBalancerIP: 192.0.2.1,
  loadBalancerSourceRanges: [192.0.2.0/24], externalIPs: [192.0.2.2], ports: [{port: 80, nodePort: 30010}]},
 status: {loadBalancer: {ingress: [{ip: 192.0.2.1, ipMode: VIP, ports: [{port: 80, protocol: TCP}]}, {hostname: a.example.com}]},
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: headless}, spec: {clusterIP: None, clusterIPs: [None], selector: {app: a}}}
---
{apiVersion: v1, kind: Service, metadata: {name: alias}, spec: {type: ExternalName, externalName: a.example.com}}
---
{apiVersion: v1, kind: Endpoints, metadata: {name: a}, subsets: [{notReadyAddresses: [{ip: 192.0.2.2}],
  addresses: [{ip: 192.0.2.1, hostname: a, nodeName: a, targetRef: {kind: Pod, name: a}}],
  ports: [{name: a, port: 80, protocol: TCP, appProtocol: http}, {name: b, port: 81}]}]}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: a}, addressType: IPv4,
 ports: [{name: a, port: 80, protocol: TCP, appProtocol: http}],
 endpoints: [{addresses: [192.0.2.1], conditions: {ready: true, serving: true, terminating: false}, hostname: a, nodeName: a, zone: a,
   targetRef: {kind: Pod, name: a}, hints: {forZones: [{name: a}], forNodes: [{name: a}]}}]}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a}, spec: {ingressClassName: other,
  defaultBackend: {service: {name: a, port: {name: http}}}, tls: [{hosts: [a.example.com], secretName: a}],
  rules: [{host: a.example.com, http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}},
    {path: /b, pathType: Exact, backend: {resource: {apiGroup: example.com, kind: Bucket, name: a}}}]}}]},
 status: {loadBalancer: {ingress: [{ip: 192.0.2.1, hostname: a.example.com, ports: [{port: 80, protocol: TCP}]}]}}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: zzrun-a}, spec: {controller: example.com/a,
  parameters: {apiGroup: example.com, kind: Settings, name: a, scope: Namespace, namespace: a}}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, spec: {podSelector: {matchLabels: {a: b}}, policyTypes: [Ingress, Egress],
  ingress: [{ports: [{port: 80, endPort: 90, protocol: TCP}], from: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}},
    {podSelector: {matchLabels: {a: b}}, namespaceSelector: {matchExpressions: [{key: a, operator: Exists}]}}]}],
  egress: [{ports: [{port: dns, protocol: UDP}], to: [{ipBlock: {cidr: "2001:db8::/64"}}, {podSelector: {}}]}]}}
---
{apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 192.0.2.77}, spec: {parentRef: {group: example.com, resource: things, namespace: a, name: a}}}
---
{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: zzrun-a}, spec: {cidrs: ["2001:db8:1::/112"]},
 status: {conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
