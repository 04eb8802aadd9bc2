//! Continues a cluster without a coordinator that has been proven dishonest, in two steps that each
//! remaining operator runs on a stopped coordinator's data directory.
//!
//! [`report`] ends the coordinator's era for good, and signs the last entries that it has made final.
//! [`recover`] takes all these reports, computes the state that contains every certified command, and makes
//! it the start of a new era. The operators compute the same snapshot, whose hash is the era, so their
//! coordinators accept each other only if they agree.

use crate::{
    certification::{NodeKeyring, scope},
    data_dir::{DataDir, Restored},
    files::{Files as _, FilesError, OsFiles},
    snapshots::{SnapshotHeader, SnapshotRef, SnapshotStore},
};
pub use matrixai_consensus::gate::{Evidence, recovery::Report};
use matrixai_consensus::{
    EngineStore, Members,
    gate::recovery::{RecoveryError, StoppedLog},
};
use matrixai_protocol::Hash;
use matrixai_state::{State, ids::NodeId};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The directory in which the new era's snapshot waits until the old era's files have been moved away.
const STAGING: &str = "recovery";

/// The result of the first step.
#[derive(Debug)]
pub struct Reported {
    pub report: Report,
    /// The node that the evidence convicts.
    pub accused: u64,
    /// The nodes whose reports the second step needs.
    pub remaining: BTreeSet<u64>,
}

/// The result of the second step.
#[derive(Debug)]
pub struct Recovered {
    /// The new era, which must be the same for all operators.
    pub era: Hash,
    /// The index of the last entry of the old era.
    pub index: u64,
    /// The number of dishonest coordinators that the cluster tolerates now.
    pub tolerates: u32,
    /// The first snapshot of the new era.
    pub snapshot: PathBuf,
    /// The directory that holds the old era's log, archive and snapshots.
    pub old_files: PathBuf,
}

/// A data directory whose coordinator is not running.
struct Directory {
    dir: DataDir,
    genesis: State,
    scope: Hash,
    keyring: NodeKeyring,
}

impl Directory {
    fn open(data: &Path) -> Result<Self, String> {
        if !data.join("genesis").exists() {
            return Err(format!(
                "{} is not the data directory of a cluster's coordinator",
                data.display()
            ));
        }
        let dir = DataDir::open(data).map_err(text)?;
        let genesis =
            State::genesis(&dir.genesis().map_err(text)?.unwrap_or_default()).map_err(text)?;
        let scope = scope(genesis.cluster_id(), &dir.era().map_err(text)?);
        Ok(Self { keyring: NodeKeyring(dir.signer()), dir, genesis, scope })
    }

    /// Runs a function with the log, and with the given evidence or else the coordinator's own.
    fn with_log<T>(
        &self,
        evidence: Option<&Evidence>,
        work: impl FnOnce(&StoppedLog<'_, EngineStore>, &Evidence) -> Result<T, String>,
    ) -> Result<T, String> {
        if !self.dir.raft().exists() {
            return Err(text(RecoveryError::NotCertified));
        }
        let store = EngineStore::open(&self.dir.raft()).map_err(text)?;
        let log = StoppedLog::open(&store, &self.scope, &self.keyring).map_err(text)?;
        let missing = "there is no evidence that a coordinator has lied, and excluding an honest one could lose certified commands";
        work(&log, evidence.or(log.evidence().first()).ok_or(missing)?)
    }

    /// Applies the recovered entries to the newest snapshot, and saves the result in `staging`.
    fn stage(
        &self,
        staging: &SnapshotStore,
        evidence: Option<&Evidence>,
        reports: &[Report],
    ) -> Result<(), String> {
        let snapshots =
            SnapshotStore::open(Arc::new(OsFiles), &self.dir.snapshots()).map_err(text)?;
        let founders: Vec<u64> = self.genesis.nodes().map(|row| row.id.0).collect();
        let (mut machine, start, _) = snapshots.initial_state(self.genesis.clone(), &founders)?;
        let (accused, entries) = self.with_log(evidence, |log, evidence| {
            let explain = |error| match error {
                RecoveryError::Behind => format!("{error}: let another operator finish, and use that operator's snapshot with `cluster snapshot restore`"),
                error => text(error),
            };
            Ok((evidence.accused(), log.recover(evidence, reports, start.index).map_err(explain)?))
        })?;
        entries.iter().for_each(|entry| drop(machine.apply(entry.index, &entry.data)));
        // Only the current rules can exclude a voter and write a snapshot, so the new era starts under them.
        let mut state = machine.into_current_state().map_err(text)?;
        state.exclude(NodeId(accused));
        let voters: Vec<u64> = state.voters().map(|row| row.id.0).collect();
        let term = entries.last().map_or(start.term, |entry| entry.term);
        let header =
            SnapshotHeader::of(&state, term, Members::new(&voters).map_err(text)?.encode());
        staging.save(&header, &state).map(drop).map_err(text)
    }
}

/// Stops a coordinator's era for good, and returns its report. Without `evidence`, that of the coordinator's
/// own log is used. Repeating this is harmless.
///
/// # Errors
/// Fails, and changes nothing, if the coordinator runs or if no evidence convicts another voter.
pub fn report(data: &Path, evidence: Option<&Evidence>) -> Result<Reported, String> {
    let directory = Directory::open(data)?;
    directory.with_log(evidence, |log, evidence| {
        let remaining = log.remaining(evidence).map_err(text)?;
        // A coordinator that signed again after its report could complete a certificate that the recovery loses.
        directory.dir.mark_stopped().map_err(text)?;
        Ok(Reported { report: log.report().map_err(text)?, accused: evidence.accused(), remaining })
    })
}

/// Starts the new era in a data directory for which [`report`] has run. After an interruption it can be repeated.
///
/// # Errors
/// Fails, and changes nothing, without the evidence and a valid report of every remaining voter.
pub fn recover(
    data: &Path,
    evidence: Option<&Evidence>,
    reports: &[Report],
) -> Result<Recovered, String> {
    let directory = Directory::open(data)?;
    let dir = &directory.dir;
    if !dir.is_stopped().map_err(text)? {
        return Err(
            "this coordinator has not written its own report, or has already been recovered"
                .to_owned(),
        );
    }
    let staging_path = data.join(STAGING);
    let staging = SnapshotStore::open(Arc::new(OsFiles), &staging_path).map_err(text)?;
    if staging.indices().map_err(text)?.is_empty() {
        directory.stage(&staging, evidence, reports)?;
    }
    let staged = staging.newest(directory.genesis.cluster_id()).map_err(text)?;
    let staged = staged.ok_or("the recovered snapshot is damaged: run the command again")?;
    let (SnapshotRef { index, hash: era, .. }, state) =
        (staged.reference.clone(), staged.state.state());

    let old_files = data.join(format!("before-{}", hex::encode(&era[..4])));
    move_era_files(dir, &old_files).map_err(text)?;
    OsFiles.create_dir(&dir.snapshots()).map_err(text)?;
    let name = staged.reference.name();
    crate::backup::copy(&staging_path.join(&name), &dir.snapshots(), &staged.reference)
        .map_err(text)?;
    let epoch = state.epochs().next_back().map_or(0, |row| row.epoch);
    dir.begin_era(&era, Restored { epoch, index }).map_err(text)?;
    // The coordinator deletes its older snapshots, so the copy that other operators may need is kept apart.
    let snapshot = old_files.join(&name);
    fs::rename(staging_path.join(&name), &snapshot)
        .and_then(|()| fs::remove_dir_all(&staging_path))
        .map_err(text)?;
    Ok(Recovered { era, index, tolerates: state.tolerates(), snapshot, old_files })
}

/// Moves the log, the archive and the snapshots of an ending era into `old_files`. It can be repeated.
pub(crate) fn move_era_files(dir: &DataDir, old_files: &Path) -> Result<(), FilesError> {
    OsFiles.create_dir(old_files)?;
    for path in [dir.raft(), dir.segments(), dir.snapshots()] {
        let moved = old_files.join(path.file_name().unwrap_or_default());
        if path.exists() && !moved.exists() {
            OsFiles.rename(&path, &moved)?;
        }
    }
    OsFiles.sync_dir(old_files)
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
