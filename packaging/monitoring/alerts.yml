# Alert rules for Prometheus. The runbook links lead to the documents that install.sh installs.
groups:
  # The checks of `dfs status`. One node at a time exports them, and `max_over_time` bridges the gap
  # while another takes over.
  - name: dfs-health
    rules:
      - alert: DfsHealthCritical
        expr: max by (job, code) (max_over_time(dfs_health_check{severity="critical"}[30s])) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster is red: {{ $labels.code }}. `dfs status` has the details."
          runbook_url: "file:///usr/local/share/doc/dfs/docs/reference/health-checks.md#{{ $labels.code }}"

      # Draining and rebalancing are planned, and may take days.
      - alert: DfsHealthWarning
        expr: >
          max by (job, code) (max_over_time(
            dfs_health_check{severity="warning", code!~"node_draining|rebalancing"}[30s]
          )) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The cluster is yellow: {{ $labels.code }}. `dfs status` has the details."
          runbook_url: "file:///usr/local/share/doc/dfs/docs/reference/health-checks.md#{{ $labels.code }}"

      - alert: DfsHealthUnknown
        expr: count by (job) (up{job=~"dfs.*"}) unless count by (job) (dfs_cluster_health)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No node reports the health of the cluster.
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfshealthunknown

  - name: dfs-nodes
    rules:
      - alert: DfsNodeDown
        expr: up{job=~"dfs.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not respond to scrapes."
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsnodedown

      - alert: DfsNodeRestarting
        expr: resets(dfs_uptime_seconds[30m]) >= 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes."
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsnoderestarting

      - alert: DfsDiskWillFill
        expr: >
          predict_linear(dfs_disk_available_bytes[6h], 24 * 3600) < 0
          and dfs_disk_available_bytes / dfs_disk_size_bytes < 0.4
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.disk }} disk of {{ $labels.instance }} will be full within a day."
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsdiskwillfill

      - alert: DfsGatewayErrors
        expr: >
          sum by (job, instance, gateway) (rate(dfs_gateway_requests_total{status=~"5..", status!="501"}[5m]))
          / sum by (job, instance, gateway) (rate(dfs_gateway_requests_total[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.gateway }} requests to {{ $labels.instance }} fail."
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsgatewayerrors

  - name: dfs-consensus
    rules:
      # A rolling restart changes each leader about twice.
      - alert: DfsFrequentLeaderChanges
        expr: >
          sum by (job) (increase(dfs_raft_leader_changes_total[15m]))
          > 4 * sum by (job) (dfs_raft_leaders)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Groups change their leader more than four times in 15 minutes.
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsfrequentleaderchanges

      - alert: DfsSlowCommits
        expr: histogram_quantile(0.99, rate(dfs_raft_commit_seconds_bucket[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1% of the commits on {{ $labels.instance }} take over a second."
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsslowcommits

      - alert: DfsLogGrowing
        expr: dfs_wal_bytes > 2 * 1024 ^ 3
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The write-ahead log of {{ $labels.instance }} has {{ $value | humanize1024 }}B."
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsloggrowing

  # The leader of a directory's shard exports these. Only an administrator's key gets the label `path`.
  - name: dfs-data-protection
    rules:
      - alert: DfsSnapshotOld
        expr: >
          max by (job, shard, path) (dfs_snapshot_age_seconds)
          > 2 * max by (job, shard, path) (dfs_snapshot_interval_seconds) + 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The newest snapshot of {{ or $labels.path (print "shard " $labels.shard) }} is {{ $value | humanizeDuration }} old.'
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfssnapshotold

      - alert: DfsQuotaNearlyFull
        expr: >-
          max by (job, kind, id, name) (dfs_quota_used_bytes / (dfs_quota_limit_bytes > 0)) > 0.9
          or max by (job, kind, id, name) (dfs_quota_used_entries / (dfs_quota_limit_entries > 0)) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The {{ $labels.kind }} {{ or $labels.name $labels.id }} uses {{ $value | humanizePercentage }} of its quota.'
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsquotanearlyfull

      - alert: DfsBackupOld
        expr: max by (job, shard, path) (dfs_backup_age_seconds) > 2 * 24 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The newest backup of {{ or $labels.path (print "shard " $labels.shard) }} is {{ $value | humanizeDuration }} old.'
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsbackupold

      - alert: DfsBackupFailing
        expr: max by (job, shard, path) (dfs_backup_failing_targets) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The latest backup of {{ or $labels.path (print "shard " $labels.shard) }} has failed.'
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsbackupfailing

      - alert: DfsMirrorOld
        expr: max by (job, shard, path) (dfs_mirror_age_seconds) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The newest mirror of {{ or $labels.path (print "shard " $labels.shard) }} is {{ $value | humanizeDuration }} old.'
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsmirrorold

      - alert: DfsMirrorFailing
        expr: max by (job, shard, path) (dfs_mirror_failing_targets) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'The latest mirror of {{ or $labels.path (print "shard " $labels.shard) }} has failed.'
          runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsmirrorfailing
