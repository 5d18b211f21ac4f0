{apiVersion: v1, kind: Pod, metadata: {name: container, labels: {app: a}}, spec: {schedulerName: none, restartPolicy: Always,
  activeDeadlineSeconds: 600, terminationGracePeriodSeconds: 20, automountServiceAccountToken: false,
  volumes: [{name: data, emptyDir: {medium: Memory, sizeLimit: 1Gi}}, {name: disk, persistentVolumeClaim: {claimName: disk, readOnly: true}}],
  resourceClaims: [{name: gpu, resourceClaimName: gpu}, {name: nic, resourceClaimTemplateName: nic}],
  containers: [{name: c, image: "web:1", imagePullPolicy: IfNotPresent, command: [sh], args: [-c, run], workingDir: /srv, stdin: true, tty: true,
    terminationMessagePath: /end, terminationMessagePolicy: File,
    ports: [{name: http, containerPort: 80, hostPort: 8080, hostIP: 192.0.2.1, protocol: TCP}, {containerPort: 53, protocol: UDP}],
    resources: {limits: {cpu: "2", memory: 1Gi, ephemeral-storage: 1Gi}, requests: {cpu: 500m, memory: 64Mi}, claims: [{name: gpu, request: one}]},
    resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}],
    volumeMounts: [{name: data, mountPath: /data, subPath: a, readOnly: true, recursiveReadOnly: IfPossible, mountPropagation: None}],
    volumeDevices: [{name: disk, devicePath: /dev/disk}]}]},
 status: {phase: Running, message: m, reason: r, hostIP: 192.0.2.1, hostIPs: [{ip: 192.0.2.1}], podIP: 10.240.0.5, podIPs: [{ip: 10.240.0.5}],
  qosClass: Burstable, startTime: "2001-01-01T00:00:00Z", observedGeneration: 1,
  conditions: [{type: Ready, status: "True", lastTransitionTime: "2001-01-01T00:00:00Z", reason: R, message: m}],
  resourceClaimStatuses: [{name: nic, resourceClaimName: nic-1}],
  containerStatuses: [{name: c, image: "web:1", imageID: id, containerID: "docker://1", ready: true, started: true, restartCount: 1,
    state: {running: {startedAt: "2001-01-01T00:00:00Z"}}, lastState: {terminated: {exitCode: 1, reason: Error}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: env}, spec: {schedulerName: none, automountServiceAccountToken: false,
  containers: [{name: c, image: web, envFrom: [{prefix: P_, configMapRef: {name: a, optional: true}}, {secretRef: {name: b}}],
    env: [{name: A, value: a}, {name: B, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}},
      {name: C, valueFrom: {resourceFieldRef: {containerName: c, resource: limits.memory, divisor: 1Mi}}},
      {name: D, valueFrom: {configMapKeyRef: {name: a, key: k, optional: true}}}, {name: E, valueFrom: {secretKeyRef: {name: a, key: k}}}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: probes}, spec: {schedulerName: none, automountServiceAccountToken: false,
  containers: [
   {name: a, image: "web:1",
    livenessProbe: {httpGet: {path: /, port: 80, host: h, scheme: HTTPS, httpHeaders: [{name: X-A, value: b}]}, initialDelaySeconds: 2,
      timeoutSeconds: 2, periodSeconds: 5, successThreshold: 1, failureThreshold: 2, terminationGracePeriodSeconds: 5},
    readinessProbe: {tcpSocket: {port: http, host: h}, successThreshold: 2}, startupProbe: {grpc: {port: 90, service: s}},
    lifecycle: {postStart: {exec: {command: [a]}}, preStop: {sleep: {seconds: 5}}}},
   {name: b, image: "web:1", livenessProbe: {exec: {command: [a]}}, readinessProbe: {httpGet: {port: 80}}, startupProbe: {tcpSocket: {port: 80}},
    lifecycle: {postStart: {httpGet: {port: 80}}, preStop: {tcpSocket: {port: 80}}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: init}, spec: {schedulerName: none, automountServiceAccountToken: false, restartPolicy: OnFailure,
  resources: {limits: {cpu: "4", memory: 4Gi}, requests: {cpu: "2", memory: 2Gi}}, volumes: [{name: data, emptyDir: {}}],
  initContainers: [
   {name: first, image: "web:1", command: [a], env: [{name: A, value: a}], volumeMounts: [{name: data, mountPath: /a, subPathExpr: $(A)}],
    resources: {limits: {cpu: "1"}}, securityContext: {runAsUser: 5}},
   {name: sidecar, image: "web:1", restartPolicy: Always, ports: [{containerPort: 90}], readinessProbe: {httpGet: {port: 90}},
    livenessProbe: {exec: {command: [a]}}, startupProbe: {tcpSocket: {port: 90}}, lifecycle: {preStop: {exec: {command: [a]}}}}],
  containers: [{name: c, image: "web:1"}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: security}, spec: {schedulerName: none, serviceAccountName: default, os: {name: linux},
  hostUsers: true, shareProcessNamespace: true, hostname: h, subdomain: s, setHostnameAsFQDN: true, enableServiceLinks: false,
  imagePullSecrets: [{name: pull}], hostAliases: [{ip: 192.0.2.1, hostnames: [a.example.com]}], readinessGates: [{conditionType: example.com/a}],
  dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.53], searches: [example.com], options: [{name: ndots, value: "2"}]},
  securityContext: {runAsUser: 5, runAsGroup: 5, runAsNonRoot: true, fsGroup: 5, fsGroupChangePolicy: Always, supplementalGroups: [6],
    supplementalGroupsPolicy: Merge, sysctls: [{name: net.ipv4.tcp_syncookies, value: "1"}], seLinuxOptions: {level: s0}, seLinuxChangePolicy: Recursive,
    seccompProfile: {type: Localhost, localhostProfile: a.json}, appArmorProfile: {type: RuntimeDefault}},
  containers: [{name: c, image: "web:1", securityContext: {capabilities: {add: [NET_ADMIN], drop: [ALL]}, privileged: false, runAsUser: 7,
    runAsGroup: 7, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, procMount: Default, seLinuxOptions: {user: u, role: r, type: t},
    seccompProfile: {type: RuntimeDefault}, appArmorProfile: {type: Localhost, localhostProfile: a}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: windows}, spec: {schedulerName: none, automountServiceAccountToken: false, os: {name: windows},
  hostNetwork: true, securityContext: {windowsOptions: {hostProcess: true, runAsUserName: u, gmsaCredentialSpecName: a, gmsaCredentialSpec: s}},
  containers: [{name: c, image: "web:1", securityContext: {windowsOptions: {hostProcess: true, runAsUserName: u}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: placed, labels: {app: a, rev: "1"}}, spec: {schedulerName: none, automountServiceAccountToken: false,
  containers: [{name: c, image: "web:1"}], nodeSelector: {disk: ssd}, schedulingGates: [{name: example.com/wait}],
  priorityClassName: system-cluster-critical,
  tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 5}, {key: b, operator: Exists}],
  topologySpreadConstraints: [{maxSkew: 2, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, minDomains: 2, nodeAffinityPolicy: Honor,
    nodeTaintsPolicy: Ignore, matchLabelKeys: [other], labelSelector: {matchLabels: {app: a}}}],
  affinity: {
   nodeAffinity: {
    requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: In, values: [b]}],
      matchFields: [{key: metadata.name, operator: In, values: [n9]}]}]},
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 5, preference: {matchExpressions: [{key: a, operator: Gt, values: ["1"]}]}}]},
   podAffinity: {
    requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, namespaces: [a], namespaceSelector: {matchLabels: {a: b}},
      matchLabelKeys: [rev], mismatchLabelKeys: [tenant], labelSelector: {matchExpressions: [{key: app, operator: In, values: [a]}]}}]},
   podAntiAffinity: {
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 5, podAffinityTerm: {topologyKey: zone, labelSelector: {matchLabels: {app: a}}}}]}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: volumes}, spec: {schedulerName: none, automountServiceAccountToken: false,
  containers: [{name: c, image: "web:1"}],
  volumes: [{name: a, hostPath: {path: /srv/a, type: Directory}}, {name: b, nfs: {server: nas, path: /a, readOnly: true}},
   {name: c, secret: {secretName: a, defaultMode: 256, optional: true, items: [{key: k, path: p, mode: 256}]}},
   {name: d, configMap: {name: a, defaultMode: 256, items: [{key: k, path: p, mode: 256}]}},
   {name: e, downwardAPI: {items: [{path: a, fieldRef: {fieldPath: metadata.labels}, mode: 256},
     {path: b, resourceFieldRef: {containerName: c, resource: limits.cpu, divisor: 1m}}]}},
   {name: f, csi: {driver: csi.example.com, fsType: ext4, readOnly: true, volumeAttributes: {a: b}, nodePublishSecretRef: {name: a}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: projected}, spec: {schedulerName: none, automountServiceAccountToken: false,
  containers: [{name: c, image: "web:1"}],
  volumes: [{name: a, projected: {defaultMode: 256, sources: [{secret: {name: a, items: [{key: k, path: a}]}},
     {configMap: {name: a, items: [{key: k, path: b}]}}, {downwardAPI: {items: [{path: c, fieldRef: {fieldPath: metadata.name}}]}},
     {serviceAccountToken: {path: d, audience: a, expirationSeconds: 3600}}]}},
   {name: b, ephemeral: {volumeClaimTemplate: {metadata: {labels: {a: b}}, spec: {accessModes: [ReadWriteOnce], storageClassName: slow,
     resources: {requests: {storage: 1Gi}}}}}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: disks}, spec: {schedulerName: none, automountServiceAccountToken: false,
  containers: [{name: c, image: "web:1"}],
  volumes: [{name: a, awsElasticBlockStore: {volumeID: a, partition: 2}}, {name: b, azureDisk: {diskName: a, diskURI: "https://a.example.com/a"}},
   {name: c, azureFile: {secretName: a, shareName: a}}, {name: d, cephfs: {monitors: [a]}}, {name: e, cinder: {volumeID: a}},
   {name: f, fc: {targetWWNs: [a], lun: 2}}, {name: g, flexVolume: {driver: a/b, options: {a: b}}}, {name: h, flocker: {datasetName: a}},
   {name: i, gcePersistentDisk: {pdName: a}}, {name: j, gitRepo: {repository: a, directory: a}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: more-disks}, spec: {schedulerName: none, automountServiceAccountToken: false,
  containers: [{name: c, image: "web:1"}],
  volumes: [{name: a, glusterfs: {endpoints: a, path: a}}, {name: b, iscsi: {targetPortal: a, iqn: "iqn.2001-04.com.example:a", lun: 2}},
   {name: c, photonPersistentDisk: {pdID: a}}, {name: d, portworxVolume: {volumeID: a}}, {name: e, quobyte: {registry: "a:1", volume: a}},
   {name: f, rbd: {monitors: [a], image: a}}, {name: g, scaleIO: {gateway: a, system: a, volumeName: a, secretRef: {name: a}}},
   {name: h, storageos: {volumeName: a, volumeNamespace: a}}, {name: i, vsphereVolume: {volumePath: a}}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: recent}, spec: {schedulerName: none, automountServiceAccountToken: false, hostnameOverride: a.example.com,
  containers: [{name: c, image: "web:1", restartPolicy: Never, restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [42]}}],
    env: [{name: A, valueFrom: {fileKeyRef: {volumeName: a, path: a.env, key: A}}}]}],
  volumes: [{name: a, emptyDir: {}}, {name: b, image: {reference: "data:1", pullPolicy: Never}},
   {name: c, projected: {sources: [{clusterTrustBundle: {signerName: example.com/a, labelSelector: {}, path: a}},
     {podCertificate: {signerName: example.com/a, keyType: ED25519, credentialBundlePath: b}}]}}]}}
