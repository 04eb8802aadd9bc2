# Tests for `promtool test rules`. In each scenario the cluster is healthy for 20 minutes, and then the alert must fire.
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
            exp_annotations: {summary: "Coordinators attested different states or logs within the last hour. Run `matrixai cluster status` and `matrixai audit`.", runbook: "docs/operate/runbook.md#the-ledger-is-inconsistent"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_money_conserved{job="matrixai-coordinator",instance="a"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIMoneyNotConserved, eval_time: 19m}
      - alertname: MatrixAIMoneyNotConserved
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The total of balances and holds differs from the amount minted minus the amount burned. Run `matrixai audit`.", runbook: "docs/operate/runbook.md#the-ledger-is-inconsistent"}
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
            exp_annotations: {summary: "Epochs are closing, but no majority of the coordinators attests them.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_jobs_closed_total{job="matrixai-coordinator",instance="a",state="rejected"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIProofRejected, eval_time: 19m}
      - alertname: MatrixAIProofRejected
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A replayed segment of a training job did not match its proof.", runbook: "docs/operate/runbook.md#blocks-are-missed-or-a-proof-is-rejected"}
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
            exp_annotations: {summary: "The cluster has no leader, so no command can be committed.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_beacon_key_needed{job="matrixai-coordinator",instance="a"}', values: 1x2 0x17 1x60}
      - {series: 'matrixai_beacon_faulty_dealers{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIBeaconKeyMissing, eval_time: 2m}
      - {alertname: MatrixAIBeaconDealerFaulty, eval_time: 19m}
      - alertname: MatrixAIBeaconKeyMissing
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The voters have not generated the beacon's key, so the leader may be able to bias the verification samples.", runbook: "docs/operate/runbook.md#the-beacon-has-no-key"}
      - alertname: MatrixAIBeaconDealerFaulty
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "A coordinator has dealt an invalid share of the beacon's key. Replace it.", runbook: "docs/operate/runbook.md#the-beacon-has-no-key"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_applied_index{job="matrixai-coordinator",instance="a"}', values: 0+60x20 1200x60}
    alert_rule_test:
      - {alertname: MatrixAILogStands, eval_time: 19m}
      - alertname: MatrixAILogStands
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No log entries are being applied, not even beacon rounds.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
  - interval: 1m
    input_series:
      - {series: 'up{job="matrixai-coordinator",instance="a"}', values: 1x5 0 1x13 0x60}
    alert_rule_test:
      - {alertname: MatrixAICoordinatorDown, eval_time: 19m}
      - alertname: MatrixAICoordinatorDown
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a is not responding.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_peer_silence_seconds{job="matrixai-coordinator",instance="a",peer="2"}', values: 1x20 60+60x60}
    alert_rule_test:
      - {alertname: MatrixAIPeerSilent, eval_time: 19m}
      - alertname: MatrixAIPeerSilent
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, peer: "2"}
            exp_annotations: {summary: "Node 2 is unreachable from another coordinator.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_peer_lag_entries{job="matrixai-coordinator",instance="a",peer="2"}', values: 50000x5 3x14 50000x60}
    alert_rule_test:
      - {alertname: MatrixAIPeerLags, eval_time: 19m}
      - alertname: MatrixAIPeerLags
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, peer: "2"}
            exp_annotations: {summary: "Node 2 is lagging behind the log and not catching up.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_leader_changes_total{job="matrixai-coordinator",instance="a"}', values: 0x10 3x9 4+1x60}
    alert_rule_test:
      - {alertname: MatrixAILeaderUnsteady, eval_time: 19m}
      - alertname: MatrixAILeaderUnsteady
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "There were more than four leader elections in 15 minutes. Check the disks and the network.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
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
            exp_annotations: {summary: "a is blocked by a full disk.", runbook: "docs/operate/runbook.md#the-disk-is-full"}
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
            exp_annotations: {summary: "Synced writes of a take more than 250 ms.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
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
            exp_annotations: {summary: "More than 5% of RPCs fail with server-side errors.", runbook: "docs/operate/runbook.md#a-coordinator-is-down-or-slow"}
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
            exp_annotations: {summary: "a has used 90% of artifacts.bytes_max.", runbook: "docs/operate/runbook.md#the-artifact-store-is-nearly-full"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_state_used_bytes{job="matrixai-coordinator",instance="a"}', values: 80x20 95x60}
      - {series: 'matrixai_state_budget_bytes{job="matrixai-coordinator",instance="a"}', values: 100x80}
    alert_rule_test:
      - {alertname: MatrixAIStateNearlyFull, eval_time: 19m}
      - alertname: MatrixAIStateNearlyFull
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The replicated state has used 90% of its budget.", runbook: "docs/operate/runbook.md#the-state-is-nearly-full"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_record_tiles_missing{job="matrixai-coordinator",instance="a"}', values: 100-4x20 20x60}
    alert_rule_test:
      - {alertname: MatrixAIRecordsMissing, eval_time: 19m}
      - alertname: MatrixAIRecordsMissing
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a lacks records of old jobs, and is not getting them.", runbook: "docs/operate/runbook.md#records-are-missing"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_bucket_failing{job="matrixai-coordinator",instance="a",work="history"}', values: 0x10 1x5 0x5 1x60}
    alert_rule_test:
      - {alertname: MatrixAIBucketFailing, eval_time: 25m}
      - alertname: MatrixAIBucketFailing
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a cannot use its bucket.", runbook: "docs/operate/runbook.md#the-bucket-is-failing"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_ledger_time_seconds{job="matrixai-coordinator",instance="a"}', values: 0+60x20 1230+30x60}
    alert_rule_test:
      - {alertname: MatrixAILedgerTimeOff, eval_time: 19m}
      - alertname: MatrixAILedgerTimeOff
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "Ledger time differs from the system clock by more than three minutes.", runbook: "docs/operate/runbook.md#ledger-time-differs-from-the-clock"}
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
            exp_annotations: {summary: "a has less than 10% of its disk space free.", runbook: "docs/operate/runbook.md#the-disk-is-full"}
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
            exp_annotations: {summary: "a has used 80% of its file descriptor limit.", runbook: "docs/operate/runbook.md#the-disk-is-full"}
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
            exp_annotations: {summary: "Jobs are waiting, but no machine is available.", runbook: "docs/operate/runbook.md#machines-are-unavailable"}
  - interval: 1m
    input_series:
      - {series: 'up{job="matrixai-worker",instance="a"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIWorkerDown, eval_time: 19m}
      - alertname: MatrixAIWorkerDown
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-worker, instance: a}
            exp_annotations: {summary: "a is not responding.", runbook: "docs/operate/runbook.md#machines-are-unavailable"}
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
            exp_annotations: {summary: "a is not paused, but cannot reach any coordinator.", runbook: "docs/operate/runbook.md#machines-are-unavailable"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_worker_temperature_celsius{job="matrixai-worker",instance="a"}', values: 70x20 95x60}
    alert_rule_test:
      - {alertname: MatrixAIWorkerHot, eval_time: 19m}
      - alertname: MatrixAIWorkerHot
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-worker, instance: a}
            exp_annotations: {summary: "The CPU of a is above 90 °C. Set rest.pause_above_celsius to pause it automatically.", runbook: "docs/operate/runbook.md#machines-are-unavailable"}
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
              summary: "A block writer disagrees with the coordinators. Run `matrixai block show N --out FILE` and `matrixai audit block FILE` to find out who is right."
              runbook: "docs/operate/runbook.md#the-ledger-is-inconsistent"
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
              summary: "Most blocks are not being written, so their writers earn no rewards. `matrixai block list` shows the stage at which they fail."
              runbook: "docs/operate/runbook.md#blocks-are-missed-or-a-proof-is-rejected"
  - interval: 1m
    input_series:
      - {series: 'matrixai_equivocations{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAICoordinatorLied, eval_time: 19m}
      - alertname: MatrixAICoordinatorLied
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "A coordinator has signed two different entries for one position of the log. Save the proof with `matrixai cluster evidence`.", runbook: "docs/operate/runbook.md#a-coordinator-has-lied"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_disputes{job="matrixai-coordinator",instance="a",stage="judging"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIDisputeNotDecided, eval_time: 19m}
      - alertname: MatrixAIDisputeNotDecided
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "Disputes have been waiting for the findings of the coordinators for 20 minutes.", runbook: "docs/operate/runbook.md#a-dispute-is-not-decided"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_dispute_verdicts{job="matrixai-coordinator",instance="a",verdict="undecided"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIDisputeLeftToVote, eval_time: 19m}
      - alertname: MatrixAIDisputeLeftToVote
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The coordinators could not decide a dispute, so a vote of machines has.", runbook: "docs/operate/runbook.md#a-dispute-is-not-decided"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_dispute_convictions{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIMachineConvicted, eval_time: 19m}
      - alertname: MatrixAIMachineConvicted
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The referee has proven a machine wrong. `matrixai dispute list` shows which.", runbook: "docs/operate/runbook.md#a-machine-has-lost-a-dispute"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_dispute_escrows{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIMachineSilentInDispute, eval_time: 19m}
      - alertname: MatrixAIMachineSilentInDispute
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A machine has lost a dispute by silence, and its pay is in escrow.", runbook: "docs/operate/runbook.md#a-machine-has-lost-a-dispute"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_disputes_stalled{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIDisputesStalled, eval_time: 19m}
      - alertname: MatrixAIDisputesStalled
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The coordinators cannot store evidence, so disputes and the payment of rent are stopped.", runbook: "docs/operate/runbook.md#disputes-are-stalled"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_certificate_expiry_seconds{job="matrixai-coordinator",instance="a",certificate="own"}', values: 1211400x80}
    alert_rule_test:
      - {alertname: MatrixAICertificateExpiring, eval_time: 19m}
      - alertname: MatrixAICertificateExpiring
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a, certificate: own}
            exp_annotations: {summary: "The TLS certificate (own) of a expires within 14 days.", runbook: "docs/operate/runbook.md#renewing-certificates"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_volume_saves_lost{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIVolumeSaveLost, eval_time: 19m}
      - alertname: MatrixAIVolumeSaveLost
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A job has left its machine without the final save of a volume.", runbook: "docs/operate/runbook.md#machines-are-unavailable"}
  - interval: 1m
    input_series:
      - {series: 'up{job="matrixai-gateway",instance="a"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIGatewayDown, eval_time: 19m}
      - alertname: MatrixAIGatewayDown
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical, job: matrixai-gateway, instance: a}
            exp_annotations: {summary: "a is not responding.", runbook: "docs/operate/runbook.md#a-gateway-reports-a-problem"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_gateway_model_available{job="matrixai-gateway",instance="a",model="m"}', values: 1x20 0x60}
    alert_rule_test:
      - {alertname: MatrixAIGatewayModelUnavailable, eval_time: 19m}
      - alertname: MatrixAIGatewayModelUnavailable
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-gateway, instance: a, model: m}
            exp_annotations: {summary: "a cannot serve the model m.", runbook: "docs/operate/runbook.md#a-gateway-reports-a-problem"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_gateway_committed_today_mai{job="matrixai-gateway",instance="a",model="m"}', values: 1x20 95x60}
      - {series: 'matrixai_gateway_daily_budget_mai{job="matrixai-gateway",instance="a",model="m"}', values: 100x80}
    alert_rule_test:
      - {alertname: MatrixAIGatewayBudgetLow, eval_time: 19m}
      - alertname: MatrixAIGatewayBudgetLow
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-gateway, instance: a, model: m}
            exp_annotations: {summary: "The model m has spent or reserved 90% of its daily budget.", runbook: "docs/operate/runbook.md#a-gateway-reports-a-problem"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_gateway_checks{job="matrixai-gateway",instance="a",model="m",result="contradicted"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIGatewayAnswerContradicted, eval_time: 19m}
      - alertname: MatrixAIGatewayAnswerContradicted
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-gateway, instance: a, model: m, result: contradicted}
            exp_annotations: {summary: "A check has contradicted an answer of the model m.", runbook: "docs/operate/runbook.md#a-gateway-reports-a-problem"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_gateway_storage_failures_total{job="matrixai-gateway",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIGatewayStorageFails, eval_time: 19m}
      - alertname: MatrixAIGatewayStorageFails
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-gateway, instance: a}
            exp_annotations: {summary: "a has failed to read or write its data directory.", runbook: "docs/operate/runbook.md#a-gateway-reports-a-problem"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_halted{job="matrixai-coordinator",instance="a",reason="shortfall"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIReserveShortfall, eval_time: 19m}
      - alertname: MatrixAIReserveShortfall
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The reserve contract holds less than the network owes, so withdrawals are stopped. Run `matrixai reserve status`.", runbook: "docs/operate/runbook.md#the-reserve-has-a-shortfall"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_halted{job="matrixai-coordinator",instance="a",reason="unexplained_withdrawal"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIReserveUnexplainedWithdrawal, eval_time: 19m}
      - alertname: MatrixAIReserveUnexplainedWithdrawal
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The reserve contract has a withdrawal that the ledger lacks. Unless the ledger was restored, the keys of signers may be stolen.", runbook: "docs/operate/runbook.md#a-withdrawal-is-unexplained"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_halted{job="matrixai-coordinator",instance="a",reason="restoring"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIReserveRestoring, eval_time: 19m}
      - alertname: MatrixAIReserveRestoring
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The ledger was restored, and withdrawals wait until all earlier signatures have expired.", runbook: "docs/operate/runbook.md#restoring-a-backed-network"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_halted{job="matrixai-coordinator",instance="a",reason="paused"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIReservePaused, eval_time: 19m}
      - alertname: MatrixAIReservePaused
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The reserve contract is paused, and only its guardians can resume it.", runbook: "docs/operate/runbook.md#the-reserve-contract-is-paused"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_halted{job="matrixai-coordinator",instance="a",reason="no_tolerance"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIReserveWithoutTolerance, eval_time: 19m}
      - alertname: MatrixAIReserveWithoutTolerance
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The cluster tolerates no dishonest coordinator, so no money enters or leaves.", runbook: "docs/operate/runbook.md#the-cluster-tolerates-nobody"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_chain_node_failing{job="matrixai-coordinator",instance="a"}', values: 0x5 1 0x13 1x60}
    alert_rule_test:
      - {alertname: MatrixAIChainNodeUnreachable, eval_time: 19m}
      - alertname: MatrixAIChainNodeUnreachable
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "a cannot read the chain. Its log has the reason.", runbook: "docs/operate/runbook.md#a-chain-node-is-down-or-behind"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_chain_finalised_time_seconds{job="matrixai-coordinator",instance="a"}', values: 1+60x20 1201x90}
      - {series: 'matrixai_chain_finalised_time_seconds{job="matrixai-coordinator",instance="b"}', values: 0x110}
    alert_rule_test:
      - {alertname: MatrixAIChainNodeBehind, eval_time: 19m}
      - alertname: MatrixAIChainNodeBehind
        eval_time: 95m
        exp_alerts:
          - exp_labels: {severity: warning, job: matrixai-coordinator, instance: a}
            exp_annotations: {summary: "The last finalised block that a has read is more than an hour old.", runbook: "docs/operate/runbook.md#a-chain-node-is-down-or-behind"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_chain_disagreements_total{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
      - {series: 'matrixai_chain_reports_differ{job="matrixai-coordinator",instance="a"}', values: 0x4 1 0x75}
    alert_rule_test:
      - alertname: MatrixAIChainReportsDisagree
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Coordinators have reported one finalised event differently, so a coordinator or its chain node is faulty or dishonest.", runbook: "docs/operate/runbook.md#coordinators-disagree-about-the-chain"}
      - {alertname: MatrixAIChainReportsDisagree, eval_time: 19m}
      - alertname: MatrixAIChainReportsDisagree
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Coordinators have reported one finalised event differently, so a coordinator or its chain node is faulty or dishonest.", runbook: "docs/operate/runbook.md#coordinators-disagree-about-the-chain"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_chain_finalised_events{job="matrixai-coordinator",instance="a"}', values: 2+1x80}
      - {series: 'matrixai_reserve_events{job="matrixai-coordinator",instance="a"}', values: 0+1x20 20x60}
    alert_rule_test:
      - {alertname: MatrixAIChainEventsNotApplied, eval_time: 19m}
      - alertname: MatrixAIChainEventsNotApplied
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A coordinator has seen a finalised event ten minutes ago, but no quorum has reported it.", runbook: "docs/operate/runbook.md#coordinators-disagree-about-the-chain"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_overdue_seconds{job="matrixai-coordinator",instance="a"}', values: 1200x20 3601x60}
    alert_rule_test:
      - {alertname: MatrixAIWithdrawalsOverdue, eval_time: 19m}
      - alertname: MatrixAIWithdrawalsOverdue
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "A withdrawal has been waiting for its request or its payment for more than an hour.", runbook: "docs/operate/runbook.md#withdrawals-are-overdue"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_signers_differ{job="matrixai-coordinator",instance="a"}', values: 0 1x17 0x1 1x90}
    alert_rule_test:
      - {alertname: MatrixAIReserveSignersDiffer, eval_time: 19m}
      - alertname: MatrixAIReserveSignersDiffer
        eval_time: 95m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "The signers of the reserve contract are not the voting coordinators, and no change is under way.", runbook: "docs/operate/runbook.md#the-signers-differ-from-the-members"}
  - interval: 1m
    input_series:
      - {series: 'matrixai_reserve_foreign_signers_proposed{job="matrixai-coordinator",instance="a"}', values: 0x20 1x60}
    alert_rule_test:
      - {alertname: MatrixAIReserveForeignSignersProposed, eval_time: 19m}
      - alertname: MatrixAIReserveForeignSignersProposed
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "A proposal would add a signer that is not a voting coordinator. The guardians can cancel it until its delay ends.", runbook: "docs/operate/runbook.md#the-signers-differ-from-the-members"}
