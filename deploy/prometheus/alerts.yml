# Alerts for one MatrixAI cluster. Figures of the replicated state are there once for each coordinator, hence max and min.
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
          summary: "A writer found another block than the coordinators. `matrixai block show N --out FILE` and `matrixai audit block FILE` decide."
      - alert: MatrixAIBlocksMissed
        expr: sum(increase(matrixai_blocks_total{outcome="missed"}[1h])) > sum(increase(matrixai_blocks_total{outcome="written"}[1h]))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Most blocks are not written, which costs machines their seats' pay. `matrixai block list` says at which stage."
      - alert: MatrixAIMoneyNotConserved
        expr: min(matrixai_money_conserved) == 0
        labels: {severity: critical}
        annotations:
          summary: "Balances and holds are not what was minted and not burned. Run `matrixai audit`."
      - alert: MatrixAIRootsNotAttested
        expr: max(matrixai_closed_epochs) - max(matrixai_attested_epoch) > 8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Epochs close, and no majority attests them."
      - alert: MatrixAIProofRejected
        expr: sum(increase(matrixai_jobs_closed_total{state="rejected"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A replay of a training differed from its proof."
  - name: matrixai-coordinators
    rules:
      - alert: MatrixAINoLeader
        expr: (max(matrixai_role{role="leader"}) or 0 * max(up{job="matrixai-coordinator"})) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No coordinator leads, so nothing is decided."
      - alert: MatrixAILogStands
        expr: max(changes(matrixai_applied_index[2m])) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Nothing is applied, not even the beacon's beats."
      - alert: MatrixAICoordinatorDown
        expr: up{job="matrixai-coordinator"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
      - alert: MatrixAIPeerSilent
        expr: max by (peer) (matrixai_peer_silence_seconds) > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is not heard by another coordinator."
      - alert: MatrixAIPeerLags
        expr: max by (peer) (matrixai_peer_lag_entries) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} does not catch up with the log."
      - alert: MatrixAILeaderUnsteady
        expr: max(increase(matrixai_leader_changes_total[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "More than four elections in 15 minutes. Look at disks and the network."
      - alert: MatrixAIDiskFull
        expr: max by (instance) (matrixai_disk_full or matrixai_folder_full) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} waits for room on a disk."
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
          summary: "More than 5% of calls fail for no fault of their callers."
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
          summary: "Ledger time is more than three minutes off the clock."
  - name: matrixai-processes
    rules:
      - alert: MatrixAIDiskLow
        expr: matrixai_disk_free_bytes / matrixai_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than a tenth of its disk left."
      - alert: MatrixAIFilesLow
        expr: process_open_fds{job=~"matrixai-.+"} / process_max_fds > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 80% of the files that it may open."
  - name: matrixai-machines
    rules:
      - alert: MatrixAIJobsWithoutMachines
        expr: max(matrixai_jobs{state="waiting"}) > 0 and sum(matrixai_machines{status=~"idle|drilling|working|rented"}) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Jobs wait, and no machine is available."
      - alert: MatrixAIWorkerDown
        expr: up{job="matrixai-worker"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
      - alert: MatrixAIWorkerDisconnected
        expr: matrixai_worker_connected == 0 unless ignoring (standing) matrixai_worker_standing{standing="paused"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not paused, and reaches no coordinator."
      - alert: MatrixAIWorkerHot
        expr: matrixai_worker_temperature_celsius > 90
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The processor of {{ $labels.instance }} is above 90 °C. rest.pause_above_celsius pauses it."
