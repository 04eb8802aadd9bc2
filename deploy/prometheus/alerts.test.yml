# For `promtool test rules`. In each story all is well for 20 minutes, whatever else happens, and then the alert is due.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'matrixai_roots_equal{job="matrixai-coordinator",instance="a"}', values: 1x20 0 1x60}
    alert_rule_test:
      - {alertname: MatrixAIRootsDiffer, eval_time: 19m}
      - alertname: MatrixAIRootsDiffer
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Coordinators attested different states or logs within the last hour. Run `matrixai cluster status` and `matrixai audit`."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_money_conserved{job="matrixai-coordinator",instance="a"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIMoneyNotConserved, eval_time: 19m}
      - alertname: MatrixAIMoneyNotConserved
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Balances and holds are not what was minted and not burned. Run `matrixai audit`."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_closed_epochs{job="matrixai-coordinator",instance="a"}', values: 1+8x80}
      - {series: 'matrixai_attested_epoch{job="matrixai-coordinator",instance="a"}', values: 0+8x20 160x60}
    alert_rule_test:
      - {alertname: MatrixAIRootsNotAttested, eval_time: 19m}
      - alertname: MatrixAIRootsNotAttested
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "Epochs close, and no majority attests them."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_jobs_closed_total{job="matrixai-coordinator",instance="a",state="rejected"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIProofRejected, eval_time: 19m}
      - alertname: MatrixAIProofRejected
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A replay of a training differed from its proof."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_role{job="matrixai-coordinator",instance="a",role="leader"}', values: 1x20 stale}
      - {series: 'up{job="matrixai-coordinator",instance="a"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAINoLeader, eval_time: 19m}
      - alertname: MatrixAINoLeader
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No coordinator leads, so nothing is decided."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_applied_index{job="matrixai-coordinator",instance="a"}', values: 0+60x20 1200x60}
    alert_rule_test:
      - {alertname: MatrixAILogStands, eval_time: 19m}
      - alertname: MatrixAILogStands
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Nothing is applied, not even the beacon's beats."}
  - interval: 1m
    input_series:
      - {series: 'up{job="matrixai-coordinator",instance="a"}', values: 1x5 0 1x13 0x60}
    alert_rule_test:
      - {alertname: MatrixAICoordinatorDown, eval_time: 19m}
      - alertname: MatrixAICoordinatorDown
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a does not answer."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_peer_silence_seconds{job="matrixai-coordinator",instance="a",peer="2"}', values: 1x20 60+60x60}
    alert_rule_test:
      - {alertname: MatrixAIPeerSilent, eval_time: 19m}
      - alertname: MatrixAIPeerSilent
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, peer: "2"}
            exp_annotations: {summary: "Node 2 is not heard by another coordinator."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_peer_lag_entries{job="matrixai-coordinator",instance="a",peer="2"}', values: 50000x5 3x14 50000x60}
    alert_rule_test:
      - {alertname: MatrixAIPeerLags, eval_time: 19m}
      - alertname: MatrixAIPeerLags
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, peer: "2"}
            exp_annotations: {summary: "Node 2 does not catch up with the log."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_leader_changes_total{job="matrixai-coordinator",instance="a"}', values: 0x10 3x9 4+1x60}
    alert_rule_test:
      - {alertname: MatrixAILeaderUnsteady, eval_time: 19m}
      - alertname: MatrixAILeaderUnsteady
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "More than four elections in 15 minutes. Look at disks and the network."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_disk_full{job="matrixai-coordinator",instance="a"}', values: 0x80}
      - {series: 'matrixai_folder_full{job="matrixai-coordinator",instance="a",folder="history"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIDiskFull, eval_time: 19m}
      - alertname: MatrixAIDiskFull
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "a waits for room on a disk."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_log_write_seconds_bucket{job="matrixai-coordinator",instance="a",le="0.25"}', values: 0+60x20 1200x60}
      - {series: 'matrixai_log_write_seconds_bucket{job="matrixai-coordinator",instance="a",le="1"}', values: 0+60x80}
      - {series: 'matrixai_log_write_seconds_bucket{job="matrixai-coordinator",instance="a",le="+Inf"}', values: 0+60x80}
    alert_rule_test:
      - {alertname: MatrixAILogSlow, eval_time: 19m}
      - alertname: MatrixAILogSlow
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "Synced writes of a take more than 250 ms."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_rpcs_total{job="matrixai-coordinator",instance="a",code="FailedPrecondition"}', values: 0+60x80}
      - {series: 'matrixai_rpcs_total{job="matrixai-coordinator",instance="a",code="Unavailable"}', values: 0x20 0+10x60}
    alert_rule_test:
      - {alertname: MatrixAICallsFail, eval_time: 19m}
      - alertname: MatrixAICallsFail
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "More than 5% of calls fail for no fault of their callers."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_artifacts_bytes{job="matrixai-coordinator",instance="a"}', values: 80x20 95x60}
      - {series: 'matrixai_artifacts_bytes_max{job="matrixai-coordinator",instance="a"}', values: 100x80}
    alert_rule_test:
      - {alertname: MatrixAIArtifactsNearlyFull, eval_time: 19m}
      - alertname: MatrixAIArtifactsNearlyFull
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a has used 90% of artifacts.bytes_max."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_ledger_time_seconds{job="matrixai-coordinator",instance="a"}', values: 0+60x20 1230+30x60}
    alert_rule_test:
      - {alertname: MatrixAILedgerTimeOff, eval_time: 19m}
      - alertname: MatrixAILedgerTimeOff
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "Ledger time is more than three minutes off the clock."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_disk_free_bytes{job="matrixai-coordinator",instance="a"}', values: 20x20 5x60}
      - {series: 'matrixai_disk_size_bytes{job="matrixai-coordinator",instance="a"}', values: 100x80}
    alert_rule_test:
      - {alertname: MatrixAIDiskLow, eval_time: 19m}
      - alertname: MatrixAIDiskLow
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a has less than a tenth of its disk left."}
  - interval: 1m
    input_series:
      - {series: 'process_open_fds{job="matrixai-coordinator",instance="a"}', values: 50x20 90x60}
      - {series: 'process_max_fds{job="matrixai-coordinator",instance="a"}', values: 100x80}
    alert_rule_test:
      - {alertname: MatrixAIFilesLow, eval_time: 19m}
      - alertname: MatrixAIFilesLow
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a has used 80% of the files that it may open."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_jobs{job="matrixai-coordinator",instance="a",state="waiting"}', values: 2x80}
      - {series: 'matrixai_machines{job="matrixai-coordinator",instance="a",status="working"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIJobsWithoutMachines, eval_time: 19m}
      - alertname: MatrixAIJobsWithoutMachines
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "Jobs wait, and no machine is available."}
  - interval: 1m
    input_series:
      - {series: 'up{job="matrixai-worker",instance="a"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIWorkerDown, eval_time: 19m}
      - alertname: MatrixAIWorkerDown
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-worker, instance: a}
            exp_annotations: {summary: "a does not answer."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_worker_connected{job="matrixai-worker",instance="a"}', values: 0x80}
      - {series: 'matrixai_worker_standing{job="matrixai-worker",instance="a",standing="paused"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIWorkerDisconnected, eval_time: 19m}
      - alertname: MatrixAIWorkerDisconnected
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-worker, instance: a}
            exp_annotations: {summary: "a is not paused, and reaches no coordinator."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_worker_temperature_celsius{job="matrixai-worker",instance="a"}', values: 70x20 95x60}
    alert_rule_test:
      - {alertname: MatrixAIWorkerHot, eval_time: 19m}
      - alertname: MatrixAIWorkerHot
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-worker, instance: a}
            exp_annotations: {summary: "The processor of a is above 90 °C. rest.pause_above_celsius pauses it."}
  - interval: 1m
    input_series:
      - {series: 'matrixai_blocks_total{job="matrixai-coordinator",instance="a",outcome="disputed"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIBlockDisputed, eval_time: 19m}
      - alertname: MatrixAIBlockDisputed
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A writer found another block than the coordinators. `matrixai block show N --out FILE` and `matrixai audit block FILE` decide."
  - interval: 10m
    input_series:
      - {series: 'matrixai_blocks_total{job="matrixai-coordinator",instance="a",outcome="written"}', values: 0+1x6 6x12}
      - {series: 'matrixai_blocks_total{job="matrixai-coordinator",instance="a",outcome="missed"}', values: 0x6 1+1x12}
    alert_rule_test:
      - {alertname: MatrixAIBlocksMissed, eval_time: 80m}
      - alertname: MatrixAIBlocksMissed
        eval_time: 150m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Most blocks are not written, which costs machines their seats' pay. `matrixai block list` says at which stage."
