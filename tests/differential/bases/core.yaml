{apiVersion: v1, kind: ConfigMap, data: {a.txt: b}, binaryData: {b.bin: YQ==}, immutable: false,
 metadata: {name: a, labels: {a: b}, annotations: {a: b}, finalizers: [example.com/a],
  ownerReferences: [{apiVersion: example.com/v1, kind: Owner, name: a, uid: u1, controller: true, blockOwnerDeletion: true}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: opaque}, type: Opaque, data: {a: YQ==}, stringData: {b: c}}
---
{apiVersion: v1, kind: Secret, metadata: {name: basic}, type: kubernetes.io/basic-auth, immutable: true, data: {username: YQ==}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: a}, automountServiceAccountToken: true, imagePullSecrets: [{name: a}], secrets: [{name: a}]}
---
{apiVersion: v1, kind: Namespace, metadata: {name: zzrun-a, labels: {a: b}}, spec: {finalizers: [kubernetes]},
 status: {phase: Active, conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: zzrun-a}, spec: {podCIDR: 10.250.0.0/24, podCIDRs: [10.250.0.0/24], providerID: "a://b",
  unschedulable: true, taints: [{key: a, value: b, effect: NoSchedule}]},
 status: {capacity: {cpu: "2", pods: "10"}, allocatable: {cpu: "1"}, addresses: [{type: Hostname, address: a}],
  images: [{names: [a], sizeBytes: 5}], daemonEndpoints: {kubeletEndpoint: {Port: 10250}},
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: v1, kind: LimitRange, metadata: {name: a}, spec: {limits: [
  {type: Container, min: {cpu: 100m}, max: {cpu: "4"}, default: {cpu: "2"}, defaultRequest: {cpu: "1"}, maxLimitRequestRatio: {cpu: "4"}},
  {type: Pod, max: {memory: 1Gi}}, {type: PersistentVolumeClaim, min: {storage: 1Gi}}]}}
---
{apiVersion: v1, kind: ResourceQuota, metadata: {name: a}, spec: {hard: {pods: "5", requests.cpu: "2"}, scopes: [NotTerminating],
  scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [a]}]}},
 status: {hard: {pods: "5"}, used: {pods: "2"}}}
---
{apiVersion: v1, kind: Event, metadata: {name: a}, involvedObject: {apiVersion: v1, kind: Pod, name: a, namespace: NAMESPACE, uid: u1}, reason: Why,
 message: m, type: Normal, count: 2, source: {component: a, host: b}, firstTimestamp: "2001-01-01T00:00:00Z", lastTimestamp: "2001-01-01T00:00:00Z"}
---
{apiVersion: events.k8s.io/v1, kind: Event, metadata: {name: a}, regarding: {apiVersion: v1, kind: Pod, name: a, namespace: NAMESPACE},
 related: {kind: Node, name: a}, reason: Why, note: m, type: Normal, action: Do, reportingController: example.com/a, reportingInstance: a,
 eventTime: "2001-01-01T00:00:00.000001Z", series: {count: 2, lastObservedTime: "2001-01-01T00:00:01.000001Z"}}
---
{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: a}, spec: {holderIdentity: a, leaseDurationSeconds: 15, leaseTransitions: 2,
  acquireTime: "2001-01-01T00:00:00.000001Z", renewTime: "2001-01-01T00:00:00.000001Z"}}
---
{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: zzrun-a}, value: 5, description: d, preemptionPolicy: Never}
---
{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: zzrun-a}, handler: runc, overhead: {podFixed: {cpu: 100m}},
 scheduling: {nodeSelector: {a: b}, tolerations: [{key: a, operator: Equal, value: b, effect: NoSchedule}]}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: least}, spec: {minAvailable: 2, unhealthyPodEvictionPolicy: AlwaysAllow,
  selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]}},
 status: {disruptionsAllowed: 2, currentHealthy: 2, desiredHealthy: 2, expectedPods: 2, observedGeneration: 1, disruptedPods: {a: "2001-01-01T00:00:00Z"},
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: most}, spec: {maxUnavailable: 10%, selector: {}}}
---
{apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: {name: a}, spec: {minReplicas: 2, maxReplicas: 5,
  targetCPUUtilizationPercentage: 50, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: a}, spec: {minReplicas: 2, maxReplicas: 5,
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a},
  behavior: {scaleUp: {stabilizationWindowSeconds: 5, selectPolicy: Min, policies: [{type: Pods, value: 2, periodSeconds: 15}]},
    scaleDown: {policies: [{type: Percent, value: 10, periodSeconds: 15}]}},
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}},
   {type: ContainerResource, containerResource: {name: memory, container: c, target: {type: AverageValue, averageValue: 1Gi}}},
   {type: Pods, pods: {metric: {name: a, selector: {matchLabels: {a: b}}}, target: {type: AverageValue, averageValue: "2"}}},
   {type: Object, object: {metric: {name: a}, describedObject: {apiVersion: v1, kind: Service, name: a}, target: {type: Value, value: "2"}}},
   {type: External, external: {metric: {name: a}, target: {type: Value, value: "2"}}}]},
 status: {currentReplicas: 2, desiredReplicas: 2, currentMetrics: [{type: Resource, resource: {name: cpu, current: {averageUtilization: 5}}}],
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
