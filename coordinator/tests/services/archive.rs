//! Tests the log archive of three real coordinators. Archive files are identical and attested, lost
//! or damaged ones are fetched from peers, and the log can be audited from a live coordinator and
//! from each data directory.

use crate::common::{Cluster, eventually, restore_all, save, status, transfer};
use matrixai_coordinator::{
    archive::{ArchiveEntry, ArchiveHead, SealedFiles},
    auditor::{AuditVerdict, Auditor, offline, run, source},
    files::OsFiles,
};
use matrixai_proto::v1::{ExportLogRequest, cluster_client::ClusterClient};
use std::{fs, os::unix::fs::FileExt as _, path::Path, sync::Arc};

/// Returns the bytes of an archive file in a coordinator's directory, packed or not, or `None` if
/// it is missing or damaged.
fn segment(folder: &Path, cluster_id: [u8; 32], epoch: u64) -> Option<Vec<u8>> {
    let (shelf, _) =
        SealedFiles::inspect(Arc::new(OsFiles), &folder.join("segments"), cluster_id).ok()?;
    Some(shelf.bytes(&shelf.get(epoch)?).collect::<Result<Vec<_>, _>>().ok()?.concat())
}

/// Audits the log that a live coordinator exports.
async fn audited(address: &str, auditor: Auditor) -> AuditVerdict {
    let mut client = ClusterClient::connect(format!("http://{address}")).await.unwrap();
    let request = ExportLogRequest { from_index: auditor.next_index(), to_index: 0 };
    let mut stream = client.export_log(request).await.unwrap().into_inner();
    let mut entries = Vec::new();
    while let Some(entry) = stream.message().await.unwrap() {
        entries.push(Ok(ArchiveEntry { index: entry.index, term: entry.term, data: entry.entry }));
    }
    run(auditor, entries.into_iter(), |_| {}).unwrap()
}

/// Audits the data directory of a stopped coordinator.
fn audit_folder(folder: &Path, genesis: &[u8]) -> AuditVerdict {
    let auditor = Auditor::genesis(genesis).unwrap();
    let cluster_id = *auditor.state().cluster_id();
    let (shelf, broken) =
        SealedFiles::inspect(Arc::new(OsFiles), &folder.join("segments"), cluster_id).unwrap();
    let sealed = source::archived_entries(&shelf, ArchiveHead::genesis(cluster_id), broken);
    run(auditor, offline::chain_raft_log(sealed, 0, &folder.join("raft")).unwrap(), |_| {}).unwrap()
}

#[test]
fn segments_are_attested_fetched_when_lost_and_audited_from_everywhere() {
    let mut cluster = Cluster::bootstrapped();
    let (alice, _) = cluster.account(1_000);
    let (_, bob) = cluster.account(0);
    for amount in 1..5 {
        cluster.done(&alice, vec![transfer(&bob, amount)]);
    }
    let grpc = cluster.members[0].grpc.clone();
    let attested =
        cluster.runtime.block_on(eventually("segments that all three attest", || async {
            let roots = status(&grpc).await.ok()?.roots;
            let whole = roots.len() == 3 && roots.iter().all(|root| root.segment.len() == 32);
            (whole && roots[0].epoch >= 3).then_some(roots)
        }));
    assert!(attested.iter().all(|message| message.segment == attested[0].segment), "{attested:?}");

    let (folder, cluster_id) = (cluster.members[0].folder.path().to_owned(), cluster.cluster_id);
    let pack = folder.join("segments").join("0000000001.pack");
    cluster.runtime.block_on(eventually("the first segments in a pack", || async {
        let unpacked =
            |epoch: u64| folder.join("segments").join(format!("{epoch:012}-0000.seg")).exists();
        (pack.exists() && !unpacked(1) && !unpacked(2)).then_some(())
    }));
    let whole = [1, 2].map(|epoch| segment(&folder, cluster_id, epoch));
    assert!(whole.iter().all(Option::is_some));
    let healed = || async {
        ([1, 2].map(|epoch| segment(&folder, cluster_id, epoch)) == whole).then_some(())
    };

    // Corrupt the first record while the coordinator runs. The damage is detected on reading and
    // repaired.
    let file = fs::OpenOptions::new().write(true).open(&pack).unwrap();
    file.write_all_at(&[0xa5; 16], 400).unwrap();
    cluster.runtime.block_on(eventually("the damaged segment again", healed));

    // Truncate the pack inside its first record. Its archive files are fetched again from the
    // peers.
    cluster.members[0].stop();
    file.set_len(100).unwrap();
    cluster.members[0].start();
    cluster.runtime.block_on(eventually("the segments again", healed));

    let verdict = cluster
        .runtime
        .block_on(audited(&cluster.members[0].grpc, Auditor::genesis(&cluster.genesis).unwrap()));
    assert!(verdict.counts.segments >= 3 && verdict.counts.roots >= 3, "{verdict:?}");
    assert_eq!(verdict.money, 1_000);
    for member in &mut cluster.members {
        member.stop();
        let offline = audit_folder(member.folder.path(), &cluster.genesis);
        // The log on disk may not record the commit of its newest entries yet, but attested entries
        // are committed.
        assert!(offline.index >= attested[0].index && offline.counts.segments >= 2, "{offline:?}");
    }
}

/// A cluster restored from a snapshot seals, attests, compacts and audits its new entries like any
/// other cluster.
#[test]
fn a_restored_cluster_is_archived_and_audited_from_its_snapshot_on() {
    let mut cluster = Cluster::bootstrapped_with(1);
    let (alice, _) = cluster.account(1_000);
    let (_, bob) = cluster.account(0);
    let folder = tempfile::tempdir().unwrap();
    let (first, second) = (folder.path().join("first"), folder.path().join("second"));
    cluster.runtime.block_on(save(&cluster.members[0].grpc, &first));
    cluster.done(&alice, vec![transfer(&bob, 10)]);
    restore_all(&mut cluster, &first);
    cluster.leader();
    cluster.done(&alice, vec![transfer(&bob, 5)]);

    // Run enough epochs that the state no longer records the epoch of the restore.
    let begun = offline::snapshot(&first).unwrap();
    let forgotten = begun.state().epochs().next_back().map_or(0, |row| row.epoch) + 20;
    let grpc = cluster.members[0].grpc.clone();
    let archive = cluster.runtime.block_on(eventually("twenty sealed epochs", || async {
        status(&grpc).await.ok()?.archive.filter(|archive| archive.sealed_epoch >= forgotten)
    }));
    assert_eq!(archive.begins_index, begun.state().index());
    cluster.runtime.block_on(save(&grpc, &second));
    // The epoch that the second lies in is attested once the next two are sealed.
    let closed = offline::snapshot(&second).unwrap().state().epochs().next_back().unwrap().epoch;
    cluster.runtime.block_on(eventually("attested epochs behind the second snapshot", || async {
        status(&grpc).await.ok()?.archive.filter(|archive| archive.sealed_epoch >= closed + 3)
    }));

    let hash = archive.begins_hash.try_into().unwrap();
    let place = ArchiveHead { epoch: archive.begins_epoch, index: archive.begins_index, hash };
    for (file, place) in [(&first, Some(place)), (&second, None)] {
        let auditor = Auditor::snapshot(offline::snapshot(file).unwrap());
        let auditor = place.into_iter().fold(auditor, Auditor::starting_after);
        let verdict = cluster.runtime.block_on(audited(&grpc, auditor));
        assert!(verdict.attested.is_some() && verdict.money == 1_000, "{verdict:?}");
    }
    for member in &mut cluster.members {
        member.stop();
        let data = member.folder.path();
        let auditor = Auditor::snapshot(offline::snapshot(&first).unwrap());
        // The auditor's starting position has no hash if the snapshot was taken at the very entry
        // that closed an epoch.
        let behind = offline::restored(data).unwrap().unwrap();
        let auditor = auditor.starting_after(behind);
        let (shelf, broken) =
            SealedFiles::inspect(Arc::new(OsFiles), &data.join("segments"), cluster.cluster_id)
                .unwrap();
        let sealed = source::archived_entries(&shelf, behind, broken);
        let entries = offline::chain_raft_log(sealed, behind.index, &data.join("raft")).unwrap();
        let verdict = run(auditor, entries, |_| {}).unwrap();
        assert!(verdict.counts.segments >= 3, "{verdict:?}");
    }
}
