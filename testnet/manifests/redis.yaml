# Redis that goes on with its copy by itself, ten minutes after its node is lost. Its image is made by ./databases.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  serviceName: redis
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: redis
        image: databases:1
        command: [redis-server, --dir, /data, --appendonly, "yes", --appendfsync, always]
        readinessProbe:
          exec: {command: [redis-cli, ping]}
          periodSeconds: 2
          timeoutSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /data}
  volumeClaimTemplates:
  - metadata:
      name: data
      annotations: {skein.dev/copies: "1", skein.dev/when-lost: promote-after=10m}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 2Gi}
