//! Plans of trainings on the account's own and borrowed machines, as `docs/use/trainings.md` describes them under
//! "Training on your own and borrowed machines".

use crate::{
    fake::{BUYER, FakeCluster, Machine, Market, assert_line, assert_refused, id, machine, name},
    language,
};
use matrixai_client::{
    Result,
    format::short_id,
    training::{
        RentalOptions,
        language::{RentalPlan, SyncMode},
        table::{TableJob, TableJobOptions, TablePlan},
    },
    v1::{self, command::Kind},
};

const DAY_S: u64 = 86_400;
const CHECKED: &str = "in-house, by other machines of the same owner, which are not independent";

fn lab_machine(number: u32) -> Machine {
    machine(&format!("lab-{number}"), "1").unoffered()
}

/// Describes a cluster in which the buyer has no money, and has borrowed these machines.
fn lab(machines: impl IntoIterator<Item = Machine>) -> Market {
    Market::new(machines).account(BUYER, "0").loan("lab", true)
}

fn offers() -> [Machine; 3] {
    [machine("ann-1", "0.1"), machine("bob-1", "0.2"), machine("cat-1", "0.3")]
}

fn own_machines() -> RentalOptions {
    RentalOptions { own_machines: true, ..Default::default() }
}

fn plan_table(cluster: &FakeCluster, rental: RentalOptions) -> (TableJob, TablePlan) {
    let rows: String = (0..50)
        .map(|row| format!("{},{}\n", row % 23, ["no", "yes"][usize::from(row % 23 > 9)]))
        .collect();
    let reader = cluster.reader_of("customers.csv", &format!("calls,cancelled\n{rows}"));
    let (data, label, may_fall_back) =
        ("customers.csv".into(), "cancelled".to_owned(), rental.may_fall_back());
    let options = TableJobOptions { data, label, rental, ..Default::default() };
    let mut job = TableJob::from_options(&options, &reader).unwrap();
    let plan = cluster.run(job.plan_on(&cluster.client, &cluster.signer, may_fall_back)).unwrap();
    (job, plan)
}

fn plan_language(
    cluster: &FakeCluster,
    sync: Option<SyncMode>,
    rental: &RentalOptions,
) -> Result<(RentalPlan, String)> {
    let job = language::job(cluster, sync);
    let plan = cluster.run(job.plan(&cluster.client, &cluster.signer, rental))?;
    let summary = job.summary_with(&plan);
    Ok((plan, summary))
}

/// Returns the order of the only command so far, which must be an in-house training without any price.
#[track_caller]
fn submitted_order(cluster: &FakeCluster) -> v1::OrderTerms {
    let commands = cluster.commands();
    let [Kind::SubmitTraining(command)] = &commands[..] else { panic!("{commands:?}") };
    let order = command.order.clone().unwrap();
    assert_eq!(
        (command.in_house, &order.price_limit[..], &order.total_limit[..]),
        (true, "0", "0")
    );
    order
}

#[test]
fn a_table_falls_back_to_the_fastest_borrowed_machines_and_waits_for_busy_ones() {
    let machines = [
        lab_machine(1).gops(10),
        lab_machine(2).status("rented"),
        lab_machine(3).gops(20),
        lab_machine(4).gops(80),
    ];
    let cluster = lab(machines).start();
    let (job, plan) = plan_table(&cluster, RentalOptions::default());
    assert!(plan.refusal.is_none(), "{:?}", plan.refusal);
    assert_eq!(
        Vec::from_iter(plan.machines.iter().map(|of| name(&of.id))),
        ["lab-4", "lab-2", "lab-3"]
    );
    for line in [
        &format!("  checks      {CHECKED}"),
        "  cost        nothing",
        "Your own and borrowed machines are used, because the market has too few suitable machines.",
    ] {
        assert_line(&plan.summary, line);
    }
    cluster.run(job.submit(&cluster.client, &cluster.signer)).unwrap();
    let order = submitted_order(&cluster);
    assert_eq!((order.machines, order.duration_s, order.start_deadline_s), (3, DAY_S, 7 * DAY_S));
}

#[test]
fn a_job_runs_in_house_only_on_request_or_if_it_cannot_rent() {
    let market = || lab(offers().into_iter().chain([lab_machine(1), lab_machine(2)]));
    let rich = || market().account(BUYER, "100");
    for (market, rental, is_in_house, reason) in [
        (rich(), RentalOptions::default(), false, None),
        (rich().delegated_key("5"), RentalOptions::default(), false, None),
        (rich(), own_machines(), true, None),
        (market(), RentalOptions::default(), true, Some("the account cannot pay")),
        (
            rich().delegated_key("0"),
            RentalOptions::default(),
            true,
            Some("this key's daily budget cannot pay"),
        ),
        (
            market(),
            RentalOptions { total_limit: Some("1".into()), ..Default::default() },
            false,
            None,
        ),
        (
            market(),
            RentalOptions { verifiers: Some("true".into()), ..Default::default() },
            false,
            None,
        ),
        (market().rules_version(6), RentalOptions::default(), false, None),
    ] {
        let cluster = market.start();
        let (table, table_plan) = plan_table(&cluster, rental.clone());
        let (plan, summary) = plan_language(&cluster, None, &rental).unwrap();
        assert_eq!([table.is_in_house(), plan.is_in_house()], [is_in_house; 2], "{summary}");
        for summary in [summary, table_plan.summary] {
            let given = summary.split_once("machines are used, because ").map(|(_, reason)| reason);
            assert_eq!(
                given,
                reason.map(|reason| format!("{reason} for rented machines.")).as_deref()
            );
        }
    }
}

#[test]
fn both_modes_train_on_one_machine_or_on_several() {
    for sync in [SyncMode::Rounds, SyncMode::Step] {
        for (machines, checks) in
            [(1, "none, because no second machine fits the job"), (3, CHECKED)]
        {
            let cluster = lab((1..=machines).map(lab_machine)).start();
            let rental = RentalOptions { machines: Some(8), ..own_machines() };
            let (plan, summary) = plan_language(&cluster, Some(sync), &rental).unwrap();
            assert_line(&summary, &format!("Checks    {checks}"));
            assert!(!summary.contains("erifie") && !summary.contains("MAI"), "{summary}");
            assert!(plan.verifying_machines().is_empty());
            let job = language::job(&cluster, Some(sync));
            cluster.run(job.submit(&cluster.client, &cluster.signer, &plan)).unwrap();
            let order = submitted_order(&cluster);
            // The order admits machines of a quarter of the planned 40 Gop/s.
            assert_eq!(
                (order.machines, order.duration_s, &order.query[..]),
                (machines, DAY_S, "speed.fgemm >= 10000000000")
            );
        }
    }
}

#[test]
fn a_refusal_says_what_the_machines_lack() {
    let small = lab_machine(1).hardware(|has| has.ram_bytes = 1 << 10);
    let accept = format!(
        "Account {} offers you its machines free of charge, and `matrixai machine borrow {}` accepts them",
        short_id(&id("lab")),
        hex::encode(id("lab"))
    );
    for (market, query, parts) in [
        (Market::new([]), None, ["has accepted no loan", "`matrixai machine lend`"]),
        (Market::new([lab_machine(1)]).loan("lab", false), None, ["has accepted no loan", &accept]),
        (
            lab([lab_machine(1).status("offline")]),
            None,
            ["of 1 own or borrowed machine, none is online", "machine list"],
        ),
        (lab([lab_machine(1).unmeasured()]), None, ["none has a measured speed yet", "try again"]),
        (
            lab([small]),
            None,
            ["of memory, but the largest of 1 own or borrowed machine has", "smaller model"],
        ),
        (
            lab([lab_machine(1), lab_machine(2)]),
            Some("cores > 4"),
            ["of 2 own or borrowed machines", "none has `cores > 4`"],
        ),
    ] {
        let (cluster, rental) =
            (market.start(), RentalOptions { query: query.map(str::to_owned), ..own_machines() });
        let language = plan_language(&cluster, None, &rental).unwrap_err();
        for error in [plan_table(&cluster, rental).1.refusal.unwrap(), language] {
            let text = error.message_with_hint();
            assert!(
                error.name() == "no_machines" && parts.iter().all(|part| text.contains(part)),
                "{text}"
            );
        }
        assert_eq!(cluster.uploads(), 0);
    }
}

#[test]
fn the_refusal_of_a_rental_mentions_in_house_machines() {
    let refusal = "the job needs machines of 2 owners other than you, but the market has 1 measured machine of 1 \
                   owner: see `matrixai market list`, or train on this machine with --here";
    let cluster = FakeCluster::with([machine("ann-1", "0.1"), machine("you-1", "0.1")]);
    let rental = RentalOptions { total_limit: Some("1".into()), ..Default::default() };
    let hint = "With --own-machines and no budget, the job uses your own and borrowed machines free of charge";
    assert_refused(
        plan_language(&cluster, None, &rental),
        "no_machines",
        &format!("{refusal}. {hint}"),
    );

    let cluster = lab([machine("ann-1", "0.1"), lab_machine(1).status("offline")]).start();
    let second = "Your own and borrowed machines cannot run the job either: of 1 own or borrowed machine, none is \
                  online and unrented: see `matrixai machine list`";
    assert_refused(
        plan_language(&cluster, None, &RentalOptions::default()),
        "no_machines",
        &format!("{refusal}. {second}"),
    );
}

#[test]
fn a_job_file_has_either_a_spending_limit_or_own_machines() {
    let cluster = FakeCluster::with([]);
    let reader = cluster.reader_of("t.csv", &format!("a,b\n{}", "1,x\n2,y\n3,x\n".repeat(20)));
    let read = |order: &str| {
        let text = format!("[data]\nfile = 't.csv'\nlabel = 'b'\n[order]\n{order}");
        TableJob::from_job_file("job.toml".as_ref(), &text, &reader)
    };
    let order = read("own_machines = true\nduration_s = '2h'\nstart_deadline_s = 60")
        .unwrap()
        .submitted_order();
    assert_eq!((order.duration_s, order.start_deadline_s), (7_200, 60));
    assert!(read("").unwrap_err().message().contains("has no `total_limit`"));
    assert!(
        read("own_machines = true\ntotal_limit = '1'")
            .unwrap_err()
            .message()
            .contains("rents nothing")
    );
}
