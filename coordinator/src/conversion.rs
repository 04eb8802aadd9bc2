//! Upgrades a stopped coordinator whose state is too large for the previous release's rules module.
//!
//! The operator saves a snapshot with the previous release while no clients or workers can connect, and
//! converts every member's data directory with that one file. The snapshot is loaded natively and switched
//! to the current rules. The result is deterministic and starts a new era, as a restore does. Artifacts,
//! statements, certificates and ports stay where they are.
//!
//! Only the module could apply the log entries after the snapshot, so they are discarded. The conversion
//! refuses if one of them holds a command of a client or a worker.

#[cfg(test)]
mod tests;

use crate::{
    data_dir::{DataDir, Restored},
    files::{Files as _, OsFiles},
    history,
    recovery::move_era_files,
    snapshots::{self, SnapshotHeader, SnapshotStore},
    state_machine::StateLoader,
};
use matrixai_consensus::{EngineStore, offline::visit_entries};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_state::{State, ids, rules};
use prost::Message as _;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// A conversion that has passed all checks, and has not changed anything yet. It keeps the data directory
/// locked.
#[derive(Debug)]
pub struct Conversion {
    dir: DataDir,
    header: SnapshotHeader,
    /// The snapshot's state under the current rules.
    state: State,
    old_files: PathBuf,
}

/// The result of a conversion.
#[derive(Debug)]
pub struct Converted {
    /// The new era, which must be the same on all members.
    pub era: Hash,
    /// The directory that holds the old era's log, archive and snapshots.
    pub old_files: PathBuf,
}

impl Conversion {
    /// Loads a snapshot of the previous release, and checks that a data directory can be converted with it.
    /// Unless `lose_later_entries` is set, the directory's log must show that no command would be lost.
    ///
    /// # Errors
    /// Returns the reason for a refusal, such as a running coordinator or a damaged snapshot.
    pub fn prepare(snapshot: &Path, data: &Path, lose_later_entries: bool) -> Result<Self, String> {
        if !data.join("genesis").exists() {
            return Err(format!(
                "{} is not the data directory of a cluster's coordinator",
                data.display()
            ));
        }
        let dir = DataDir::open(data).map_err(text)?;
        let loaded =
            snapshots::load_with(&OsFiles, snapshot, StateLoader::converting()).map_err(text)?;
        let (header, state) = (loaded.header, loaded.state.into_current_state().map_err(text)?);
        if ids::cluster_id(&dir.genesis().map_err(text)?.unwrap_or_default()) != header.cluster_id {
            return Err(format!("{} is a snapshot of another cluster", snapshot.display()));
        }
        let key = dir.signer().public_key();
        if !state.nodes().any(|row| row.key == key) {
            return Err("this coordinator is not a member in the snapshot: let it join the \
                converted cluster as a new node"
                .to_owned());
        }

        let old_files = data.join(format!("before-conversion-{}", header.index));
        let is_stopped = dir.is_stopped().map_err(text)?;
        if is_stopped && !old_files.exists() {
            return Err("this coordinator has begun a recovery, or a conversion with another \
                snapshot: finish that first"
                .to_owned());
        }
        if !is_stopped && old_files.join(DataDir::SNAPSHOTS).exists() {
            return Err(format!("{} has already been converted", data.display()));
        }
        // An interrupted conversion may have moved the log already.
        if dir.raft().exists() {
            check_later_entries(&dir, &state, lose_later_entries)?;
        }
        Ok(Self { dir, header, state, old_files })
    }

    /// Returns the index of the last log entry that the conversion keeps.
    pub fn index(&self) -> u64 {
        self.header.index
    }

    /// Converts the data directory. After an interruption, the coordinator refuses to start until the
    /// conversion has been repeated.
    ///
    /// # Errors
    /// Fails if the directory cannot be written, or if its account statements are damaged.
    pub fn finish(self) -> Result<Converted, String> {
        let Self { dir, header, state, old_files } = self;
        let open_snapshots = || SnapshotStore::open(Arc::new(OsFiles), &dir.snapshots());
        // The moved directory of snapshots is the sign of a finished conversion, so it must exist.
        open_snapshots().map_err(text)?;
        OsFiles.create_dir(&old_files).map_err(text)?;
        dir.mark_stopped().map_err(text)?;
        history::truncate_index(
            &dir.history(),
            header.cluster_id,
            (header.index, state.movements()),
        )
        .map_err(|reason| {
            format!(
                "cannot update the account statements: {reason}. If they are damaged, delete \
                     {} and repeat the command; the other coordinators will supply them",
                dir.history().display()
            )
        })?;
        move_era_files(&dir, &old_files).map_err(text)?;
        let era =
            open_snapshots().and_then(|store| store.save(&header, &state)).map_err(text)?.hash;
        let epoch = state.epochs().next_back().map_or(0, |row| row.epoch);
        dir.begin_era(&era, Restored { epoch, index: header.index }).map_err(text)?;
        Ok(Converted { era, old_files })
    }
}

/// Checks the entries that the conversion would discard. The coordinators' own commands, such as beacon
/// rounds, do not count, because they submit those again when necessary.
fn check_later_entries(dir: &DataDir, state: &State, may_lose: bool) -> Result<(), String> {
    let is_of_coordinator = |envelope: &[u8]| {
        v1::Envelope::decode(envelope)
            .is_ok_and(|envelope| state.nodes().any(|row| row.key[..] == envelope.key[..]))
    };
    let (mut first_command, mut has_switched) = (None, false);
    let store = EngineStore::open(&dir.raft()).map_err(text)?;
    let is_complete = visit_entries(&store, state.index(), |entry| {
        // The state machine skips an entry that does not decode.
        let decoded = v1::LogEntry::decode(entry.data.as_slice()).unwrap_or_default();
        has_switched |= decoded.rules_version >= rules::FIRST;
        if !decoded.envelopes.iter().all(|envelope| is_of_coordinator(envelope)) {
            first_command.get_or_insert(entry.index);
        }
    })
    .map_err(text)?;
    if has_switched {
        return Err("the cluster has already switched to the current rules, and needs no \
            conversion"
            .to_owned());
    }
    let problem = match first_command {
        _ if may_lose => return Ok(()),
        Some(index) => format!("log entry {index} holds a command of a client or a worker"),
        None if !is_complete => "this coordinator's log no longer reaches back to it".to_owned(),
        None => return Ok(()),
    };
    Err(format!(
        "the snapshot ends at log entry {}, but {problem}, so acknowledged commands could be lost. \
         Start the previous release again, disconnect all clients and workers, and save a new \
         snapshot, or accept the loss with --lose-later-entries",
        state.index()
    ))
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
