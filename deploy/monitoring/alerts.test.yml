# Tests of alerts.yml: promtool test rules alerts.test.yml
#
# In each test, the alert is silent at first, and then fires once for the cluster "bad". The other clusters come close to
# its condition, and must stay silent. A series has one value a minute unless the test sets `interval`.
rule_files:
  - alerts.yml
evaluation_interval: 1m

tests:
  # A restart, Flink's processes and the targets of other systems do not count.
  - name: MetastoreProcessDown
    interval: 1m
    input_series:
      - { series: 'up{metastore_cluster="bad", instance="r1"}', values: '0x10 1x5' }
      - { series: 'up{metastore_cluster="restarted", instance="r1"}', values: '1x4 0x2 1x10' }
      - { series: 'up{job="other"}', values: '0x20' }
      - { series: 'up{metastore_cluster="jobs", metastore_role="flink"}', values: '0x20' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreProcessDown 'count by (metastore_cluster) (ALERTS{alertname="MetastoreProcessDown", alertstate="firing"})' }
      - { eval_time: 7m, exp_samples: &bad [{ labels: '{metastore_cluster="bad"}', value: 1 }], expr: *MetastoreProcessDown }
      - { eval_time: 12m, exp_samples: [], expr: *MetastoreProcessDown }

  # A replaced target does not count.
  - name: MetastoreTargetsMissing
    interval: 1m
    input_series:
      - { series: 'up{metastore_cluster="bad", instance="r1"}', values: '1x2 stale' }
      - { series: 'up{metastore_cluster="replaced", instance="r1"}', values: '1x2 stale' }
      - { series: 'up{metastore_cluster="replaced", instance="r2"}', values: '_x3 1x20' }
    promql_expr_test:
      - { eval_time: 7m, exp_samples: [], expr: &MetastoreTargetsMissing 'count by (metastore_cluster) (ALERTS{alertname="MetastoreTargetsMissing", alertstate="firing"})' }
      - { eval_time: 9m, exp_samples: *bad, expr: *MetastoreTargetsMissing }

  # 29 days are left. The issuer of "renewed" acts within minutes of the 30th day, as cert-manager does.
  - name: MetastoreCertificateExpiring
    interval: 1m
    input_series:
      - { series: 'metastore_tls_certificate_expiry_timestamp_seconds{metastore_cluster="bad", instance="r1", kind="ca"}', values: '2505600x70' }
      - { series: 'metastore_tls_certificate_expiry_timestamp_seconds{metastore_cluster="good", instance="r1", kind="ca"}', values: '2678400x70' }
      - { series: 'metastore_tls_certificate_expiry_timestamp_seconds{metastore_cluster="renewed", instance="r1", kind="certificate"}', values: '2592000x5 7776000x65' }
    promql_expr_test:
      - { eval_time: 59m, exp_samples: [], expr: &MetastoreCertificateExpiring 'count by (metastore_cluster) (ALERTS{alertname="MetastoreCertificateExpiring", alertstate="firing"})' }
      - { eval_time: 1h, exp_samples: *bad, expr: *MetastoreCertificateExpiring }
    alert_rule_test:
      - eval_time: 1h
        alertname: MetastoreCertificateExpiring
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, instance: r1, kind: ca, severity: warning }
            exp_annotations:
              summary: "bad: the ca of r1 expires in 28d 23h 0m 0s"
              runbook: docs/operate/alerts.md#metastorecertificateexpiring

  # The time service of "corrected" sets its clock a minute after the boot.
  - name: MetastoreClockWrong
    interval: 1m
    input_series:
      - { series: 'metastore_clock_offset_seconds{metastore_cluster="bad", instance="n1"}', values: '-600x5' }
      - { series: 'metastore_clock_offset_seconds{metastore_cluster="good", instance="n1"}', values: '1.5x5' }
      - { series: 'metastore_clock_offset_seconds{metastore_cluster="corrected", instance="n1"}', values: '7200x1 0x4' }
    promql_expr_test:
      - { eval_time: 1m, exp_samples: [], expr: &MetastoreClockWrong 'count by (metastore_cluster) (ALERTS{alertname="MetastoreClockWrong", alertstate="firing"})' }
      - { eval_time: 2m, exp_samples: *bad, expr: *MetastoreClockWrong }
    alert_rule_test:
      - eval_time: 2m
        alertname: MetastoreClockWrong
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, instance: n1, severity: warning }
            exp_annotations:
              summary: "bad: the clock of n1 is 10m 0s off"
              runbook: docs/operate/alerts.md#metastoreclockwrong

  # The overload of "burst" ends after a minute.
  - name: MetastoreOverloaded
    interval: 1m
    input_series:
      - { series: 'metastore_overloaded{metastore_cluster="bad", instance="r1"}', values: '1x5' }
      - { series: 'metastore_overloaded{metastore_cluster="burst", instance="r1"}', values: '1x1 0x4' }
    promql_expr_test:
      - { eval_time: 1m, exp_samples: [], expr: &MetastoreOverloaded 'count by (metastore_cluster) (ALERTS{alertname="MetastoreOverloaded", alertstate="firing"})' }
      - { eval_time: 2m, exp_samples: *bad, expr: *MetastoreOverloaded }
    alert_rule_test:
      - eval_time: 2m
        alertname: MetastoreOverloaded
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, instance: r1, severity: warning }
            exp_annotations:
              summary: "bad: r1 is overloaded, and rejects the excess requests"
              runbook: docs/operate/alerts.md#metastoreoverloaded

  # Two dispatchers report the same fault. A rolling change makes a setting of "changing" differ for ten minutes.
  - name: MetastoreOddHost
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_odd_hosts{metastore_cluster="bad", instance="d1", host="n2", reason="node n2 cannot start Java"}', values: '1x20' }
      - { series: 'metastore_cluster_odd_hosts{metastore_cluster="bad", instance="d2", host="n2", reason="node n2 cannot start Java"}', values: '1x20' }
      - { series: 'metastore_cluster_odd_hosts{metastore_cluster="changing", instance="d1", host="d2", reason="icp.grace"}', values: '1x10 stale' }
      - { series: 'metastore_quota_bytes{metastore_cluster="bad", instance="r1"}', values: '1000x20' }
      - { series: 'metastore_quota_bytes{metastore_cluster="bad", instance="r2"}', values: '2000x20' }
      - { series: 'metastore_quota_bytes{metastore_cluster="good", instance="r1"}', values: '1000x20' }
      - { series: 'metastore_quota_bytes{metastore_cluster="good", instance="r2"}', values: '1000x20' }
    promql_expr_test:
      - { eval_time: 14m, exp_samples: [], expr: &MetastoreOddHost 'count by (metastore_cluster) (ALERTS{alertname="MetastoreOddHost", alertstate="firing"})' }
      - { eval_time: 15m, exp_samples: [{ labels: '{metastore_cluster="bad"}', value: 2 }], expr: *MetastoreOddHost }
    alert_rule_test:
      - eval_time: 15m
        alertname: MetastoreOddHost
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, host: n2, reason: node n2 cannot start Java, severity: warning }
            exp_annotations:
              summary: "bad: node n2 cannot start Java"
              runbook: docs/operate/alerts.md#metastoreoddhost
          - exp_labels:
              metastore_cluster: bad
              host: r1
              reason: "replica r1 has a smaller quota than another: set the same on every replica"
              severity: warning
            exp_annotations:
              summary: "bad: replica r1 has a smaller quota than another: set the same on every replica"
              runbook: docs/operate/alerts.md#metastoreoddhost

  # Two days are left, and four in "good".
  - name: MetastoreCertificateExpiryImminent
    interval: 1m
    input_series:
      - { series: 'metastore_tls_certificate_expiry_timestamp_seconds{metastore_cluster="bad", instance="r1", kind="certificate"}', values: '172800x9 7776000x5' }
      - { series: 'metastore_tls_certificate_expiry_timestamp_seconds{metastore_cluster="good", instance="r1", kind="certificate"}', values: '345600x15' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreCertificateExpiryImminent 'count by (metastore_cluster) (ALERTS{alertname="MetastoreCertificateExpiryImminent", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreCertificateExpiryImminent }
      - { eval_time: 11m, exp_samples: [], expr: *MetastoreCertificateExpiryImminent }

  # One burst and evictions of idle connections do not count.
  - name: MetastoreConnectionsRejected
    interval: 1m
    input_series:
      - { series: 'metastore_connections_dropped_total{metastore_cluster="bad", reason="rejected"}', values: '0+5x20' }
      - { series: 'metastore_connections_dropped_total{metastore_cluster="burst", reason="rejected"}', values: '0x2 500x20' }
      - { series: 'metastore_connections_dropped_total{metastore_cluster="idle", reason="evicted"}', values: '0+5x20' }
    promql_expr_test:
      - { eval_time: 10m, exp_samples: [], expr: &MetastoreConnectionsRejected 'count by (metastore_cluster) (ALERTS{alertname="MetastoreConnectionsRejected", alertstate="firing"})' }
      - { eval_time: 12m, exp_samples: *bad, expr: *MetastoreConnectionsRejected }

  # The last replica of "bad" first has no leader, then does not respond. In "good", only one replica is partitioned.
  - name: MetastoreNoQuorum
    interval: 1m
    input_series:
      - { series: 'up{metastore_cluster="bad", instance="r1"}', values: '1x4 0x4 1x5' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r1"}', values: '1 1 0 0 0 stale _x4 1x5' }
      - { series: 'up{metastore_cluster="good", instance="r1"}', values: '1x15' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="good", instance="r1"}', values: '0x15' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="good", instance="r2"}', values: '1x15' }
    promql_expr_test:
      - { eval_time: 2m, exp_samples: [], expr: &MetastoreNoQuorum 'count by (metastore_cluster) (ALERTS{alertname="MetastoreNoQuorum", alertstate="firing"})' }
      - { eval_time: 3m, exp_samples: *bad, expr: *MetastoreNoQuorum }
      - { eval_time: 8m, exp_samples: *bad, expr: *MetastoreNoQuorum }
      - { eval_time: 11m, exp_samples: [], expr: *MetastoreNoQuorum }

  # Two of three voters and a learner are available. The others have four of five, and one of one.
  - name: MetastoreQuorumAtRisk
    interval: 1m
    input_series:
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r1"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r2"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r3"}', values: '1x20' }
      - { series: 'metastore_raft_voters{metastore_cluster="bad", instance="r1"}', values: '3x20' }
      - { series: 'etcd_server_is_learner{metastore_cluster="bad", instance="r3"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="five", instance="r1"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="five", instance="r2"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="five", instance="r3"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="five", instance="r4"}', values: '1x20' }
      - { series: 'metastore_raft_voters{metastore_cluster="five", instance="r1"}', values: '5x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="single", instance="r1"}', values: '1x20' }
      - { series: 'metastore_raft_voters{metastore_cluster="single", instance="r1"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 14m, exp_samples: [], expr: &MetastoreQuorumAtRisk 'count by (metastore_cluster) (ALERTS{alertname="MetastoreQuorumAtRisk", alertstate="firing"})' }
      - { eval_time: 16m, exp_samples: *bad, expr: *MetastoreQuorumAtRisk }

  # One replica is partitioned. In "good" it is a removed member, whose membership is outdated.
  - name: MetastoreReplicaUnavailable
    interval: 1m
    input_series:
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r1"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r2"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r3"}', values: '0x9 1x5' }
      - { series: 'metastore_raft_members{metastore_cluster="bad", instance="r1"}', values: '3x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="good", instance="r1"}', values: '1x20' }
      - { series: 'metastore_raft_members{metastore_cluster="good", instance="r1"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="good", instance="r2"}', values: '0x20' }
      - { series: 'metastore_raft_members{metastore_cluster="good", instance="r2"}', values: '2x20' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreReplicaUnavailable 'count by (metastore_cluster) (ALERTS{alertname="MetastoreReplicaUnavailable", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreReplicaUnavailable }
      - { eval_time: 11m, exp_samples: [], expr: *MetastoreReplicaUnavailable }

  # A replica with a stalled disk still reaches the leader.
  - name: MetastoreReplicaUnavailable with a stalled disk
    interval: 1m
    input_series:
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r1"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r2"}', values: '1x20' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad", instance="r3"}', values: '1x20' }
      - { series: 'metastore_healthy{metastore_cluster="bad", instance="r3"}', values: '0x9 1x5' }
      - { series: 'metastore_raft_members{metastore_cluster="bad", instance="r1"}', values: '3x20' }
    promql_expr_test:
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreReplicaUnavailable }
      - { eval_time: 11m, exp_samples: [], expr: *MetastoreReplicaUnavailable }

  # Two replicas of "good" see the same five changes. A real etcd is not our concern.
  - name: MetastoreFrequentLeaderChanges
    interval: 1m
    input_series:
      - { series: 'etcd_server_leader_changes_seen_total{metastore_cluster="bad", instance="r1", metastore_role="replica"}', values: '0+1x30' }
      - { series: 'etcd_server_leader_changes_seen_total{metastore_cluster="bad", instance="r2", metastore_role="replica"}', values: '0+1x30' }
      - { series: 'etcd_server_leader_changes_seen_total{metastore_cluster="good", instance="r1", metastore_role="replica"}', values: '1x10 1+1x5 6x15' }
      - { series: 'etcd_server_leader_changes_seen_total{metastore_cluster="good", instance="r2", metastore_role="replica"}', values: '1x10 1+1x5 6x15' }
      - { series: 'etcd_server_leader_changes_seen_total{job="etcd"}', values: '0+1x30' }
    promql_expr_test:
      - { eval_time: 10m, exp_samples: [], expr: &MetastoreFrequentLeaderChanges 'count by (metastore_cluster) (ALERTS{alertname="MetastoreFrequentLeaderChanges", alertstate="firing"})' }
      - { eval_time: 22m, exp_samples: *bad, expr: *MetastoreFrequentLeaderChanges }
    alert_rule_test:
      - eval_time: 22m
        alertname: MetastoreFrequentLeaderChanges
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, severity: warning }
            exp_annotations:
              summary: "bad: the leader changed 15 times in 15 minutes"
              runbook: docs/operate/alerts.md#metastorefrequentleaderchanges

  # 2% of the syncs are slow, and 0.5% in "good".
  - name: MetastoreSlowDisk
    interval: 1m
    input_series:
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{metastore_cluster="bad", instance="r1", le="0.064", metastore_role="replica"}', values: '0+980x20' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{metastore_cluster="bad", instance="r1", le="0.256", metastore_role="replica"}', values: '0+1000x20' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{metastore_cluster="bad", instance="r1", le="+Inf", metastore_role="replica"}', values: '0+1000x20' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{metastore_cluster="good", instance="r1", le="0.064", metastore_role="replica"}', values: '0+995x20' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{metastore_cluster="good", instance="r1", le="0.256", metastore_role="replica"}', values: '0+1000x20' }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{metastore_cluster="good", instance="r1", le="+Inf", metastore_role="replica"}', values: '0+1000x20' }
    promql_expr_test:
      - { eval_time: 10m, exp_samples: [], expr: &MetastoreSlowDisk 'count by (metastore_cluster) (ALERTS{alertname="MetastoreSlowDisk", alertstate="firing"})' }
      - { eval_time: 12m, exp_samples: *bad, expr: *MetastoreSlowDisk }
    alert_rule_test:
      - eval_time: 12m
        alertname: MetastoreSlowDisk
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, instance: r1, metastore_role: replica, severity: warning }
            exp_annotations:
              summary: "bad: the p99 latency of log syncs on r1 is 160ms"
              runbook: docs/operate/alerts.md#metastoreslowdisk

  # Less than twice the needed space is free. The disk of "unknown" cannot be measured.
  - name: MetastoreDiskAlmostFull
    interval: 1m
    input_series:
      - { series: 'metastore_disk_free_bytes{metastore_cluster="bad", instance="r1"}', values: '1536x40' }
      - { series: 'metastore_disk_needed_bytes{metastore_cluster="bad", instance="r1"}', values: '1024x40' }
      - { series: 'metastore_disk_free_bytes{metastore_cluster="good", instance="r1"}', values: '4096-1x40' }
      - { series: 'metastore_disk_needed_bytes{metastore_cluster="good", instance="r1"}', values: '1024x40' }
      - { series: 'metastore_disk_free_bytes{metastore_cluster="unknown", instance="r1"}', values: '0x40' }
      - { series: 'metastore_disk_needed_bytes{metastore_cluster="unknown", instance="r1"}', values: '0x40' }
    promql_expr_test:
      - { eval_time: 29m, exp_samples: [], expr: &MetastoreDiskAlmostFull 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDiskAlmostFull", alertstate="firing"})' }
      - { eval_time: 31m, exp_samples: *bad, expr: *MetastoreDiskAlmostFull }
    alert_rule_test:
      - eval_time: 31m
        alertname: MetastoreDiskAlmostFull
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, instance: r1, severity: warning }
            exp_annotations:
              summary: "bad: the disk of r1 is filling up; 1.5kiB are free"
              runbook: docs/operate/alerts.md#metastorediskalmostfull

  # The node of "good" keeps its wanted space by deleting files.
  - name: MetastoreDiskAlmostFull on a node
    interval: 1m
    input_series:
      - { series: 'metastore_jobmaster_disk_free_bytes{metastore_cluster="bad", instance="n1"}', values: '512x40' }
      - { series: 'metastore_jobmaster_disk_wanted_bytes{metastore_cluster="bad", instance="n1"}', values: '1024x40' }
      - { series: 'metastore_jobmaster_disk_free_bytes{metastore_cluster="good", instance="n1"}', values: '1000x40' }
      - { series: 'metastore_jobmaster_disk_wanted_bytes{metastore_cluster="good", instance="n1"}', values: '1024x40' }
    promql_expr_test:
      - { eval_time: 29m, exp_samples: [], expr: *MetastoreDiskAlmostFull }
      - { eval_time: 31m, exp_samples: *bad, expr: *MetastoreDiskAlmostFull }

  # Much space is free, but it will be gone in three hours.
  - name: MetastoreDiskAlmostFull
    interval: 1m
    input_series:
      - { series: 'metastore_disk_free_bytes{metastore_cluster="bad", instance="r1"}', values: '180000-1000x40' }
      - { series: 'metastore_disk_needed_bytes{metastore_cluster="bad", instance="r1"}', values: '1024x40' }
    promql_expr_test:
      - { eval_time: 29m, exp_samples: [], expr: *MetastoreDiskAlmostFull }
      - { eval_time: 32m, exp_samples: *bad, expr: *MetastoreDiskAlmostFull }

  # In "good", the history budget keeps the usage between 75% and 85%.
  - name: MetastoreQuotaAlmostFull
    interval: 1m
    input_series:
      - { series: 'metastore_quota_used_bytes{metastore_cluster="bad"}', values: '90x15' }
      - { series: 'metastore_quota_bytes{metastore_cluster="bad"}', values: '100x15' }
      - { series: 'metastore_quota_used_bytes{metastore_cluster="good"}', values: '75+1x10 75+1x5' }
      - { series: 'metastore_quota_bytes{metastore_cluster="good"}', values: '100x15' }
    promql_expr_test:
      - { eval_time: 9m, exp_samples: [], expr: &MetastoreQuotaAlmostFull 'count by (metastore_cluster) (ALERTS{alertname="MetastoreQuotaAlmostFull", alertstate="firing"})' }
      - { eval_time: 11m, exp_samples: *bad, expr: *MetastoreQuotaAlmostFull }

  # First the quota is full, then a disk.
  - name: MetastoreWritesRejected
    interval: 1m
    input_series:
      - { series: 'metastore_quota_exceeded{metastore_cluster="bad"}', values: '1x3 0x10' }
      - { series: 'metastore_alarms{metastore_cluster="bad", kind="nospace"}', values: '0x5 1x3 0x5' }
      - { series: 'metastore_quota_exceeded{metastore_cluster="good"}', values: '0x15' }
      - { series: 'metastore_alarms{metastore_cluster="good", kind="nospace"}', values: '0x15' }
    promql_expr_test:
      - { eval_time: 0m, exp_samples: [], expr: &MetastoreWritesRejected 'count by (metastore_cluster) (ALERTS{alertname="MetastoreWritesRejected", alertstate="firing"})' }
      - { eval_time: 2m, exp_samples: *bad, expr: *MetastoreWritesRejected }
      - { eval_time: 5m, exp_samples: [], expr: *MetastoreWritesRejected }
      - { eval_time: 8m, exp_samples: *bad, expr: *MetastoreWritesRejected }

  # Two replicas report the same alarm.
  - name: MetastoreStateCorrupt
    interval: 1m
    input_series:
      - { series: 'metastore_alarms{metastore_cluster="bad", instance="r1", kind="corrupt"}', values: '0 1 1 0' }
      - { series: 'metastore_alarms{metastore_cluster="bad", instance="r2", kind="corrupt"}', values: '0 1 1 0' }
      - { series: 'metastore_alarms{metastore_cluster="full", instance="r1", kind="nospace"}', values: '1x3' }
    promql_expr_test:
      - { eval_time: 0m, exp_samples: [], expr: &MetastoreStateCorrupt 'count by (metastore_cluster) (ALERTS{alertname="MetastoreStateCorrupt", alertstate="firing"})' }
      - { eval_time: 1m, exp_samples: *bad, expr: *MetastoreStateCorrupt }
      - { eval_time: 3m, exp_samples: [], expr: *MetastoreStateCorrupt }

  # r1 finds damage while it runs, and r2 before its first scrape.
  - name: MetastoreDiskDamage
    interval: 1m
    input_series:
      - { series: 'metastore_damaged_records_total{metastore_cluster="bad", instance="r1"}', values: '0x70 2x200' }
      - { series: 'metastore_damaged_records_total{metastore_cluster="bad", instance="r2"}', values: '_x150 1x120' }
      - { series: 'metastore_damaged_records_total{metastore_cluster="good", instance="r1"}', values: '0x270' }
    promql_expr_test:
      - { eval_time: 70m, exp_samples: [], expr: &MetastoreDiskDamage 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDiskDamage", alertstate="firing"})' }
      - { eval_time: 72m, exp_samples: *bad, expr: *MetastoreDiskDamage }
      - { eval_time: 140m, exp_samples: [], expr: *MetastoreDiskDamage }
      - { eval_time: 151m, exp_samples: *bad, expr: *MetastoreDiskDamage }
      - { eval_time: 220m, exp_samples: [], expr: *MetastoreDiskDamage }

  # A repair that waits for a peer's restart does not count.
  - name: MetastoreDamageUnrepaired
    interval: 1m
    input_series:
      - { series: 'metastore_unrepaired_records{metastore_cluster="bad", instance="r1"}', values: '0 1x8 0x5' }
      - { series: 'metastore_unrepaired_records{metastore_cluster="repaired", instance="r1"}', values: '0 3x3 0x10' }
    promql_expr_test:
      - { eval_time: 5m, exp_samples: [], expr: &MetastoreDamageUnrepaired 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDamageUnrepaired", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreDamageUnrepaired }
      - { eval_time: 11m, exp_samples: [], expr: *MetastoreDamageUnrepaired }

  # A cluster without a quorum has its own alert, and a store alone needs no dispatcher.
  - name: MetastoreNoDispatcher
    interval: 1m
    input_series:
      - { series: 'up{metastore_cluster="bad", metastore_role="dispatcher"}', values: '1x10' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="bad"}', values: '1x10' }
      - { series: 'metastore_cluster_nodes{metastore_cluster="bad", state="alive"}', values: '3 3 stale _x4 3x3' }
      - { series: 'up{metastore_cluster="no-quorum", metastore_role="dispatcher"}', values: '1x10' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="no-quorum"}', values: '0x10' }
      - { series: 'up{metastore_cluster="store", metastore_role="replica"}', values: '1x10' }
      - { series: 'metastore_raft_has_leader{metastore_cluster="store"}', values: '1x10' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: &MetastoreNoDispatcher 'count by (metastore_cluster) (ALERTS{alertname="MetastoreNoDispatcher", alertstate="firing"})' }
      - { eval_time: 5m, exp_samples: *bad, expr: *MetastoreNoDispatcher }
      - { eval_time: 8m, exp_samples: [], expr: *MetastoreNoDispatcher }

  # The restore of "good" is completed within ten minutes.
  - name: MetastoreClusterFrozen
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_frozen{metastore_cluster="bad", instance="d1"}', values: '1x20' }
      - { series: 'metastore_cluster_frozen{metastore_cluster="bad", instance="d2"}', values: '1x20' }
      - { series: 'metastore_cluster_frozen{metastore_cluster="good", instance="d1"}', values: '1x9 0x10' }
    promql_expr_test:
      - { eval_time: 14m, exp_samples: [], expr: &MetastoreClusterFrozen 'count by (metastore_cluster) (ALERTS{alertname="MetastoreClusterFrozen", alertstate="firing"})' }
      - { eval_time: 16m, exp_samples: *bad, expr: *MetastoreClusterFrozen }

  # A frozen cluster has its own alert.
  - name: MetastoreNoServerNode
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_server_nodes{metastore_cluster="bad"}', values: '0x9 1x5' }
      - { series: 'metastore_cluster_server_nodes{metastore_cluster="good"}', values: '1x15' }
      - { series: 'metastore_cluster_server_nodes{metastore_cluster="frozen"}', values: '0x15' }
      - { series: 'metastore_cluster_frozen{metastore_cluster="frozen"}', values: '1x15' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreNoServerNode 'count by (metastore_cluster) (ALERTS{alertname="MetastoreNoServerNode", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreNoServerNode }
      - { eval_time: 11m, exp_samples: [], expr: *MetastoreNoServerNode }

  # A clean stop and a frozen cluster do not count.
  - name: MetastoreNodeLost
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_nodes{metastore_cluster="bad", state="lost"}', values: '1x15' }
      - { series: 'metastore_cluster_nodes{metastore_cluster="good", state="stopped"}', values: '1x15' }
      - { series: 'metastore_cluster_nodes{metastore_cluster="frozen", state="lost"}', values: '1x15' }
      - { series: 'metastore_cluster_frozen{metastore_cluster="frozen"}', values: '1x15' }
    promql_expr_test:
      - { eval_time: 9m, exp_samples: [], expr: &MetastoreNodeLost 'count by (metastore_cluster) (ALERTS{alertname="MetastoreNodeLost", alertstate="firing"})' }
      - { eval_time: 11m, exp_samples: *bad, expr: *MetastoreNodeLost }

  - name: MetastoreJobsWillBeKilled
    interval: 1m
    input_series:
      - { series: 'metastore_jobmaster_promised_attempts{metastore_cluster="bad"}', values: '2x4 0x5' }
      - { series: 'metastore_jobmaster_outage_remaining_seconds{metastore_cluster="bad"}', values: '1750-60x4 0x5' }
      - { series: 'metastore_jobmaster_promised_attempts{metastore_cluster="good"}', values: '0x10' }
      - { series: 'metastore_jobmaster_outage_remaining_seconds{metastore_cluster="good"}', values: '0x10' }
    promql_expr_test:
      - { eval_time: 0m, exp_samples: [], expr: &MetastoreJobsWillBeKilled 'count by (metastore_cluster) (ALERTS{alertname="MetastoreJobsWillBeKilled", alertstate="firing"})' }
      - { eval_time: 3m, exp_samples: *bad, expr: *MetastoreJobsWillBeKilled }
      - { eval_time: 7m, exp_samples: [], expr: *MetastoreJobsWillBeKilled }

  - name: MetastoreJobsStranded
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_stranded_jobs{metastore_cluster="bad"}', values: '2x4 0x5' }
      - { series: 'metastore_cluster_stranded_jobs{metastore_cluster="good"}', values: '0x10' }
    promql_expr_test:
      - { eval_time: 0m, exp_samples: [], expr: &MetastoreJobsStranded 'count by (metastore_cluster) (ALERTS{alertname="MetastoreJobsStranded", alertstate="firing"})' }
      - { eval_time: 3m, exp_samples: *bad, expr: *MetastoreJobsStranded }
      - { eval_time: 7m, exp_samples: [], expr: *MetastoreJobsStranded }

  # Two dispatchers report the same two packages.
  - name: MetastorePackageLost
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_packages{metastore_cluster="bad", instance="d1", state="lost"}', values: '2x10' }
      - { series: 'metastore_cluster_packages{metastore_cluster="bad", instance="d2", state="lost"}', values: '2x10' }
      - { series: 'metastore_cluster_packages{metastore_cluster="good", state="degraded"}', values: '2x10' }
      - { series: 'metastore_cluster_packages{metastore_cluster="frozen", state="lost"}', values: '2x10' }
      - { series: 'metastore_cluster_frozen{metastore_cluster="frozen"}', values: '1x10' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastorePackageLost 'count by (metastore_cluster) (ALERTS{alertname="MetastorePackageLost", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastorePackageLost }
    alert_rule_test:
      - eval_time: 6m
        alertname: MetastorePackageLost
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, severity: critical }
            exp_annotations:
              summary: "bad: no live node has an intact copy of 2 of the packages"
              runbook: docs/operate/alerts.md#metastorepackagelost

  - name: MetastoreDeploymentBlocked
    interval: 1m
    input_series:
      - { series: 'metastore_deployment_state{metastore_cluster="bad", deployment="prices", state="blocked"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_state{metastore_cluster="good", deployment="prices", state="suspended"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 0m, exp_samples: [], expr: &MetastoreDeploymentBlocked 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDeploymentBlocked", alertstate="firing"})' }
      - { eval_time: 2m, exp_samples: *bad, expr: *MetastoreDeploymentBlocked }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreDeploymentBlocked }
    alert_rule_test:
      - eval_time: 2m
        alertname: MetastoreDeploymentBlocked
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, deployment: prices, severity: critical }
            exp_annotations:
              summary: "bad: deployment prices cannot find its state"
              runbook: docs/operate/alerts.md#metastoredeploymentblocked

  - name: MetastoreDeploymentCheckpointsStalled
    interval: 1m
    input_series:
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d1", deployment="prices", problem="stalled-checkpoints"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d2", deployment="prices", problem="stalled-checkpoints"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="stalled-checkpoints"}', values: '1 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="restarts"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 1m, exp_samples: [], expr: &MetastoreDeploymentCheckpointsStalled 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDeploymentCheckpointsStalled", alertstate="firing"})' }
      - { eval_time: 3m, exp_samples: *bad, expr: *MetastoreDeploymentCheckpointsStalled }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreDeploymentCheckpointsStalled }
    alert_rule_test:
      - eval_time: 3m
        alertname: MetastoreDeploymentCheckpointsStalled
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, deployment: prices, severity: critical }
            exp_annotations:
              summary: "bad: deployment prices completes no checkpoints"
              runbook: docs/operate/alerts.md#metastoredeploymentcheckpointsstalled

  - name: MetastoreDeploymentNotRunning
    interval: 1m
    input_series:
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d1", deployment="prices", problem="not-running"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d2", deployment="prices", problem="not-running"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="not-running"}', values: '1 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="restarts"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 2m, exp_samples: [], expr: &MetastoreDeploymentNotRunning 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDeploymentNotRunning", alertstate="firing"})' }
      - { eval_time: 4m, exp_samples: *bad, expr: *MetastoreDeploymentNotRunning }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreDeploymentNotRunning }
    alert_rule_test:
      - eval_time: 4m
        alertname: MetastoreDeploymentNotRunning
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, deployment: prices, severity: critical }
            exp_annotations:
              summary: "bad: deployment prices has no running job"
              runbook: docs/operate/alerts.md#metastoredeploymentnotrunning

  - name: MetastoreDeploymentRestarting
    interval: 1m
    input_series:
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d1", deployment="prices", problem="restarts"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d2", deployment="prices", problem="restarts"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="restarts"}', values: '1 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="growing-lag"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreDeploymentRestarting 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDeploymentRestarting", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreDeploymentRestarting }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreDeploymentRestarting }
    alert_rule_test:
      - eval_time: 6m
        alertname: MetastoreDeploymentRestarting
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, deployment: prices, severity: warning }
            exp_annotations:
              summary: "bad: the job of deployment prices keeps restarting"
              runbook: docs/operate/alerts.md#metastoredeploymentrestarting

  - name: MetastoreDeploymentLagGrowing
    interval: 1m
    input_series:
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d1", deployment="prices", problem="growing-lag"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d2", deployment="prices", problem="growing-lag"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="growing-lag"}', values: '1 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="restarts"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 9m, exp_samples: [], expr: &MetastoreDeploymentLagGrowing 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDeploymentLagGrowing", alertstate="firing"})' }
      - { eval_time: 11m, exp_samples: *bad, expr: *MetastoreDeploymentLagGrowing }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreDeploymentLagGrowing }
    alert_rule_test:
      - eval_time: 11m
        alertname: MetastoreDeploymentLagGrowing
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, deployment: prices, severity: warning }
            exp_annotations:
              summary: "bad: deployment prices falls behind its input"
              runbook: docs/operate/alerts.md#metastoredeploymentlaggrowing

  - name: MetastoreDeploymentSavepointsFailing
    interval: 1m
    input_series:
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d1", deployment="prices", problem="failing-savepoints"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="bad", instance="d2", deployment="prices", problem="failing-savepoints"}', values: '1x20 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="failing-savepoints"}', values: '1 stale' }
      - { series: 'metastore_deployment_problem_since_timestamp_seconds{metastore_cluster="good", instance="d1", deployment="prices", problem="restarts"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreDeploymentSavepointsFailing 'count by (metastore_cluster) (ALERTS{alertname="MetastoreDeploymentSavepointsFailing", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreDeploymentSavepointsFailing }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreDeploymentSavepointsFailing }
    alert_rule_test:
      - eval_time: 6m
        alertname: MetastoreDeploymentSavepointsFailing
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, deployment: prices, severity: warning }
            exp_annotations:
              summary: "bad: the savepoints of deployment prices fail"
              runbook: docs/operate/alerts.md#metastoredeploymentsavepointsfailing

  - name: MetastoreScheduleMissed
    interval: 1m
    input_series:
      - { series: 'metastore_schedule_last_missed_timestamp_seconds{metastore_cluster="bad", schedule="prices"}', values: '0x90' }
      - { series: 'metastore_schedule_last_missed_timestamp_seconds{metastore_cluster="good", schedule="prices"}', values: '-7200x90' }
    promql_expr_test:
      - { eval_time: 0m, exp_samples: [], expr: &MetastoreScheduleMissed 'count by (metastore_cluster) (ALERTS{alertname="MetastoreScheduleMissed", alertstate="firing"})' }
      - { eval_time: 2m, exp_samples: *bad, expr: *MetastoreScheduleMissed }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreScheduleMissed }
    alert_rule_test:
      - eval_time: 2m
        alertname: MetastoreScheduleMissed
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, schedule: prices, severity: warning }
            exp_annotations:
              summary: "bad: schedule prices has missed a due time in the last hour"
              runbook: docs/operate/alerts.md#metastoreschedulemissed

  - name: MetastoreScheduleFailing
    interval: 1m
    input_series:
      - { series: 'metastore_schedule_state{metastore_cluster="bad", schedule="prices", state="failing"}', values: '1x20 stale' }
      - { series: 'metastore_schedule_state{metastore_cluster="good", schedule="prices", state="failing"}', values: '1 stale' }
      - { series: 'metastore_schedule_state{metastore_cluster="good", schedule="prices", state="paused"}', values: '1x20' }
    promql_expr_test:
      - { eval_time: 9m, exp_samples: [], expr: &MetastoreScheduleFailing 'count by (metastore_cluster) (ALERTS{alertname="MetastoreScheduleFailing", alertstate="firing"})' }
      - { eval_time: 11m, exp_samples: *bad, expr: *MetastoreScheduleFailing }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreScheduleFailing }
    alert_rule_test:
      - eval_time: 11m
        alertname: MetastoreScheduleFailing
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, schedule: prices, severity: warning }
            exp_annotations:
              summary: "bad: the runs of schedule prices fail, or cannot start"
              runbook: docs/operate/alerts.md#metastoreschedulefailing

  - name: MetastoreScheduleFailing during a pause
    interval: 1m
    input_series:
      - { series: 'metastore_schedule_failed_due_times{metastore_cluster="bad", schedule="prices"}', values: '1x20 0x70' }
      - { series: 'metastore_schedule_failed_due_times{metastore_cluster="good", schedule="prices"}', values: '0x90' }
    promql_expr_test:
      - { eval_time: 11m, exp_samples: *bad, expr: *MetastoreScheduleFailing }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreScheduleFailing }

  - name: MetastoreScheduleOverrunning
    interval: 1m
    input_series:
      - { series: 'metastore_schedule_overlap_skips{metastore_cluster="bad", schedule="prices"}', values: '3x20 0x70' }
      - { series: 'metastore_schedule_overlap_skips{metastore_cluster="good", schedule="prices"}', values: '2x90' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreScheduleOverrunning 'count by (metastore_cluster) (ALERTS{alertname="MetastoreScheduleOverrunning", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreScheduleOverrunning }
      - { eval_time: 80m, exp_samples: [], expr: *MetastoreScheduleOverrunning }
    alert_rule_test:
      - eval_time: 6m
        alertname: MetastoreScheduleOverrunning
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, schedule: prices, severity: warning }
            exp_annotations:
              summary: "bad: a run of schedule prices has outlasted several due times"
              runbook: docs/operate/alerts.md#metastorescheduleoverrunning

  # The queue of "busy" is never empty, but it moves.
  - name: MetastoreRunsWaiting
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_longest_run_wait_seconds{metastore_cluster="bad", instance="d1"}', values: '0+60x20 0' }
      - { series: 'metastore_cluster_longest_run_wait_seconds{metastore_cluster="busy", instance="d1"}', values: '600x25' }
      - { series: 'metastore_cluster_longest_run_wait_seconds{metastore_cluster="busy", instance="d2"}', values: '600x25' }
    promql_expr_test:
      - { eval_time: 16m, exp_samples: [], expr: &MetastoreRunsWaiting 'count by (metastore_cluster) (ALERTS{alertname="MetastoreRunsWaiting", alertstate="firing"})' }
      - { eval_time: 18m, exp_samples: *bad, expr: *MetastoreRunsWaiting }
      - { eval_time: 21m, exp_samples: [], expr: *MetastoreRunsWaiting }
    alert_rule_test:
      - eval_time: 18m
        alertname: MetastoreRunsWaiting
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, severity: warning }
            exp_annotations:
              summary: "bad: a run has waited 18m 0s for its job to start"
              runbook: docs/operate/alerts.md#metastorerunswaiting

  # Half of the jobs fail, and d2 restarts. In "busy" a tenth fails. Two dispatchers of "quiet" see the same two failures.
  - name: MetastoreRunsFailing
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="bad", instance="d1", state="failed"}', values: '0+1x20' }
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="bad", instance="d1", state="finished"}', values: '0+1x20' }
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="bad", instance="d1", state="canceled"}', values: '0+9x20' }
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="bad", instance="d2", state="failed"}', values: '0+1x8 0+1x11' }
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="busy", instance="d1", state="failed"}', values: '0+1x20' }
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="busy", instance="d1", state="finished"}', values: '0+9x20' }
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="quiet", instance="d1", state="failed"}', values: '0x3 2x17' }
      - { series: 'metastore_cluster_jobs_ended_total{metastore_cluster="quiet", instance="d2", state="failed"}', values: '0x3 2x17' }
    promql_expr_test:
      - { eval_time: 6m, exp_samples: [], expr: &MetastoreRunsFailing 'count by (metastore_cluster) (ALERTS{alertname="MetastoreRunsFailing", alertstate="firing"})' }
      - { eval_time: 15m, exp_samples: *bad, expr: *MetastoreRunsFailing }

  # A crash loop counts, and occasional restarts do not.
  - name: MetastoreJobsRestarting
    interval: 1m
    input_series:
      - { series: 'metastore_cluster_jobs{metastore_cluster="bad", state="restarting"}', values: '1x2 0 1x2 0 1x2 0 1x2 0 1x2 0' }
      - { series: 'metastore_cluster_jobs{metastore_cluster="good", state="restarting"}', values: '0x2 5 0x2 5 0x2 5 0x2 5 0x2 5' }
      - { series: 'metastore_cluster_jobs{metastore_cluster="good", state="running"}', values: '9x20' }
    promql_expr_test:
      - { eval_time: 9m, exp_samples: [], expr: &MetastoreJobsRestarting 'count by (metastore_cluster) (ALERTS{alertname="MetastoreJobsRestarting", alertstate="firing"})' }
      - { eval_time: 15m, exp_samples: *bad, expr: *MetastoreJobsRestarting }

  # Each dispatcher counts its own requests, so they add up. One burst does not count.
  - name: MetastoreSubmissionsThrottled
    interval: 1m
    input_series:
      - { series: 'metastore_dispatcher_run_requests_total{metastore_cluster="bad", instance="d1", outcome="limited"}', values: '0+60x20' }
      - { series: 'metastore_dispatcher_run_requests_total{metastore_cluster="bad", instance="d2", outcome="limited"}', values: '0+30x20' }
      - { series: 'metastore_dispatcher_run_requests_total{metastore_cluster="burst", outcome="limited"}', values: '0x2 500x20' }
      - { series: 'metastore_dispatcher_run_requests_total{metastore_cluster="good", outcome="accepted"}', values: '0+60x20' }
    promql_expr_test:
      - { eval_time: 10m, exp_samples: [], expr: &MetastoreSubmissionsThrottled 'count by (metastore_cluster) (ALERTS{alertname="MetastoreSubmissionsThrottled", alertstate="firing"})' }
      - { eval_time: 12m, exp_samples: *bad, expr: *MetastoreSubmissionsThrottled }
    alert_rule_test:
      - eval_time: 12m
        alertname: MetastoreSubmissionsThrottled
        exp_alerts:
          - exp_labels: { metastore_cluster: bad, severity: warning }
            exp_annotations:
              summary: "bad: dispatchers throttle 1.50 submissions a second"
              runbook: docs/operate/alerts.md#metastoresubmissionsthrottled

  # Failures during a short outage of the store do not count.
  - name: MetastoreReconcilerFailing
    interval: 1m
    input_series:
      - { series: 'metastore_dispatcher_reconcile_failures_total{metastore_cluster="bad", name="runs"}', values: '0+1x20' }
      - { series: 'metastore_dispatcher_reconcile_failures_total{metastore_cluster="good", name="runs"}', values: '0+10x3 30x17' }
    promql_expr_test:
      - { eval_time: 15m, exp_samples: [], expr: &MetastoreReconcilerFailing 'count by (metastore_cluster) (ALERTS{alertname="MetastoreReconcilerFailing", alertstate="firing"})' }
      - { eval_time: 17m, exp_samples: *bad, expr: *MetastoreReconcilerFailing }

  # The hourly schedule of "bad" makes one backup and disappears.
  - name: MetastoreBackupTooOld
    interval: 1h
    input_series:
      - { series: 'metastore_backup_last_success_timestamp_seconds{metastore_cluster="bad"}', values: '60 stale' }
      - { series: 'metastore_backup_interval_seconds{metastore_cluster="bad"}', values: '3600 stale' }
      - { series: 'metastore_backup_last_success_timestamp_seconds{metastore_cluster="good"}', values: '0+3600x3' }
      - { series: 'metastore_backup_interval_seconds{metastore_cluster="good"}', values: '3600x3' }
      - { series: 'metastore_backup_last_success_timestamp_seconds{metastore_cluster="daily"}', values: '60x3' }
      - { series: 'metastore_backup_interval_seconds{metastore_cluster="daily"}', values: '86400x3' }
    promql_expr_test:
      - { eval_time: 2h29m, exp_samples: [], expr: &MetastoreBackupTooOld 'count by (metastore_cluster) (ALERTS{alertname="MetastoreBackupTooOld", alertstate="firing"})' }
      - { eval_time: 2h35m, exp_samples: *bad, expr: *MetastoreBackupTooOld }

  - name: MetastoreBackupTooOld with a date in the future
    interval: 1h
    input_series:
      - { series: 'metastore_backup_last_success_timestamp_seconds{metastore_cluster="bad"}', values: '2592000x3' }
      - { series: 'metastore_backup_interval_seconds{metastore_cluster="bad"}', values: '3600x3' }
    promql_expr_test:
      - { eval_time: 2h35m, exp_samples: *bad, expr: *MetastoreBackupTooOld }

  # A failure whose retry succeeds does not count.
  - name: MetastoreBackupFailing
    interval: 1m
    input_series:
      - { series: 'metastore_backup_failures_total{metastore_cluster="bad"}', values: '0+1x20' }
      - { series: 'metastore_backup_failures_total{metastore_cluster="good"}', values: '0 1x20' }
    promql_expr_test:
      - { eval_time: 15m, exp_samples: [], expr: &MetastoreBackupFailing 'count by (metastore_cluster) (ALERTS{alertname="MetastoreBackupFailing", alertstate="firing"})' }
      - { eval_time: 17m, exp_samples: *bad, expr: *MetastoreBackupFailing }

  # It resolves with the next complete backup.
  - name: MetastoreBackupIncomplete
    interval: 1m
    input_series:
      - { series: 'metastore_backup_missing_packages{metastore_cluster="bad"}', values: '1x9 0x5' }
      - { series: 'metastore_backup_missing_packages{metastore_cluster="good"}', values: '0x15' }
    promql_expr_test:
      - { eval_time: 4m, exp_samples: [], expr: &MetastoreBackupIncomplete 'count by (metastore_cluster) (ALERTS{alertname="MetastoreBackupIncomplete", alertstate="firing"})' }
      - { eval_time: 6m, exp_samples: *bad, expr: *MetastoreBackupIncomplete }
      - { eval_time: 11m, exp_samples: [], expr: *MetastoreBackupIncomplete }
