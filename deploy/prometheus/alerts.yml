# Alerts for one MatrixAI cluster. Every coordinator exports the metrics of the replicated state, so the rules aggregate with max and min.
# The annotation `runbook` is a path in the repository.
groups:
  - name: matrixai-ledger
    rules:
      - alert: MatrixAIRootsDiffer
        expr: min(min_over_time(matrixai_roots_equal[1h])) == 0
        labels: {severity: critical}
        annotations:
          summary: "Coordinators attested different states or logs within the last hour. Run `matrixai cluster status` and `matrixai audit`."
          runbook: docs/operate/runbook.md#the-ledger-is-inconsistent
      - alert: MatrixAIBlockDisputed
        expr: sum(increase(matrixai_blocks_total{outcome="disputed"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A block writer disagrees with the coordinators. Run `matrixai block show N --out FILE` and `matrixai audit block FILE` to find out who is right."
          runbook: docs/operate/runbook.md#the-ledger-is-inconsistent
      - alert: MatrixAIBlocksMissed
        expr: sum(increase(matrixai_blocks_total{outcome="missed"}[1h])) > sum(increase(matrixai_blocks_total{outcome="written"}[1h]))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Most blocks are not being written, so their writers earn no rewards. `matrixai block list` shows the stage at which they fail."
          runbook: docs/operate/runbook.md#blocks-are-missed-or-a-proof-is-rejected
      - alert: MatrixAIMoneyNotConserved
        expr: min(matrixai_money_conserved) == 0
        labels: {severity: critical}
        annotations:
          summary: "The total of balances and holds differs from the amount minted minus the amount burned. Run `matrixai audit`."
          runbook: docs/operate/runbook.md#the-ledger-is-inconsistent
      - alert: MatrixAIRootsNotAttested
        expr: max(matrixai_closed_epochs) - max(matrixai_attested_epoch) > 8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Epochs are closing, but no majority of the coordinators attests them."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAIProofRejected
        expr: sum(increase(matrixai_jobs_closed_total{state="rejected"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A replayed segment of a training job did not match its proof."
          runbook: docs/operate/runbook.md#blocks-are-missed-or-a-proof-is-rejected
      - alert: MatrixAICoordinatorLied
        expr: max(matrixai_equivocations) > 0
        labels: {severity: critical}
        annotations:
          summary: "A coordinator has signed two different entries for one position of the log. Save the proof with `matrixai cluster evidence`."
          runbook: docs/operate/runbook.md#a-coordinator-has-lied
      - alert: MatrixAIBeaconKeyMissing
        expr: max(matrixai_beacon_key_needed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The voters have not generated the beacon's key, so the leader may be able to bias the verification samples."
          runbook: docs/operate/runbook.md#the-beacon-has-no-key
      - alert: MatrixAIBeaconDealerFaulty
        expr: max(matrixai_beacon_faulty_dealers) > 0
        labels: {severity: critical}
        annotations:
          summary: "A coordinator has dealt an invalid share of the beacon's key. Replace it."
          runbook: docs/operate/runbook.md#the-beacon-has-no-key
      - alert: MatrixAIDisputeNotDecided
        expr: max(matrixai_disputes{stage="judging"}) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "Disputes have been waiting for the findings of the coordinators for 20 minutes."
          runbook: docs/operate/runbook.md#a-dispute-is-not-decided
      - alert: MatrixAIDisputeLeftToVote
        expr: max(delta(matrixai_dispute_verdicts{verdict="undecided"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The coordinators could not decide a dispute, so a vote of machines has."
          runbook: docs/operate/runbook.md#a-dispute-is-not-decided
      - alert: MatrixAIMachineConvicted
        expr: max(delta(matrixai_dispute_convictions[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The referee has proven a machine wrong. `matrixai dispute list` shows which."
          runbook: docs/operate/runbook.md#a-machine-has-lost-a-dispute
      - alert: MatrixAIMachineSilentInDispute
        expr: max(delta(matrixai_dispute_escrows[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A machine has lost a dispute by silence, and its pay is in escrow."
          runbook: docs/operate/runbook.md#a-machine-has-lost-a-dispute
      - alert: MatrixAIDisputesStalled
        expr: max(matrixai_disputes_stalled) > 0
        labels: {severity: critical}
        annotations:
          summary: "The coordinators cannot store evidence, so disputes and the payment of rent are stopped."
          runbook: docs/operate/runbook.md#disputes-are-stalled
  - name: matrixai-coordinators
    rules:
      - alert: MatrixAINoLeader
        expr: (max(matrixai_role{role="leader"}) or 0 * max(up{job="matrixai-coordinator"})) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader, so no command can be committed."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAILogStands
        expr: max(changes(matrixai_applied_index[2m])) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No log entries are being applied, not even beacon rounds."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAICoordinatorDown
        expr: up{job="matrixai-coordinator"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAIPeerSilent
        expr: max by (peer) (matrixai_peer_silence_seconds) > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is unreachable from another coordinator."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAIPeerLags
        expr: max by (peer) (matrixai_peer_lag_entries) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is lagging behind the log and not catching up."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAILeaderUnsteady
        expr: max(increase(matrixai_leader_changes_total[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "There were more than four leader elections in 15 minutes. Check the disks and the network."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAIDiskFull
        expr: max by (instance) (matrixai_disk_full or matrixai_folder_full) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is blocked by a full disk."
          runbook: docs/operate/runbook.md#the-disk-is-full
      - alert: MatrixAILogSlow
        expr: histogram_quantile(0.99, rate(matrixai_log_write_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Synced writes of {{ $labels.instance }} take more than 250 ms."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAICallsFail
        expr: sum(rate(matrixai_rpcs_total{code=~"Internal|Unavailable|ResourceExhausted"}[5m])) / sum(rate(matrixai_rpcs_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of RPCs fail with server-side errors."
          runbook: docs/operate/runbook.md#a-coordinator-is-down-or-slow
      - alert: MatrixAIArtifactsNearlyFull
        expr: matrixai_artifacts_bytes / matrixai_artifacts_bytes_max > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 90% of artifacts.bytes_max."
          runbook: docs/operate/runbook.md#the-artifact-store-is-nearly-full
      - alert: MatrixAIStateNearlyFull
        expr: max(matrixai_state_used_bytes) / max(matrixai_state_budget_bytes) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The replicated state has used 90% of its budget."
          runbook: docs/operate/runbook.md#the-state-is-nearly-full
      - alert: MatrixAIRecordsMissing
        expr: matrixai_record_tiles_missing > 0 and delta(matrixai_record_tiles_missing[10m]) >= 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks records of old jobs, and is not getting them."
          runbook: docs/operate/runbook.md#records-are-missing
      - alert: MatrixAIBucketFailing
        expr: max without (work) (matrixai_bucket_failing) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its bucket."
          runbook: docs/operate/runbook.md#the-bucket-is-failing
      - alert: MatrixAILedgerTimeOff
        expr: abs(max(matrixai_ledger_time_seconds) - time()) > 180
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Ledger time differs from the system clock by more than three minutes."
          runbook: docs/operate/runbook.md#ledger-time-differs-from-the-clock
      - alert: MatrixAICertificateExpiring
        expr: matrixai_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate ({{ $labels.certificate }}) of {{ $labels.instance }} expires within 14 days."
          runbook: docs/operate/runbook.md#renewing-certificates
  - name: matrixai-reserve
    rules:
      - alert: MatrixAIReserveShortfall
        expr: max(matrixai_reserve_halted{reason="shortfall"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The reserve contract holds less than the network owes, so withdrawals are stopped. Run `matrixai reserve status`."
          runbook: docs/operate/runbook.md#the-reserve-has-a-shortfall
      - alert: MatrixAIReserveUnexplainedWithdrawal
        expr: max(matrixai_reserve_halted{reason="unexplained_withdrawal"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The reserve contract has a withdrawal that the ledger lacks. Unless the ledger was restored, the keys of signers may be stolen."
          runbook: docs/operate/runbook.md#a-withdrawal-is-unexplained
      - alert: MatrixAIReserveRestoring
        expr: max(matrixai_reserve_halted{reason="restoring"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "The ledger was restored, and withdrawals wait until all earlier signatures have expired."
          runbook: docs/operate/runbook.md#restoring-a-backed-network
      - alert: MatrixAIReservePaused
        expr: max(matrixai_reserve_halted{reason="paused"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The reserve contract is paused, and only its guardians can resume it."
          runbook: docs/operate/runbook.md#the-reserve-contract-is-paused
      - alert: MatrixAIReserveWithoutTolerance
        expr: max(matrixai_reserve_halted{reason="no_tolerance"}) == 1
        labels: {severity: critical}
        annotations:
          summary: "The cluster tolerates no dishonest coordinator, so no money enters or leaves."
          runbook: docs/operate/runbook.md#the-cluster-tolerates-nobody
      - alert: MatrixAIChainNodeUnreachable
        expr: matrixai_chain_node_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read the chain. Its log has the reason."
          runbook: docs/operate/runbook.md#a-chain-node-is-down-or-behind
      - alert: MatrixAIChainNodeBehind
        expr: time() - (matrixai_chain_finalised_time_seconds > 0) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last finalised block that {{ $labels.instance }} has read is more than an hour old."
          runbook: docs/operate/runbook.md#a-chain-node-is-down-or-behind
      - alert: MatrixAIChainReportsDisagree
        expr: sum(increase(matrixai_chain_disagreements_total[1h])) > 0 or max(matrixai_chain_reports_differ) == 1
        labels: {severity: critical}
        annotations:
          summary: "Coordinators have reported one finalised event differently, so a coordinator or its chain node is faulty or dishonest."
          runbook: docs/operate/runbook.md#coordinators-disagree-about-the-chain
      - alert: MatrixAIChainEventsNotApplied
        expr: max(matrixai_chain_finalised_events offset 10m) > max(matrixai_reserve_events)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A coordinator has seen a finalised event ten minutes ago, but no quorum has reported it."
          runbook: docs/operate/runbook.md#coordinators-disagree-about-the-chain
      - alert: MatrixAIWithdrawalsOverdue
        expr: max(matrixai_reserve_overdue_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A withdrawal has been waiting for its request or its payment for more than an hour."
          runbook: docs/operate/runbook.md#withdrawals-are-overdue
      - alert: MatrixAIReserveSignersDiffer
        expr: max(matrixai_reserve_signers_differ) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The signers of the reserve contract are not the voting coordinators, and no change is under way."
          runbook: docs/operate/runbook.md#the-signers-differ-from-the-members
      - alert: MatrixAIReserveForeignSignersProposed
        expr: max(matrixai_reserve_foreign_signers_proposed) == 1
        labels: {severity: critical}
        annotations:
          summary: "A proposal would add a signer that is not a voting coordinator. The guardians can cancel it until its delay ends."
          runbook: docs/operate/runbook.md#the-signers-differ-from-the-members
  - name: matrixai-processes
    rules:
      - alert: MatrixAIDiskLow
        expr: matrixai_disk_free_bytes / matrixai_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 10% of its disk space free."
          runbook: docs/operate/runbook.md#the-disk-is-full
      - alert: MatrixAIFilesLow
        expr: process_open_fds{job=~"matrixai-.+"} / process_max_fds > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 80% of its file descriptor limit."
          runbook: docs/operate/runbook.md#the-disk-is-full
  - name: matrixai-machines
    rules:
      - alert: MatrixAIJobsWithoutMachines
        expr: max(matrixai_jobs{state="waiting"}) > 0 and sum(matrixai_machines{status=~"idle|drilling|working|rented"}) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Jobs are waiting, but no machine is available."
          runbook: docs/operate/runbook.md#machines-are-unavailable
      - alert: MatrixAIWorkerDown
        expr: up{job="matrixai-worker"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          runbook: docs/operate/runbook.md#machines-are-unavailable
      - alert: MatrixAIWorkerDisconnected
        expr: matrixai_worker_connected == 0 unless ignoring (standing) matrixai_worker_standing{standing="paused"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not paused, but cannot reach any coordinator."
          runbook: docs/operate/runbook.md#machines-are-unavailable
      - alert: MatrixAIWorkerHot
        expr: matrixai_worker_temperature_celsius > 90
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The CPU of {{ $labels.instance }} is above 90 °C. Set rest.pause_above_celsius to pause it automatically."
          runbook: docs/operate/runbook.md#machines-are-unavailable
      - alert: MatrixAIVolumeSaveLost
        expr: max(delta(matrixai_volume_saves_lost[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A job has left its machine without the final save of a volume."
          runbook: docs/operate/runbook.md#machines-are-unavailable
  - name: matrixai-gateways
    rules:
      - alert: MatrixAIGatewayDown
        expr: up{job="matrixai-gateway"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          runbook: docs/operate/runbook.md#a-gateway-reports-a-problem
      - alert: MatrixAIGatewayModelUnavailable
        expr: matrixai_gateway_model_available == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve the model {{ $labels.model }}."
          runbook: docs/operate/runbook.md#a-gateway-reports-a-problem
      - alert: MatrixAIGatewayBudgetLow
        expr: matrixai_gateway_committed_today_mai / matrixai_gateway_daily_budget_mai > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The model {{ $labels.model }} has spent or reserved 90% of its daily budget."
          runbook: docs/operate/runbook.md#a-gateway-reports-a-problem
      - alert: MatrixAIGatewayAnswerContradicted
        expr: delta(matrixai_gateway_checks{result="contradicted"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A check has contradicted an answer of the model {{ $labels.model }}."
          runbook: docs/operate/runbook.md#a-gateway-reports-a-problem
      - alert: MatrixAIGatewayStorageFails
        expr: increase(matrixai_gateway_storage_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has failed to read or write its data directory."
          runbook: docs/operate/runbook.md#a-gateway-reports-a-problem
