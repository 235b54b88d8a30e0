# Unit tests of alerts.yml: `promtool test rules alerts_test.yml`. tests/e2e/ops runs them.
rule_files:
  - alerts.yml
evaluation_interval: 15s

tests:
  - name: a critical check keeps firing while another node takes over
    interval: 15s
    input_series:
      - series: 'dfs_health_check{job="dfs",instance="a",code="data_lost",severity="critical"}'
        values: '1x8 stale'
      - series: 'dfs_health_check{job="dfs",instance="b",code="data_lost",severity="critical"}'
        values: '_x10 1x8'
    alert_rule_test:
      - eval_time: 45s
        alertname: DfsHealthCritical
      - eval_time: 3m
        alertname: DfsHealthCritical
        exp_alerts:
          - exp_labels: {severity: critical, job: dfs, code: data_lost}
            exp_annotations:
              summary: "The cluster is red: data_lost. `dfs status` has the details."
              runbook_url: file:///usr/local/share/doc/dfs/docs/reference/health-checks.md#data_lost
      - eval_time: 6m
        alertname: DfsHealthCritical

  - name: a lasting warning fires, unless it is planned
    interval: 15s
    input_series:
      - series: 'dfs_health_check{job="dfs",instance="a",code="slow_disk",severity="warning"}'
        values: '1x60'
      - series: 'dfs_health_check{job="dfs",instance="a",code="rebalancing",severity="warning"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 9m
        alertname: DfsHealthWarning
      - eval_time: 11m
        alertname: DfsHealthWarning
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, code: slow_disk}
            exp_annotations:
              summary: "The cluster is yellow: slow_disk. `dfs status` has the details."
              runbook_url: file:///usr/local/share/doc/dfs/docs/reference/health-checks.md#slow_disk

  - name: the node that reported the health dies, and none takes over
    interval: 1m
    input_series:
      - series: 'up{job="dfs",instance="a"}'
        values: '1x5 0x10'
      - series: 'up{job="dfs",instance="b"}'
        values: '1x16'
      - series: 'up{job="other",instance="c"}'
        values: '0x16'
      - series: 'dfs_cluster_health{job="dfs",instance="a"}'
        values: '0x5 stale'
    alert_rule_test:
      - eval_time: 5m
        alertname: DfsHealthUnknown
      - eval_time: 5m
        alertname: DfsNodeDown
      - eval_time: 8m
        alertname: DfsNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, instance: a}
            exp_annotations:
              summary: "a does not respond to scrapes."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsnodedown
      - eval_time: 9m
        alertname: DfsHealthUnknown
        exp_alerts:
          - exp_labels: {severity: critical, job: dfs}
            exp_annotations:
              summary: "No node reports the health of the cluster."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfshealthunknown

  - name: three restarts fire, and one does not
    interval: 1m
    input_series:
      - series: 'dfs_uptime_seconds{job="dfs",instance="a"}'
        values: '900 10 70 10 70 10'
      - series: 'dfs_uptime_seconds{job="dfs",instance="b"}'
        values: '900 10+60x4'
    alert_rule_test:
      - eval_time: 5m
        alertname: DfsNodeRestarting
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, instance: a}
            exp_annotations:
              summary: "a has restarted 3 times in 30 minutes."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsnoderestarting

  - name: a disk that fills fires, and one that stays nearly full does not
    interval: 1m
    input_series:
      - series: 'dfs_disk_available_bytes{job="dfs",instance="a",disk="data"}'
        values: '300-1x100'
      - series: 'dfs_disk_size_bytes{job="dfs",instance="a",disk="data"}'
        values: '1000x100'
      - series: 'dfs_disk_available_bytes{job="dfs",instance="b",disk="data"}'
        values: '200x100'
      - series: 'dfs_disk_size_bytes{job="dfs",instance="b",disk="data"}'
        values: '1000x100'
    alert_rule_test:
      - eval_time: 90m
        alertname: DfsDiskWillFill
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, instance: a, disk: data}
            exp_annotations:
              summary: "The data disk of a will be full within a day."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsdiskwillfill

  - name: a gateway's errors fire, and a client's do not
    interval: 1m
    input_series:
      - series: 'dfs_gateway_requests_total{job="dfs",instance="a",gateway="s3",status="200"}'
        values: '0+90x20'
      - series: 'dfs_gateway_requests_total{job="dfs",instance="a",gateway="s3",status="503"}'
        values: '0+10x20'
      - series: 'dfs_gateway_requests_total{job="dfs",instance="b",gateway="s3",status="404"}'
        values: '0+50x20'
      - series: 'dfs_gateway_requests_total{job="dfs",instance="b",gateway="s3",status="501"}'
        values: '0+50x20'
    alert_rule_test:
      - eval_time: 20m
        alertname: DfsGatewayErrors
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, instance: a, gateway: s3}
            exp_annotations:
              summary: "10% of the s3 requests to a fail."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsgatewayerrors

  - name: leader changes count in relation to the groups
    interval: 1m
    input_series:
      - series: 'dfs_raft_leader_changes_total{job="dfs",instance="a"}'
        values: '0+2x30'
      - series: 'dfs_raft_leaders{job="dfs",instance="a"}'
        values: '2x30'
      - series: 'dfs_raft_leader_changes_total{job="dfs-large"}'
        values: '0+2x30'
      - series: 'dfs_raft_leaders{job="dfs-large"}'
        values: '1000x30'
    alert_rule_test:
      - eval_time: 30m
        alertname: DfsFrequentLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs}
            exp_annotations:
              summary: "Groups change their leader more than four times in 15 minutes."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsfrequentleaderchanges

  - name: slow commits fire
    interval: 1m
    input_series:
      - series: 'dfs_raft_commit_seconds_bucket{job="dfs",instance="a",le="0.8192"}'
        values: '0+90x20'
      - series: 'dfs_raft_commit_seconds_bucket{job="dfs",instance="a",le="3.2768"}'
        values: '0+100x20'
      - series: 'dfs_raft_commit_seconds_bucket{job="dfs",instance="a",le="+Inf"}'
        values: '0+100x20'
      - series: 'dfs_raft_commit_seconds_bucket{job="dfs",instance="b",le="0.8192"}'
        values: '0+100x20'
      - series: 'dfs_raft_commit_seconds_bucket{job="dfs",instance="b",le="+Inf"}'
        values: '0+100x20'
    alert_rule_test:
      - eval_time: 20m
        alertname: DfsSlowCommits
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, instance: a}
            exp_annotations:
              summary: "More than 1% of the commits on a take over a second."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsslowcommits

  - name: a large log fires
    interval: 1m
    input_series:
      - series: 'dfs_wal_bytes{job="dfs",instance="a"}'
        values: '3221225472x40'
      - series: 'dfs_wal_bytes{job="dfs",instance="b"}'
        values: '335544320x40'
    alert_rule_test:
      - eval_time: 35m
        alertname: DfsLogGrowing
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, instance: a}
            exp_annotations:
              summary: "The write-ahead log of a has 3GiB."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsloggrowing

  - name: an old snapshot fires only under a schedule
    interval: 1m
    input_series:
      - series: 'dfs_snapshot_age_seconds{job="dfs",instance="a",shard="2"}'
        values: '10800x10'
      - series: 'dfs_snapshot_age_seconds{job="dfs",instance="a",shard="3"}'
        values: '5400x10'
      - series: 'dfs_snapshot_age_seconds{job="dfs",instance="a",shard="4"}'
        values: '999999x10'
      - series: 'dfs_snapshot_interval_seconds{job="dfs",instance="a",shard="2"}'
        values: '3600x10'
      - series: 'dfs_snapshot_interval_seconds{job="dfs",instance="a",shard="3"}'
        values: '3600x10'
    alert_rule_test:
      - eval_time: 8m
        alertname: DfsSnapshotOld
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, shard: "2"}
            exp_annotations:
              summary: "The newest snapshot of shard 2 is 3h 0m 0s old."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfssnapshotold

  - name: a nearly full quota fires, unless its limit is 0
    interval: 1m
    input_series:
      - series: 'dfs_quota_used_bytes{job="dfs",instance="a",kind="directory",id="7",name="/data"}'
        values: '95x20'
      - series: 'dfs_quota_limit_bytes{job="dfs",instance="a",kind="directory",id="7",name="/data"}'
        values: '100x20'
      - series: 'dfs_quota_used_entries{job="dfs",instance="a",kind="user",id="1000"}'
        values: '10x20'
      - series: 'dfs_quota_limit_entries{job="dfs",instance="a",kind="user",id="1000"}'
        values: '10x20'
      - series: 'dfs_quota_used_bytes{job="dfs",instance="a",kind="user",id="1000"}'
        values: '50x20'
      - series: 'dfs_quota_limit_bytes{job="dfs",instance="a",kind="user",id="1000"}'
        values: '100x20'
      - series: 'dfs_quota_used_bytes{job="dfs",instance="a",kind="user",id="1001"}'
        values: '50x20'
      - series: 'dfs_quota_limit_bytes{job="dfs",instance="a",kind="user",id="1001"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 18m
        alertname: DfsQuotaNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, kind: directory, id: "7", name: /data}
            exp_annotations:
              summary: "The directory /data uses 95% of its quota."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsquotanearlyfull
          - exp_labels: {severity: warning, job: dfs, kind: user, id: "1000"}
            exp_annotations:
              summary: "The user 1000 uses 100% of its quota."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsquotanearlyfull

  - name: an old backup fires
    interval: 1m
    input_series:
      - series: 'dfs_backup_age_seconds{job="dfs",instance="a",shard="2",path="/data"}'
        values: '259200x10'
      - series: 'dfs_backup_age_seconds{job="dfs",instance="a",shard="3"}'
        values: '100000x10'
    alert_rule_test:
      - eval_time: 8m
        alertname: DfsBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, shard: "2", path: /data}
            exp_annotations:
              summary: "The newest backup of /data is 3d 0h 0m 0s old."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsbackupold

  - name: an old mirror fires
    interval: 1m
    input_series:
      - series: 'dfs_mirror_age_seconds{job="dfs",instance="a",shard="2"}'
        values: '7200x10'
      - series: 'dfs_mirror_age_seconds{job="dfs",instance="a",shard="3"}'
        values: '900x10'
    alert_rule_test:
      - eval_time: 8m
        alertname: DfsMirrorOld
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, shard: "2"}
            exp_annotations:
              summary: "The newest mirror of shard 2 is 2h 0m 0s old."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsmirrorold

  - name: a failing backup fires without an age
    interval: 1m
    input_series:
      - series: 'dfs_backup_failing_targets{job="dfs",instance="a",shard="2"}'
        values: '1x70'
      - series: 'dfs_backup_failing_targets{job="dfs",instance="a",shard="3"}'
        values: '0x60 1x9'
    alert_rule_test:
      - eval_time: 65m
        alertname: DfsBackupFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, shard: "2"}
            exp_annotations:
              summary: "The latest backup of shard 2 has failed."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsbackupfailing

  - name: a failing mirror fires without an age
    interval: 1m
    input_series:
      - series: 'dfs_mirror_failing_targets{job="dfs",instance="a",shard="2"}'
        values: '1x70'
      - series: 'dfs_mirror_failing_targets{job="dfs",instance="a",shard="3"}'
        values: '0x60 1x9'
    alert_rule_test:
      - eval_time: 65m
        alertname: DfsMirrorFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: dfs, shard: "2"}
            exp_annotations:
              summary: "The latest mirror of shard 2 has failed."
              runbook_url: file:///usr/local/share/doc/dfs/docs/guide/operate/monitoring.md#dfsmirrorfailing
