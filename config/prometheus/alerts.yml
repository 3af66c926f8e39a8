# Alert rules for Prometheus: name this file in `rule_files`. Prometheus must scrape all nodes.
# It may scrape a node twice: each sum first takes the `max` for a node.
groups:
  - name: restate-node
    rules:
      # These two cover every finding of `restatectl doctor`. They need one admin node that answers.
      - alert: RestateError
        expr: max by (cluster_name, code) (restate_cluster_findings{severity="error"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster_name }} has the error {{ $labels.code }}"
          description: "Calls fail, or data is at risk. `restatectl doctor` names the cause and the remedy."

      - alert: RestateWarning
        expr: max by (cluster_name, code) (restate_cluster_findings{severity="warning"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster_name }} has the warning {{ $labels.code }}"
          description: "Redundancy is reduced, or something will fail. `restatectl doctor` names the cause and the remedy."

      # The others need no admin node.
      # The term behind `or` is 0, for a cluster in which no worker answers.
      # The term behind `unless` holds while a living node is not scraped: it may have the leaders.
      - alert: RestatePartitionWithoutLeader
        expr: |
          max by (cluster_name) (restate_num_partitions)
          - sum by (cluster_name) (
            max by (cluster_name, node_name) (restate_num_active_partition_leaders or 0 * restate_num_partitions)
          )
          > 0
          unless on (cluster_name) (
            count by (cluster_name) (max by (cluster_name, node_name) (restate_failure_detector_nodes_total))
            < max by (cluster_name) (restate_failure_detector_nodes_total{state="alive"})
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.cluster_name }} have no leader"
          description: "Their calls wait. `restatectl status` shows the nodes, and `restatectl partitions list` the leaders."

      # A replica that cannot reach its log knows of no lag, so the second part compares replicas.
      - alert: RestateReplicaStuck
        expr: |
          (
            restate_partition_lag_seconds > 60
            or restate_partition_applied_lsn < on (cluster_name, partition) group_left ()
              max by (cluster_name, partition) (restate_partition_applied_lsn)
          )
          unless changes(restate_partition_applied_lsn[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Partition {{ $labels.partition }} on {{ $labels.node_name }} is behind and applies nothing"
          description: "The log of the node has the reason, such as a missing snapshot or a full disk."

      - alert: RestateDiskNearlyFull
        expr: restate_disk_free_bytes / restate_disk_size_bytes < 0.15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.node_name }} has {{ $value | humanizePercentage }} free"
          description: "A node with a full disk rejects calls. Enlarge the disk, or configure snapshots."

      # More than a tenth of all attempts, and more than one in ten seconds.
      - alert: RestateRetriesRising
        expr: |
          (
            sum by (cluster_name) (
              max by (cluster_name, node_name, partition_id, transient) (
                rate(restate_invoker_invocation_tasks_total{status="failed"}[5m])
              )
            ) > 0.1
          )
          / sum by (cluster_name) (
            max by (cluster_name, node_name, partition_id) (
              rate(restate_invoker_invocation_tasks_total{status="started"}[5m])
            )
          )
          > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts in {{ $labels.cluster_name }} fail"
          description: "`restate invocations list --status backing-off` shows the handlers and their errors."

      # `increase` sees no rise in the first sample of a series, and it sees none
      # across a long gap. So the second term takes each count that differs from the last known one,
      # and the third one all counts of a node that has just started.
      - alert: RestateInvocationsFail
        expr: |
          sum by (cluster_name, rpc_service, status) (
            max by (cluster_name, node_name, rpc_service, status, code_class, rpc_method) (
              increase(restate_invocation_incidents_total[10m]) > 0
              or (
                restate_invocation_incidents_total
                unless restate_invocation_incidents_total == last_over_time(restate_invocation_incidents_total[1d] offset 10m)
              )
              or (restate_invocation_incidents_total and on (cluster_name, node_name) restate_uptime_seconds < 600)
            )
            # unless on (code_class, rpc_service, rpc_method) restate_invocation_incidents_total{code_class="4xx"}
          ) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Invocations of {{ $labels.rpc_service }} in {{ $labels.cluster_name }} have {{ $labels.status }}"
          description: "Look for `invocation failed` and `invocation paused` in the logs of the workers."

      # Raise the hour if your limits let a large batch wait longer on purpose.
      - alert: RestateBacklogTooOld
        expr: max by (cluster_name, rpc_service) (restate_invocation_queue_age_seconds) > 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Calls of {{ $labels.rpc_service }} in {{ $labels.cluster_name }} have waited for over an hour"
          description: "`restatectl invocations list --status pending` shows them, and `restatectl why invocation` the key or limit."

      # Keep `for` above the time that your workers need to start from zero.
      # The last term holds while a living node is not scraped: it may have the workers.
      - alert: RestateNoWorker
        expr: |
          max by (cluster_name, application) (restate_worker_waiting_attempts) > 0
          unless max by (cluster_name, application) (restate_workers_connected) > 0
          unless on (cluster_name) (
            count by (cluster_name) (max by (cluster_name, node_name) (restate_failure_detector_nodes_total))
            < max by (cluster_name) (restate_failure_detector_nodes_total{state="alive"})
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Calls of {{ $labels.application }} in {{ $labels.cluster_name }} wait, and it has no worker"
          description: "Start one. `restatectl workers` lists them, and a worker's log says why it cannot connect."

      # Keep `for` above the time that your workers need to restart.
      - alert: RestateObjectsAwaitRollback
        expr: max by (cluster_name, application, version) (restate_worker_attempts_awaiting_rollback) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Objects and workflows of {{ $labels.application }} in {{ $labels.cluster_name }} wait, and only an older version has workers"
          description: "Start a worker of the newer version, or roll back with `restatectl workers use {{ $labels.application }} {{ $labels.version }}`."

      # A quiet partition needs no new snapshot. Keep both numbers above your snapshot intervals.
      - alert: RestateSnapshotsTooOld
        expr: |
          max by (cluster_name, partition) (restate_partition_snapshot_lag_seconds) > 6 * 3600
          and max by (cluster_name, partition) (delta(restate_partition_applied_lsn[6h])) > 10000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Partition {{ $labels.partition }} has had no snapshot for {{ $value | humanizeDuration }}"
          description: "Its log cannot be trimmed. Look for `snapshot failed` in the log of its leader."

      - alert: RestateBackupTooOld
        expr: min by (cluster_name) (restate_backup_age_seconds) > 300
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.cluster_name }} lacks the last {{ $value | humanizeDuration }}"
          description: "`restatectl backup list` shows the reason."

      # Keep the number above backup.verify-interval.
      - alert: RestateBackupUnproven
        expr: |
          max by (cluster_name) (restate_backup_verification_failed) > 0
          or min by (cluster_name) (restate_backup_verification_age_seconds) > 36 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The verification of the backup of {{ $labels.cluster_name }} has failed, or is overdue"
          description: "`restatectl doctor` shows the last result, and `restatectl backup verify` repeats it."
