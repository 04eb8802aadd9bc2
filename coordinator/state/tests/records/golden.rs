//! The stored bytes of records. A record never changes, so every later release must open these. If the
//! state machine writes other bytes, add its new lines and keep the old ones in a file of their own.

use super::{machines, with_large_job};
use crate::{
    common::{World, language},
    format::check,
};
use matrixai_proto::v1::{self, RecordKind};
use matrixai_state::{
    ids::{AgreementId, JobId, MachineId, OfferId},
    records::{self, Content},
};
use prost::Message as _;

const RECORDS: &str = include_str!("../golden/records.txt");
const BLOCK: &str = include_str!("../golden/block_record.txt");

fn line(name: &str, record: &v1::Record) -> String {
    format!("{name} {}\n", hex::encode(record.encode_to_vec()))
}

/// Checks the record of a block, which takes too long to produce a second time.
pub(super) fn check_block(record: &v1::Record) {
    check("block_record", BLOCK, &line("block", record));
}

#[test]
fn records_keep_their_bytes() {
    let first = |world: &World, name, kind| {
        let all = world.records.of(world.named(name));
        all.into_iter().find(|placed| placed.record.kind() == kind).unwrap().record.clone()
    };
    let market = language::world_of(include_str!("../scenarios/retirement_market.txt"));
    let commands = language::world_of(include_str!("../scenarios/recall_commands.txt"));
    let volumes = language::world_of(include_str!("../scenarios/retirement.txt"));
    // Only the last part of a job can be small.
    let large = with_large_job();
    let mut part = large.records.all.last().unwrap().record.clone();
    part.tables.drain(..part.tables.len() - 1);
    let team = language::world_of(include_str!("../scenarios/member_budgets.txt"));
    let usage =
        team.records.all.iter().find(|placed| placed.record.kind() == RecordKind::Usage).unwrap();
    let records = [
        ("array", first(&commands, "secret", RecordKind::Job)),
        ("amendment", first(&commands, "secret", RecordKind::Amendment)),
        ("training", first(&market, "j", RecordKind::Job)),
        ("offer", first(&market, "o", RecordKind::Offer)),
        ("agreement", first(&market, "r", RecordKind::Agreement)),
        ("volume", first(&volumes, "home", RecordKind::Volume)),
        ("part", part),
        ("machine", machines::retired().records.all[0].record.clone()),
        ("usage", usage.record.clone()),
    ];
    check("records", RECORDS, &records.map(|(name, record)| line(name, &record)).concat());
}

#[test]
fn recorded_bytes_can_be_opened() {
    let mut kinds = Vec::new();
    for (name, text) in RECORDS.lines().chain(BLOCK.lines()).map(|of| of.split_once(' ').unwrap()) {
        let record = v1::Record::decode(hex::decode(text).unwrap().as_slice()).unwrap();
        let mut state = language::world_of("tick").state;
        state.restore(&record).unwrap();
        let (id, contents) =
            (record.id[..].try_into().unwrap(), records::contents(&record).unwrap());
        let job = JobId(id);
        let is_restored = match name {
            "array" => state.array(job).unwrap().done == 1 && state.account_keys(job).count() == 1,
            "training" => state.training_receipt(job).unwrap().state == "settled",
            "offer" => state.offer(OfferId(id)).is_some() && state.is_by_second(OfferId(id)),
            "agreement" => state.agreement(AgreementId(id)).unwrap().paid.units() == 100_000_000,
            "amendment" | "volume" => {
                state.deletion(id).is_some() && contents == [Content::Deletion]
            }
            "part" => state.array_reports(job, 0).last().unwrap().0 == 2_854,
            "machine" => state.supports_step_sync(MachineId(id)),
            "block" => state.blocks().count() == 1 && matches!(contents[..], [Content::Receipt(_)]),
            "usage" => {
                let rows = records::usage(&record).unwrap();
                rows.iter().any(|(key, sum)| {
                    (&*key.member, &*key.project, sum.cost) == ("ann", "maps", 2_000_000_000)
                })
            }
            other => panic!("the record {other} is unknown"),
        };
        assert!(is_restored, "{name}");
        kinds.push(record.kind);
    }
    kinds.sort_unstable();
    kinds.dedup();
    let all = (1..100).filter(|number| RecordKind::try_from(*number).is_ok());
    assert_eq!(kinds, all.collect::<Vec<_>>(), "a kind of record has no example");
}

#[test]
fn rows_that_the_state_machine_has_not_written_are_refused() {
    let mut state = language::world_of("tick").state;
    for (table, rows) in [("nothing", vec![0]), ("accounts", vec![0]), ("offers", vec![1, 2])] {
        let tables = vec![v1::TableRows { table: table.to_owned(), rows }];
        let error = state.restore(&v1::Record { tables, ..v1::Record::default() }).unwrap_err();
        assert!(error.to_string().contains(table), "{error}");
    }
}
