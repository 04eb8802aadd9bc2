//! The machines and verifiers of `run --verify`, as `docs/use/verified-programs.md` and "Who may
//! verify a job" in `docs/use/privacy.md` describe them.

use crate::fake::{FakeCluster, Machine, Market, assert_refused, job_with_budget, machine};
use matrixai_client::{
    Notice,
    array::{ArraySpec, Verify},
};

const IN_LAB: &str = "pool == \"lab\"";

/// Describes a job with `--verify --budget 1`.
fn verified_job() -> ArraySpec {
    let mut spec = job_with_budget("1");
    spec.verify = Some(Verify::Enabled(true));
    spec
}

/// Returns two machines whose owners are in one pool, and a more expensive one outside it.
fn pool_and_outsider() -> [Machine; 3] {
    [
        machine("ann-1", "0.1").pool("lab"),
        machine("bob-1", "0.2").pool("lab"),
        machine("cat-1", "0.3"),
    ]
}

#[test]
fn a_budget_rents_machines_of_three_owners_even_if_one_owner_is_cheapest() {
    let cluster = FakeCluster::with([
        machine("ann-1", "0.1"),
        machine("ann-2", "0.1"),
        machine("ann-3", "0.1"),
        machine("bob-1", "0.2"),
        machine("cat-1", "0.3"),
        machine("dan-1", "0.4"),
    ]);
    assert_eq!(cluster.rented_by(&verified_job()), ["ann-1", "bob-1", "cat-1"]);
    // Each machine gets a third of 1 MAI, which lasts for 3,960.4 s at 0.303 MAI an hour.
    assert_eq!(cluster.order_of(&verified_job()).unwrap().duration_s, 3_960);
}

#[test]
fn a_pool_counts_as_one_of_the_three_owners() {
    let cluster =
        FakeCluster::with(pool_and_outsider().into_iter().chain([machine("dan-1", "0.4")]));
    assert_eq!(cluster.rented_by(&verified_job()), ["ann-1", "cat-1", "dan-1"]);
}

#[test]
fn an_older_worker_is_rented_only_if_the_others_have_too_few_owners() {
    let mut machines = vec![
        machine("ann-1", "0.1").older_worker(),
        machine("bob-1", "0.2"),
        machine("cat-1", "0.3"),
    ];
    let rented =
        |machines: &[Machine]| FakeCluster::with(machines.to_vec()).rented_by(&verified_job());
    assert_eq!(rented(&machines), ["ann-1", "bob-1", "cat-1"]);
    machines.push(machine("dan-1", "0.4"));
    assert_eq!(rented(&machines), ["bob-1", "cat-1", "dan-1"]);
}

#[test]
fn where_binds_the_verifiers_unless_they_have_their_own_query() {
    let (cluster, mut spec) = (FakeCluster::with(pool_and_outsider()), verified_job());
    spec.query = IN_LAB.to_owned();
    assert_refused(
        cluster.order_of(&spec),
        "no_machines",
        "no machine could verify this job, because verifiers read its data and must match \
         --where, and no available machine of another owner has `pool == \"lab\"`: name the \
         machines that may verify it with `--verifiers QUERY`, or allow any with `--verifiers true`",
    );
    spec.verifiers = Some("true".to_owned());
    assert_eq!(cluster.rented_by(&spec), ["ann-1", "bob-1", "cat-1"]);
    assert_eq!(cluster.dry_run(&spec).array.command.verifier_query, "true");
}

#[test]
fn a_query_for_verifiers_that_matches_no_machine_is_refused() {
    let mut spec = verified_job();
    spec.verifiers = Some("gpus > 0".to_owned());
    assert_refused(
        FakeCluster::with(pool_and_outsider()).order_of(&spec),
        "no_machines",
        "no machine could verify this job, because verifiers read its data and must match \
         --verifiers, and no available machine of another owner has `gpus > 0`: admit a machine \
         of another owner with `--verifiers QUERY`, or allow any with `--verifiers true`",
    );
}

#[test]
fn one_owner_suffices_unless_the_job_requires_a_check() {
    let cluster = FakeCluster::with([machine("ann-1", "0.1"), machine("ann-2", "0.2")]);
    let mut spec = verified_job();
    assert_eq!(cluster.rented_by(&spec), ["ann-1", "ann-2"]);
    spec.require_check = true;
    assert_refused(
        cluster.order_of(&spec),
        "unchecked",
        "the job requires a check, but it would have no independent verifier now: rent machines \
         of at least two owners, for example with --budget, or run without --require-check",
    );
    let two_owners = FakeCluster::with([machine("ann-1", "0.1"), machine("bob-1", "0.2")]);
    assert_eq!(two_owners.rented_by(&spec), ["ann-1", "bob-1"]);
}

#[test]
fn the_user_is_warned_of_a_cluster_that_ignores_the_query_for_verifiers() {
    let mut spec = verified_job();
    spec.query = "cores >= 2".to_owned();
    for (version, warnings) in [(5, 1), (6, 0)] {
        let cluster = Market::new(pool_and_outsider()).rules_version(version).start();
        cluster.order_of(&spec).unwrap();
        let notices = cluster.notices();
        let found = notices.iter().filter(|of| matches!(of, Notice::VerifiersUnrestricted));
        assert_eq!(found.count(), warnings, "rules version {version}");
    }
}
