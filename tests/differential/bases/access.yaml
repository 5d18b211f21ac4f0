{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: a}, rules: [{apiGroups: [""], resources: [pods], resourceNames: [a], verbs: [get]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: zzrun-a},
 rules: [{apiGroups: [apps], resources: [deployments], verbs: [get]}, {nonResourceURLs: [/healthz], verbs: [get]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: zzrun-b}, aggregationRule: {clusterRoleSelectors: [{matchLabels: {zzrun: a}}]}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: a}, roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: a},
 subjects: [{kind: ServiceAccount, name: a, namespace: a}, {kind: User, name: a, apiGroup: rbac.authorization.k8s.io}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: zzrun-a},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: zzrun-a}, subjects: [{kind: ServiceAccount, name: a, namespace: a}, {kind: Group, name: a}]}
---
{apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, metadata: {name: zzrun-a}, spec: {signerName: example.com/a,
  expirationSeconds: 3600, usages: [client auth, digital signature],
  request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHUE1FTUNBUUF3RURFT01Bd0dBMVVFQXd3RllXeHBZMlV3S2pBRkJnTXJaWEFESVFDbUJXMFRPZWVmVk10SwpkV1ZFcDF4cFZWSmNOcHBLWFZDcnFFemY2dk9WZEtBQU1BVUdBeXRsY0FOQkFITjZ0cEM0QVNienFETkRUU3VUClljMVZJUXhmZ0hQVjY4MVhnLzA1RS83czdVbDZKMVZzdkVMZzR5SHVUSmthbDZ0NEM5R3VXak0vN3N0eTlZMzQKR3dnPQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K},
 status: {conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {token: none, audiences: [a]}}
---
{apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview, spec: {user: a, groups: [b], uid: u1, extra: {a: [b]},
  resourceAttributes: {namespace: a, verb: get, group: apps, version: v1, resource: deployments, subresource: scale, name: a,
    fieldSelector: {requirements: [{key: a, operator: In, values: [b]}]}, labelSelector: {rawSelector: a=b}}}}
---
{apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview, spec: {user: a, nonResourceAttributes: {path: /a, verb: get}}}
---
{apiVersion: authorization.k8s.io/v1, kind: LocalSubjectAccessReview, spec: {user: a, resourceAttributes: {namespace: NAMESPACE, verb: get, resource: pods}}}
---
{apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, spec: {resourceAttributes: {verb: get, resource: pods}}}
