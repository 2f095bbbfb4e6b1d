# Prometheus alert rules for Metastore. The annotation `runbook` names each alert's section in the manual.
#
# Every target needs the labels metastore_cluster and metastore_role: see prometheus.yml. The rules ignore `job`.
# Each dispatcher reports the metastore_cluster_* metrics for its whole cluster, so the rules take their maximum.
# After a change, run: promtool test rules alerts.test.yml
groups:
  - name: metastore-processes
    rules:
      # Flink's processes are scraped through a dispatcher, whose failure would raise one alert for each of them.
      - alert: MetastoreProcessDown
        expr: up{metastore_cluster!="", metastore_role!="flink"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: Prometheus cannot scrape {{ $labels.metastore_role }} {{ $labels.instance }}"
          runbook: docs/operate/alerts.md#metastoreprocessdown

      - alert: MetastoreTargetsMissing
        expr: |
          group by (metastore_cluster) (last_over_time(up{metastore_cluster!=""}[6h]))
          unless on (metastore_cluster) up{metastore_cluster!=""}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: all scrape targets have disappeared"
          runbook: docs/operate/alerts.md#metastoretargetsmissing

      - alert: MetastoreCertificateExpiring
        expr: |
          min by (metastore_cluster, instance, kind) (metastore_tls_certificate_expiry_timestamp_seconds) - time()
          < 30 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the {{ $labels.kind }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#metastorecertificateexpiring

      - alert: MetastoreCertificateExpiryImminent
        expr: |
          min by (metastore_cluster, instance, kind) (metastore_tls_certificate_expiry_timestamp_seconds) - time()
          < 3 * 86400
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the {{ $labels.kind }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#metastorecertificateexpiryimminent

      - alert: MetastoreClockWrong
        expr: abs(metastore_clock_offset_seconds) > 2
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off"
          runbook: docs/operate/alerts.md#metastoreclockwrong

      - alert: MetastoreOverloaded
        expr: metastore_overloaded == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $labels.instance }} is overloaded, and rejects the excess requests"
          runbook: docs/operate/alerts.md#metastoreoverloaded

      # The delay outlasts a rolling change of a setting. Dispatchers do not report the replicas' quotas.
      - alert: MetastoreOddHost
        expr: |
          max by (metastore_cluster, host, reason) (metastore_cluster_odd_hosts)
          or max by (metastore_cluster, host, reason) (label_replace(label_replace(
            metastore_quota_bytes < on (metastore_cluster) group_left max by (metastore_cluster) (metastore_quota_bytes),
            "host", "$1", "instance", "(.*)"),
            "reason", "replica $1 has a smaller quota than another: set the same on every replica", "instance", "(.*)"))
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $labels.reason }}"
          runbook: docs/operate/alerts.md#metastoreoddhost

      - alert: MetastoreConnectionsRejected
        expr: rate(metastore_connections_dropped_total{reason="rejected"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $labels.instance }} rejects {{ $labels.listener }} connections at its limit"
          runbook: docs/operate/alerts.md#metastoreconnectionsrejected

  - name: metastore-store
    rules:
      # Starts from `up`, so that it also fires when no replica responds to a scrape.
      - alert: MetastoreNoQuorum
        expr: |
          group by (metastore_cluster) (up{metastore_cluster!=""})
          unless on (metastore_cluster) metastore_raft_has_leader == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: no replica reports a leader with a quorum"
          runbook: docs/operate/alerts.md#metastorenoquorum

      # The available voters are a bare majority, and at least one voter is missing.
      - alert: MetastoreQuorumAtRisk
        expr: |
          count by (metastore_cluster) (metastore_raft_has_leader == 1 unless metastore_healthy == 0 unless etcd_server_is_learner == 1)
          <= floor(max by (metastore_cluster) (metastore_raft_voters and metastore_raft_has_leader == 1) / 2) + 1
          < max by (metastore_cluster) (metastore_raft_voters and metastore_raft_has_leader == 1)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: only {{ $value }} voters are available; one more failure loses the quorum"
          runbook: docs/operate/alerts.md#metastorequorumatrisk

      # Compares with the membership, so that it also covers a replica that is partitioned or is no target any more.
      - alert: MetastoreReplicaUnavailable
        expr: |
          max by (metastore_cluster) (metastore_raft_members and metastore_raft_has_leader == 1)
          - count by (metastore_cluster) (metastore_raft_has_leader == 1 unless metastore_healthy == 0)
          > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $value }} of the replicas are down, cannot reach the leader or have a stalled disk"
          runbook: docs/operate/alerts.md#metastorereplicaunavailable

      - alert: MetastoreFrequentLeaderChanges
        expr: |
          max by (metastore_cluster) (increase(etcd_server_leader_changes_seen_total{metastore_role="replica"}[15m]))
          > 6
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the leader changed {{ $value | printf \"%.0f\" }} times in 15 minutes"
          runbook: docs/operate/alerts.md#metastorefrequentleaderchanges

      - alert: MetastoreSlowDisk
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{metastore_role="replica"}[5m]))
          > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the p99 latency of log syncs on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#metastoreslowdisk

      # A node deletes the files of ended jobs to keep the wanted space. It stays below that only if none are left.
      - alert: MetastoreDiskAlmostFull
        expr: |
          metastore_disk_free_bytes < 2 * metastore_disk_needed_bytes
          or (metastore_disk_free_bytes and predict_linear(metastore_disk_free_bytes[6h], 4 * 3600) < metastore_disk_needed_bytes)
          or metastore_jobmaster_disk_free_bytes < 0.9 * metastore_jobmaster_disk_wanted_bytes
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the disk of {{ $labels.instance }} is filling up; {{ $value | humanize1024 }}B are free"
          runbook: docs/operate/alerts.md#metastorediskalmostfull

      # At 85% the history budget frees space. Usage stays above that only if no run history is left to expire.
      - alert: MetastoreQuotaAlmostFull
        expr: max by (metastore_cluster) (metastore_quota_used_bytes / metastore_quota_bytes) > 0.85
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $value | humanizePercentage }} of the quota is used"
          runbook: docs/operate/alerts.md#metastorequotaalmostfull

      - alert: MetastoreWritesRejected
        expr: group by (metastore_cluster) (metastore_quota_exceeded == 1 or metastore_alarms{kind="nospace"} > 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the store rejects puts because a disk or the quota is full"
          runbook: docs/operate/alerts.md#metastorewritesrejected

      - alert: MetastoreStateCorrupt
        expr: group by (metastore_cluster) (metastore_alarms{kind="corrupt"} > 0)
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the store rejects requests because the replicas' states differ"
          runbook: docs/operate/alerts.md#metastorestatecorrupt

      # The scrub at startup can find damage before the first scrape, so a new series counts too.
      - alert: MetastoreDiskDamage
        expr: |
          group by (metastore_cluster, instance) (
            increase(metastore_damaged_records_total[1h]) > 0
            or (metastore_damaged_records_total > 0 unless metastore_damaged_records_total offset 1h)
          )
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $labels.instance }} found damaged records on its disk"
          runbook: docs/operate/alerts.md#metastorediskdamage

      - alert: MetastoreDamageUnrepaired
        expr: group by (metastore_cluster, instance) (metastore_unrepaired_records > 0)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $labels.instance }} cannot repair damaged records"
          runbook: docs/operate/alerts.md#metastoredamageunrepaired

  - name: metastore-runs
    rules:
      # A dispatcher exports metastore_cluster_nodes only while it can read the store.
      - alert: MetastoreNoDispatcher
        expr: |
          group by (metastore_cluster) (up{metastore_role=~"dispatcher|node"})
          and on (metastore_cluster) metastore_raft_has_leader == 1
          unless on (metastore_cluster) metastore_cluster_nodes
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the store has a quorum, but no dispatcher can read it"
          runbook: docs/operate/alerts.md#metastorenodispatcher

      - alert: MetastoreClusterFrozen
        expr: max by (metastore_cluster) (metastore_cluster_frozen) == 1
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the restored cluster is frozen and runs no jobs"
          runbook: docs/operate/alerts.md#metastoreclusterfrozen

      # No process can register in a frozen cluster, so this rule and the next two are silent there.
      - alert: MetastoreNoServerNode
        expr: |
          max by (metastore_cluster) (metastore_cluster_server_nodes) == 0
          unless on (metastore_cluster) metastore_cluster_frozen == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: no node is registered, so no job can run"
          runbook: docs/operate/alerts.md#metastorenoservernode

      - alert: MetastoreNodeLost
        expr: |
          max by (metastore_cluster) (metastore_cluster_nodes{state="lost"}) > 0
          unless on (metastore_cluster) metastore_cluster_frozen == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $value }} of the dispatchers and nodes left without a clean stop"
          runbook: docs/operate/alerts.md#metastorenodelost

      - alert: MetastoreJobsWillBeKilled
        expr: |
          min by (metastore_cluster) (
            metastore_jobmaster_outage_remaining_seconds and metastore_jobmaster_promised_attempts > 0
          )
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: jobs run without the store, and will be killed in {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#metastorejobswillbekilled

      - alert: MetastoreJobsStranded
        expr: max by (metastore_cluster) (metastore_cluster_stranded_jobs) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $value }} jobs of a lost node wait for node.outage-timeout"
          runbook: docs/operate/alerts.md#metastorejobsstranded

      - alert: MetastorePackageLost
        expr: |
          max by (metastore_cluster) (metastore_cluster_packages{state="lost"}) > 0
          unless on (metastore_cluster) metastore_cluster_frozen == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: no live node has an intact copy of {{ $value }} of the packages"
          runbook: docs/operate/alerts.md#metastorepackagelost

      - alert: MetastoreDeploymentBlocked
        expr: group by (metastore_cluster, team, deployment) (metastore_deployment_state{state=~"blocked|unreadable"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: deployment {{ $labels.deployment }} cannot find its state"
          runbook: docs/operate/alerts.md#metastoredeploymentblocked

      - alert: MetastoreDeploymentCheckpointsStalled
        expr: |
          group by (metastore_cluster, team, deployment) (metastore_deployment_problem_since_timestamp_seconds{problem="stalled-checkpoints"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: deployment {{ $labels.deployment }} completes no checkpoints"
          runbook: docs/operate/alerts.md#metastoredeploymentcheckpointsstalled

      - alert: MetastoreDeploymentNotRunning
        expr: |
          group by (metastore_cluster, team, deployment) (metastore_deployment_problem_since_timestamp_seconds{problem="not-running"})
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: deployment {{ $labels.deployment }} has no running job"
          runbook: docs/operate/alerts.md#metastoredeploymentnotrunning

      - alert: MetastoreDeploymentRestarting
        expr: |
          group by (metastore_cluster, team, deployment) (metastore_deployment_problem_since_timestamp_seconds{problem="restarts"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the job of deployment {{ $labels.deployment }} keeps restarting"
          runbook: docs/operate/alerts.md#metastoredeploymentrestarting

      - alert: MetastoreDeploymentLagGrowing
        expr: |
          group by (metastore_cluster, team, deployment) (metastore_deployment_problem_since_timestamp_seconds{problem="growing-lag"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: deployment {{ $labels.deployment }} falls behind its input"
          runbook: docs/operate/alerts.md#metastoredeploymentlaggrowing

      - alert: MetastoreDeploymentSavepointsFailing
        expr: |
          group by (metastore_cluster, team, deployment) (metastore_deployment_problem_since_timestamp_seconds{problem="failing-savepoints"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the savepoints of deployment {{ $labels.deployment }} fail"
          runbook: docs/operate/alerts.md#metastoredeploymentsavepointsfailing

      - alert: MetastoreScheduleMissed
        expr: |
          time() - max by (metastore_cluster, team, schedule) (metastore_schedule_last_missed_timestamp_seconds) < 3600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: schedule {{ $labels.schedule }} has missed a due time in the last hour"
          runbook: docs/operate/alerts.md#metastoreschedulemissed

      - alert: MetastoreScheduleFailing
        expr: |
          group by (metastore_cluster, team, schedule) (
            metastore_schedule_state{state=~"failing|blocked|unreadable"} or metastore_schedule_failed_due_times > 0
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the runs of schedule {{ $labels.schedule }} fail, or cannot start"
          runbook: docs/operate/alerts.md#metastoreschedulefailing

      - alert: MetastoreScheduleOverrunning
        expr: max by (metastore_cluster, team, schedule) (metastore_schedule_overlap_skips) >= 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: a run of schedule {{ $labels.schedule }} has outlasted several due times"
          runbook: docs/operate/alerts.md#metastorescheduleoverrunning

      - alert: MetastoreRunsWaiting
        expr: max by (metastore_cluster) (metastore_cluster_longest_run_wait_seconds) > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: a run has waited {{ $value | humanizeDuration }} for its job to start"
          runbook: docs/operate/alerts.md#metastorerunswaiting

      - alert: MetastoreRunsFailing
        expr: |
          max by (metastore_cluster) (increase(metastore_cluster_jobs_ended_total{state="failed"}[15m]))
          / max by (metastore_cluster) (
            sum without (state) (increase(metastore_cluster_jobs_ended_total{state=~"finished|failed"}[15m]))
          ) > 0.25
          and max by (metastore_cluster) (increase(metastore_cluster_jobs_ended_total{state="failed"}[15m])) >= 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $value | humanizePercentage }} of the jobs that ended in 15 minutes failed"
          runbook: docs/operate/alerts.md#metastorerunsfailing

      # The median also catches a crash loop, in which the job runs briefly between its restarts.
      - alert: MetastoreJobsRestarting
        expr: |
          max by (metastore_cluster) (quantile_over_time(0.5, metastore_cluster_jobs{state="restarting"}[10m])) >= 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: {{ $value }} of the jobs keep restarting or cannot restart"
          runbook: docs/operate/alerts.md#metastorejobsrestarting

      - alert: MetastoreSubmissionsThrottled
        expr: sum by (metastore_cluster) (rate(metastore_dispatcher_run_requests_total{outcome="limited"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: dispatchers throttle {{ $value | printf \"%.2f\" }} submissions a second"
          runbook: docs/operate/alerts.md#metastoresubmissionsthrottled

      - alert: MetastoreReconcilerFailing
        expr: rate(metastore_dispatcher_reconcile_failures_total[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the reconciler {{ $labels.name }} of {{ $labels.instance }} keeps failing"
          runbook: docs/operate/alerts.md#metastorereconcilerfailing

  - name: metastore-backups
    rules:
      # Looks back three days, so that it also fires when the schedule's process is gone. A date in the future proves no backup.
      - alert: MetastoreBackupTooOld
        expr: |
          abs(time() - max by (metastore_cluster) (last_over_time(metastore_backup_last_success_timestamp_seconds[3d])))
          > 2 * max by (metastore_cluster) (last_over_time(metastore_backup_interval_seconds[3d]))
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: no backup has succeeded for two intervals of the schedule"
          runbook: docs/operate/alerts.md#metastorebackuptooold

      - alert: MetastoreBackupFailing
        expr: increase(metastore_backup_failures_total[10m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the backups of {{ $labels.instance }} keep failing"
          runbook: docs/operate/alerts.md#metastorebackupfailing

      - alert: MetastoreBackupIncomplete
        expr: metastore_backup_missing_packages > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.metastore_cluster }}: the newest backup of {{ $labels.instance }} lacks {{ $value }} of the packages"
          runbook: docs/operate/alerts.md#metastorebackupincomplete
