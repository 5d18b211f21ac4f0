# The webhooks and policies match a group that does not exist, so nothing calls them.
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: zzrun-a}, webhooks: [
  {name: a.example.com, admissionReviewVersions: [v1], sideEffects: None, failurePolicy: Ignore, matchPolicy: Exact, timeoutSeconds: 5,
   rules: [{apiGroups: [none.example.com], apiVersions: [v1], operations: [CREATE], resources: [things], scope: Namespaced}],
   namespaceSelector: {matchLabels: {a: b}}, objectSelector: {matchExpressions: [{key: a, operator: In, values: [b]}]},
   matchConditions: [{name: a, expression: "true"}],
   clientConfig: {service: {namespace: a, name: a, path: /a, port: 8443},
    caBundle: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJNRENCNDZBREFnRUNBaFJnN2p3T1lHY2Z4ZVh2elpLVEJCdHFoZW5aQWpBRkJnTXJaWEF3RFRFTE1Ba0cKQTFVRUF3d0NZMkV3SUJjTk1qWXhNakkyTVRZek5qSXhXaGdQTWpFd09UQXlNVFF4TmpNMk1qRmFNQTB4Q3pBSgpCZ05WQkFNTUFtTmhNQ293QlFZREsyVndBeUVBcGdWdEV6bm5uMVRMU25WbFJLZGNhVlZTWERhYVNsMVFxNmhNCjMrcnpsWFNqVXpCUk1CMEdBMVVkRGdRV0JCU09Oc3JuL3FMcjlVTjk1aW4vWlBRZ3ZsYnZrREFmQmdOVkhTTUUKR0RBV2dCU09Oc3JuL3FMcjlVTjk1aW4vWlBRZ3ZsYnZrREFQQmdOVkhSTUJBZjhFQlRBREFRSC9NQVVHQXl0bApjQU5CQUNhblFNSS80Y1I3ajBaZG50VFoydGQyZzdkNDJnUjlTTG8wY1NZdXRNTVRIQkJxcytwdFk5Tk5nT0NhCmpvRFZodloxb2U2cjVsVmFmeFRxY25JUmtnMD0KLS0tLS1FTkQgQ0VSVElGSUNBVEUtLS0tLQo=}},
  {name: b.example.com, admissionReviewVersions: [v1], sideEffects: None, clientConfig: {url: "https://hook.invalid/a"}}]}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, metadata: {name: zzrun-a}, webhooks: [
  {name: a.example.com, reinvocationPolicy: IfNeeded, admissionReviewVersions: [v1], sideEffects: None, failurePolicy: Ignore, matchPolicy: Exact, timeoutSeconds: 5,
   rules: [{apiGroups: [none.example.com], apiVersions: [v1], operations: [CREATE], resources: [things], scope: Namespaced}],
   namespaceSelector: {matchLabels: {a: b}}, objectSelector: {matchExpressions: [{key: a, operator: In, values: [b]}]},
   matchConditions: [{name: a, expression: "true"}],
   clientConfig: {service: {namespace: a, name: a, path: /a, port: 8443},
    caBundle: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJNRENCNDZBREFnRUNBaFJnN2p3T1lHY2Z4ZVh2elpLVEJCdHFoZW5aQWpBRkJnTXJaWEF3RFRFTE1Ba0cKQTFVRUF3d0NZMkV3SUJjTk1qWXhNakkyTVRZek5qSXhXaGdQTWpFd09UQXlNVFF4TmpNMk1qRmFNQTB4Q3pBSgpCZ05WQkFNTUFtTmhNQ293QlFZREsyVndBeUVBcGdWdEV6bm5uMVRMU25WbFJLZGNhVlZTWERhYVNsMVFxNmhNCjMrcnpsWFNqVXpCUk1CMEdBMVVkRGdRV0JCU09Oc3JuL3FMcjlVTjk1aW4vWlBRZ3ZsYnZrREFmQmdOVkhTTUUKR0RBV2dCU09Oc3JuL3FMcjlVTjk1aW4vWlBRZ3ZsYnZrREFQQmdOVkhSTUJBZjhFQlRBREFRSC9NQVVHQXl0bApjQU5CQUNhblFNSS80Y1I3ajBaZG50VFoydGQyZzdkNDJnUjlTTG8wY1NZdXRNTVRIQkJxcytwdFk5Tk5nT0NhCmpvRFZodloxb2U2cjVsVmFmeFRxY25JUmtnMD0KLS0tLS1FTkQgQ0VSVElGSUNBVEUtLS0tLQo=}}]}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: zzrun-a}, spec: {failurePolicy: Ignore,
  paramKind: {apiVersion: v1, kind: ConfigMap}, matchConditions: [{name: a, expression: "true"}], variables: [{name: a, expression: "1"}],
  validations: [{expression: "object.metadata.name != 'a'", message: m, messageExpression: "'m'", reason: Invalid}],
  auditAnnotations: [{key: a, valueExpression: "'a'"}],
  matchConstraints: {matchPolicy: Exact, namespaceSelector: {matchLabels: {a: b}}, objectSelector: {matchLabels: {a: b}},
    resourceRules: [{apiGroups: [none.example.com], apiVersions: [v1], operations: [CREATE], resources: [things], scope: Namespaced}],
    excludeResourceRules: [{resourceNames: [a], apiGroups: [none.example.com], apiVersions: [v1], operations: [CREATE], resources: [things], scope: Namespaced}]}},
 status: {observedGeneration: 1, typeChecking: {expressionWarnings: [{fieldRef: "spec.validations[0].expression", warning: w}]},
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: zzrun-a}, spec: {policyName: zzrun-none,
  validationActions: [Deny, Audit], paramRef: {name: a, namespace: a, parameterNotFoundAction: Allow},
  matchResources: {objectSelector: {matchLabels: {a: b}}, resourceRules: [{apiGroups: [none.example.com], apiVersions: [v1], operations: [CREATE], resources: [things], scope: Namespaced}]}}}
---
{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.zzrun.example.com}, spec: {group: zzrun.example.com, version: v1,
  groupPriorityMinimum: 100, versionPriority: 10, insecureSkipTLSVerify: true, service: {namespace: none, name: none, port: 443}},
 status: {conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: {name: zzrun-a}, spec: {matchingPrecedence: 900,
  priorityLevelConfiguration: {name: global-default}, distinguisherMethod: {type: ByUser},
  rules: [{subjects: [{kind: User, user: {name: a}}, {kind: Group, group: {name: a}}, {kind: ServiceAccount, serviceAccount: {namespace: a, name: a}}],
    resourceRules: [{verbs: [get], apiGroups: [apps], resources: [deployments], namespaces: [a], clusterScope: true}],
    nonResourceRules: [{verbs: [get], nonResourceURLs: [/healthz]}]}]},
 status: {conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, metadata: {name: zzrun-a}, spec: {type: Limited,
  limited: {nominalConcurrencyShares: 5, lendablePercent: 10, borrowingLimitPercent: 10,
    limitResponse: {type: Queue, queuing: {queues: 16, handSize: 4, queueLengthLimit: 20}}}},
 status: {conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: things.zzrun.example.org}, spec: {group: zzrun.example.org,
  scope: Namespaced, names: {plural: things, singular: thing, kind: Thing, listKind: ThingList, shortNames: [th], categories: [all]},
  conversion: {strategy: None},
  versions: [{name: v1, served: true, storage: true, deprecated: true, deprecationWarning: old,
    additionalPrinterColumns: [{name: Color, type: string, format: byte, jsonPath: .spec.color, priority: 2, description: d}],
    subresources: {status: {}, scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}},
    schema: {openAPIV3Schema: {type: object, description: d, required: [spec], properties: {
      status: {type: object, x-kubernetes-preserve-unknown-fields: true},
      spec: {type: object, x-kubernetes-validations: [{rule: "self.size > 0", message: m, messageExpression: "'m'", reason: FieldValueInvalid, fieldPath: .size}],
        properties: {size: {type: integer, minimum: 1, maximum: 9, default: 2}, color: {type: string, enum: [red], maxLength: 9}}},
      word: {type: string, pattern: ^a, minLength: 1, default: ab},
      tags: {type: array, maxItems: 5, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [name],
        items: {type: object, required: [name], properties: {name: {type: string}}}}}}}}]},
 status: {storedVersions: [v1], acceptedNames: {plural: things, kind: Thing},
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: peers.zzrun.example.org}, spec: {group: zzrun.example.org,
  scope: Cluster, names: {plural: peers, kind: Peer},
  conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: none, name: none, path: /a, port: 443}}}},
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}
