{apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: zzrun-a}, spec: {
  selectors: [{cel: {expression: 'device.driver == "gpu.example.com"'}}], config: [{opaque: {driver: gpu.example.com, parameters: {a: b}}}]}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: a}, spec: {devices: {
  requests: [{name: one, exactly: {deviceClassName: gpu, allocationMode: ExactCount, count: 2, selectors: [{cel: {expression: "true"}}],
      tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 5}], capacity: {requests: {memory: 1Gi}}}},
    {name: two, firstAvailable: [{name: big, deviceClassName: gpu, allocationMode: All}, {name: small, deviceClassName: gpu}]}],
  constraints: [{requests: [one], matchAttribute: example.com/numa}], config: [{requests: [two/big], opaque: {driver: gpu.example.com, parameters: {a: b}}}]}},
 status: {reservedFor: [{resource: pods, name: a, uid: u1}],
  allocation: {nodeSelector: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [a]}]}]},
    devices: {results: [{request: one, driver: gpu.example.com, pool: a, device: a}],
      config: [{source: FromClaim, requests: [one], opaque: {driver: gpu.example.com, parameters: {a: b}}}]}},
  devices: [{driver: gpu.example.com, pool: a, device: a, data: {a: b}, networkData: {interfaceName: eth1, ips: [192.0.2.1/24], hardwareAddress: a},
    conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}]}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: a}, spec: {metadata: {labels: {a: b}},
  spec: {devices: {requests: [{name: one, exactly: {deviceClassName: gpu}}]}}}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: zzrun-a}, spec: {driver: gpu.example.com, nodeName: n1,
  pool: {name: a, generation: 2, resourceSliceCount: 2},
  devices: [{name: a, allowMultipleAllocations: true, taints: [{key: a, value: b, effect: NoSchedule, timeAdded: "2001-01-01T00:00:00Z"}],
    bindingConditions: [Ready], bindingFailureConditions: [Failed],
    capacity: {memory: {value: 4Gi, requestPolicy: {default: 1Gi, validRange: {min: 1Gi, max: 2Gi, step: 1Gi}}}},
    attributes: {model: {string: a}, cores: {int: 2}, fast: {bool: true}, example.com/firmware: {version: 1.2.3}}}]}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: zzrun-b}, spec: {driver: gpu.example.com, pool: {name: b, generation: 2, resourceSliceCount: 2},
  nodeSelector: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}}}
