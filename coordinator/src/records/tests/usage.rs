//! A month's usage report from records. `MATRIXAI_REPORT_JOBS` sets the number of jobs, for a measurement.
#![allow(clippy::print_stdout)]

use super::{
    Opened,
    chain::{ANN, BOB, Chain, FAUCET, NODE},
};
use crate::{files::OsFiles, grpc::usage::Report};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{calendar::DAY_MS, sha256};
use matrixai_state::{Task, ids::MachineId};
use std::time::Instant;

const DAYS: u64 = 30;
const MEMBERS: u64 = 200;
const PROJECTS: u64 = 20;
/// The number of jobs in one envelope, and the time that each runs, in microseconds.
const BATCH: u64 = 25;
const RAN_US: u64 = 2_000;

/// Returns the number of machines. A short run has few, because idle machines look for work after every entry.
fn machines() -> u64 {
    if std::env::var_os("MATRIXAI_REPORT_JOBS").is_some() { 60 } else { 3 }
}

fn key(kind: &str, number: u64) -> [u8; 32] {
    sha256(&[kind.as_bytes(), &number.to_le_bytes()])
}

/// Gives Bob's account its members, machines and money.
fn laboratory() -> Chain {
    let mut chain = Chain::new();
    // Reports that arrive seconds apart would make every lease look late, and idle machines would steal it.
    chain.step_ms = 1;
    chain.apply(BOB, vec![Kind::FaucetDraw(v1::FaucetDraw { amount: FAUCET.to_string() })]);
    for number in 0..MEMBERS {
        let terms = v1::MemberTerms {
            role: "submit".into(),
            daily_budget: FAUCET.to_string(),
            ..Default::default()
        };
        let keys = vec![v1::DelegatedKey {
            key: key("member", number).into(),
            possession: vec![0; 64],
            expires_ms: 0,
        }];
        let grant = v1::GrantAccess {
            name: format!("member-{number}"),
            terms: Some(terms),
            keys,
            updates: false,
        };
        chain.apply(BOB, vec![Kind::GrantAccess(grant)]);
    }
    for machine_key in (0..machines()).map(|number| key("machine", number)) {
        let inventory = Some(v1::Inventory { cores: 1, ram_bytes: 1 << 30, ..Default::default() });
        let enrol = v1::EnrolMachine {
            machine_key: machine_key.into(),
            possession: vec![0; 64],
            inventory,
        };
        let machine = chain.apply(BOB, vec![Kind::EnrolMachine(enrol)])[0].0.into();
        chain.apply(
            NODE,
            vec![Kind::MachineOnline(v1::MachineOnline { machine, round_trip_us: 0 })],
        );
        let capacity =
            v1::DeclareCapacity { cores: 1, programs: "owner".into(), ..Default::default() };
        chain.apply(machine_key, vec![Kind::DeclareCapacity(capacity)]);
    }
    chain
}

/// Reports all leases of all machines, and returns their number.
fn finish_leases(chain: &mut Chain) -> u64 {
    let mut finished = 0;
    for machine_key in (0..machines()).map(|number| key("machine", number)) {
        let owed =
            chain.state.assignments(MachineId::of_key(chain.state.cluster_id(), &machine_key));
        let reports = Vec::from_iter(owed.into_iter().filter_map(|owed| {
            let Task::Array { job, attempt, .. } = owed.task else { return None };
            let (job, root) = (job.0.into(), vec![1; 32]);
            Some(Kind::BlocksDone(v1::BlocksDone {
                job,
                attempt,
                count: 1,
                ran_us: RAN_US,
                cpu_us: RAN_US,
                root,
                ..Default::default()
            }))
        }));
        if !reports.is_empty() {
            finished += reports.len() as u64;
            chain.apply(machine_key, reports);
        }
    }
    finished
}

fn run_day(chain: &mut Chain, day: u64, batches: u64) {
    chain.resume_ms = day * DAY_MS;
    let array = v1::SubmitArray {
        name: "job".into(),
        tasks: 1,
        program: Some(Default::default()),
        no_copies: true,
        ..Default::default()
    };
    let mut open = 0;
    for batch in day * batches..(day + 1) * batches {
        chain.project = format!("project-{}", batch % MEMBERS % PROJECTS);
        chain.apply(
            key("member", batch % MEMBERS),
            vec![Kind::SubmitArray(Box::new(array.clone())); BATCH as usize],
        );
        chain.project.clear();
        open += BATCH;
        while open > 5 * machines() {
            open -= finish_leases(chain);
        }
    }
    while open > 0 {
        open -= finish_leases(chain);
    }
    let listing = v1::PublishListing {
        name: format!("data-{day}"),
        kind: "data".into(),
        licence: "MIT".into(),
        price: (1_000_003 * day).to_string(),
        manifest: vec![1; 32],
        bytes: 1,
        vault: key("vault", day)[..16].into(),
        ..Default::default()
    };
    let listing = chain.apply(ANN, vec![Kind::PublishListing(Box::new(listing))])[0].0.into();
    chain.apply(key("member", day), vec![Kind::BuyListing(v1::BuyListing { listing })]);
}

#[test]
fn a_months_report_agrees_with_the_jobs_and_the_statement() {
    let jobs: u64 =
        std::env::var("MATRIXAI_REPORT_JOBS").map_or(5_250, |jobs| jobs.parse().unwrap());
    let (mut chain, batches) = (laboratory(), jobs.div_ceil(DAYS * BATCH));
    (1..=DAYS).for_each(|day| run_day(&mut chain, day, batches));
    let (dir, jobs) = (tempfile::tempdir().unwrap(), DAYS * batches * BATCH);
    let store = Opened::on(dir.path(), OsFiles);
    for tiles in chain.tiles.chunks(64) {
        store.add(tiles.to_vec());
        store.wait_durable().unwrap();
    }
    let report = |by: &str, last_day: u64| {
        let (account, by) = (chain.account(BOB).0.into(), vec![by.to_owned()]);
        let request = v1::GetUsageRequest {
            account,
            first_day: 1,
            last_day: last_day as u32,
            by,
            ..Default::default()
        };
        Report::of(&chain.state, request).unwrap().run(&store.reader(&chain.state)).unwrap()
    };
    let (mut slowest_s, mut difference) = (0.0_f64, 0);
    // Jobs and purchases belong to no machine, and purchases here to no project, which each makes one more row.
    for (by, rows) in
        [("member", MEMBERS), ("project", PROJECTS + 1), ("machine", machines() + 1), ("day", DAYS)]
    {
        let started = Instant::now();
        let reply = report(by, DAYS);
        slowest_s = slowest_s.max(started.elapsed().as_secs_f64());
        let total = reply.total.unwrap();
        assert_eq!((reply.rows.len() as u64, total.jobs), (rows, jobs), "by {by}");
        assert_eq!([total.core_ms, total.cpu_ms], [jobs * RAN_US / 1_000; 2]);
        let cost: i128 = reply.rows.iter().map(|row| row.cost.parse::<i128>().unwrap()).sum();
        difference += (FAUCET - chain.gains[&chain.account(BOB)] - cost).abs();
        assert!(
            cost > 0 && difference == 0,
            "the report differs from the statement by {difference}"
        );
    }
    assert_eq!(report("day", 10).total.unwrap().jobs, jobs / 3);
    println!("{{\"jobs\": {jobs}, \"report_s\": {slowest_s:.3}, \"difference\": {difference}}}");
}
