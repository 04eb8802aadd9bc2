//! Plans of a language model's training in rounds and in steps, as `docs/use/language-models.md`
//! describes them under "Training on a cluster".

use crate::fake::{
    FakeCluster, Machine, Market, assert_line, assert_refused, id, machine, name, owned_by, wire,
};
use matrixai_client::{
    Result,
    format::short_id,
    market::OLDER_WORKER_VOTE,
    money::parse_mai,
    training::{
        RentalOptions,
        language::{LanguageJob, LanguageOptions, RentalPlan, SyncMode},
    },
    v1::command::Kind,
};

const ROUNDS: Option<SyncMode> = Some(SyncMode::Rounds);
const STEP: Option<SyncMode> = Some(SyncMode::Step);

/// Prepares a new model that is so small that it trains within seconds on any market.
pub(crate) fn job(cluster: &FakeCluster, sync: Option<SyncMode>) -> LanguageJob {
    let text: String = (0..40).map(|number| format!("Mia found {number} shells.\n\n")).collect();
    let options = LanguageOptions {
        data: Some("stories.txt".into()),
        layers: Some(1),
        width: Some(32),
        sequence: Some(16),
        steps: Some(96),
        sync,
        ..Default::default()
    };
    LanguageJob::prepare(&options, &cluster.reader_of("stories.txt", &text)).unwrap()
}

fn plan(
    cluster: &FakeCluster,
    sync: Option<SyncMode>,
    rental: &RentalOptions,
) -> Result<RentalPlan> {
    cluster.run(job(cluster, sync).plan(&cluster.client, &cluster.signer, rental))
}

fn names(machines: Vec<(&[u8], u128)>) -> Vec<String> {
    machines.into_iter().map(|(id, _)| name(id)).collect()
}

fn three_owners() -> Vec<Machine> {
    vec![machine("ann-1", "0.1"), machine("bob-1", "0.2"), machine("cat-1", "0.3")]
}

fn on(machines: u32) -> RentalOptions {
    RentalOptions { machines: Some(machines), ..Default::default() }
}

/// Asserts that a plan reserves this many MAI, apart from a few minor units for rounding.
#[track_caller]
fn assert_reserves(plan: &RentalPlan, mai: &str) {
    let least = parse_mai(mai).unwrap();
    assert!((least..least + 10).contains(&plan.reserved), "{} is not {mai} MAI", plan.reserved);
    assert_eq!(plan.order.total_limit, plan.reserved.to_string());
}

#[track_caller]
fn assert_shortage(result: Result<RentalPlan>, reason: &str) {
    let text =
        format!("{reason}: see `matrixai market list`, or train on this machine with --here");
    assert_refused(result, "no_machines", &text);
}

#[test]
fn several_machines_get_a_single_round_only_on_request() {
    let cluster = FakeCluster::with(three_owners());
    let rounds = |rental: RentalOptions| plan(&cluster, ROUNDS, &rental).unwrap().spec.rounds;
    assert_eq!((rounds(on(3)), rounds(on(1))), (2, 1));
    assert_eq!(rounds(RentalOptions { rounds: Some(1), ..on(3) }), 1);
}

#[test]
fn rounds_rent_three_machines_of_similar_speed_and_different_owners() {
    let others =
        [machine("ann-2", "0.1"), machine("dan-1", "0.05").gops(4), machine("eve-1", "0.4")];
    let cluster = FakeCluster::with(three_owners().into_iter().chain(others));
    let plan = plan(&cluster, ROUNDS, &RentalOptions::default()).unwrap();
    assert_eq!(names(plan.machines()), ["ann-1", "bob-1", "cat-1"]);
    assert_eq!((&plan.order.price_limit, plan.order.duration_s), (&wire("0.3"), 600));
    // Three machines at the price limit cost 0.15 MAI for ten minutes, and the fee is 1 %.
    assert_reserves(&plan, "0.1515");
    // The machines divide the 96 steps among themselves.
    assert_eq!(plan.spec.rounds * plan.spec.steps_per_round, 32);
}

#[test]
fn the_summary_names_the_machines_and_the_submission_has_the_planned_order() {
    let cluster = FakeCluster::with(three_owners());
    let FakeCluster { client, signer, .. } = &cluster;
    let job = job(&cluster, ROUNDS);
    let plan = cluster.run(job.plan(client, signer, &on(2))).unwrap();
    let [ann, bob] = ["ann-1", "bob-1"].map(|name| short_id(&id(name)));
    for line in [
        &format!("Trainers  {ann} at 0.1, {bob} at 0.2 MAI an hour"),
        "Verifiers the trainers themselves, or any other offered machine",
        // Two machines at 0.2 MAI an hour cost 0.0673 MAI for ten minutes, with the fee.
        "Limit     at most 0.07 MAI, which is reserved; the unused part is refunded",
    ] {
        assert_line(&job.summary_with(&plan), line);
    }
    assert_eq!((cluster.commands().len(), cluster.uploads()), (0, 0));

    cluster.run(job.submit(client, signer, &plan)).unwrap();
    let commands = cluster.commands();
    let [Kind::SubmitTraining(command)] = &commands[..] else { panic!("{commands:?}") };
    assert_eq!(command.order, Some(plan.order));
}

#[test]
fn steps_admit_a_replacement_of_up_to_twice_the_price_and_reserve_for_a_verifier() {
    // The limit covers three machines at the price limit for ten minutes, and the fee of 1 %.
    for (next, price_limit, reserved) in [("0.4", "0.4", "0.202"), ("0.41", "0.2", "0.101")] {
        let machines = [machine("ann-1", "0.1"), machine("bob-1", "0.2"), machine("cat-1", next)];
        let plan = plan(&FakeCluster::with(machines), STEP, &on(2)).unwrap();
        assert_eq!(names(plan.machines()), ["ann-1", "bob-1"]);
        assert_eq!(plan.order.price_limit, wire(price_limit));
        assert_reserves(&plan, reserved);
    }
}

#[test]
fn steps_on_one_machine_rent_a_second_one_that_verifies() {
    let plan = plan(&FakeCluster::with(three_owners()), STEP, &on(1)).unwrap();
    assert_eq!(names(plan.machines()), ["ann-1"]);
    assert_eq!(names(plan.verifying_machines()), ["bob-1"]);
}

#[test]
fn only_steps_take_further_machines_of_the_same_owner() {
    let cluster = FakeCluster::with([
        machine("ann-1", "0.1"),
        machine("ann-2", "0.1"),
        machine("bob-1", "0.2"),
    ]);
    assert_eq!(
        names(plan(&cluster, STEP, &on(3)).unwrap().machines()),
        ["ann-1", "bob-1", "ann-2"]
    );
    assert_shortage(
        plan(&cluster, ROUNDS, &on(3)),
        "the job needs machines of 3 owners other than you, but the market has 3 measured \
         machines of 2 owners",
    );
    assert_shortage(
        plan(&cluster, STEP, &on(4)),
        "the job needs 4 machines, but only 3 offered machines remain with `speed.fgemm > 0`",
    );
}

#[test]
fn every_mode_needs_measured_machines_of_two_other_owners() {
    let ann = || machine("ann-1", "0.1");
    let bob = || machine("bob-1", "0.2");
    for (machines, market) in [
        (vec![], "0 measured machines of 0 owners"),
        (vec![ann(), bob().interruptible()], "1 measured machine of 1 owner"),
        (vec![ann().pool("lab"), bob().pool("lab")], "2 measured machines of 1 owner"),
        (
            vec![ann(), bob().unmeasured()],
            "1 measured machine of 1 owner, and 1 whose speed has not been measured yet",
        ),
    ] {
        let cluster = FakeCluster::with(machines);
        let reason = format!(
            "the job needs machines of 2 owners other than you, but the market has {market}"
        );
        for sync in [ROUNDS, STEP, None] {
            assert_shortage(plan(&cluster, sync, &RentalOptions::default()), &reason);
        }
    }
}

#[test]
fn a_shortage_names_the_first_unmet_requirement_and_the_nearest_offer() {
    let bob = || machine("bob-1", "0.2");
    for (second, reason) in [
        (
            bob().hardware(|has| has.isa.clear()),
            "the job needs CPUs with fused multiply-add (FMA); machines of only 1 owner qualify, \
             and 2 are needed",
        ),
        (
            bob().hardware(|has| has.ram_bytes = 512 << 20),
            "the job needs 1 GiB of memory; machines of only 1 owner qualify, 2 are needed, and \
             the next largest has 0.5 GiB",
        ),
        (
            machine("bob-1", "0.7"),
            "the job may pay 0.5 MAI an hour for a machine; machines of only 1 owner qualify, 2 \
             are needed, and the next cheapest costs 0.7 MAI",
        ),
        (
            bob().rentals_s(1, 599),
            "the job rents its machines for 10min, which --for changes; machines of only 1 owner \
             qualify, and 2 are needed",
        ),
    ] {
        let cluster = FakeCluster::with([machine("ann-1", "0.1"), second]);
        let rental = RentalOptions { price_limit: Some("0.5".to_owned()), ..on(2) };
        assert_shortage(plan(&cluster, ROUNDS, &rental), reason);
        assert_shortage(plan(&cluster, STEP, &rental), reason);
    }
}

#[test]
fn a_short_offer_is_rented_only_for_a_time_that_it_allows() {
    let short = machine("dan-1", "0.05").rentals_s(1, 300);
    let cluster = FakeCluster::with(three_owners().into_iter().chain([short]));
    for sync in [ROUNDS, STEP] {
        assert_eq!(names(plan(&cluster, sync, &on(2)).unwrap().machines()), ["ann-1", "bob-1"]);
        let brief = RentalOptions { duration_s: Some(300), ..on(2) };
        assert_eq!(names(plan(&cluster, sync, &brief).unwrap().machines()), ["dan-1", "ann-1"]);
    }
}

#[test]
fn a_total_that_is_too_low_is_refused_with_one_that_suffices() {
    let cluster = FakeCluster::with(three_owners());
    let within = |total: &str| {
        plan(&cluster, ROUNDS, &RentalOptions { total_limit: Some(total.to_owned()), ..on(2) })
    };
    let error = within("0.00001").unwrap_err();
    assert_eq!(error.name(), "total_too_low");
    let advice =
        error.message().strip_prefix("0.00001 MAI is not enough to rent the machines for ");
    assert_eq!(advice.unwrap().split_once(": ").unwrap().1, "allow 0.01, or use fewer steps");
    // Two machines at the price limit cost 0.404 MAI an hour, so 0.01 MAI lasts for 89.1 s.
    let plan = within("0.01").unwrap();
    assert_eq!(plan.order.duration_s, 89);
    assert!(plan.reserved <= parse_mai("0.01").unwrap());
}

#[test]
fn a_job_in_one_pool_needs_rounds_and_verifiers_outside_it() {
    let cluster = FakeCluster::with([machine("ann-1", "0.1").pool("lab"), machine("bob-1", "0.2")]);
    let in_lab = RentalOptions { query: Some("pool == \"lab\"".to_owned()), ..Default::default() };
    assert_refused(
        plan(&cluster, ROUNDS, &in_lab),
        "no_machines",
        "no machine could verify this job, because verifiers read its data and must match \
         --where, and no available machine of another owner has `pool == \"lab\"`: name the \
         machines that may verify it with `--verifiers QUERY`, or allow any with `--verifiers true`",
    );
    assert_refused(
        plan(&cluster, STEP, &in_lab),
        "no_machines",
        "with --sync step the machines verify each other, so --where must admit two owners, but \
         it admits only one: widen --where, or use --sync rounds and name other verifiers with \
         `--verifiers QUERY`",
    );
    let verified = RentalOptions { verifiers: Some(owned_by("bob")), ..in_lab };
    assert_shortage(
        plan(&cluster, STEP, &verified),
        "the job needs machines with `pool == \"lab\"`; machines of only 1 owner qualify, and 2 are \
         needed",
    );
    let plan = plan(&cluster, None, &verified).unwrap();
    assert!(plan.reason().unwrap().starts_with("rounds, because step is not possible"));
    assert_eq!(names(plan.machines()), ["ann-1"]);
    assert_eq!(names(plan.verifying_machines()), ["bob-1"]);
    // The price limit must admit the verifier too.
    assert_eq!(plan.order.price_limit, wire("0.2"));
}

#[test]
fn a_query_for_verifiers_that_matches_no_machine_is_refused() {
    let rental = RentalOptions { verifiers: Some("gpus > 0".to_owned()), ..Default::default() };
    assert_refused(
        plan(&FakeCluster::with(three_owners()), None, &rental),
        "no_machines",
        "no machine could verify this job, because verifiers read its data and must match \
         --verifiers, and no available machine of another owner has `gpus > 0`: admit a machine \
         of another owner with `--verifiers QUERY`, or allow any with `--verifiers true`",
    );
}

#[test]
fn a_job_trains_in_rounds_if_the_cluster_or_its_workers_do_not_support_steps() {
    let older_cluster = Market::new(three_owners()).rules_version(4).start();
    assert_refused(
        plan(&older_cluster, STEP, &on(2)),
        "refused",
        "--sync step needs rules version 5, but the cluster runs version 4: use --sync rounds, or \
         ask the operator to upgrade the cluster",
    );
    let without_steps = |of: Machine| of.features(|features| features.step_sync = false);
    let older_workers = FakeCluster::with(three_owners().into_iter().map(without_steps));
    assert_shortage(
        plan(&older_workers, STEP, &on(2)),
        "--sync step needs workers of a version that supports it, unlike --sync rounds; none of \
         the 3 offered machines qualifies",
    );
    for cluster in [older_cluster, older_workers] {
        let plan = plan(&cluster, None, &on(2)).unwrap();
        assert!(!plan.spec.sync.is_step());
        assert!(plan.reason().unwrap().starts_with("rounds, because step is not possible"));
    }
}

#[test]
fn an_option_of_rounds_selects_them_and_conflicts_with_steps() {
    let (cluster, rental) =
        (FakeCluster::with(three_owners()), RentalOptions { rounds: Some(2), ..on(2) });
    let planned = plan(&cluster, None, &rental).unwrap().spec;
    assert_eq!((planned.sync.is_step(), planned.rounds, planned.steps_per_round), (false, 2, 24));
    assert_refused(
        plan(&cluster, STEP, &rental),
        "usage",
        "--rounds applies only to --sync rounds, and cannot be used with --sync step",
    );
}

#[test]
fn an_older_worker_is_rented_only_if_it_is_needed_and_the_plan_says_so() {
    let older = machine("old-1", "0.05").older_worker();
    let cluster = FakeCluster::with(three_owners().into_iter().chain([older]));
    for sync in [ROUNDS, STEP] {
        let summary = |plan| job(&cluster, sync).summary_with(plan);
        let [avoiding, needing] = [3, 4].map(|count| plan(&cluster, sync, &on(count)).unwrap());
        assert_eq!(names(avoiding.machines()), ["ann-1", "bob-1", "cat-1"]);
        assert!(avoiding.order.query.contains("disputes == \"yes\""), "{}", avoiding.order.query);
        assert!(!summary(&avoiding).contains(OLDER_WORKER_VOTE));
        assert_eq!(names(needing.machines()), ["old-1", "ann-1", "bob-1", "cat-1"]);
        assert_line(&summary(&needing), &format!("Disputes  {OLDER_WORKER_VOTE}"));
    }
}
