//! Tests that an honest log passes the audit and that every kind of tampering is reported at the
//! right location.

#![allow(clippy::unwrap_used)]

pub(crate) mod log_builder;
mod redemptions;

use super::*;
use crate::{
    archive::{Archive, ArchiveEntry, SealedFiles, format},
    files::OsFiles,
};
use log_builder::{LogBuilder, change, genesis, signer};
use matrixai_proto::v1::{self, Envelope, command::Kind as Command};
use matrixai_state::{ids::AccountId, rules};
use prost::Message as _;
use std::{fs, path::Path, sync::Arc};

/// The number of closed epochs in the test logs.
const EPOCHS: usize = 4;

fn audit(entries: &[ArchiveEntry]) -> Result<AuditVerdict, AuditError> {
    let auditor = Auditor::genesis(&genesis()).unwrap();
    run(auditor, entries.iter().cloned().map(Ok), |_| {})
}

fn difference(entries: &[ArchiveEntry]) -> Discrepancy {
    match audit(entries) {
        Err(AuditError::Difference(difference)) => difference,
        other => panic!("no difference was found: {other:?}"),
    }
}

/// Writes the log's closed epochs to a temporary archive directory.
fn sealed(log: &LogBuilder, entries: &[ArchiveEntry], part_bytes: u64) -> tempfile::TempDir {
    let temp = tempfile::tempdir().unwrap();
    let archive = Archive::open(Arc::new(OsFiles), temp.path(), *log.state.cluster_id()).unwrap();
    let mut archive = archive.with_part_bytes(part_bytes);
    for head in &log.heads {
        archive.record_closing(head.epoch, head.index);
    }
    for entry in entries {
        archive.append(entry).unwrap();
    }
    archive.drop_unfinished();
    temp
}

fn audit_dir(dir: &Path, genesis: &[u8]) -> Result<AuditVerdict, AuditError> {
    let auditor = Auditor::genesis(genesis).unwrap();
    let cluster_id = *auditor.state().cluster_id();
    let (sealed_files, broken) = SealedFiles::inspect(Arc::new(OsFiles), dir, cluster_id).unwrap();
    run(
        auditor,
        source::archived_entries(&sealed_files, ArchiveHead::genesis(cluster_id), broken),
        |_| {},
    )
}

fn difference_in(dir: &Path) -> Discrepancy {
    match audit_dir(dir, &genesis()) {
        Err(AuditError::Difference(difference)) => difference,
        other => panic!("no difference was found: {other:?}"),
    }
}

/// Returns the offset of each entry record in a single-part archive file, followed by the end of
/// the last one.
fn frames(entries: &[ArchiveEntry]) -> Vec<usize> {
    let mut at = format::HEADER_BYTES;
    let mut frames = vec![at];
    for entry in entries {
        at += format::FRAME_BYTES + entry.data.len();
        frames.push(at);
    }
    frames
}

/// Returns the entries of one epoch.
fn of_epoch(log: &LogBuilder, epoch: usize) -> &[ArchiveEntry] {
    let place = |head: ArchiveHead| usize::try_from(head.index).unwrap();
    &log.entries[place(log.heads[epoch - 1])..place(log.heads[epoch])]
}

#[test]
fn an_honest_log_passes_from_memory_and_from_segments() {
    let log = LogBuilder::log(EPOCHS);
    let verdict = audit(&log.entries).unwrap();
    assert_eq!(verdict.index, log.entries.len() as u64);
    assert_eq!(verdict.root, log.state.root());
    assert_eq!(verdict.money, 2_000);
    let counts = verdict.counts;
    assert_eq!(
        (counts.epochs, counts.roots, counts.segments),
        (4, 3, 3),
        "the newest is not attested yet"
    );
    assert_eq!(verdict.attested, Some(log.heads[3]));
    assert!(counts.commands > counts.envelopes && counts.envelopes > counts.entries, "{counts:?}");

    // With a small size limit per file on disk, every archive file is split into several parts.
    let dir = sealed(&log, &log.entries, 300);
    let verdict = audit_dir(dir.path(), &genesis()).unwrap();
    assert_eq!(verdict.index, log.heads[EPOCHS].index);
    assert!(fs::read_dir(dir.path()).unwrap().count() > 2 * EPOCHS);
}

#[test]
fn an_audit_from_an_epoch_replays_everything_and_counts_the_rest() {
    let log = LogBuilder::log(EPOCHS);
    let whole = audit(&log.entries).unwrap();
    let from = |epoch, entries: &[ArchiveEntry]| {
        let auditor = Auditor::genesis(&genesis()).unwrap().counting_from(epoch);
        run(auditor, entries.iter().cloned().map(Ok), |_| {})
    };
    assert_eq!(from(1, &log.entries).unwrap(), whole, "the first is all of them");
    let third = from(3, &log.entries).unwrap();
    let of = |epoch| of_epoch(&log, epoch).len() as u64;
    let (counts, all) = (third.counts, whole.counts);
    assert_eq!(counts.entries, all.entries - of(1) - of(2));
    assert_eq!(
        (counts.epochs, counts.roots, counts.segments),
        (2, 1, 1),
        "the third, and the fourth has no majority yet"
    );
    assert!(
        counts.envelopes < all.envelopes
            && counts.commands < all.commands
            && counts.movements < all.movements
    );
    assert_eq!(
        (third.root, third.money, third.attested),
        (whole.root, whole.money, whole.attested)
    );

    // The audit also checks the log entries before the epoch at which it starts counting.
    let mut entries = log.entries.clone();
    let first = entries[2].data.len() - 1;
    entries[2].data[first] ^= 1;
    assert!(matches!(from(3, &entries), Err(AuditError::Difference(found)) if found.index == 3));
    let Err(AuditError::Source(reason)) = from(9, &log.entries) else {
        panic!("epoch 9 is not there")
    };
    assert!(reason.contains("epoch 9 has not begun"), "{reason}");
}

#[test]
fn an_empty_log_gives_no_verdict() {
    let Err(AuditError::Source(reason)) = audit(&[]) else {
        panic!("an empty log passed the audit")
    };
    assert!(reason.contains("nothing was audited"), "{reason}");
}

#[test]
fn a_flipped_byte_is_named_by_its_entry() {
    let log = LogBuilder::log(EPOCHS);
    let whole = sealed(&log, &log.entries, u64::MAX);
    let path = whole.path().join("000000000002-0000.seg");
    let honest = fs::read(&path).unwrap();
    let (entries, frames) = (of_epoch(&log, 2), frames(of_epoch(&log, 2)));
    // The offsets hit the third entry's tag, index, hash and payload.
    for offset in [0, 5, 8, 30, format::FRAME_BYTES + 40] {
        let mut bytes = honest.clone();
        bytes[frames[2] + offset] ^= 1;
        fs::write(&path, bytes).unwrap();
        let found = difference_in(whole.path());
        assert_eq!(
            (found.kind, found.index, found.through),
            (DiscrepancyKind::Log, entries[2].index, entries[2].index)
        );
    }
    // The test now corrupts the archive file's header and its final seal record.
    let mut bytes = honest.clone();
    bytes[60] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_eq!(difference_in(whole.path()).index, entries[0].index);
    let mut bytes = honest.clone();
    let last = bytes.len() - 40;
    bytes[last] ^= 1;
    fs::write(&path, bytes).unwrap();
    let found = difference_in(whole.path());
    assert_eq!((found.kind, found.through), (DiscrepancyKind::Log, log.heads[2].index));
}

#[test]
fn frames_dropped_swapped_or_cut_off_are_named() {
    let log = LogBuilder::log(EPOCHS);
    let dir = sealed(&log, &log.entries, u64::MAX);
    let path = dir.path().join("000000000003-0000.seg");
    let honest = fs::read(&path).unwrap();
    let (entries, frames) = (of_epoch(&log, 3), frames(of_epoch(&log, 3)));

    fs::write(&path, [&honest[..frames[1]], &honest[frames[2]..]].concat()).unwrap();
    let found = difference_in(dir.path());
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Log, entries[1].index));
    assert!(found.found.contains(&format!("found entry {}", entries[2].index)), "{found}");

    let (one, two) = (&honest[frames[1]..frames[2]], &honest[frames[2]..frames[3]]);
    fs::write(&path, [&honest[..frames[1]], two, one, &honest[frames[3]..]].concat()).unwrap();
    let found = difference_in(dir.path());
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Log, entries[1].index));
    assert!(found.found.contains(&format!("found entry {}", entries[2].index)), "{found}");

    for cut in [frames[2], frames[2] + 9] {
        fs::write(&path, &honest[..cut]).unwrap();
        let found = difference_in(dir.path());
        assert_eq!((found.kind, found.index), (DiscrepancyKind::Log, entries[2].index), "{found}");
        assert!(found.found.contains("truncated after entry"), "{found}");
    }

    fs::remove_file(&path).unwrap();
    let found = difference_in(dir.path());
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Log, entries[0].index));
    assert!(found.expected.contains("archive file 3"), "{found}");
}

#[test]
fn another_genesis_is_another_cluster() {
    let log = LogBuilder::log(EPOCHS);
    let dir = sealed(&log, &log.entries, u64::MAX);
    let mut altered = v1::Genesis::decode(genesis().as_slice()).unwrap();
    altered.fee_bp = 1;
    let altered = altered.encode_to_vec();
    let Err(AuditError::Difference(found)) = audit_dir(dir.path(), &altered) else {
        panic!("it passed")
    };
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Log, 1));
    assert!(found.found.contains(&hex::encode(log.state.cluster_id())), "{found}");
    let auditor = Auditor::genesis(&altered).unwrap();
    let found = run(auditor, log.entries.iter().cloned().map(Ok), |_| {}).unwrap_err();
    let AuditError::Difference(found) = found else { panic!("{found}") };
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Cluster, 1));
}

#[test]
fn a_forged_envelope_is_named() {
    let log = LogBuilder::log(EPOCHS);
    let mut entries = log.entries.clone();
    // The second envelope keeps its signature but gets a different payload.
    let victim =
        entries.iter_mut().filter(|entry| entry.index > log.heads[2].index).nth(3).unwrap();
    let (mut index, mut key) = (0, Vec::new());
    let thief = AccountId::of_key(log.state.cluster_id(), &signer(101).public_key()).0.to_vec();
    let transfer =
        v1::Transfer { to: thief, amount: "500".to_owned(), memo: String::new(), open: false };
    let command = v1::Command { kind: Some(Command::Transfer(transfer)) };
    change(victim, |wire| {
        let mut envelope = Envelope::decode(wire.envelopes[1].as_slice()).unwrap();
        envelope.payload =
            v1::Batch { commands: vec![command], linked: false, project: String::new() }
                .encode_to_vec();
        key = envelope.key.clone();
        wire.envelopes[1] = envelope.encode_to_vec();
    });
    index += victim.index;
    let found = difference(&entries);
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Signature, index));
    let at = found.envelope.as_ref().unwrap();
    assert_eq!((at.position, at.key.to_vec()), (1, key));
    assert!(found.to_string().contains("envelope 1"), "{found}");
}

/// Data that no envelope signature covers is still covered by the archive hash, which a majority
/// signed.
#[test]
fn a_changed_stamp_or_order_is_found_in_its_segment() {
    let log = LogBuilder::log(EPOCHS);
    let at = usize::try_from(log.heads[1].index).unwrap() + 1;
    let range = (log.heads[1].index + 1, log.heads[2].index);
    let expected = hex::encode(log.heads[2].hash);

    let mut entries = log.entries.clone();
    change(&mut entries[at], |wire| wire.now_ms += 1);
    let found = difference(&entries);
    assert_eq!(
        (found.kind, found.index, found.through),
        (DiscrepancyKind::Segment, range.0, range.1)
    );
    assert!(found.expected.contains(&expected), "{found}");

    // The tampering is also found in an archive whose checksums are all consistent.
    let dir = sealed(&log, &entries, u64::MAX);
    let found = difference_in(dir.path());
    assert_eq!(
        (found.kind, found.index, found.through),
        (DiscrepancyKind::Segment, range.0, range.1)
    );

    let mut entries = log.entries.clone();
    change(&mut entries[at - 1], |wire| wire.envelopes.swap(0, 1));
    let found = difference(&entries);
    assert_eq!(
        (found.kind, found.index, found.through),
        (DiscrepancyKind::Segment, range.0, range.1)
    );

    let mut entries = log.entries.clone();
    entries[at].term += 1;
    assert_eq!(difference(&entries).kind, DiscrepancyKind::Segment);
}

#[test]
fn an_entry_left_out_doubled_or_swapped_with_care_is_found_in_its_segment() {
    let log = LogBuilder::log(EPOCHS);
    let at = usize::try_from(log.heads[1].index).unwrap();
    let renumber = |mut entries: Vec<ArchiveEntry>| {
        (1..).zip(&mut entries).for_each(|(index, entry)| entry.index = index);
        entries
    };
    let mut left_out = log.entries.clone();
    left_out.remove(at);
    let mut doubled = log.entries.clone();
    doubled.insert(at, log.entries[at].clone());
    let mut swapped = log.entries.clone();
    swapped.swap(at, at + 1);
    for entries in [left_out, doubled, swapped] {
        let found = difference(&renumber(entries));
        assert_eq!(
            (found.kind, found.index),
            (DiscrepancyKind::Segment, log.heads[1].index + 1),
            "{found}"
        );
    }
    // If the entries are not renumbered, the exact position of the gap is reported.
    let mut entries = log.entries.clone();
    entries.remove(at);
    let found = difference(&entries);
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Log, log.entries[at].index));
}

/// Entries after the last attested epoch are unconfirmed, and the verdict says where they start.
#[test]
fn the_verdict_reports_the_unattested_tail() {
    let log = LogBuilder::log(EPOCHS);
    let mut entries = log.entries.clone();
    change(entries.last_mut().unwrap(), |wire| wire.now_ms += 1);
    let verdict = audit(&entries).unwrap();
    assert!(verdict.attested.unwrap().index < entries.last().unwrap().index);
}

#[test]
fn malformed_entries_and_enrolments_without_possession_are_reported() {
    let log = LogBuilder::log(1);
    let mut entries = log.entries.clone();
    entries[3].data.push(0);
    let found = difference(&entries);
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Entry, entries[3].index));

    let mut log = LogBuilder::log(1);
    let enrol = v1::EnrolMachine {
        machine_key: signer(50).public_key().to_vec(),
        possession: vec![1; 64],
        inventory: Some(v1::Inventory { cores: 1, ram_bytes: 1 << 33, ..v1::Inventory::default() }),
    };
    let envelope = log.seal(&signer(101), vec![Command::EnrolMachine(enrol)]);
    log.commit(vec![envelope]);
    let found = difference(&log.entries);
    assert_eq!((found.kind, found.index), (DiscrepancyKind::Possession, log.state.index()));
}

#[test]
fn inconsistent_balances_are_reported() {
    let log = LogBuilder::log(1);
    let mut state = State::genesis(&genesis()).unwrap();
    let mut books = accounting::AuditLedger::from_state(&mut state.clone().into());
    for entry in &log.entries {
        let mut movements = state.apply(entry.index, &entry.data).movements;
        books.on_entry(entry.index, &movements, &state).unwrap();
        if let Some(movement) = movements.first_mut() {
            let mut books = accounting::AuditLedger::from_state(
                &mut State::genesis(&genesis()).unwrap().into(),
            );
            movement.balance_change += 1;
            let found = books.on_entry(entry.index, &movements, &state).unwrap_err();
            assert_eq!((found.kind, found.index), (DiscrepancyKind::Money, entry.index));
        }
    }
    books.check_all(state.index(), &mut state.clone().into()).unwrap();
    let found =
        accounting::AuditLedger::from_state(&mut State::genesis(&genesis()).unwrap().into())
            .check_all(9, &mut state.clone().into())
            .unwrap_err();
    assert_eq!(found.kind, DiscrepancyKind::Money);
}

/// An audit from a mid-epoch snapshot verifies everything after that epoch's close.
#[test]
fn an_audit_may_begin_with_a_snapshot() {
    let log = LogBuilder::log(EPOCHS);
    let mut state = State::genesis(&genesis()).unwrap();
    let middle = usize::try_from(log.heads[1].index).unwrap() + 3;
    for entry in &log.entries[..middle] {
        state.apply(entry.index, &entry.data);
    }
    let from = usize::try_from(log.heads[1].index).unwrap();
    let auditor = Auditor::snapshot(state.clone());
    let verdict = run(auditor, log.entries[from..].iter().cloned().map(Ok), |_| {}).unwrap();
    assert_eq!((verdict.counts.roots, verdict.counts.segments), (2, 2));
    assert_eq!(verdict.root, log.state.root());

    // A snapshot with one altered balance fails at the close of its epoch.
    let mut forged = state;
    let spare = LogBuilder::log(1).entries;
    forged.apply(middle as u64 + 1, &spare[0].data);
    let auditor = Auditor::snapshot(forged);
    let found = run(auditor, log.entries[from..].iter().cloned().map(Ok), |_| {}).unwrap_err();
    let AuditError::Difference(found) = found else { panic!("{found}") };
    assert_eq!((found.kind, found.through), (DiscrepancyKind::Root, log.heads[2].index), "{found}");
}

#[test]
fn entries_are_applied_by_the_rules_that_they_name() {
    let log = LogBuilder::log(1);
    let mut machine = StateMachine::from(State::genesis(&genesis()).unwrap());
    let last = log.entries.len() - 1;
    let mut moved = 0;
    for (at, mut entry) in log.entries.iter().cloned().enumerate() {
        // The log uses two released rule versions in sequence.
        if at < last {
            change(&mut entry, |wire| wire.rules_version = if at < last / 2 { 1 } else { 3 });
        }
        moved += machine.apply(entry.index, &entry.data).applied.movements.len() as u64;
        assert_eq!(machine.state().is_former(), at < last);
    }
    let accounts = StateMachine::from(log.state.clone()).accounts();
    assert_eq!(
        machine.accounts(),
        accounts,
        "the migrated state has the same balances as one built under the current rules"
    );
    assert_eq!((moved, machine.state().beacon()), (log.state.movements(), log.state.beacon()));
    assert_eq!(
        (machine.violated_invariant(), machine.state().rules_version()),
        (None, rules::NEWEST)
    );
}

/// Returns a state machine that has applied a log through the module of rules version 6.
fn under_rules_6(log: &LogBuilder) -> StateMachine {
    let mut machine = StateMachine::from(State::genesis(&genesis()).unwrap());
    for mut entry in log.entries.iter().cloned() {
        change(&mut entry, |wire| wire.rules_version = 6);
        machine.apply(entry.index, &entry.data);
    }
    assert!(machine.state().is_former());
    machine
}

/// A recovery saves this state, so it must have the rows that the mirror lacks.
#[test]
fn the_current_state_of_earlier_rules_is_complete() {
    let log = LogBuilder::log(1);
    let state = under_rules_6(&log).into_current_state().unwrap();
    assert_eq!((state.index(), state.rules_version()), (log.state.index(), rules::NEWEST));
    assert_eq!(StateMachine::from(state).accounts(), StateMachine::from(log.state).accounts());
}

#[test]
fn a_certified_log_accepts_earlier_rules_until_they_have_ended() {
    use crate::certification::oldest_rules;
    let log = LogBuilder::log(1);
    assert_eq!(oldest_rules(&State::genesis(&genesis()).unwrap()), rules::CERTIFIED_LOG);
    let standby = under_rules_6(&log);
    assert_eq!(oldest_rules(standby.state()), 6);
    assert_eq!(oldest_rules(&standby.into_current_state().unwrap()), rules::NEWEST);
}
