# Prometheus alerts for Skein. Several jobs may scrape the same node, so each rule first merges their series.
groups:
  - name: skein
    rules:
      - alert: SkeinNoLeader
        expr: max by (node) (skein_election_has_leader) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} knows no leader, so it reaches no majority of the voters."
          description: "Run `agent why` on that node."
      - alert: SkeinLeaderFlapping
        expr: max(increase(skein_election_leader_changes_total[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader changed more than five times in 30 minutes."
          description: "Run `agent doctor` to check the network and the disks of the voters."
      - alert: SkeinPeerUnreachable
        expr: sum by (node) (max by (node, state) (skein_mesh_peers{state!="alive"})) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} does not reach {{ $value }} other members."
          description: "`agent status` on that node names them."
      - alert: SkeinDiskFailing
        expr: max by (node) (skein_store_disk_failing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} cannot write the cluster's state to its disk."
          description: "The disk is full or broken. The node refuses writes until it works again."
      - alert: SkeinDiskSlow
        expr: histogram_quantile(0.9, max by (node, le) (rate(skein_store_wal_sync_seconds_bucket[10m]))) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A sync on node {{ $labels.node }} takes {{ $value | humanizeDuration }}."
          description: "Every write through this node waits as long."
      - alert: SkeinComponentDown
        expr: max by (node, name) (skein_component_up) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.name }} of node {{ $labels.node }} does not answer."
          description: "Read `agent logs` on that node."
      - alert: SkeinGatewayErrors
        expr: >-
          sum by (route) (max by (node, route, code) (rate(skein_gateway_requests_total{code=~"5.."}[5m])))
          / sum by (route) (max by (node, route, code) (rate(skein_gateway_requests_total[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.route }} fails {{ $value | humanizePercentage }} of its requests."
          description: "`agent why` names the hop that fails."
      - alert: SkeinReplicasMissing
        expr: max by (claim) (skein_volume_replicas_healthy) < max by (claim) (skein_volume_replicas_desired)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Claim {{ $labels.claim }} has fewer healthy replicas than it asks for."
          description: "The claim's conditions say why."
      - alert: SkeinVolumeWritesWait
        expr: max by (claim) (skein_volume_writes_waiting) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Writes to claim {{ $labels.claim }} wait."
          description: "`agent why` says how to go on."
      - alert: SkeinReplicaOld
        expr: min by (claim) (skein_volume_replica_age_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The newest replica of claim {{ $labels.claim }} is {{ $value | humanizeDuration }} old."
          description: "A failover would lose the writes of that time. Raise the threshold if `copy-every` is longer."
      - alert: SkeinCertificateExpiring
        expr: min by (use, secret) (skein_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.use }} certificate {{ $labels.secret }} expires within a week, or has expired."
          description: "`agent why` says why it was not renewed."
      - alert: SkeinProblem
        expr: max by (cause) (skein_problems{level="problem"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} objects have the problem {{ $labels.cause }}."
          description: "`agent why` names them."
