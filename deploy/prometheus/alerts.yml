# Alerts for one MatrixAI cluster. Every coordinator exports the metrics of the replicated state, so the rules aggregate with max and min.
groups:
  - name: matrixai-ledger
    rules:
      - alert: MatrixAIRootsDiffer
        expr: min(min_over_time(matrixai_roots_equal[1h])) == 0
        labels: {severity: critical}
        annotations:
          summary: "Coordinators attested different states or logs within the last hour. Run `matrixai cluster status` and `matrixai audit`."
      - alert: MatrixAIBlockDisputed
        expr: sum(increase(matrixai_blocks_total{outcome="disputed"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A block writer disagrees with the coordinators. Run `matrixai block show N --out FILE` and `matrixai audit block FILE` to find out who is right."
      - alert: MatrixAIBlocksMissed
        expr: sum(increase(matrixai_blocks_total{outcome="missed"}[1h])) > sum(increase(matrixai_blocks_total{outcome="written"}[1h]))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Most blocks are not being written, so their writers earn no rewards. `matrixai block list` shows the stage at which they fail."
      - alert: MatrixAIMoneyNotConserved
        expr: min(matrixai_money_conserved) == 0
        labels: {severity: critical}
        annotations:
          summary: "The total of balances and holds differs from the amount minted minus the amount burned. Run `matrixai audit`."
      - alert: MatrixAIRootsNotAttested
        expr: max(matrixai_closed_epochs) - max(matrixai_attested_epoch) > 8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Epochs are closing, but no majority of the coordinators attests them."
      - alert: MatrixAIProofRejected
        expr: sum(increase(matrixai_jobs_closed_total{state="rejected"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A replayed segment of a training job did not match its proof."
  - name: matrixai-coordinators
    rules:
      - alert: MatrixAINoLeader
        expr: (max(matrixai_role{role="leader"}) or 0 * max(up{job="matrixai-coordinator"})) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader, so no command can be committed."
      - alert: MatrixAILogStands
        expr: max(changes(matrixai_applied_index[2m])) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No log entries are being applied, not even beacon rounds."
      - alert: MatrixAICoordinatorDown
        expr: up{job="matrixai-coordinator"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
      - alert: MatrixAIPeerSilent
        expr: max by (peer) (matrixai_peer_silence_seconds) > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is unreachable from another coordinator."
      - alert: MatrixAIPeerLags
        expr: max by (peer) (matrixai_peer_lag_entries) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is lagging behind the log and not catching up."
      - alert: MatrixAILeaderUnsteady
        expr: max(increase(matrixai_leader_changes_total[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "There were more than four leader elections in 15 minutes. Check the disks and the network."
      - alert: MatrixAIDiskFull
        expr: max by (instance) (matrixai_disk_full or matrixai_folder_full) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is blocked by a full disk."
      - alert: MatrixAILogSlow
        expr: histogram_quantile(0.99, rate(matrixai_log_write_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Synced writes of {{ $labels.instance }} take more than 250 ms."
      - alert: MatrixAICallsFail
        expr: sum(rate(matrixai_rpcs_total{code=~"Internal|Unavailable|ResourceExhausted"}[5m])) / sum(rate(matrixai_rpcs_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of RPCs fail with server-side errors."
      - alert: MatrixAIArtifactsNearlyFull
        expr: matrixai_artifacts_bytes / matrixai_artifacts_bytes_max > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 90% of artifacts.bytes_max."
      - alert: MatrixAILedgerTimeOff
        expr: abs(max(matrixai_ledger_time_seconds) - time()) > 180
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Ledger time differs from the system clock by more than three minutes."
  - name: matrixai-processes
    rules:
      - alert: MatrixAIDiskLow
        expr: matrixai_disk_free_bytes / matrixai_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 10% of its disk space free."
      - alert: MatrixAIFilesLow
        expr: process_open_fds{job=~"matrixai-.+"} / process_max_fds > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 80% of its file descriptor limit."
  - name: matrixai-machines
    rules:
      - alert: MatrixAIJobsWithoutMachines
        expr: max(matrixai_jobs{state="waiting"}) > 0 and sum(matrixai_machines{status=~"idle|drilling|working|rented"}) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Jobs are waiting, but no machine is available."
      - alert: MatrixAIWorkerDown
        expr: up{job="matrixai-worker"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
      - alert: MatrixAIWorkerDisconnected
        expr: matrixai_worker_connected == 0 unless ignoring (standing) matrixai_worker_standing{standing="paused"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not paused, but cannot reach any coordinator."
      - alert: MatrixAIWorkerHot
        expr: matrixai_worker_temperature_celsius > 90
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The CPU of {{ $labels.instance }} is above 90 °C. Set rest.pause_above_celsius to pause it automatically."
