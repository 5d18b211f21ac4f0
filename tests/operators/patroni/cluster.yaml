# One Patroni cluster, with no annotation of Skein's. The test fills in the variables.
apiVersion: v1
kind: ConfigMap
metadata: {name: $scope-settings}
data:
  writer.py: $writer
  patroni.yaml: |
    kubernetes: {namespace: default, labels: {app: patroni}, use_endpoints: $use_endpoints, ports: [{name: postgresql, port: 5432}]}
    restapi: {listen: "0.0.0.0:8008"}
    bootstrap:
      initdb: [data-checksums, no-sync, {wal-segsize: "1"}]
      post_bootstrap: psql -c "CREATE TABLE rows (id text)"
      dcs:
        ttl: $ttl
        loop_wait: 2
        retry_timeout: 8
        synchronous_mode: true
        # Only a synchronous standby may take the lock. With two, each election is a race.
        synchronous_node_count: 2
        postgresql: {use_pg_rewind: true}
    postgresql:
      listen: 0.0.0.0:5432
      data_dir: /data/postgres
      authentication: {superuser: {username: postgres}, replication: {username: replicator}}
      basebackup: [no-sync, {checkpoint: fast}]
      parameters: {unix_socket_directories: /tmp, shared_buffers: 16MB, jit: "off", fsync: "off"}
      pg_hba: [local all all trust, host all all all trust, host replication all all trust]
---
apiVersion: v1
kind: Service
metadata: {name: $scope}
spec:
  selector: $selector
  ports: [{name: postgresql, port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $scope}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {cluster-name: $scope}}
  template:
    metadata: {labels: {app: patroni, cluster-name: $scope}}
    spec:
      serviceAccountName: patroni
      securityContext: {runAsUser: 999, runAsGroup: 999}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {cluster-name: $scope}}}
      containers:
        - name: patroni
          image: patroni:1
          command: [tini, --, sh, -c, "python3 /settings/writer.py & exec patroni /settings/patroni.yaml"]
          env:
            - {name: PATRONI_SCOPE, value: $scope}
            - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PATRONI_KUBERNETES_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):5432"}
            - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):8008"}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /settings}
            - {name: logs, mountPath: /logs}
      volumes:
        - {name: settings, configMap: {name: $scope-settings}}
        - {name: logs, hostPath: {path: $logs}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
