# With `max`, nothing is counted twice if several targets report on the cluster.
groups:
  - name: rswarm
    rules:
      - alert: NoLeader
        expr: max(rswarm_cluster_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader. Tasks keep running, but nothing is replaced or updated.

      - alert: ClusterMetricsMissing
        expr: absent(rswarm_cluster_has_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cannot scrape the cluster's metrics, so alerts about nodes, tasks and problems cannot fire.

      - alert: NodeDown
        expr: max by (node) (rswarm_node_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The managers receive no heartbeats from node {{ $labels.node }}.

      - alert: TasksMissing
        expr: >
          max by (service) (rswarm_service_tasks{state="desired"})
          - max by (service) (rswarm_service_tasks{state="running"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} tasks of {{ $labels.service }} are not running. `rswarm why {{ $labels.service }}` says why."

      - alert: RestartLoop
        expr: max by (kind) (rswarm_problems{kind=~"crash-loop|given-up"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Tasks are crash-looping. `rswarm status` names them.

      - alert: Problem
        expr: max by (kind) (rswarm_problems{kind!~"crash-loop|given-up|certificate"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "`rswarm status` shows a problem: {{ $labels.kind }}."

      - alert: Certificate
        expr: max(rswarm_problems{kind="certificate"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires soon, or has expired. `rswarm status` names it.

      - alert: DiskFull
        expr: >
          min by (node_name, device) (
            node_filesystem_avail_bytes{fstype!~"squashfs|iso9660|erofs"} / node_filesystem_size_bytes
            * on (instance) group_left (node_name) node_meta
          ) < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.device }} of node {{ $labels.node_name }} has {{ $value | humanizePercentage }} left."

      - alert: MemoryFull
        expr: >
          node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes
          * on (instance) group_left (node_name) node_meta < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node_name }} has {{ $value | humanizePercentage }} of its memory left."

      - alert: MetricsMissing
        expr: max by (node, node_id) (rswarm_node_up) == 1 unless on (node_id) node_meta
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} is up, but has no metrics. It is drained, or its exporter is failing.
