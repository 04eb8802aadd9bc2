//! Runs the scenario files, which list commands with their expected outcomes (see
//! `common/language.rs` for the syntax).
#![allow(clippy::unwrap_used)]

use crate::common::language;

/// Generates one test per scenario file, and a list of all scenarios.
macro_rules! scenarios {
    ($($name:ident),* $(,)?) => {
        $(#[test]
        fn $name() {
            language::run(stringify!($name), include_str!(concat!("scenarios/", stringify!($name), ".txt")));
        })*

        pub(crate) const ALL: &[(&str, &str)] =
            &[$((stringify!($name), include_str!(concat!("scenarios/", stringify!($name), ".txt")))),*];
    };
}

scenarios![
    access,
    accounts,
    agreements,
    administration,
    arrays,
    backed_costs,
    backed_escrow,
    backed_pay,
    backed_recovery,
    backed_rewards,
    backed_royalties,
    backed_steps,
    beacon,
    beacon_keys,
    beside,
    blocks,
    budgets,
    campaigns,
    containers,
    cut,
    deposits,
    dispute_funds,
    dispute_listings,
    dispute_rules,
    disputes,
    drilling,
    each,
    economy,
    economy_absent,
    economy_burn,
    envelopes,
    faucet,
    faucet_absent,
    funding,
    finished,
    gpu_machines,
    gpus,
    outage_copies,
    outages,
    failed_rentals,
    failed_starts,
    int8_speedup,
    interrupted,
    jobs,
    keys,
    lending,
    turns,
    catalog,
    catalog_applications,
    catalog_models,
    catalog_serving,
    checkpoints,
    gang_networks,
    gangs,
    inference,
    inference_convictions,
    inference_disputes,
    inference_evidence,
    inference_serving,
    inference_verifiers,
    interactive,
    interactive_evictions,
    interactive_rentals,
    verifier_queries,
    forms,
    lifecycle,
    limits,
    linked,
    locked,
    machines,
    member_budgets,
    member_limits,
    membership,
    oversight,
    replacement,
    memory,
    minimum_balance,
    named,
    notice,
    offers,
    orders,
    parts,
    payouts,
    pool_rentals,
    pool_rewards,
    pool_verifiers,
    storage,
    storage_bills,
    encrypted_disputes,
    encryption,
    pools,
    power,
    preferences,
    private,
    private_training,
    qualities,
    recall,
    recall_commands,
    retirement,
    retirement_market,
    retirement_pools,
    rejected,
    reliability,
    rented,
    reruns,
    reruns_fuel,
    reserve_absent,
    reserve_automatic,
    reserve_pay_ins,
    reserve_restore,
    reserve_signers,
    reserve_solvency,
    reserve_theft,
    reserve_withdrawals,
    rest,
    rewards,
    roots,
    rules,
    schedules,
    seconds,
    fetching,
    silent,
    silent_offline,
    small,
    sponsors,
    stakes,
    standalone,
    suspension,
    throttles,
    tolerance,
    trials,
    two_phase,
    undrilled,
    wanted,
    weights,
    withheld,
];

/// Refusals that a short scenario cannot trigger, each with the test that covers it.
const SHOWN_ELSEWHERE: &[&str] = &[
    // In `properties.rs`, `a_full_window_refuses` covers this refusal, and
    // `machines_per_account_are_limited` covers "too_many_machines".
    "window_full",
    // The test `key_rotations_are_limited` in `properties.rs` covers this refusal.
    "too_many_keys",
    // The test `linked_envelopes_per_entry_are_limited` in `properties.rs` covers the next refusal.
    "too_many_linked",
    "too_many_machines",
    // The test `node_count_is_limited` in `administration.rs` covers this refusal.
    "too_many_nodes",
    // The test `the_size_of_a_pool_is_limited` in `pools.rs` covers this refusal.
    "pool_full",
    // The coordinators refuse such an envelope before it enters the log.
    "log_budget",
    // Only rules version 2 produced this refusal.
    "not_ready",
];

/// The example in the scenarios' README must be a valid scenario.
#[test]
fn the_example_in_the_documentation_runs() {
    let text = include_str!("scenarios/README.md");
    let (_, example) = text.split_once("```text\n").unwrap();
    language::run("README", example.split_once("```").unwrap().0);
}

#[test]
fn no_scenario_is_left_out() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios");
    let names = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let files: Vec<String> =
        names.filter_map(|name| Some(name.strip_suffix(".txt")?.to_owned())).collect();
    let missing: Vec<_> =
        files.iter().filter(|name| !ALL.iter().any(|(listed, _)| listed == name)).collect();
    assert!(missing.is_empty() && files.len() == ALL.len(), "not run: {missing:?}");
}

#[test]
fn every_refusal_is_shown_by_a_scenario() {
    // Each scenario has its own test, which fails unless the outcomes after "=>" are the actual
    // ones.
    let lines =
        ALL.iter().flat_map(|(_, text)| text.lines()).filter_map(|line| line.split('#').next());
    let outcomes = lines
        .filter_map(|line| line.split_once(" => "))
        .flat_map(|(_, outcomes)| outcomes.split(';'));
    let met: std::collections::BTreeSet<_> = outcomes
        .filter_map(|outcome| outcome.split_whitespace().next())
        .chain(SHOWN_ELSEWHERE.iter().copied())
        .collect();
    let missing: Vec<_> = language::all_refusals().difference(&met).copied().collect();
    assert!(missing.is_empty(), "no scenario shows {missing:?}");
}
