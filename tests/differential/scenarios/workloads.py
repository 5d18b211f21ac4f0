"""Pods and what makes them."""

from objects import cron_job, job, members, merged, pod, rewrite, thing, workload
from session import scenario


@scenario("lead")
def explicit_zeros(s):
    for kind in ("Deployment", "StatefulSet", "DaemonSet"):
        zeros = workload(kind, spec="hostNetwork: false, nodeSelector: {}, volumes: []", container='env: [{name: A, value: ""}], tty: false')
        s.create(f"{kind} with", zeros)
        for name, body in (("without", workload(kind, container="env: [{name: A}]")), ("with again", zeros)):
            s.patch(f"{kind} {name}", s.path(zeros), "json", [{"op": "replace", "path": "/spec", "value": body["spec"]}])


@scenario("workloads")
def pod_warnings(s):
    for container in [
        "env: [{name: A, value: a}, {name: A, value: b}]", "env: [{name: A, value: a}, {name: A, value: $(A)b}]",
        "ports: [{containerPort: 80}, {containerPort: 80}]", "ports: [{containerPort: 80, hostPort: 80}, {containerPort: 80}]",
        "ports: [{containerPort: 80, hostIP: 192.0.2.1}]", "resources: {limits: {memory: 128m}}", "resources: {requests: {ephemeral-storage: 2500m}}",
    ]:
        s.dry(container, pod(container=container), keep="code")
        s.dry(f"Deployment {container}", workload(container=container), keep="code")
    terms = "nodeSelectorTerms: [{matchExpressions: [{key: beta.kubernetes.io/os, operator: In, values: [linux]}]}]"
    for spec in [
        "nodeSelector: {beta.kubernetes.io/arch: amd64}", "nodeSelector: {node-role.kubernetes.io/master: a}", "imagePullSecrets: [{name: a}, {name: a}, {}]",
        f"affinity: {{nodeAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {{{terms}}}}}}}", "terminationGracePeriodSeconds: -1",
        "topologySpreadConstraints: [{maxSkew: 1, topologyKey: failure-domain.beta.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}]",
        "hostAliases: [{ip: 192.0.2.1}, {ip: 192.0.2.1}]", "hostAliases: [{ip: 192.000.2.1}]", "dnsConfig: {nameservers: [192.000.2.1]}",
        "affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: a}]}}",
        "volumes: [{name: a, configMap: {name: a, items: [{key: a, path: a}, {key: b, path: a/b}]}}]", "volumes: [{name: a, projected: {sources: [{}]}}]",
        "containers: [{name: a, image: a, ports: [{name: p, containerPort: 1}]}, {name: b, image: a, ports: [{name: p, containerPort: 2}]}]",
    ]:
        s.dry(spec, pod(spec=spec), keep="code")
    for annotation in [
        "container.apparmor.security.beta.kubernetes.io/c: runtime/default", "container.apparmor.security.beta.kubernetes.io/none: bogus",
        "seccomp.security.alpha.kubernetes.io/pod: runtime/default", "container.seccomp.security.alpha.kubernetes.io/c: bogus",
        "scheduler.alpha.kubernetes.io/critical-pod: a", "controller.kubernetes.io/pod-deletion-cost: x", "kubernetes.io/config.mirror: a",
    ]:
        s.dry(annotation, pod(more=f"metadata: {{annotations: {{{annotation}}}}}"))
    s.dry("a dotted name", workload(name="a.b"), keep="code")


@scenario("workloads")
def pod_rules_across_fields(s):
    for container in [
        'resources: {limits: {cpu: "1"}, requests: {cpu: "2"}}', 'resources: {requests: {example.com/gpu: "1"}}',
        'resources: {limits: {example.com/gpu: "2"}, requests: {example.com/gpu: "1"}}', "resources: {limits: {example.com/gpu: 500m}}",
        "resources: {limits: {hugepages-2Mi: 4Mi}}", 'resources: {limits: {hugepages-2Mi: 3Mi, cpu: "1"}}', 'resources: {limits: {cpu: "1", memory: 1Gi}}',
        "securityContext: {privileged: true, allowPrivilegeEscalation: false}", "securityContext: {procMount: Unmasked}",
        "securityContext: {capabilities: {add: [CAP_SYS_ADMIN]}, allowPrivilegeEscalation: false}", "image: web", "image: web:latest",
        f"image: web@sha256:{'a' * 64}", "image: example.com:5000/web", "image: Bad", "env: [{name: 1 a.b}]", "env: [{name: a=b}]",
        *(f"env: [{{name: A, valueFrom: {{fieldRef: {{fieldPath: \"{path}\"}}}}}}]" for path in
          "metadata.labels metadata.labels['a'] metadata.annotations['A/b'] spec.host status.hostIPs status.podIPs status.phase metadata.uid".split()),
    ]:
        s.dry(container, pod(container=container), keep="all")
    s.dry("host port", pod(spec="hostNetwork: true", container="ports: [{containerPort: 80}]"))
    s.dry("host port in a template", workload(spec="hostNetwork: true", container="ports: [{containerPort: 80}]"))
    s.dry("other host port", pod(spec="hostNetwork: true", container="ports: [{containerPort: 80, hostPort: 81}]"))
    for spec in ["hostPID: true, shareProcessNamespace: true", "hostUsers: false, hostNetwork: true", "automountServiceAccountToken: true", "priority: 5",
                 "serviceAccount: default", "serviceAccountName: none", "nodeName: a, schedulingGates: [{name: a}]", "runtimeClassName: none"]:
        s.dry(spec, pod(spec=spec))
    for schedule in ["@daily", "@every 5m", "TZ=UTC 0 0 * * *", "0 0 * * 7", "*/0 * * * *", "0 0 ? JAN mon-fri", "0 0 0 * * *", "5-1 * * * *", "0 0 31 2 *"]:
        s.dry(schedule, cron_job(more=f'spec: {{schedule: "{schedule}"}}'), keep="code")
    for zone in ("Local", "UTC", "europe/berlin", "Etc/GMT+5"):
        s.dry(zone, cron_job(more=f"spec: {{timeZone: {zone}}}"), keep="code")
    s.dry("a plain Job", job())
    s.dry("many indexes", job(more="spec: {completionMode: Indexed, completions: 200000, parallelism: 200000}"))


@scenario("workloads")
def pod_updates(s):
    path = s.given(pod(spec="schedulingGates: [{name: a}, {name: b}], nodeSelector: {a: b}"))
    s.get("gated", path, keep="status", area="lead")
    required = "requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]}"
    for spec in [f"affinity: {{nodeAffinity: {{{required}}}}}", "nodeSelector: {c: d}", "nodeSelector: {a: null}", "schedulingGates: [{name: c}]",
                 "schedulingGates: [{name: b}]", "schedulingGates: null", "nodeSelector: {e: f}", "activeDeadlineSeconds: 9", "activeDeadlineSeconds: 10"]:
        s.patch(spec, path, "merge", f"{{spec: {{{spec}}}}}")
    for container in ["name: e, image: a, targetContainerName: c", "name: c, image: a", "name: e, image: b", "name: f", "name: f, image: a, targetContainerName: x",
                      "name: f, image: a, ports: [{containerPort: 80}]", 'name: f, image: a, resources: {limits: {cpu: "1"}}']:
        s.patch(f"ephemeral {container}", f"{path}/ephemeralcontainers", "strategic", f"{{spec: {{ephemeralContainers: [{{{container}}}]}}}}")
    path = s.given(pod("sized", container='resources: {requests: {cpu: "1", memory: 1Gi}, limits: {cpu: "2", memory: 1Gi}}'))
    for change in ['resources: {requests: {cpu: 500m}}', 'resources: {requests: {cpu: "2"}}', "resources: {limits: null}", "image: b",
                   "resources: {limits: {ephemeral-storage: 1Gi}}"]:
        s.patch(f"resize {change}", f"{path}/resize?dryRun=All", "strategic", f"{{spec: {{containers: [{{name: c, {change}}}]}}}}")
    path = s.given(job(more="spec: {suspend: true}"))
    s.patch("suspended Job's selector", path, "merge", "{spec: {template: {spec: {nodeSelector: {a: b}}}}}")
    rewrite(s, "suspended Job's hostname", path, "spec: {template: {spec: {hostname: a}}}")


@scenario("identity")
def bindings(s):
    def binding(name, more="target: {kind: Node, name: zzrun-none}"):
        return thing("v1/Binding", name, more)

    path = s.given(pod())
    for more in ("target: {}", "target: {kind: Pod, name: a}", "target: {name: a}, metadata: {uid: u1}", "target: {name: a}, metadata: {name: b}"):
        s.ask(more, "POST", f"{path}/binding", binding("a", more))
    s.ask("dry", "POST", f"{path}/binding?dryRun=All", binding("a"))
    s.ask("absent", "POST", f"{path}-none/binding", binding("a-none"))
    s.ask("gated", "POST", s.given(pod("gated", "schedulingGates: [{name: a}]")) + "/binding", binding("gated"))
    s.ask("bound", "POST", f"{path}/binding", merged(binding("a"), members("metadata: {annotations: {a: b}}")))
    s.get("after", path, keep="all")
    s.ask("twice", "POST", f"{path}/binding", binding("a"))
    s.given(pod("b"))
    s.ask("by the collection", "POST", f"{s.core}/bindings", binding("b"))


@scenario("writes")
def evictions(s):
    for version in ("v1", "v1beta1"):
        s.ask(version, "POST", s.given(pod(version)) + "/eviction", thing(f"policy/{version}/Eviction", version))
    path = s.given(pod())
    s.ask("other name", "POST", f"{path}/eviction", thing("policy/v1/Eviction", "b"))
    s.ask("absent", "POST", f"{path}-none/eviction", thing("policy/v1/Eviction", "a-none"))


@scenario("workloads")
def limits_and_classes(s):
    s.given(thing("v1/LimitRange", more='spec: {limits: [{type: Container, max: {cpu: "2"}, min: {cpu: 100m}, default: {memory: 1Gi}}]}'))
    s.given(thing("scheduling.k8s.io/v1/PriorityClass", "zzrun-p", "value: 7, preemptionPolicy: Never"))
    s.given(thing("node.k8s.io/v1/RuntimeClass", "zzrun-r", "handler: runc, overhead: {podFixed: {cpu: 10m}}, scheduling: {nodeSelector: {a: b}}"))
    s.given(thing("v1/ServiceAccount", "puller", "imagePullSecrets: [{name: a}]"))
    classes = pod(spec="priorityClassName: zzrun-p, runtimeClassName: zzrun-r, serviceAccountName: puller")
    s.until_created(classes, lambda response: response.code == 201)
    s.dry("classes", classes)
    s.dry("above the limit", pod(container='resources: {limits: {cpu: "3"}}'))
    s.dry("below the limit", pod(container="resources: {requests: {cpu: 1m}}"))
    s.dry("against the class", pod(spec="runtimeClassName: zzrun-r, nodeSelector: {a: c}"))


@scenario("workloads")
def pod_security(s):
    labels = "pod-security.kubernetes.io/enforce: baseline, pod-security.kubernetes.io/warn: restricted"
    s.patch("labelled", s.core, "merge", f"{{metadata: {{labels: {{{labels}}}}}}}", keep="code")
    s.until_created(pod(spec="hostPID: true"), lambda response: response.code == 403)
    s.dry("plain", pod(), keep="code")
    s.dry("template", workload(spec="hostPID: true"), keep="code")
    s.dry("host", pod(spec="hostPID: true, volumes: [{name: a, hostPath: {path: /srv}}]", container="securityContext: {privileged: true}"))
    s.patch("bad level", s.core, "merge", "{metadata: {labels: {pod-security.kubernetes.io/enforce: bogus}}}", keep="code")
