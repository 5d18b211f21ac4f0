# PostgreSQL whose data is on a second node too. Its image is made by ./databases.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  serviceName: postgres
  selector:
    matchLabels: {app: postgres}
  template:
    metadata:
      labels: {app: postgres}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: postgres
        image: databases:1
        command: [sh, -c, "[ -e /data/pg ] || initdb -D /data/pg --data-checksums; exec postgres -D /data/pg"]
        readinessProbe:
          exec: {command: [pg_isready]}
          periodSeconds: 2
          timeoutSeconds: 5
        volumeMounts:
        - {name: data, mountPath: /data}
  volumeClaimTemplates:
  - metadata:
      name: data
      annotations: {skein.dev/copies: "1"}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 2Gi}
