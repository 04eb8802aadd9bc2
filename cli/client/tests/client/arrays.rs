//! The rentals of array jobs, as `docs/use/programs.md` describes them under "Renting for a job".

use crate::fake::{
    BUYER, FakeCluster, Machine, Market, assert_refused, id, job_with_budget, machine, name, wire,
};
use matrixai_client::{
    Result,
    array::{ArraySpec, MarketShortage, RentalSpec},
    v1::{self, command::Kind},
};

/// Returns three machines. Bob's has the best speed for its price, and Ann's the worst.
fn unlike_machines() -> [Machine; 3] {
    [machine("ann-1", "0.1").gops(10), machine("bob-1", "0.2"), machine("cat-1", "0.3")]
}

/// Describes a job with `--rent MACHINES --price PRICE --total TOTAL`.
fn job_with_price(machines: u32, price: &str, total: &str) -> ArraySpec {
    let mut spec = ArraySpec::new(["echo", "hello"]);
    let (price, total) = (Some(price.to_owned()), Some(total.to_owned()));
    spec.rent = Some(RentalSpec { machines, price, total, budget: None, for_s: None });
    spec
}

fn rental(spec: &mut ArraySpec) -> &mut RentalSpec {
    spec.rent.as_mut().unwrap()
}

fn submit(cluster: &FakeCluster, spec: &ArraySpec) -> Result<Vec<u8>> {
    let FakeCluster { client, signer, .. } = cluster;
    let plan = cluster.run(client.plan_arrays(signer, vec![cluster.prepare(spec)]))?;
    Ok(cluster.run(plan.submit(client, signer))?.remove(0).id)
}

#[test]
fn a_budget_rents_the_best_speed_for_the_price_until_it_is_spent() {
    let (cluster, spec) = (FakeCluster::with(unlike_machines()), job_with_budget("1"));
    let order = cluster.order_of(&spec).unwrap();
    // With the fee, an hour costs 0.202 MAI, so 1 MAI lasts for 4h 57min 1s.
    assert_eq!((order.machines, order.price_limit, order.duration_s), (1, wire("0.2"), 17_821));
    assert_eq!(order.total_limit, wire("1"));
    assert_eq!(cluster.rented_by(&spec), ["bob-1"]);
}

#[test]
fn a_budget_is_divided_among_the_machines() {
    let (cluster, mut spec) = (FakeCluster::with(unlike_machines()), job_with_budget("1"));
    rental(&mut spec).machines = 2;
    let order = cluster.order_of(&spec).unwrap();
    // Each machine gets 0.5 MAI, which lasts for 5,940.6 s at 0.303 MAI an hour.
    assert_eq!((order.machines, order.price_limit, order.duration_s), (2, wire("0.3"), 5_940));
    assert_eq!(cluster.rented_by(&spec), ["bob-1", "cat-1"]);
}

#[test]
fn a_budget_skips_offers_that_could_not_run_the_job() {
    let cluster = FakeCluster::with([
        machine("ann-1", "0.1").interruptible(),
        machine("ann-2", "0.1").hourly(),
        machine("ann-3", "0.1").containers_only(),
        machine("ann-4", "0.1").rentals_s(1, 59),
        machine("ann-5", "0.1").rentals_s(86_400, 86_400),
        machine("ann-6", "0.1").rented(),
        machine("bob-1", "0.2"),
    ]);
    assert_eq!(cluster.rented_by(&job_with_budget("1")), ["bob-1"]);
}

#[test]
fn a_budget_rents_no_longer_than_the_offer_and_the_user_allow() {
    let cluster = FakeCluster::with([machine("ann-1", "0.2").rentals_s(1, 600)]);
    let mut spec = job_with_budget("1");
    assert_eq!(cluster.order_of(&spec).unwrap().duration_s, 600);
    rental(&mut spec).for_s = Some(300);
    assert_eq!(cluster.order_of(&spec).unwrap().duration_s, 300);
}

#[test]
fn a_budget_must_cover_one_minute_and_its_fee() {
    // A minute costs 0.02 MAI, and 0.0202 MAI with the fee.
    let cluster = FakeCluster::with([machine("ann-1", "1.2")]);
    assert_eq!(cluster.order_of(&job_with_budget("0.0202")).unwrap().duration_s, 60);
    assert_refused(
        cluster.order_of(&job_with_budget("0.0201")),
        "no_machines",
        "the budget does not cover the shortest rental of any matching machine: `market list` \
         shows their prices",
    );
}

#[test]
fn a_price_limit_below_every_offer_is_not_blamed_on_the_budget() {
    let (cluster, mut spec) = (FakeCluster::with([machine("ann-1", "0.2")]), job_with_budget("50"));
    rental(&mut spec).price = Some("0.1".to_owned());
    assert_refused(
        cluster.order_of(&spec),
        "no_machines",
        "no machine that meets the other conditions has `price <= 0.1`: `market list` shows what \
         is available",
    );
    rental(&mut spec).price = Some("0.2".to_owned());
    assert_eq!(cluster.rented_by(&spec), ["ann-1"]);
}

#[test]
fn a_budget_is_refused_if_no_machine_is_offered_to_the_buyer() {
    let useless = [machine("you-1", "0.1"), machine("ann-1", "0.1").interruptible()];
    for cluster in [FakeCluster::with([]), FakeCluster::with(useless)] {
        assert_refused(
            cluster.order_of(&job_with_budget("1")),
            "no_machines",
            "no machine on the market is free now: try again later, or give --rent, --price and \
             --total to wait for one",
        );
        assert_eq!(cluster.dry_run(&job_with_budget("1")).shortage, Some(MarketShortage::NoOffers));
    }
}

#[test]
fn a_refusal_names_the_condition_that_excludes_the_last_machine() {
    let large = machine("bob-1", "0.2").hardware(|has| has.cores = 16).hourly();
    let cluster = FakeCluster::with([machine("ann-1", "0.2"), large]);
    let mut spec = job_with_budget("1");
    spec.cores = 16;
    assert_refused(
        cluster.order_of(&spec),
        "no_machines",
        "no machine that meets the other conditions has `cores >= 16`: `market list` shows what \
         is available",
    );
    spec.query = "gpus > 0".to_owned();
    assert_refused(
        cluster.order_of(&spec),
        "no_machines",
        "no machine on the market has `(gpus > 0)`: `market list` shows what is available",
    );
}

#[test]
fn a_market_that_runs_only_containers_suggests_an_image() {
    assert_refused(
        FakeCluster::with([machine("ann-1", "0.2").containers_only()])
            .order_of(&job_with_budget("1")),
        "no_machines",
        "the offered machines that fit run programs only in containers: add a container image, \
         such as `--image python:3.12`",
    );
}

#[test]
fn a_price_and_a_total_rent_the_cheapest_machines_within_both() {
    let cluster = FakeCluster::with(unlike_machines());
    assert_eq!(cluster.rented_by(&job_with_price(3, "0.25", "1")), ["ann-1", "bob-1"]);
    // The default rental is one hour, for which the two cheapest machines reserve 0.303 MAI.
    assert_eq!(cluster.rented_by(&job_with_price(3, "1", "0.303")), ["ann-1", "bob-1"]);
    assert_eq!(cluster.rented_by(&job_with_price(3, "1", "0.302")), ["ann-1"]);
}

#[test]
fn an_order_with_a_price_waits_on_an_empty_market() {
    let order = FakeCluster::with([]).order_of(&job_with_price(2, "0.5", "3")).unwrap();
    assert_eq!((order.machines, order.least, order.duration_s), (2, 1, 3_600));
    assert_eq!((order.price_limit, order.total_limit), (wire("0.5"), wire("3")));
}

#[test]
fn the_market_price_is_that_of_the_most_expensive_machine_needed() {
    let order = FakeCluster::with(unlike_machines()).order_of(&job_with_price(2, "market", "1"));
    assert_eq!(order.unwrap().price_limit, wire("0.2"));
}

#[test]
fn a_market_price_needs_a_matching_offer() {
    let mut spec = job_with_price(1, "market", "1");
    rental(&mut spec).for_s = Some(7_200);
    assert_refused(
        FakeCluster::with([]).order_of(&spec),
        "refused",
        "no machine is offered now: give a --price and wait for one, or use a machine of yours",
    );
    assert_refused(
        FakeCluster::with([machine("ann-1", "0.2").rentals_s(1, 3_600)]).order_of(&spec),
        "refused",
        "no matching machine is offered for 2h: choose another time with --for",
    );
}

#[test]
fn a_forecast_takes_the_time_of_a_task_from_the_last_job_of_the_same_name() {
    let earlier = |seconds: u64| v1::Job {
        name: "echo".to_owned(),
        owner: id(BUYER),
        array: Some(v1::Array { done: 2, ran_us: 2 * seconds * 1_000_000, ..Default::default() }),
        ..Default::default()
    };
    let cluster = Market::new(unlike_machines()).job(earlier(99)).job(earlier(30)).start();
    let mut spec = job_with_price(2, "1", "1");
    (spec.tasks, spec.cores) = (Some(10), 2);
    let forecast = cluster.client.forecast_arrays(&cluster.signer, vec![cluster.prepare(&spec)]);
    let forecast = cluster.run(forecast).unwrap().remove(0);
    assert_eq!(forecast.rental.unwrap().price_per_hour().to_string(), wire("0.3"));
    // Two machines of four cores run four tasks at once, so ten tasks take three times 30 s.
    assert_eq!(forecast.duration.unwrap().seconds, 90);
}

#[test]
fn planning_sends_nothing_and_submission_sends_the_planned_order() {
    let (cluster, spec) = (FakeCluster::with(unlike_machines()), job_with_budget("1"));
    let planned = cluster.order_of(&spec).unwrap();
    cluster.dry_run(&spec).placement.unwrap();
    assert_eq!((cluster.commands().len(), cluster.uploads()), (0, 0));

    assert_eq!(name(&submit(&cluster, &spec).unwrap()), "job-1");
    let commands = cluster.commands();
    let [Kind::SubmitArray(job)] = &commands[..] else { panic!("{commands:?}") };
    assert_eq!(job.rent, Some(planned));
    // A job is private by default, so its command line is uploaded and not put on the ledger.
    assert!(job.program.as_ref().unwrap().argv.is_empty() && cluster.uploads() > 0);
}

#[test]
fn a_plan_and_a_submission_report_a_refusal_of_the_ledger_alike() {
    let market = Market::new(unlike_machines());
    let cluster = market.refusing(22, "insufficient_funds", "the balance is too small").start();
    let text = "echo: refused (insufficient_funds): the balance is too small: `account show` \
                prints your balance, and `account pay-in` or, on a test network, `faucet` adds to it";
    assert_refused(cluster.dry_run(&job_with_budget("1")).placement, "insufficient_funds", text);
    assert_refused(submit(&cluster, &job_with_budget("1")), "insufficient_funds", text);
}

#[test]
fn an_account_whose_quota_is_full_rents_nothing() {
    let full = |_: v1::GetStorageRequest| {
        Ok(v1::GetStorageReply { bytes: 3 << 30, quota_bytes: 2 << 30, ..Default::default() })
    };
    let cluster = Market::new(unlike_machines()).answer("Storage/GetStorage", full).start();
    assert_refused(
        submit(&cluster, &job_with_budget("1")),
        "storage_exceeded",
        "the account stores 3.00 GiB, and its quota is 2.00 GiB: `matrixai storage list` shows what \
         can be deleted",
    );
    assert_eq!((cluster.commands().len(), cluster.uploads()), (0, 0));
}

#[test]
fn a_private_job_is_not_sent_to_a_cluster_that_would_publish_it() {
    let cluster = Market::new(unlike_machines()).without_private_jobs().start();
    assert_refused(
        submit(&cluster, &job_with_budget("1")),
        "cluster_too_old",
        "nothing was sent, because this cluster runs an earlier version without private jobs, \
         containers and secrets: upgrade all its coordinators, or let everybody read this job \
         with --public (`public = true` in a job file)",
    );
    assert_eq!((cluster.commands().len(), cluster.uploads()), (0, 0));
}

/// Describes a job with `--indices LIST --max-running LIMIT`.
fn throttled(list: &str, max_running: u32) -> ArraySpec {
    ArraySpec { indices: Some(list.to_owned()), max_running, ..ArraySpec::new(["true"]) }
}

#[test]
fn running_tasks_are_limited_by_the_option_or_by_the_suffix_of_the_indices() {
    for (list, limit, per_machine, expected) in [
        ("0-15%0", 0, 9, (16, 0, 9)),
        ("0-15%4", 0, 0, (16, 4, 4)),
        ("0-15:2, 99 % 4", 4, 3, (9, 4, 3)),
        ("0-15", 10_000, 20_000, (16, 10_000, 10_000)),
    ] {
        let cluster = FakeCluster::with([]);
        submit(&cluster, &ArraySpec { per_machine, ..throttled(list, limit) }).unwrap();
        let [Kind::SubmitArray(job)] = &cluster.commands()[..] else { panic!("{list}") };
        assert_eq!((job.tasks, job.max_running, job.per_machine), expected, "{list}");
    }
}

#[test]
fn a_limit_on_running_tasks_is_divided_among_the_rented_machines() {
    let spec = ArraySpec { max_running: 5, ..job_with_price(2, "1", "1") };
    let cluster = FakeCluster::with(unlike_machines());
    submit(&cluster, &spec).unwrap();
    let [Kind::SubmitArray(job)] = &cluster.commands()[..] else { panic!("no job was submitted") };
    assert_eq!((job.max_running, job.per_machine), (5, 2));
}

#[test]
fn a_limit_on_running_tasks_that_cannot_work_is_refused() {
    let (older, rent) =
        (Market::new([]).rules_version(6).start(), job_with_price(3, "1", "1").rent);
    for (spec, text) in [
        (throttled("0-15%", 0), "as in 0-15%4"),
        (throttled("0-7%2,8-15%2", 0), "as in 0-15%4"),
        (throttled("0-15", 10_001), "at most 10000"),
        (throttled("0-15%0", 5), "different limits"),
        (throttled("0-15%4", 5), "different limits"),
        (ArraySpec { gang: true, indices: None, ..throttled("", 2) }, "a gang runs all"),
        (ArraySpec { rent, ..throttled("0-15%2", 0) }, "would pay for 3 machines"),
    ] {
        let error =
            spec.prepare(".".as_ref(), older.client.observer()).err().unwrap().message_with_hint();
        assert!(error.contains(text), "{error}");
    }
    let error = submit(&older, &throttled("0-15%4", 0)).unwrap_err().message_with_hint();
    assert!(error.contains("too old for --max-running") && older.uploads() == 0, "{error}");
}
