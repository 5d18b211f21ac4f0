"""Services, storage, events, secrets and the decoding of bodies."""

import kinds
from objects import claim, merged, service, thing
from session import scenario


@scenario("kinds")
def services(s):
    for spec in [
        "ipFamilies: [IPv6]", "ipFamilyPolicy: RequireDualStack", "ipFamilyPolicy: PreferDualStack", "ipFamilies: [IPv4, IPv6]", "clusterIP: None",
        "clusterIP: None, ipFamilyPolicy: RequireDualStack", "clusterIP: None, ipFamilies: [IPv6]", "clusterIP: None, type: NodePort",
        "externalIPs: [127.0.0.1]", "externalIPs: [192.000.2.1]", "clusterIP: None, externalIPs: [192.0.2.1]", "clusterIP: None, sessionAffinity: ClientIP",
        "type: ExternalName, externalName: a.example.com.", "externalName: a.example.com", "type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.1/24]",
        "type: LoadBalancer, allocateLoadBalancerNodePorts: false", "ports: [{port: 80}, {port: 81}]", "ports: [{name: a, port: 80}, {name: b, port: 80}]",
    ]:
        s.dry(spec, service(spec=spec))
    for number, spec in enumerate(["clusterIP: 192.0.2.1", "clusterIP: 10.96.0.1", "type: NodePort, ports: [{port: 80, nodePort: 80}]",
                                   *["type: NodePort, ports: [{port: 80, nodePort: 30021}]"] * 2]):
        s.create(f"{number} {spec}", service(f"s{number}", spec))
    path = s.given(service())
    for number, spec in enumerate(["type: NodePort", "type: LoadBalancer, externalTrafficPolicy: Local", "type: ClusterIP", "clusterIP: None", 'clusterIP: ""',
                                   "type: ExternalName, externalName: a.example.com", "type: ClusterIP, externalName: null"]):
        s.patch(f"change {number} {spec}", path, "merge", f"{{spec: {{{spec}}}}}")
    s.ask("put without the address", "PUT", path, service())


@scenario("kinds")
def warnings_and_special_values(s):
    backend = "defaultBackend: {service: {name: a, port: {number: 80}}}"
    ingress = "networking.k8s.io/v1/Ingress"
    s.dry("class annotation", thing(ingress, more=f"metadata: {{annotations: {{kubernetes.io/ingress.class: a}}}}, spec: {{{backend}}}"))
    s.dry("class twice", thing(ingress, more=f"metadata: {{annotations: {{kubernetes.io/ingress.class: a}}}}, spec: {{ingressClassName: b, {backend}}}"))
    for host in ("*.example.com", "*", "a.*.com", "192.0.2.1", "a.example.com:80"):
        s.dry(f"host {host}", thing(ingress, more=f'spec: {{ingressClassName: a, rules: [{{host: "{host}"}}]}}'))
    for ip in ("192.0.2.1", "127.0.0.1", "169.254.0.1", "224.0.0.1", "0.0.0.0", "::ffff:192.0.2.1", "192.000.2.1", "2001:DB8::1"):
        s.dry(f"Endpoints {ip}", thing("v1/Endpoints", more=f'subsets: [{{addresses: [{{ip: "{ip}"}}], ports: [{{port: 80}}]}}]'))
        s.dry(f"slice {ip}", thing("discovery.k8s.io/v1/EndpointSlice", more=f'addressType: IPv4, endpoints: [{{addresses: ["{ip}"]}}]'))
    for kind, data in [
        ("tls", "tls.crt: a, tls.key: a"), ("tls", "tls.crt: a"), ("dockerconfigjson", ".dockerconfigjson: a"), ("dockerconfigjson", '.dockerconfigjson: "{}"'),
        ("dockercfg", ""), ("basic-auth", ""), ("ssh-auth", 'ssh-privatekey: ""'), ("service-account-token", ""),
    ]:
        s.dry(f"Secret {kind} {data}", thing("v1/Secret", more=f"type: kubernetes.io/{kind}, stringData: {{{data}}}"))
    s.dry("a key twice", thing("v1/ConfigMap", more="data: {a: b}, binaryData: {a: YQ==}"))
    s.dry("bare finalizer", thing("v1/ConfigMap", more="metadata: {finalizers: [a]}"))
    s.dry("request above the limit", thing("v1/ResourceQuota", more='spec: {hard: {requests.cpu: "2", limits.cpu: "1"}}'))
    s.dry("system class", thing("scheduling.k8s.io/v1/PriorityClass", "system-a", "value: 1"))
    for source in ("dataSource: {kind: PersistentVolumeClaim, name: b}", "dataSourceRef: {kind: PersistentVolumeClaim, name: b}", "dataSource: {kind: Bogus, name: b}",
                   "dataSource: {kind: PersistentVolumeClaim, name: b}, dataSourceRef: {kind: PersistentVolumeClaim, name: c}"):
        s.dry(source, claim(spec=source))
    s.dry("storage class annotation", merged(claim(), {"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "a"}}}))


@scenario("kinds")
def events(s):
    new = kinds.bases()["events.k8s.io/v1/Event"][0]
    for namespace in (s.namespace, "other", ""):
        label = namespace.replace(s.namespace, "own")
        s.dry(f"new about '{label}'", merged(new, {"regarding": {"namespace": namespace}}))
        s.dry(f"old about '{label}'", thing("v1/Event", more=f'involvedObject: {{kind: Pod, name: a, namespace: "{namespace}"}}'))
    s.create("colon", thing("v1/Event", "system:a.1", f"involvedObject: {{kind: Pod, name: a, namespace: {s.namespace}}}, message: m, count: 2"))
    s.get("old as new", f"/apis/events.k8s.io/v1/namespaces/{s.namespace}/events/system:a.1", keep="managed")
    s.create(None, merged(new, {"regarding": {"namespace": s.namespace}}))
    s.get("new as old", f"{s.core}/events/a", keep="managed")


@scenario("kinds")
def autoscaler_versions(s):
    for written, read in (("v1", "v2"), ("v2", "v1")):
        path = s.given(merged(kinds.bases()[f"autoscaling/{written}/HorizontalPodAutoscaler"][0], {"metadata": {"name": written}}))
        s.get(f"{written} as {read}", path.replace(f"autoscaling/{written}", f"autoscaling/{read}"), keep=lambda body: body["spec"])


@scenario("lead")
def raw_bodies(s):
    head = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n"
    path = f"{s.core}/configmaps?dryRun=All"
    for text in [
        "immutable: no", "immutable: On", "immutable: y", "data: {a: no}", 'data: {a: "no"}', "data: {a: 1}", "data: {1: a, yes: b}", "data: {a: ~}",
        "data: {a: 2001-01-01}", "data: {a: 1:30}", "data: {a: 0o17}", "data: {a: !!str 1}", "data: {a: !!binary YQ==}", "data: {a: b, a: c}",
        "data: &d {a: YQ==}\nimmutable: true", "data:\n  <<: {a: b, c: d}\n  c: e", "data:\n  <<: [{a: b}, {a: c, d: e}]", "data: {a: &x b, c: *x}",
        "data: {a: *none}", "data: {a: b}\n---\n", "data: {a: b}\n---\nkind: Other", "data: {a: b}\n...\n", "data:\n  a: >-\n    b\n    c\n", "data:\n\ta: b",
    ]:
        s.ask(repr(text), "POST", path, (head + text).encode(), {"Content-Type": "application/yaml"})
    windows = "\ufeff" + (head + 'data:\n  quoted: "no"\n  text: |\n    line one\n    line two\n').replace("\n", "\r\n")
    for encoding in ("utf-8", "utf-16-le"):
        s.ask(f"Windows {encoding}", "POST", path, windows.encode(encoding), {"Content-Type": "application/yaml"})
    s.patch("Windows applied", f"{s.core}/configmaps/a?dryRun=All&fieldManager=one", "apply", windows.encode())
    for number in ("0644", "0x1F", "1_000", "1e2", "+5", "5.0", "0b11"):
        text = f"apiVersion: scheduling.k8s.io/v1\nkind: PriorityClass\nmetadata: {{name: a}}\nvalue: {number}"
        s.ask(number, "POST", "/apis/scheduling.k8s.io/v1/priorityclasses?dryRun=All", text.encode(), {"Content-Type": "application/yaml"})
    for text in [b"", b"null", b"[]", b"{", b'{"metadata":{"name":"a"}} x', b'{"metadata":{"name":"a","name":"b"}}', b'{"Metadata":{"name":"a"}}',
                 b'{"metadata":{"name":"a"},"data":{"a":"\\ud800"}}', b'{"metadata":{"name":"a"},"data":{"a":"\xff"}}',
                 b'{"metadata":{"name":"a"},"data":{"a":"b"},"data":{"c":"d"}}', b'{"metadata":{"name":"a","generation":1.0}}']:
        s.ask(f"JSON {text}", "POST", path, text)
    s.ask("a charset", "POST", path, "{metadata: {name: a}}", {"Content-Type": "application/json; charset=utf-8"})
