# The definitions of snapshot.storage.k8s.io/v1. Upstream's, which describe every field, may be applied over them.
- metadata:
    name: volumesnapshots.snapshot.storage.k8s.io
    annotations: &approved {api-approved.kubernetes.io: "https://github.com/kubernetes-csi/external-snapshotter/pull/814"}
  spec:
    group: snapshot.storage.k8s.io
    scope: Namespaced
    names: {kind: VolumeSnapshot, plural: volumesnapshots, shortNames: [vs]}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
      - &ready {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
      - {name: SourcePVC, type: string, jsonPath: .spec.source.persistentVolumeClaimName}
      - {name: RestoreSize, type: string, jsonPath: .status.restoreSize}
      - {name: SnapshotContent, type: string, jsonPath: .status.boundVolumeSnapshotContentName}
      - &age {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [source]
              properties:
                volumeSnapshotClassName: &text {type: string}
                source:
                  type: object
                  minProperties: 1
                  maxProperties: 1
                  properties: {persistentVolumeClaimName: *text, volumeSnapshotContentName: *text}
                  x-kubernetes-validations: [{rule: self == oldSelf, message: source is immutable}]
            status: &open {type: object, x-kubernetes-preserve-unknown-fields: true}
- metadata: {name: volumesnapshotcontents.snapshot.storage.k8s.io, annotations: *approved}
  spec:
    group: snapshot.storage.k8s.io
    scope: Cluster
    names: {kind: VolumeSnapshotContent, plural: volumesnapshotcontents, shortNames: [vsc, vscs]}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
      - *ready
      - {name: DeletionPolicy, type: string, jsonPath: .spec.deletionPolicy}
      - {name: Driver, type: string, jsonPath: .spec.driver}
      - {name: VolumeSnapshot, type: string, jsonPath: .spec.volumeSnapshotRef.name}
      - *age
      schema:
        openAPIV3Schema: {type: object, required: [spec], properties: {spec: *open, status: *open}}
- metadata: {name: volumesnapshotclasses.snapshot.storage.k8s.io, annotations: *approved}
  spec:
    group: snapshot.storage.k8s.io
    scope: Cluster
    names: {kind: VolumeSnapshotClass, plural: volumesnapshotclasses, shortNames: [vsclass, vsclasses]}
    versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns:
      - {name: Driver, type: string, jsonPath: .driver}
      - {name: DeletionPolicy, type: string, jsonPath: .deletionPolicy}
      - *age
      schema:
        openAPIV3Schema:
          type: object
          required: [driver, deletionPolicy]
          properties:
            driver: *text
            deletionPolicy: {type: string, enum: [Delete, Retain]}
            parameters: {type: object, additionalProperties: *text}
