//! Plans of training on a table, as `docs/use/trainings.md` and the reference of job files describe
//! them.

use crate::fake::{
    BUYER, FakeCluster, Machine, Market, assert_line, assert_refused, id, machine, name, owned_by,
    wire,
};
use matrixai_client::{
    format::short_id,
    market::OLDER_WORKER_VOTE,
    training::{
        RentalOptions,
        table::{MarketSnapshot, TableJob, TableJobOptions, TablePlan},
    },
    v1::{self, command::Kind},
};

/// Plans a job on a small table in the steps of `train --plan`.
fn plan(cluster: &FakeCluster, rental: RentalOptions) -> (TableJob, TablePlan) {
    let FakeCluster { client, signer, .. } = cluster;
    let row =
        |row: u32| format!("{},{}\n", row * 7 % 23, if row * 7 % 23 > 9 { "yes" } else { "no" });
    let table = format!("calls,cancelled\n{}", (0..50).map(row).collect::<String>());
    let reader = cluster.reader_of("customers.csv", &table);
    let (data, label) = ("customers.csv".into(), "cancelled".to_owned());
    let mut options = TableJobOptions { data, label, rental, ..Default::default() };
    let market = cluster.run(MarketSnapshot::for_options(client, signer, &options));
    options.fit_to_market(&market.unwrap().unwrap());
    let job = TableJob::from_options(&options, &reader).unwrap();
    let market = cluster.run(MarketSnapshot::for_job(client, signer, &job)).unwrap().unwrap();
    let plan = job.plan(Some(&market)).unwrap();
    (job, plan)
}

/// Returns the names of the machines of a plan that is not refused.
#[track_caller]
fn names(plan: &TablePlan) -> Vec<String> {
    assert!(plan.refusal.is_none(), "{:?}", plan.refusal);
    plan.machines.iter().map(|machine| name(&machine.id)).collect()
}

#[track_caller]
fn assert_plan_refused(cluster: &FakeCluster, rental: RentalOptions, name: &str, text: &str) {
    assert_refused(plan(cluster, rental).1.refusal.map_or(Ok(()), Err), name, text);
}

fn submit(cluster: &FakeCluster, job: &TableJob) -> v1::SubmitTraining {
    cluster.run(job.submit(&cluster.client, &cluster.signer)).unwrap();
    let commands = cluster.commands();
    let [Kind::SubmitTraining(command)] = &commands[..] else { panic!("{commands:?}") };
    command.clone()
}

fn three_owners() -> Vec<Machine> {
    vec![machine("ann-1", "0.1"), machine("bob-1", "0.2"), machine("cat-1", "0.3")]
}

fn on(machines: u32) -> RentalOptions {
    RentalOptions { machines: Some(machines), ..Default::default() }
}

#[test]
fn the_default_is_the_cheapest_machine_of_each_of_three_other_owners() {
    let others = [machine("you-1", "0.01"), machine("ann-2", "0.15"), machine("dan-1", "0.4")];
    let cluster = FakeCluster::with(three_owners().into_iter().chain(others));
    let (job, plan) = plan(&cluster, RentalOptions::default());
    assert_eq!(names(&plan), ["ann-1", "bob-1", "cat-1"]);
    assert_eq!(plan.has_machines, Some(true));
    // The price limit spreads 90 % of 1 MAI over three machines and ten minutes.
    assert_eq!((&job.order.price_limit, job.order.duration_s), (&wire("1.8"), 600));
    for line in [
        "  machines    3, each with a different owner",
        &format!("              {}: 40.00 Gop/s for 0.2 MAI an hour", short_id(&id("bob-1"))),
        "  limit       1 MAI at most, for machines of up to 1.8 MAI an hour",
    ] {
        assert_line(&plan.summary, line);
    }
    assert_eq!((cluster.commands().len(), cluster.uploads()), (0, 0));
    assert_eq!(submit(&cluster, &job).order, Some(job.order));
}

#[test]
fn a_market_of_two_owners_lowers_the_default_to_two_machines() {
    let cluster = FakeCluster::with([machine("ann-1", "0.1"), machine("bob-1", "0.2")]);
    let (job, plan) = plan(&cluster, RentalOptions::default());
    assert_eq!(names(&plan), ["ann-1", "bob-1"]);
    // The price limit spreads 90 % of 1 MAI over two machines and ten minutes.
    assert_eq!(job.order.price_limit, wire("2.7"));
}

#[test]
fn an_empty_cluster_has_no_capable_machine() {
    assert_plan_refused(
        &FakeCluster::with([]),
        RentalOptions::default(),
        "no_capable_machine",
        "the training job cannot start (no_capable_machine): the job needs 3 machines of \
         different owners, but the cluster has capable machines of only 0 other owners",
    );
}

#[test]
fn a_pool_counts_as_one_owner_and_the_buyer_as_none() {
    let cluster = FakeCluster::with([
        machine("you-1", "0.1"),
        machine("ann-1", "0.1").pool("lab"),
        machine("bob-1", "0.2").pool("lab"),
        machine("cat-1", "0.3"),
    ]);
    assert_plan_refused(
        &cluster,
        on(3),
        "no_capable_machine",
        "the training job cannot start (no_capable_machine): the job needs 3 machines of \
         different owners, but the cluster has capable machines of only 2 other owners: ask for \
         at most 2",
    );
    assert_eq!(names(&plan(&cluster, on(2)).1), ["ann-1", "cat-1"]);
}

#[test]
fn the_account_must_be_able_to_reserve_the_whole_limit() {
    let cluster = Market::new(three_owners()).account(BUYER, "0.75").start();
    assert_plan_refused(
        &cluster,
        RentalOptions::default(),
        "insufficient_funds",
        "the training job cannot start (insufficient_funds): the job reserves its spending limit \
         of 1 MAI, but the account has 0.75 MAI available: lower the limit, or add money",
    );
    let lowered = RentalOptions { total_limit: Some("0.75".to_owned()), ..Default::default() };
    assert_eq!(names(&plan(&cluster, lowered).1).len(), 3);
}

#[test]
fn a_job_would_wait_for_an_owner_whose_offer_it_cannot_take() {
    let third = || machine("cat-1", "0.3");
    for third in [
        third().interruptible(),
        third().rentals_s(1, 599),
        third().rentals_s(601, 3_600),
        third().unmeasured(),
        third().rented(),
        machine("cat-1", "1.81"),
    ] {
        let cluster = FakeCluster::with([machine("ann-1", "0.1"), machine("bob-1", "0.2"), third]);
        let (_, plan) = plan(&cluster, on(3));
        assert_eq!(
            (names(&plan).len(), plan.has_machines, plan.expected_cost),
            (0, Some(false), None)
        );
        assert_line(
            &plan.summary,
            "It would wait: it needs machines of 3 owners besides you, but machines of only 2 \
             owners are offered for up to 1.8 MAI an hour.",
        );
    }
}

#[test]
fn a_single_machine_without_a_second_owner_would_stay_unproven() {
    let (_, plan) = plan(&FakeCluster::with([machine("ann-1", "0.1")]), on(1));
    // The price limit spreads 90 % of 1 MAI over ten minutes.
    assert_line(
        &plan.summary,
        "Nobody could check it, so it would stay unproven: it needs machines of 2 owners besides \
         you, but machines of only 1 owner are offered for up to 5.4 MAI an hour.",
    );
}

#[test]
fn where_binds_the_verifiers_unless_they_have_their_own_query() {
    let cluster = FakeCluster::with([machine("ann-1", "0.1").pool("lab"), machine("bob-1", "0.2")]);
    let in_lab = RentalOptions { query: Some("pool == \"lab\"".to_owned()), ..Default::default() };
    assert_plan_refused(
        &cluster,
        in_lab.clone(),
        "no_machines",
        "no machine could verify this job, because verifiers read its data and must match \
         --where, and no available machine of another owner has `pool == \"lab\"`: name the \
         machines that may verify it with `--verifiers QUERY`, or allow any with `--verifiers true`",
    );
    let (job, plan) = plan(&cluster, RentalOptions { verifiers: Some(owned_by("bob")), ..in_lab });
    assert_eq!(names(&plan), ["ann-1"]);
    let line = format!("  verifiers   other owners' machines with `{}`", owned_by("bob"));
    assert_line(&plan.summary, &line);
    assert_eq!(submit(&cluster, &job).verifier_query, owned_by("bob"));
}

#[test]
fn a_query_for_verifiers_that_matches_no_machine_is_refused() {
    assert_plan_refused(
        &FakeCluster::with(three_owners()),
        RentalOptions { verifiers: Some("gpus > 0".to_owned()), ..Default::default() },
        "no_machines",
        "no machine could verify this job, because verifiers read its data and must match \
         --verifiers, and no available machine of another owner has `gpus > 0`: admit a machine \
         of another owner with `--verifiers QUERY`, or allow any with `--verifiers true`",
    );
}

#[test]
fn an_older_worker_is_rented_only_if_it_is_needed_and_the_plan_says_so() {
    let older = machine("old-1", "0.05").older_worker();
    let machines = three_owners().into_iter().chain([older]);
    let cluster = FakeCluster::with(machines.clone());
    let (job, avoiding) = plan(&cluster, on(3));
    assert_eq!(names(&avoiding), ["ann-1", "bob-1", "cat-1"]);
    assert!(!avoiding.summary.contains(OLDER_WORKER_VOTE), "{}", avoiding.summary);
    assert_eq!(submit(&cluster, &job).order.unwrap().query, "disputes == \"yes\"");

    let cluster = FakeCluster::with(machines);
    let (job, needing) = plan(&cluster, on(4));
    assert_eq!(names(&needing), ["old-1", "ann-1", "bob-1", "cat-1"]);
    assert_line(&needing.summary, OLDER_WORKER_VOTE);
    assert_eq!(submit(&cluster, &job).order.unwrap().query, "");
}
