//! Tests of retirement and budgets that scenario files cannot express.
#![allow(clippy::unwrap_used)]

mod golden;
mod machines;
mod migration;
mod scenarios;

use crate::common::{
    EnvelopeOptions, LIFE_MS, World,
    language::{self, command_of, run_lines},
    records::{RecordStore, fixed_views},
};
use matrixai_proto::v1::{self, RecordKind, command::Kind};
use matrixai_state::{
    Outcome, State, Task,
    blocks::light::{self, NoProof},
    budgets::Budgets,
    ids::{JobId, OfferId},
    records::{self, Content, TILE_RECORDS},
};
use prost::Message as _;

/// A network in which `alice` has a machine for her array jobs.
const OWN_MACHINE: &str = "
    alice: create_account ; enrol machine=m1 => done ; done
    n1: online machine=m1 => done
    m1: capacity cores=1 => done";

/// Submits jobs of `alice` that wait, all in one entry, and returns their ids.
fn submit_many(world: &mut World, count: usize) -> Vec<JobId> {
    let submit = command_of(world, "alice", "array held=1", "many");
    let outcomes = apply_many(world, vec![submit; count]);
    let id = |outcome: Outcome| match outcome {
        Outcome::Done { id } => JobId(id.unwrap()),
        Outcome::Refused(refusal) => panic!("{refusal}"),
    };
    outcomes.into_iter().map(id).collect()
}

fn cancel_many(world: &mut World, jobs: &[JobId]) {
    let cancel = |job: &JobId| Kind::CancelJob(v1::CancelJob { job: job.0.into() });
    let outcomes = apply_many(world, jobs.iter().map(cancel).collect());
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::DONE));
}

fn apply_many(world: &mut World, commands: Vec<Kind>) -> Vec<Outcome> {
    let envelope =
        |part: &[Kind]| world.envelope("alice", part.to_vec(), &EnvelopeOptions::default());
    let envelopes = commands.chunks(200).map(envelope).collect();
    world.apply(envelopes).results.iter().flat_map(|result| result.outcomes.to_vec()).collect()
}

#[test]
fn records_are_proven_in_sealed_tiles_and_in_the_open_one() {
    let mut world = language::world_of(OWN_MACHINE);
    world.retire_at_once();
    let jobs = submit_many(&mut world, 800);
    cancel_many(&mut world, &jobs);
    world.tick();
    assert_eq!((world.last.tiles.len(), world.state.records_end()), (3, 800));
    assert_eq!(world.state.retired_totals().jobs["cancelled"], 800);
    assert_eq!(world.records.compared, 800);
    for position in [0, 255, 256, 767, 768, 799] {
        let job = world.records.jobs().nth(position).unwrap();
        let recall = world.records.recall(&world.state, job, &world.records.of(job.0));
        let mut misplaced = recall.clone();
        misplaced.records[0].position ^= TILE_RECORDS;
        assert_eq!(world.submit_one("n1", Kind::Recall(misplaced)).to_parts().1, "bad_proof");
        assert_eq!(world.submit_one("n1", Kind::Recall(recall)), Outcome::DONE);
        assert!(world.state.is_recalled(job));
    }
    world.finish();
}

/// Returns a world in which the job `large` has retired with 2,855 reports. That number leaves only three
/// for the last page, which is in the golden file.
fn with_large_job() -> World {
    let mut world = language::world_of(OWN_MACHINE);
    run_lines(&mut world, "alice: array tasks=2855 alone=1 output=o => done as large");
    while world.state.closed_ms(world.job("large")).is_none() {
        let mut reports = Vec::new();
        for assignment in world.state.assignments(world.machine("m1")) {
            let Task::Array { attempt, first, end, .. } = assignment.task else { continue };
            let text =
                |at| format!("blocks job=large attempt={attempt} first={at} count=1 records=r");
            reports.extend((first..end).map(|at| command_of(&world, "m1", &text(at), "large")));
        }
        world.now_ms += 1;
        for part in reports.chunks(200) {
            assert!(
                world.submit("m1", part.to_vec()).outcomes.iter().all(|of| *of == Outcome::DONE)
            );
        }
    }
    run_lines(&mut world, "admin: propose do=retirement after=0 => done\ntick");
    world
}

#[test]
fn a_large_job_has_parts_and_is_recalled_with_any_of_them() {
    let mut world = with_large_job();
    let job = world.job("large");
    let records: Vec<v1::Record> =
        world.records.of(job.0).into_iter().map(|placed| placed.record.clone()).collect();
    let (first, parts) = records.split_first().unwrap();
    assert!(parts.len() >= 2 && first.parts as usize == parts.len(), "{}", parts.len());
    assert!(parts.iter().all(|part| part.kind() == RecordKind::Part && part.job.is_none()));
    // A record's own fields and the names of its tables take less than 1 KiB.
    assert!(records.iter().all(|record| record.encoded_len() < 65 << 10));
    let whole = fixed_views(&world.view(), job);
    assert_eq!((world.view().array_reports(job, 0).count(), world.records.compared), (2_855, 1));

    run_lines(
        &mut world,
        "n1: recall job=large skip=1 => unknown_job
         n1: recall job=large take=1 => done
         alice: array tasks=2855 held=1 each_of=large => done as reader
         see array reader waiting=2855",
    );
    assert!(world.state.array_reports(job, 0).count() < 2_855);
    run_lines(&mut world, "n1: recall job=large skip=1 => done");
    assert_eq!(fixed_views(&world.state, job), whole);
    run_lines(&mut world, "alice: cancel job=reader => done\nwait 5m\nsee where large=records");
    world.finish();
}

/// A recall may lack the part with the rows through which other rows are found and removed.
#[test]
fn a_recalled_job_brings_no_disputes_into_the_state() {
    let mut world = language::world_of(include_str!("scenarios/dispute_rules.txt"));
    run_lines(&mut world, "bob: cancel job=a => done");
    let (records, mut state) = world.records.clone().drain(world.state.clone());
    let view = records.restored(&state);
    let job = records.jobs().find(|job| view.disputes_in(*job).next().is_some()).unwrap();
    let mut signer = world.fork();
    signer.now_ms = state.now_ms();
    let recall = Kind::Recall(records.recall(&state, job, &records.of(job.0)));
    let envelope = signer.envelope("n1", vec![recall], &EnvelopeOptions::default());
    apply(&mut state, signer.now_ms, vec![envelope]);
    assert!(state.is_recalled(job) && state.disputes().all(|row| row.job != job));
    assert_eq!(fixed_views(&records.restored(&state), job), fixed_views(&view, job));
}

/// Applies an entry to a single state, without the harness's checks.
fn apply(state: &mut State, now_ms: u64, envelopes: Vec<Vec<u8>>) -> matrixai_state::Applied {
    let entry = v1::LogEntry { now_ms, rules_version: matrixai_state::rules::NEWEST, envelopes };
    state.apply(state.index() + 1, &entry.encode_to_vec())
}

#[test]
fn a_reused_command_id_never_creates_the_id_of_something_retired() {
    let mut world = language::world_of(OWN_MACHINE);
    let lines = |suffix: &str, outcome: &str| {
        let created = |name| match outcome {
            "done" => format!("done as {name}{suffix}"),
            _ => outcome.to_owned(),
        };
        let outcomes = ["job", "offer", "volume"].map(created).join(" ; ");
        format!(
            "alice [id=7]: array held=1 ; offer machine=m1 ; create_volume name=v => {outcomes}"
        )
    };
    let end = |suffix: &str| {
        format!(
            "alice: cancel job=job{suffix} ; withdraw offer=offer{suffix} ; delete_volume \
             volume=volume{suffix} => done ; done ; done"
        )
    };
    run_lines(&mut world, &format!("{}\n{}\nwait 11m", lines("0", "done"), end("0")));
    run_lines(&mut world, &lines("", "id_reused"));
    world.retire_at_once();
    for suffix in ["1", "2"] {
        world.now_ms += 11 * LIFE_MS;
        run_lines(&mut world, &format!("tick\n{}\n{}", lines(suffix, "done"), end(suffix)));
    }
    let ids: std::collections::BTreeSet<_> = world.names.values().collect();
    assert_eq!(ids.len(), 9);
    // The commands of one envelope still refer to each other by position.
    run_lines(&mut world, "alice: array held=1 ; array after_command=0 => done as a ; done as b");
    assert_eq!(world.state.array(world.job("b")).unwrap().after, 1);
    world.finish();
}

#[test]
fn a_recall_is_needed_whenever_the_job_could_be_absent() {
    let mut world = language::world_of(OWN_MACHINE);
    run_lines(&mut world, "alice: array held=1 ; array held=1 => done as open ; done as closed");
    run_lines(&mut world, "alice: cancel job=closed => done");
    let needs = |world: &World| {
        ["open", "closed"].map(|name| world.state.needs_recall(world.job(name), world.now_ms))
    };
    assert_eq!(needs(&world), [false, false]);
    run_lines(&mut world, "at +86390s\ntick\nsee where closed=state");
    assert_eq!(needs(&world), [false, true]);
    run_lines(&mut world, "at +10s\ntick\nsee where closed=records");
    assert_eq!(needs(&world), [false, true]);
    // With this policy, an open job can close and retire while an envelope is on its way.
    run_lines(&mut world, "admin: propose do=retirement after=0 => done");
    assert_eq!(needs(&world), [true, true]);
}

/// Returns the records and the state of a network whose first block has retired, and the training whose
/// receipt is in that block.
fn with_retired_block() -> (RecordStore, State, JobId) {
    let mut world = language::world_of(&format!(
        "genesis nodes=1 block_bp=1 block_epochs=1\n{}",
        crate::blocks::SETUP
    ));
    run_lines(&mut world, "carol: submit machines=1 => done as j\ncarol: cancel job=j => done");
    crate::blocks::write_block(&mut world);
    let job = world.job("j");
    let number = light::verify(
        &world.state.prove_receipt(job).unwrap(),
        &world.state.training_receipt(job).unwrap(),
    );
    let number = number.unwrap().header.number;
    run_lines(&mut world, "admin: propose do=retirement after=0 => done");
    // Thousands of beacon rounds are applied to one replica only.
    while world.state.blocks().next().unwrap().header.number <= number {
        world.now_ms += 1_000;
        let beat = world.envelope("n1", vec![world.beat_of(&[1])], &EnvelopeOptions::default());
        let before = world.state.clone();
        let applied = apply(&mut world.state, world.now_ms, vec![beat]);
        world.records.observe((&before, &world.state), &[], &applied);
    }
    world.state.check_invariants().unwrap();
    (world.records, world.state, job)
}

#[test]
fn a_receipt_is_proven_after_its_job_and_its_block_have_retired() {
    let (store, mut state, job) = with_retired_block();
    assert_eq!(state.blocks().count(), 1_024);
    state.restore(&store.of(job.0)[0].record).unwrap();
    assert_eq!(state.prove_receipt(job), Err(NoProof::Never));
    let has_receipt =
        |record: &&v1::Record| records::contents(record).unwrap().contains(&Content::Receipt(job));
    let block = store.all.iter().map(|placed| &placed.record).find(has_receipt).unwrap();
    state.restore(block).unwrap();
    let (proof, receipt) =
        (state.prove_receipt(job).unwrap(), state.training_receipt(job).unwrap());
    let header = light::verify(&proof, &receipt).unwrap().header;
    assert_eq!(
        (block.kind(), &block.id[..]),
        (RecordKind::Block, &records::block_id(header.number)[..])
    );
    golden::check_block(block);
}

#[test]
fn estimates_of_earnings_include_retired_agreements() {
    let mut world = language::world_of(
        "alice: create_account ; enrol machine=m1 => done ; done
         dave: create_account ; enrol machine=m2 => done ; done
         bob: create_account ; faucet amount=50MAI => done ; done
         n1: online machine=m1 ; online machine=m2 => done ; done
         measure m1 m2
         alice: offer machine=m1 price=1MAI => done
         bob: order price=1MAI duration=3600 => done
         agreement a
         at +2h
         dave: offer machine=m2 price=1MAI => done as o",
    );
    let daily = |world: &World| world.state.outlook(OfferId(world.named("o"))).unwrap().daily;
    let before = daily(&world);
    assert!(matches!(before[..], [earned] if !earned.is_zero()), "{before:?}");
    run_lines(
        &mut world,
        "admin: propose do=retirement after=0 => done\ntick\nsee where a=records",
    );
    assert_eq!(daily(&world), before);
}

#[test]
fn disputes_go_on_when_the_state_is_full() {
    let mut world = language::world_of(include_str!("scenarios/dispute_rules.txt"));
    run_lines(
        &mut world,
        "repeat 100 bob: array held=1 => done
         admin: propose do=budgets total=65536 account=1 => done
         bob: array => state_full
         bob: dispute job=a task=1 => done as last
         game last finding=narrowed last=yes
         m1: play dispute=last => done
         majority: judge dispute=last wrong=defender => done
         see dispute last verdict=defender_lost",
    );
    world.finish();
}

#[test]
fn only_new_public_networks_limit_their_unfunded_accounts() {
    let budgets = |genesis: &str| language::world_of(&format!("{genesis}\ntick")).state.budgets();
    let (test, public) =
        (budgets("genesis test=1"), budgets("genesis test=0 faucet_daily=0 faucet_total=0"));
    assert_eq!((test.unfunded_state_bytes, test.unfunded_daily_log_bytes), (0, 0));
    assert_eq!(
        (public.unfunded_state_bytes, public.unfunded_daily_log_bytes),
        (32 << 20, 128 << 20)
    );
    for budgets in [test, public] {
        assert_eq!(budgets.total_state_bytes, Budgets::GLOBAL_ONLY.total_state_bytes);
        assert_eq!(budgets.account_state_bytes, 512 << 20);
    }
}
