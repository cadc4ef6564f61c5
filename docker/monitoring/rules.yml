# Prometheus recording and alerting rules. Critical alerts need immediate action, and each alert links to a runbook. The
# metrics are described in docs/reference/metrics.md.
groups:
  - name: perun-recorded
    rules:
      - record: perun:events_in:rate1m
        expr: sum by (group, pipeline) (rate(perun_pipeline_events_in_total[1m]))
      - record: perun:events_out:rate1m
        expr: sum by (group, pipeline) (rate(perun_pipeline_events_out_total[1m]))
      - record: perun:failover_seconds:p99
        expr: histogram_quantile(0.99, sum by (le) (increase(perun_cluster_failover_duration_seconds_bucket[1h])))
  - name: perun-control-plane
    rules:
      - alert: PerunNoLeader
        expr: max(perun_cluster_raft_has_leader) == 0
        for: 5s
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader. Pipelines keep running, but deployments and failover are unavailable."
          runbook: docs/operations/runbooks.md#perunnoleader
      - alert: PerunCoordinatorDown
        expr: up{job="coordinators"} == 0
        for: 15s
        labels: { severity: warning }
        annotations:
          summary: "Coordinator {{ $labels.instance }} is not responding, which reduces fault tolerance."
          runbook: docs/operations/runbooks.md#peruncoordinatordown
      - alert: PerunCertificateExpires
        expr: perun_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.use }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/runbooks.md#peruncertificateexpires
      - alert: PerunLeaderChangesOften
        expr: increase(perun_cluster_raft_leader_changes_total[10m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "The leader changed {{ $value }} times in ten minutes on {{ $labels.instance }}. Check disk and network latency."
          runbook: docs/operations/runbooks.md#perunleaderchangesoften
      - alert: PerunPeerFarBehind
        expr: perun_cluster_raft_peer_lag_entries > 1000
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Coordinator {{ $labels.peer }} is {{ $value }} log entries behind the leader."
          runbook: docs/operations/runbooks.md#perunpeerfarbehind
      - alert: PerunSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(perun_cluster_raft_fsync_duration_seconds_bucket[1m]))) > 0.2
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "The p99 fsync latency exceeds 200 ms on {{ $labels.instance }}."
          runbook: docs/operations/runbooks.md#perunslowdisk
      - alert: PerunDiskFull
        expr: perun_cluster_storage_bytes{kind="free"} < 1000000000
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space. It rejects writes below 16 MiB."
          runbook: docs/operations/runbooks.md#perundiskfull
  - name: perun-workers
    rules:
      - alert: PerunWorkerUnhealthy
        expr: max by (worker) (perun_cluster_problem{kind="worker_unhealthy"}) > 0
        for: 10s
        labels: { severity: warning }
        annotations:
          summary: "Worker {{ $labels.worker }} is unhealthy. Check that its pipelines have failed over."
          runbook: docs/operations/runbooks.md#perunworkerunhealthy
      - alert: PerunWorkerFlapping
        expr: max by (worker) (perun_cluster_problem{kind="worker_flapping"}) > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "Worker {{ $labels.worker }} keeps disconnecting and receives no new pipelines."
          runbook: docs/operations/runbooks.md#perunworkerflapping
      - alert: PerunStandbyMissing
        expr: max by (group, pipeline) (perun_cluster_problem{kind="standby_missing"}) > 0
        for: 60s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }}/{{ $labels.pipeline }} has no standby to protect its state. Run `perun get pipelines` for the reason."
          runbook: docs/operations/runbooks.md#perunstandbymissing
      - alert: PerunPipelineQuarantined
        expr: max by (group, pipeline) (perun_cluster_problem{kind="quarantined"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }}/{{ $labels.pipeline }} is quarantined because it crashed workers."
          runbook: docs/operations/runbooks.md#perunpipelinequarantined
      - alert: PerunWaitingForState
        expr: max by (group, pipeline) (perun_cluster_problem{kind="waiting_for_state"}) > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }}/{{ $labels.pipeline }} is waiting for a worker that has its state. Run `perun get pipelines` for its name."
          runbook: docs/operations/runbooks.md#perunwaitingforstate
      - alert: PerunStateLost
        expr: max by (group, pipeline) (perun_cluster_problem{kind="state_lost"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "The state of {{ $labels.group }}/{{ $labels.pipeline }} was reset. Run `perun doctor` to see what may be missing."
          runbook: docs/operations/runbooks.md#perunstatelost
      - alert: PerunPipelineNotRunning
        expr: max by (group, pipeline) (perun_cluster_problem{kind="not_running"}) > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }}/{{ $labels.pipeline }} is not running. Run `perun get pipelines` for the reason."
          runbook: docs/operations/runbooks.md#perunpipelinenotrunning
      - alert: PerunBrokerUnreachable
        expr: perun_pipeline_mqtt_connected == 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }}/{{ $labels.pipeline }} cannot reach the broker of connector {{ $labels.connector }}."
          runbook: docs/operations/runbooks.md#perunbrokerunreachable
  - name: perun-data
    rules:
      - alert: PerunDeadLetters
        expr: sum by (group, pipeline) (increase(perun_pipeline_dead_lettered_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }}/{{ $labels.pipeline }} could not parse {{ $value }} messages."
          runbook: docs/operations/runbooks.md#perundeadletters
      - alert: PerunInputGaps
        expr: sum by (group, pipeline) (increase(perun_pipeline_input_gap_total[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} events for {{ $labels.group }}/{{ $labels.pipeline }} were lost upstream. Check the broker for a full queue or a crash."
          runbook: docs/operations/runbooks.md#peruninputgaps
      - alert: PerunPipelineErrors
        expr: sum by (group, pipeline, reason) (increase(perun_pipeline_errors_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.group }}/{{ $labels.pipeline }} had {{ $value }} errors with reason {{ $labels.reason }}."
          runbook: docs/operations/runbooks.md#perunpipelineerrors
