{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: a}, spec: {accessModes: [ReadWriteOnce], storageClassName: slow, volumeMode: Filesystem,
  volumeAttributesClassName: gold, resources: {requests: {storage: 1Gi}, limits: {storage: 2Gi}},
  selector: {matchLabels: {app: a}, matchExpressions: [{key: app, operator: In, values: [a]}]},
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: a}},
 status: {phase: Bound, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, allocatedResources: {storage: 1Gi},
  allocatedResourceStatuses: {storage: NodeResizePending},
  conditions: [{type: Example, status: "True", reason: Because, message: m, lastTransitionTime: "2001-01-01T00:00:00Z"}]}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: populated}, spec: {accessModes: [ReadWriteOncePod], storageClassName: slow,
  resources: {requests: {storage: 1Gi}}, dataSourceRef: {apiGroup: example.com, kind: Source, name: a}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-csi}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: slow,
  persistentVolumeReclaimPolicy: Retain, volumeMode: Filesystem, mountOptions: [ro], volumeAttributesClassName: gold, claimRef: {namespace: a, name: a},
  csi: {driver: csi.example.com, volumeHandle: a, fsType: ext4, volumeAttributes: {a: b}, controllerPublishSecretRef: {name: a, namespace: a},
    nodeStageSecretRef: {name: a, namespace: a}, nodePublishSecretRef: {name: a, namespace: a}, controllerExpandSecretRef: {name: a, namespace: a},
    nodeExpandSecretRef: {name: a, namespace: a}}},
 status: {phase: Released, message: m, reason: r, lastPhaseTransitionTime: "2001-01-01T00:00:00Z"}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-local}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], local: {path: /srv/a},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}]}]}}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-host}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  hostPath: {path: /srv/a, type: Directory}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-nfs}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  nfs: {server: nas, path: /a}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-iscsi}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  iscsi: {targetPortal: a, iqn: "iqn.2001-04.com.example:a", lun: 2, chapAuthSession: true, secretRef: {name: a, namespace: a}}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-fc}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  fc: {targetWWNs: [a], lun: 2}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-rbd}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  rbd: {monitors: [a], image: a}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-cephfs}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  cephfs: {monitors: [a]}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-flex}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  flexVolume: {driver: a/b}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-aws}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  awsElasticBlockStore: {volumeID: a}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-gce}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  gcePersistentDisk: {pdName: a}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-azure}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  azureDisk: {diskName: a, diskURI: "https://a.example.com/a"}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-share}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  azureFile: {secretName: a, shareName: a}}}
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: zzrun-cinder}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  cinder: {volumeID: a}}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: zzrun-a}, provisioner: csi.example.com, parameters: {a: b}, reclaimPolicy: Retain,
 mountOptions: [ro], allowVolumeExpansion: true, volumeBindingMode: WaitForFirstConsumer,
 allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a]}]}]}
---
{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: zzrun-a}, driverName: csi.example.com, parameters: {a: b}}
---
{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: zzrun.example.com}, spec: {attachRequired: false, podInfoOnMount: true,
  volumeLifecycleModes: [Persistent, Ephemeral], storageCapacity: true, fsGroupPolicy: File, requiresRepublish: true, seLinuxMount: true,
  tokenRequests: [{audience: a, expirationSeconds: 3600}]}}
---
{apiVersion: storage.k8s.io/v1, kind: CSINode, metadata: {name: zzrun-a}, spec: {drivers: [{name: csi.example.com, nodeID: a, topologyKeys: [zone],
  allocatable: {count: 5}}]}}
---
{apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, metadata: {name: a}, storageClassName: slow, capacity: 1Gi, maximumVolumeSize: 1Gi,
 nodeTopology: {matchLabels: {zone: a}}}
---
{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: zzrun-a}, spec: {attacher: csi.example.com, nodeName: a,
  source: {persistentVolumeName: a}},
 status: {attached: true, attachmentMetadata: {a: b}, attachError: {message: m, time: "2001-01-01T00:00:00Z"}}}
---
{apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, metadata: {name: zzrun-inline}, spec: {attacher: csi.example.com, nodeName: a,
  source: {inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: csi.example.com, volumeHandle: a}}}}}
