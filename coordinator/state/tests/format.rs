//! Golden-file tests: existing logs and snapshots must always decode in the same way.
//!
//! A failure here means that the format has changed. An intended change needs a new rules version
//! (for commands and rows) or an appended number (for refusals). Then copy the text that the
//! failing test prints into the golden file.
#![allow(clippy::unwrap_used)]

use crate::common::{EnvelopeOptions, World, language};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{Refusal, State, decode, ids, outcome::Outcome};
use prost::Message;
use std::fmt::Write;

pub(crate) fn check(name: &str, golden: &str, now: &str) {
    assert!(golden == now, "tests/golden/{name}.txt differs; it is now:\n{now}");
}

/// At least one example of each command, in order of field number.
pub(crate) const COMMANDS: &[&str] = &[
    "create_account recovery=other",
    "faucet amount=5MAI",
    "transfer to=bob amount=1",
    "enrol machine=m1",
    "revoke machine=m1",
    "campaign units=9 redundancy=3 interval=500",
    "commit unit=u",
    "reveal unit=u",
    "offer machine=m1 price=1MAI disk=10 reserve=2MAI grace=30",
    "withdraw offer=o",
    "submit machines=3",
    "cancel job=j",
    "task_done job=j round=1 v=2 attempt=3",
    "reduced job=j round=1",
    "replayed job=j segment=4 attempt=5",
    "opened job=j segment=4",
    "failed job=j reason=lost_input",
    "propose do=add_node key=n4 port=4",
    "approve proposal=p",
    "take_back proposal=p",
    "beat shares=1,3",
    "online machine=m1 rtt=1500",
    "lost machine=m1",
    "attest epoch=2 index=77",
    "announce version=2",
    "hold to=bob amount=1MAI for=60",
    "post hold=h amount=1",
    "void hold=h",
    "order machines=3 least=2 where=cores>=2 interruptible=1",
    "amend order=o machines=2 price=3MAI",
    "cancel_order order=o",
    "reprice offer=o price=2MAI reserve=3MAI",
    "end agreement=a",
    "rotate new=other",
    "recover of=alice new=other recovery=third",
    "payout to=bob",
    "begin agreement=a",
    "renew agreement=a for=7200",
    "burn amount=5MAI",
    "attest_machine machine=m1 quality=network value=125000000",
    "rows unit=u",
    "finding unit=u shown=2 wrong=1 row=3",
    "measure_network machine=m1 value=125000000",
    "rest machine=m1",
    "array away=default tasks=1000 cores=2 gpus_e2=50 resources=licence:1 open=1 every=0_3_*_*_* \
     urgent=1 grace=30 weight=5 or=4:100:2 per_machine=3 within=90 crashes=4 pinned=1 \
     prefer=cores limit=60 retries=1 fails=9 priority=5 input=a/b output=c query=cores>=4",
    "blocks job=j attempt=2 first=3 count=4 failed=1 records=r",
    "capacity cores=8 gpus=2 host=10.0.0.1 resources=licence:2 programs=owner rests=1 said=5000",
    "returned job=j attempt=2 end=3",
    "hold_job job=j",
    "lend to=bob weight=3 cores=16 hours=9",
    "borrow of=alice",
    "append job=j tasks=3 lines=l last=1",
    "room cores=6 gpus=1 ram=4096 resources=licence:1",
    "part job=j attempt=2 block=3 tasks=4 failed=1",
    "save job=j attempt=2 task=3 set=a bytes=4000 from=9 until=1",
    "unshare job=j with=bob",
    "fetched bytes=1000 took=3s",
    "own number=7 size=3",
    "ticket block=2",
    "draw block=2 forged=1",
    "write block=2 root=r",
    "vouch block=2 root=r",
    "hand_over",
    "checkpoint job=j attempt=2 round=1",
    "checked job=j attempt=3 round=1 totals=9",
    "aggregator_lost job=j attempt=2",
    "delivered job=j attempt=2",
    "sample job=j by=rig1 ram=4096",
    "verified job=j check=3 attempt=2 finding=opened",
    "verified job=j check=3 attempt=2 finding=differs",
    "rerun job=j attempt=2",
    "compared job=j attempt=2 fuel=9",
    "dispute job=j segment=4 bond=2MAI",
    "dispute job=j checkpoint=1",
    "dispute job=j task=3",
    "dispute job=j by=rig1",
    "play dispute=d round=2",
    "judge dispute=d hearing=3 finding=narrowed index=7 last=yes wrong=both",
    "dispute job=j vindicated=d",
    "evidence_space full=yes",
    "create_pool admit=cores>=2",
    "update_pool price=2MAI fee=0 admit=false",
    "join machine=m1",
    "leave machine=m1",
    "publish hosts=m1 applications=a",
    "unlist name=a",
    "buy listing=a",
    "allow job=a tokens=7",
    "allow job=a tokens=7 delivered=5",
    "create_volume name=home",
    "commit_volume volume=v manifest=a bytes=9 version=2",
    "commit_volume volume=v manifest=a job=j attempt=2",
    "delete_volume volume=v",
    "delete_job job=j",
    "renew_urls job=j signatures=s",
    "report_storage of=alice mib=5",
    "grant_keys job=j keys=m1",
    "confirm_machine machine=m1",
    "recall job=j proof=example",
    "access name=ci budget=1MAI lasts=+1h sellers=bob cores=4 gpus=1 weight=2",
    "revoke_access name=ci keeps=1",
    "withdraw_tokens amount=5MAI to=wallet",
    "auto_withdraw to=wallet threshold=5MAI keep=1MAI",
    "report_chain number=1,2 of=alice amount=5MAI balance=10MAI era=e1",
    "sign_reserve id=w era=e1",
    "sign_reserve signers=n1,n2,n3 nonce=2",
    "sign_reserve pause=1",
    "fund budget=subsidy amount=5MAI",
    "beacon of=1",
    "beacon step=complain of=2",
    "beacon step=activate",
    "beacon step=era era=1 nonce=2",
];

/// One example of each administrative action, in order of field number.
const ACTIONS: &[&str] = &[
    "add_node key=n4 port=4",
    "promote node=4",
    "remove node=4",
    "move node=4 port=5",
    "fee bp=250",
    "limits of=alice rate=10 burst=20 open_max=30 storage=40",
    "role of=alice role=operator",
    "threshold of=2",
    "campaign units=9 redundancy=3",
    "rules version=2",
    "minimum amount=5MAI",
    "issue amount=5MAI ref=wire-7",
    "redeem amount=5MAI ref=wire-8",
    "grant from=subsidy to=alice amount=5MAI ref=grant-9",
    "power power=literal-product times=5 free=100",
    "replace node=3 key=n4 port=4",
    "stake amount=5MAI",
    "disagreement policy=wrong_lose",
    "blocks bp=5000 epochs=75",
    "outage seconds=7200",
    "pardon machine=m1",
    "storage_price amount=5MAI",
    "retirement after=60 count=2 bytes=4096",
    "budgets total=65536 account=1 log=2 unfunded=3 unfunded_log=4 funded=5MAI",
    "suspend of=alice",
    "admit of=alice,bob",
    "close",
    "cancel jobs=j",
    "drain machine=m1",
    "erase jobs=j volumes=v",
    "portal url=https://portal.example.org",
    "reconcile up_to=7 spare=1",
    "rewards subsidy=5MAI blocks=0",
];

#[test]
fn actions_keep_their_bytes() {
    let world = World::new(&crate::common::TestGenesis::default());
    let mut now = String::new();
    let mut last = 0;
    for text in ACTIONS {
        let Kind::Propose(propose) =
            language::command_of(&world, "admin", &format!("propose do={text}"), "format")
        else {
            unreachable!("a proposal was asked for")
        };
        let bytes = propose.action.clone().unwrap().encode_to_vec();
        decode::command(v1::Command { kind: Some(Kind::Propose(propose)) }).unwrap();
        // A protobuf field number is the field's key without its low three bits, and the key is a
        // varint with seven bits per byte.
        let key = bytes.iter().take_while(|byte| **byte >= 0x80).count();
        let number = (0..=key).map(|at| u32::from(bytes[at] & 0x7f) << (7 * at)).sum::<u32>() >> 3;
        assert!(number > last, "{text}");
        last = number;
        writeln!(now, "{number:2} {} {}", text.split(' ').next().unwrap(), hex::encode(bytes))
            .unwrap();
    }
    check("actions", include_str!("golden/actions.txt"), &now);
}

#[test]
fn commands_keep_their_bytes_and_numbers() {
    let mut world = World::new(&crate::common::TestGenesis::default());
    let proven = v1::ProvenRecord {
        record: b"record".into(),
        position: 257,
        tile_records: 2,
        record_path: vec![vec![1; 32]],
        tile_path: vec![vec![2; 32]],
    };
    let recall = v1::Recall { id: world.named("j").into(), end: 258, records: vec![proven] };
    world.proofs.insert("example".into(), recall);
    let mut now = String::new();
    for text in COMMANDS {
        let kind = language::command_of(&world, "m1", text, "format");
        let wire = v1::Command { kind: Some(kind) };
        let bytes = wire.encode_to_vec();
        let command = decode::command(wire).unwrap();
        writeln!(
            now,
            "{:2} {} {}",
            command.number(),
            text.split(' ').next().unwrap(),
            hex::encode(bytes)
        )
        .unwrap();
    }
    check("commands", include_str!("golden/commands.txt"), &now);
}

#[test]
fn refusals_keep_their_numbers() {
    let mut now = String::new();
    for (number, name, _) in Refusal::ALL {
        writeln!(now, "{number:3} {name}").unwrap();
    }
    check("refusals", include_str!("golden/refusals.txt"), &now);
}

/// Checks the hash of every part of the state after a log that populates them all.
#[test]
fn rows_keep_their_bytes() {
    let log = language::log_of("jobs", include_str!("scenarios/jobs.txt"));
    let mut state = State::genesis(&log.founding).unwrap();
    for (index, entry) in &log.entries {
        state.apply(*index, entry);
    }
    let mut now = format!("index {}\nroot {}\n", state.index(), hex::encode(state.root()));
    for (name, hash) in state.part_hashes() {
        writeln!(now, "{name} {}", hex::encode(hash)).unwrap();
    }
    check("rows", include_str!("golden/rows.txt"), &now);
}

/// Checks the hashes of the tables of step-synchronous training, which the log above leaves empty,
/// while a job has one verified segment and one that is being checked.
#[test]
fn step_rows_keep_their_bytes() {
    let mut world = crate::properties::steps::training_world();
    for _ in 0..5 {
        ["m1", "m2", "m3"].iter().for_each(|name| drop(language::answer(&mut world, name)));
        world.beat();
    }
    let mut now = String::new();
    for (name, hash) in world.state.part_hashes() {
        if name.starts_with("step_") {
            writeln!(now, "{name} {}", hex::encode(hash)).unwrap();
        }
    }
    assert_eq!(
        (now.lines().count(), world.state.step_job(world.job("steps")).unwrap().verified),
        (5, 1)
    );
    check("step_rows", include_str!("golden/step_rows.txt"), &now);
}

/// Checks the hashes of the tables of inference jobs and of their timers, while a report waits for
/// its sample, an answer is contradicted and a verifier has been late.
#[test]
fn verification_rows_keep_their_bytes() {
    let mut world = crate::properties::verification::inference_world();
    language::run_lines(
        &mut world,
        "m1: blocks job=batch forged=1 => done
         bob: sample job=served by=rig1 => done
         beats 2
         at +30m
         tick
         answer m2",
    );
    let tables =
        "timers verifications unsampled answer_checks open_checks elected provers late_verifiers";
    let mut now = String::new();
    for (name, hash) in world.state.part_hashes() {
        if tables.split(' ').any(|table| table == name) {
            writeln!(now, "{name} {}", hex::encode(hash)).unwrap();
        }
    }
    assert_eq!(now.lines().count(), 8, "a table is empty:\n{now}");
    assert!(world.state.answer_checks(world.job("batch")).any(|check| check.dissent.is_some()));
    check("verification_rows", include_str!("golden/verification_rows.txt"), &now);
}

/// Checks the hashes of the tables of verified programs and of their rentals, while one task in the
/// virtual machine is confirmed and the rerun of another waits for its comparison.
#[test]
fn rerun_rows_keep_their_bytes() {
    let mut world = crate::reruns::running("model=wasm verify=1000000 tasks=200");
    language::run_lines(
        &mut world,
        "n1: lost machine=m3 => done
         m1: blocks job=j records=r count=1 fuel=1000 => done
         m2: blocks job=j records=r count=1 fuel=3000 => done
         m1: blocks job=j records=r count=1 fuel=500 => done
         beats 2
         m2: rerun job=j => done
         majority: compared job=j fuel=1000 => done
         m1: rerun job=j => done",
    );
    let tables = "reruns rerun_provers comparisons withheld track_records contingent";
    let mut now = String::new();
    for (name, hash) in world.state.part_hashes() {
        if tables.split(' ').any(|table| table == name) {
            writeln!(now, "{name} {}", hex::encode(hash)).unwrap();
        }
    }
    assert_eq!(now.lines().count(), 6, "a table is empty:\n{now}");
    check("rerun_rows", include_str!("golden/rerun_rows.txt"), &now);
}

/// Checks the hashes of the tables of disputes, while one dispute is closed and another waits for a
/// second finding.
#[test]
fn dispute_rows_keep_their_bytes() {
    let mut world = language::world_of(include_str!("scenarios/dispute_rules.txt"));
    language::run_lines(
        &mut world,
        "bob: dispute job=a task=1 => done as last
         game last finding=narrowed index=3 last=yes
         m1: play dispute=last => done
         n1: judge dispute=last wrong=challenger => done",
    );
    world.keep_votes_in_open_jobs();
    let tables = "disputes job_disputes pending_disputes machine_disputes hearings voting_jobs dispute_outage";
    let mut now = String::new();
    for (name, hash) in world.state.part_hashes() {
        if tables.split(' ').any(|table| table == name) {
            writeln!(now, "{name} {}", hex::encode(hash)).unwrap();
        }
    }
    assert_eq!(now.lines().count(), 7, "a table is empty:\n{now}");
    check("dispute_rows", include_str!("golden/dispute_rows.txt"), &now);
}

#[test]
fn ids_keep_their_formulas() {
    let cluster = ids::cluster_id(b"genesis");
    let key = [1; 32];
    let unit = ids::UnitId::of(ids::CampaignId([3; 20]), 7);
    let now = format!(
        "cluster {}\naccount {}\nmachine {}\njob {}\nunit {unit}\n",
        hex::encode(cluster),
        ids::AccountId::of_key(&cluster, &key),
        ids::MachineId::of_key(&cluster, &key),
        ids::JobId(ids::derive_object_id("job", &key, &[2; 16], 1)),
    );
    check("ids", include_str!("golden/ids.txt"), &now);
}

/// An unknown field anywhere in an envelope makes it malformed, because only the canonical encoding
/// is accepted.
#[test]
fn unknown_fields_are_malformed() {
    let mut world = World::new(&crate::common::TestGenesis::default());
    let kind = || Kind::CreateAccount(v1::CreateAccount::default());
    let envelope = world.envelope("alice", vec![kind()], &EnvelopeOptions::default());
    // Append field 99 with varint value 1 to the envelope itself.
    let mut outside = envelope.clone();
    outside.extend([0x98, 0x06, 0x01]);
    // Append the same unknown protobuf field to the batch of commands inside the envelope.
    let mut inside = v1::Envelope::decode(envelope.as_slice()).unwrap();
    inside.payload.extend([0x98, 0x06, 0x01]);
    for bytes in [outside, inside.encode_to_vec()] {
        let result = world.apply(vec![bytes]).results[0].clone();
        let [Outcome::Refused(refusal)] = &*result.outcomes else { panic!("{result:?}") };
        assert_eq!(refusal.name(), "malformed");
        assert!(refusal.to_string().contains("unknown fields"), "{refusal}");
    }
    assert!(matches!(world.apply(vec![envelope]).results[0].outcomes[0], Outcome::Done { .. }));
}
