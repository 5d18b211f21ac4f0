# What tests/go/history needs: a namespace for each way to mark a lock, a custom resource and a ServiceAccount.
{apiVersion: v1, kind: Namespace, metadata: {name: unmarked}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: marked-object}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: marked-namespace, annotations: {skein.dev/lock: "true"}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: registers.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Register, plural: registers}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            data: {type: object, additionalProperties: {type: string}}
            status: {type: object, additionalProperties: {type: string}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: history}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: history}
rules:
  - apiGroups: ["", example.com, coordination.k8s.io]
    resources: [configmaps, registers, registers/status, leases]
    verbs: [get, list, create, update, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: history}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: history}
subjects: [{kind: ServiceAccount, name: history, namespace: default}]
