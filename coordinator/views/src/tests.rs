//! Tests that the JSON views keep their fields. Programs depend on them, so fields may be added but
//! never removed.

use super::*;
use matrixai_proto::v1;
use serde_json::Value;
use std::collections::BTreeSet;

/// Returns the names of all fields of a value, with nested fields as dotted paths.
fn fields(value: &Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    match value {
        Value::Object(all) => {
            for (name, inner) in all {
                names.extend(fields(inner).iter().map(|field| format!("{name}.{field}")));
                names.insert(name.clone());
            }
        }
        Value::Array(all) => names.extend(all.iter().flat_map(fields)),
        _ => {}
    }
    names
}

#[track_caller]
fn has(value: &Value, expected: &str) {
    assert_eq!(fields(value), expected.split_whitespace().map(str::to_owned).collect());
}

const ANY_JOB: &str = "id job owner member project name state reason closed fault submitted_ms matched_ms \
                       closed_ms seconds private readers array";
const ARRAY: &str = "array.tasks array.done array.failed array.leased held tasks done failed \
                     leased work command ran_s checkpoint checkpoint.saved_ms checkpoint.age_s \
                     checkpoint.tasks checkpoint.bytes machines machines.machine machines.tasks \
                     machines.busy_ms machines.leased machines.failures machines.lost";
const TRAINING: &str = "rounds_done rounds_wanted tasks_done virtual_workers steps_per_round \
     rounds.beacon target_e6 dataset order \
     order.machines order.price_limit order.total_limit order.duration_s order.query shares \
     shares.machine shares.machine_key shares.account shares.speed_matched shares.speed \
     shares.speed_now shares.micro_ut shares.ut shares.cpu_us shares.cpu_s shares.tasks \
     shares.share_e6 shares.share shares.price_per_hour shares.billed_ms shares.billed_s \
     shares.paid shares.paid_verification shares.standing shares.tasks_per_round \
     shares.speed_per_round shares.forfeiture \
     escrow escrow.held escrow.paid escrow.fees escrow.refunded rounds \
     rounds.round rounds.watch_correct rounds.watch_total rounds.weights rounds.momentum \
     rounds.closed_ms rounds.leaf rounds.deltas rounds.machine_keys accuracy \
     accuracy.first_correct accuracy.first accuracy.last_correct accuracy.last accuracy.total \
     accuracy.validation_rows proof proof.root proof.verdict proof.beacon proof.replayed \
     proof.replayed.segment proof.replayed.round proof.replayed.virtual_worker \
     proof.replayed.prover proof.replayed.verifier proof.replayed.state proof.replayed.trace_root \
     beacon model digest digest.node digest.index digest.root drilling drilling.units \
     drilling.accepted";

#[test]
fn jobs_keep_their_fields() {
    let training = v1::Job {
        shares: vec![v1::Share::default()],
        rounds: vec![v1::RoundFigure::default()],
        accuracy: Some(v1::Accuracy::default()),
        proof: Some(v1::Proof { replayed: vec![v1::Replay::default()], ..v1::Proof::default() }),
        digest: vec![v1::Digest::default()],
        steps: Some(v1::StepState::default()),
        ..v1::Job::default()
    };
    has(&job(&training), &format!("{ANY_JOB} {TRAINING}"));
    let spec = v1::TrainingSpec { step_sync: Some(v1::StepSync::default()), ..Default::default() };
    has(
        &job(&v1::Job { spec: Some(spec), ..training.clone() }),
        &format!(
            "{ANY_JOB} {TRAINING} sync seeded steps_wanted steps steps.verified_rounds \
             steps.aggregator steps.rollbacks steps.tokens steps.checked_tokens"
        ),
    );
    let members = vec![v1::ArrayMember::default()];
    let figures = v1::Array {
        members,
        checkpoint: Some(v1::CheckpointFigures::default()),
        ..v1::Array::default()
    };
    let both = v1::Job { array: Some(figures), ..training };
    has(&array(&both), &format!("{ANY_JOB} {ARRAY}"));
    has(&job(&both), &format!("{ANY_JOB} {ARRAY} {TRAINING}"));
}

#[test]
fn a_job_that_runs_a_model_shows_its_kind_and_its_checks() {
    let checks = v1::VerificationSummary {
        checks: 9,
        equal: 6,
        unchecked: 2,
        rejected: vec![vec![0xab]],
        ..Default::default()
    };
    let row = v1::Array {
        program: Some(v1::Program { kind: "serving".to_owned(), ..Default::default() }),
        verification: Some(checks),
        ..Default::default()
    };
    let described = ModelJob::of(&row).map(|of| format!("{}: {}", of.kind(), of.checks_text()));
    let expected = "serving: 9 sampled, 6 equal, 2 unchecked, 1 machine rejected";
    assert_eq!(described.as_deref(), Some(expected));
    let row = v1::Job { array: Some(row), ..v1::Job::default() };
    for value in [array(&row), job(&row)] {
        let checks = &value["verification"];
        has(checks, "share checks equal open waiting unchecked rejected disputed cpu_s");
        assert_eq!([&value["work"], &checks["rejected"][0]], ["serving", "ab"]);
    }
}

#[test]
fn live_progress_keeps_its_fields() {
    let machines = vec![v1::MachineProgress::default()];
    has(
        &training_progress(&v1::TrainingProgress { machines, ..Default::default() }),
        "steps_done steps losses_e6 tokens_per_s remaining_ms share_bytes total_bytes step_ms \
         machines machines.machine machines.connected machines.examples machines.tokens \
         machines.tokens_per_s",
    );
}

#[test]
fn machines_keep_their_fields() {
    let inventory = v1::Inventory { gpus: vec![v1::Gpu::default()], ..v1::Inventory::default() };
    let row = v1::Machine {
        inventory: Some(inventory),
        speeds: vec![v1::Speed::default()],
        qualities: vec![v1::Quality::default()],
        features: Some(v1::Features::default()),
        ..v1::Machine::default()
    };
    has(
        &machine(&row, None),
        "id machine owner pool key status price_per_hour stake programs measured measured.kernel \
         measured.ops_per_s measured.min_ops_per_s measured.min measured.max_ops_per_s \
         measured.max measured.samples measured.provisional class qualities qualities.name \
         qualities.value qualities.provenance qualities.by claimed claimed.cpu_model \
         claimed.cores claimed.isa claimed.ram_bytes claimed.disk_bytes claimed.gpus \
         claimed.gpus.model claimed.gpus.ram_bytes claimed.os claimed.region drilling_micro_ut \
         training_micro_ut ut power_micro_ut ut_a_day cps units_accepted units_lost round_trip_us \
         reliability reliability.completed reliability.failed reliability.share owner_reliability \
         owner_reliability.completed owner_reliability.failed owner_reliability.share enrolled_ms \
         features features.containers features.internet features.arch features.limits \
         features.gpus features.gpu_model features.gpu_ram_bytes features.provenance \
         features.step_sync features.decoder_features features.streams features.private_networks \
         features.inference features.models_on_gpu features.verified_programs \
         features.disputes features.training_options features.storage features.shares_inputs \
         features.encryption features.marked_answers features.delegated_keys features.buyer_rewards \
         features.extended_models features.int8_speedup",
    );
}

#[test]
fn accounts_and_the_market_keep_their_fields() {
    has(
        &account(&v1::Account::default()),
        "id account key role balance held locked debt created_ms recovery_key payout suspended key_status member",
    );
    has(
        &offer(&v1::Offer::default()),
        "id offer machine owner price_per_hour duration_min_s min_s duration_max_s max_s disk_gib \
         reserve_price grace_min buyers reliability reliability.completed reliability.failed \
         reliability.share expires_ms status made_ms by_second",
    );
    has(
        &trade(&v1::Trade::default()),
        "order job offer machine buyer seller price_per_hour matched_ms",
    );
    has(
        &agreement(&v1::Agreement::default()),
        "agreement order offer machine buyer seller price_per_hour held earned fees paid locked \
         returned pay_ms matched_ms end_ms closed_ms closed fault online_ms seconds started_ms \
         again notice_ms waits by_second",
    );
}

#[test]
fn a_checkpoint_has_an_age_once_there_is_one() {
    let kept = |tasks| v1::CheckpointFigures {
        saved_ms: 7,
        tasks,
        bytes: 1_500_000,
        age_ms: 250_000,
        ..Default::default()
    };
    let of = |checkpoint| {
        let row = v1::Array { checkpoint, ..v1::Array::default() };
        array(&v1::Job { array: Some(row), ..v1::Job::default() })["checkpoint"].clone()
    };
    assert_eq!(of(Some(kept(1)))["age_s"], 250.0);
    assert!(of(Some(kept(0)))["age_s"].is_null() && of(None).is_null());
}

#[test]
fn a_machine_costs_what_its_cheapest_offer_does() {
    let offer = |machine: u8, price: &str| v1::Offer {
        machine: vec![machine],
        price_per_hour: price.to_owned(),
        ..v1::Offer::default()
    };
    // The offers are in listing order, cheapest first.
    let offers = [offer(1, "1"), offer(2, "2"), offer(1, "3")];
    assert_eq!(
        prices(&offers).into_iter().collect::<Vec<_>>(),
        [([1].as_slice(), "1"), ([2].as_slice(), "2")]
    );
}

const BACKING: &str = "chain_id contract token symbol decimals first_block delay_s daily_cap sweep_fee \
    sweep_min withdrawal_fee signature_lifetime_s storage_price_max";

#[test]
fn the_views_of_the_reserve_keep_their_fields() {
    let terms = v1::Backing::default();
    has(&backing(&terms), BACKING);
    let nested: String =
        BACKING.split_whitespace().map(|name| format!(" backing.{name}")).collect();
    has(
        &reserve(&v1::GetReserveReply::default()),
        &format!(
            "backing now_ms era halts event_count event_block balance supply withdrawing surplus \
             shortfall paid_in paid_out signers signers.addresses signers.threshold \
             proposed_signers wanted_signers restoring_until_s reporters{nested}"
        ),
    );
    has(
        &withdrawal(&v1::Withdrawal::default(), &terms),
        "sequence id account receiver amount fee status created_ms release_ms due_s signatures held \
         paid",
    );
    has(&withdrawals(&v1::ListWithdrawalsReply::default(), &terms), "withdrawals more automatic");
    has(
        &pay_in(&terms, &[], &[], &v1::GetPayInReply::default()),
        "account address chain_id token symbol sweep_fee sweep_min waiting swept unavailable",
    );
}

#[test]
fn pending_tokens_are_mai_and_unknown_amounts_are_not_zero() {
    let terms = v1::Backing { decimals: 6, ..Default::default() };
    // This address is an example of EIP-55.
    let checksummed = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed";
    let address = hex::decode(&checksummed[2..]).expect("the address is hexadecimal");
    let mut pending = v1::GetPayInReply { waiting_tokens: 1_500_001, ..Default::default() };
    let view = pay_in(&terms, &[], &address, &pending);
    assert_eq!(
        [&view["address"], &view["waiting"], &view["swept"]],
        [checksummed, "1.500001", "0"]
    );
    pending.unavailable = "the chain node is down".to_owned();
    assert_eq!(pay_in(&terms, &[], &address, &pending)["waiting"], Value::Null);
}
