//! `audit --from`: replays the whole log locally with the coordinators' pure state machine,
//! checking every signature and every amount. The log comes from a live cluster, from the data
//! directory of a stopped coordinator, or from archive files alone, and no source is trusted.

// As in the auditor, a large error type is acceptable because an error is created once and ends the
// audit.
#![allow(clippy::result_large_err)]

use super::{live, solvency::SolvencyReport};
use crate::{
    args::ReplayArgs,
    commands::CliContext,
    output::{self, Format},
};
use matrixai_chain::ChainNode;
use matrixai_client::{Client, Error, Result, ask};
use matrixai_coordinator::{
    archive::{ArchiveEntry, ArchiveHead, SealedFiles},
    auditor::{
        AuditError, AuditProgress, AuditVerdict, Auditor, Discrepancy, offline, run, source,
    },
    files::OsFiles,
};
use matrixai_proto::v1;
use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    sync::{Arc, mpsc},
};

pub(crate) async fn replay(context: &CliContext, args: ReplayArgs) -> Result<()> {
    let from = args.from.clone().unwrap_or_default();
    let format = context.format;
    let node = args.chain_url.as_ref().map(|url| ChainNode::connect(&url.0)).transpose();
    let node = node.map_err(|error| Error::usage(format!("--chain-url: {error}")))?;
    let client = match (&args.data, &args.segments) {
        (None, None) => Some(context.client().await?),
        _ => None,
    };
    let genesis = genesis(client.as_ref(), &args).await?;
    let mut auditor = new_auditor(&from, &genesis)?;
    if node.is_some() && !auditor.state().is_backed() {
        return Err(Error::usage(
            "this network is not backed by a token: omit --chain-url, and unset MATRIXAI_CHAIN_URL",
        ));
    }
    let entries = match client {
        Some(client) => {
            for start in live::archive_starts(&client).await {
                auditor = auditor.starting_after(start);
            }
            Some(live::entries(client, auditor.next_index()))
        }
        None => None,
    };
    let audited = tokio::task::spawn_blocking(move || {
        let verdict = audit(auditor, entries, &args);
        let reserve = verdict.as_ref().ok().and_then(|(verdict, _)| verdict.reserve.clone());
        (verdict, reserve.map(|reserve| SolvencyReport::new(reserve, node)))
    });
    let (verdict, solvency) =
        audited.await.map_err(|error| Error::local("finish the audit", error))?;
    print_verdict(format, &from, verdict, solvency.as_ref())
}

/// Loads the genesis from the `--genesis` file, the data directory or the live cluster.
async fn genesis(client: Option<&Client>, args: &ReplayArgs) -> Result<Vec<u8>> {
    let path = match (&args.genesis, &args.data, client) {
        (Some(path), _, _) => path.clone(),
        (None, Some(data), _) => data.join("genesis"),
        (None, None, Some(client)) => {
            return Ok(ask!(
                client,
                cluster_client::ClusterClient.get_genesis,
                v1::GetGenesisRequest {}
            )?
            .genesis);
        }
        (None, None, None) => {
            return Err(Error::usage(
                "archive files (segments) do not contain their cluster's genesis: give it with \
                 --genesis FILE",
            ));
        }
    };
    fs::read(&path).map_err(|error| Error::local(&format!("read {}", path.display()), error))
}

pub(crate) fn new_auditor(from: &str, genesis: &[u8]) -> Result<Auditor> {
    matrixai_coordinator::salt_tables().map_err(|error| Error::local("begin the audit", error))?;
    if from == "genesis" {
        return Auditor::genesis(genesis).map_err(|error| Error::usage(error.to_string()));
    }
    if let Some(epoch) = epoch(from) {
        let auditor = Auditor::genesis(genesis).map_err(|error| Error::usage(error.to_string()))?;
        return match epoch {
            0 => Err(Error::usage(
                "--from 0: the first epoch is 1; use `genesis` to start at the beginning",
            )),
            epoch => Ok(auditor.counting_from(epoch)),
        };
    }
    let state = offline::snapshot(Path::new(from))
        .map_err(|error| Error::usage(format!("{from}: {error}")))?;
    if state.state().genesis_config().bytes != genesis {
        return Err(Error::refused(format!(
            "{from} is a snapshot of another cluster than the one that the log belongs to"
        )));
    }
    Ok(Auditor::snapshot(state))
}

/// Parses `--from` as an epoch number; `None` if it is `genesis` or a file.
fn epoch(from: &str) -> Option<u64> {
    from.parse().ok().filter(|_| !Path::new(from).exists())
}

fn audit(
    auditor: Auditor,
    entries: Option<mpsc::Receiver<std::result::Result<ArchiveEntry, AuditError>>>,
    args: &ReplayArgs,
) -> std::result::Result<(AuditVerdict, AuditProgress), AuditError> {
    let mut last = None;
    let report = |progress: &AuditProgress| {
        last = Some(*progress);
        output::note(&progress_line(progress));
    };
    let cluster_id = *auditor.state().cluster_id();
    let verdict = match (entries, &args.segments, &args.data) {
        (Some(entries), _, _) => run(auditor, entries.into_iter(), report),
        (None, Some(segments), _) => {
            let (archive, broken) = archive(segments, cluster_id)?;
            let auditor = with_archive_start(auditor, &archive, None);
            let behind = start_position(auditor.start_boundary(), &archive);
            run(auditor, source::archived_entries(&archive, behind, broken), report)
        }
        (None, None, Some(data)) => {
            let (archive, broken) = archive(&data.join("segments"), cluster_id)?;
            let auditor = with_archive_start(auditor, &archive, offline::restored(data)?);
            let behind = start_position(auditor.start_boundary(), &archive);
            let sealed = source::archived_entries(&archive, behind, broken);
            run(auditor, offline::chain_raft_log(sealed, behind.index, &data.join("raft"))?, report)
        }
        (None, None, None) => Err(AuditError::Source("there is no log to audit".to_owned())),
    }?;
    let progress =
        last.ok_or_else(|| AuditError::Source("the audit reported nothing".to_owned()))?;
    Ok((verdict, progress))
}

fn archive(
    dir: &Path,
    cluster_id: [u8; 32],
) -> std::result::Result<
    (SealedFiles, Option<matrixai_coordinator::archive::ArchiveReadError>),
    AuditError,
> {
    SealedFiles::inspect(Arc::new(OsFiles), dir, cluster_id)
        .map_err(|error| AuditError::Source(error.to_string()))
}

/// Tells the auditor the positions after which the archive and a restored cluster's log begin.
fn with_archive_start(
    auditor: Auditor,
    archive: &SealedFiles,
    restored: Option<ArchiveHead>,
) -> Auditor {
    let oldest = archive.oldest_and_newest().map(|(oldest, _)| oldest.before);
    oldest.into_iter().chain(restored).fold(auditor, Auditor::starting_after)
}

/// Returns the position after which the replay starts. If a snapshot does not know its log hash,
/// the archive file's value is assumed until a majority-signed hash is found in the log.
fn start_position(
    (head, start_position): (ArchiveHead, bool),
    archive: &SealedFiles,
) -> ArchiveHead {
    let claimed = archive
        .get(head.epoch + 1)
        .map(|segment| segment.before)
        .filter(|claimed| claimed.index == head.index);
    if start_position { head } else { claimed.unwrap_or(head) }
}

fn progress_line(progress: &AuditProgress) -> String {
    let per_s = |count: u64| count as f64 / progress.elapsed.as_secs_f64().max(1e-3);
    format!(
        "entry {}: {} envelopes, {} commands checked; {:.0} entries/s, {:.0} signatures/s",
        progress.index,
        progress.counts.envelopes,
        progress.counts.commands,
        per_s(progress.counts.entries),
        per_s(progress.counts.envelopes)
    )
}

fn print_verdict(
    format: Format,
    from: &str,
    audited: std::result::Result<(AuditVerdict, AuditProgress), AuditError>,
    solvency: Option<&SolvencyReport>,
) -> Result<()> {
    let (verdict, progress) = match audited {
        Ok(audited) => audited,
        Err(AuditError::Source(reason)) => return Err(Error::local("read the log", reason)),
        Err(AuditError::Difference(difference)) => {
            output::show(
                format,
                &json!({ "from": from, "difference": difference_value(&difference) }),
                || "the log failed the audit".to_owned(),
            );
            return Err(Error::refused(difference.to_string()));
        }
    };
    let attested = verdict.attested.map_or((0, 0), |head| (head.epoch, head.index));
    if from != "genesis" && epoch(from).is_none() && attested.0 == 0 {
        return Err(Error::refused(
            "nothing vouches for the snapshot yet, because no epoch that closed after it is \
             attested by a majority. A new snapshot can be checked once its epoch has closed and \
             the coordinators have signed it: wait one epoch (`cluster status` shows the newest \
             signed roots) and audit it again",
        ));
    }
    let start = match epoch(from) {
        Some(epoch) => format!("genesis, counted from epoch {epoch} on"),
        None => from.to_owned(),
    };
    let counts = verdict.counts;
    let seconds = progress.elapsed.as_secs_f64();
    let mut value = json!({
        "from": from, "index": verdict.index, "root": hex::encode(verdict.root), "money": verdict.money.to_string(),
        "attested_epoch": attested.0, "attested_index": attested.1,
        "entries": counts.entries, "envelopes": counts.envelopes, "commands": counts.commands,
        "movements": counts.movements, "epochs": counts.epochs, "roots": counts.roots, "segments": counts.segments,
        "seconds": seconds, "signatures_per_s": counts.envelopes as f64 / seconds.max(1e-3), "difference": Value::Null,
    });
    if let Some(solvency) = solvency {
        value["reserve"] = solvency.value();
    }
    output::show(format, &value, || {
        format!(
            "entries up to {} replayed from {start}: {} envelopes with good signatures, {} \
             commands, {} movements that add up\n{} of {} epochs agree with the roots, {} with \
             the log hashes that a majority signed, the last closed by entry {}\n{} later entries \
             are not attested yet, and are backed only by this source and their senders' \
             signatures\nstate root {}{}",
            verdict.index,
            counts.envelopes,
            counts.commands,
            counts.movements,
            counts.roots,
            counts.epochs,
            counts.segments,
            attested.1,
            verdict.index - attested.1,
            hex::encode(verdict.root),
            solvency.map(|solvency| format!("\n{}", solvency.text())).unwrap_or_default()
        )
    });
    solvency.map_or(Ok(()), SolvencyReport::verdict)
}

pub(crate) fn difference_value(difference: &Discrepancy) -> Value {
    let envelope = difference.envelope.as_ref().map(
        |at| json!({ "position": at.position, "key": hex::encode(at.key), "command_id": hex::encode(at.command_id) }),
    );
    json!({
        "index": difference.index, "through": difference.through, "envelope": envelope,
        "what": difference.kind.as_str(), "expected": difference.expected, "found": difference.found,
    })
}
