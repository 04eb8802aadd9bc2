//! Scenario syntax for retirement, records and budgets.

use super::{Args, World};
use matrixai_proto::v1::{self, RecordKind, admin_action, command::Kind};
use matrixai_state::{
    ids::{AgreementId, JobId, OfferId},
    records::RetirementPolicy,
};
use std::collections::BTreeMap;

/// Builds `recall job=j`, or returns `None` for any other command. Its arguments are:
///
/// - `records_of=k` sends the records of another subject, and `proof=p` a command that was saved earlier.
/// - `skip=1` leaves out the first record, and `take=1` all but the first.
/// - `forged=record`, `position`, `path` or `end` changes that field of the proof.
pub(super) fn command(world: &World, command: &str, args: &Args<'_>) -> Option<Kind> {
    (command == "recall").then(|| {
        let mut recall = match args.get("proof") {
            Some(name) => world.proofs[name].clone(),
            None => recall(world, args),
        };
        match (args.get("forged"), recall.records.last_mut()) {
            (Some("record"), Some(proven)) => *proven.record.last_mut().unwrap() ^= 1,
            (Some("position"), Some(proven)) => proven.position ^= 1,
            (Some("path"), Some(proven)) => proven.record_path.push(vec![0; 32]),
            (Some("end"), _) => recall.end += 1,
            _ => {}
        }
        Kind::Recall(recall)
    })
}

fn recall(world: &World, args: &Args<'_>) -> v1::Recall {
    let job = args.required("job");
    let all = world.records.of(world.named(args.get("records_of").unwrap_or(job))).into_iter();
    let sent = all.skip(args.number("skip", 0) as usize).take(args.number("take", 99) as usize);
    world.records.recall(&world.state, world.job(job), &sent.collect::<Vec<_>>())
}

/// Runs `proof p job=j`, which saves a `Recall` whose proofs end in the current root.
pub(super) fn save_proof(world: &mut World, line: &str, place: &str) {
    let (name, rest) = line.split_once(' ').unwrap();
    let recall = recall(world, &Args::new(rest, place));
    world.proofs.insert(name.to_owned(), recall);
}

/// Parses `propose do=retirement after=60 count=2 bytes=4096`, with the default policy's values for
/// omitted arguments.
pub(super) fn retirement(args: &Args<'_>) -> admin_action::Kind {
    let default = RetirementPolicy::DEFAULT;
    admin_action::Kind::SetRetirement(v1::RetirementPolicy {
        after_s: args.number("after", default.after_s.into()) as u32,
        count_max: args.number("count", default.count_max.into()) as u32,
        bytes_max: args.number("bytes", default.bytes_max),
    })
}

/// Parses `propose do=budgets total=65536 account=4096 log=9 unfunded=4096 unfunded_log=9 funded=1MAI`.
/// Omitted limits are none, and the total is 1 GiB.
pub(super) fn budgets(args: &Args<'_>) -> admin_action::Kind {
    admin_action::Kind::SetBudgets(v1::Budgets {
        total_state_bytes: args.number("total", 1 << 30),
        account_state_bytes: args.number("account", 0),
        daily_log_bytes: args.number("log", 0),
        unfunded_state_bytes: args.number("unfunded", 0),
        unfunded_daily_log_bytes: args.number("unfunded_log", 0),
        funded_balance: args.money("funded", "1MAI"),
    })
}

/// Asserts where subjects are, as in `see where a=state b=records c=recalled`.
pub(super) fn see_places(world: &World, line: &str, place: &str) {
    for (name, wanted) in Args::new(line, place).pairs() {
        let (state, id) = (&world.state, world.named(name));
        let is_present = state.is_resident(JobId(id))
            || state.offer(OfferId(id)).is_some()
            || state.agreement(AgreementId(id)).is_some()
            || state.deletion(id).is_some();
        let seen = match (world.records.of(id).is_empty(), is_present) {
            (false, _) if state.is_recalled(JobId(id)) => "recalled",
            (false, false) => "records",
            (true, true) => "state",
            (false, true) | (true, false) => panic!("{place}: {name} is in both or in neither"),
        };
        assert_eq!(seen, wanted, "{place}: {name}");
    }
}

/// Returns the fields of a retired job's records that `see record` can check.
pub(super) fn fields(world: &World, name: &str, place: &str) -> BTreeMap<&'static str, String> {
    let (id, job) = (world.named(name), world.job(name));
    let all = || world.records.all.iter().map(|placed| &placed.record).filter(|of| of.id == id);
    let count = |kind| all().filter(|record| record.kind() == kind).count().to_string();
    let summary = all().find_map(|record| record.job.clone());
    let summary = summary.unwrap_or_else(|| panic!("{place}: no record"));
    let signatures = world.state.bucket_signatures(job);
    let signatures = ('a'..='z').find(|of| signatures == Some(super::named_hash(&of.to_string())));
    let holders = world.state.machines().filter_map(|of| world.state.machine_key(job, of.id));
    let mut tables = all().flat_map(|record| &record.tables);
    BTreeMap::from([
        ("records", count(RecordKind::Job)),
        ("amendments", count(RecordKind::Amendment)),
        ("state", summary.state),
        ("tasks", summary.tasks.to_string()),
        ("machines", summary.machines.to_string()),
        ("cost", summary.cost),
        ("deleted", u8::from(world.state.deletion(id).is_some()).to_string()),
        ("keys", world.state.account_keys(job).count().to_string()),
        ("machine_keys", holders.count().to_string()),
        ("pool_sales", u8::from(tables.any(|rows| rows.table == "pool_sales")).to_string()),
        ("signatures", signatures.map(String::from).unwrap_or_default()),
    ])
}

/// Returns the fields that `see budgets` can check.
pub(super) fn budget_fields(world: &World) -> BTreeMap<&'static str, String> {
    let (used, unfunded) = world.state.used_state_bytes();
    BTreeMap::from([("used", used.to_string()), ("unfunded", unfunded.to_string())])
}
