apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: nfs}
provisioner: nfs.skein.dev
parameters: {server: 127.0.0.1, path: /claims}
mountOptions: [noatime]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec: {storageClassName: nfs, accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: local}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: user}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: box:1
    command: [/bin/busybox, sleep, "10000"]
    volumeMounts: [{name: photos, mountPath: /photos}, {name: shared, mountPath: /shared}, {name: local, mountPath: /local},
                   {name: notes, mountPath: /notes}]
  volumes:
  - {name: photos, nfs: {server: 127.0.0.1, path: /photos, readOnly: true}}
  - {name: notes, nfs: {server: 127.0.0.1, path: /notes}}
  - {name: shared, persistentVolumeClaim: {claimName: shared}}
  - {name: local, persistentVolumeClaim: {claimName: local}}
