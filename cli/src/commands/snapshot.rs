//! `cluster snapshot`: saves, inspects, restores and converts snapshots of the state.

use super::CliContext;
use crate::{args::SnapshotCommand, keys, output};
use matrixai_client::{Client, Error, Result, ask, format::count, money::wire_mai};
use matrixai_coordinator::{
    backup::{self, SnapshotSummary},
    conversion::{Conversion, Converted},
};
use matrixai_files::{ORDINARY, Replacement, Survives};
use matrixai_proto::{envelope, v1};
use serde_json::json;
use std::{
    io,
    path::{Path, PathBuf},
};
use tokio::{fs::File, io::AsyncWriteExt as _, task::spawn_blocking};

pub(super) async fn run(context: &CliContext, subcommand: SnapshotCommand) -> Result<()> {
    match subcommand {
        SnapshotCommand::Save { file, force } => save(context, &file, force).await,
        SnapshotCommand::Inspect { file } => {
            show(context, &inspect_file(&file).await?, "holds");
            Ok(())
        }
        SnapshotCommand::Restore { file, data, node_key, lose_later_entries } => {
            check_confirmed(lose_later_entries)?;
            if file.is_dir() {
                return Err(Error::usage(format!("{} is a directory", file.display()))
                    .with_hint(": restore a backup with `matrixai cluster restore`"));
            }
            restore(context, file, data, &node_key).await
        }
        SnapshotCommand::Convert { file, data, dry_run, lose_later_entries } => {
            let prepare = move || Conversion::prepare(&file, &data, lose_later_entries);
            convert(context, conversion_step(prepare).await?, dry_run).await
        }
    }
}

async fn convert(context: &CliContext, conversion: Conversion, dry_run: bool) -> Result<()> {
    let index = conversion.index();
    if dry_run {
        output::show(context.format, &json!({ "index": index }), || {
            format!("This coordinator can be converted at log entry {index}. Nothing was changed.")
        });
        return Ok(());
    }
    let Converted { era, old_files } = conversion_step(move || conversion.finish()).await?;
    let era = hex::encode(era);
    let value = json!({ "index": index, "era": era, "old_files": old_files });
    output::show(context.format, &value, || {
        format!(
            "The cluster continues after log entry {index} in era {era}.\nCheck that the other \
             members print the same era, and start the coordinator. Its old log is in {}.",
            old_files.display()
        )
    });
    Ok(())
}

async fn conversion_step<T: Send + 'static>(
    step: impl FnOnce() -> std::result::Result<T, String> + Send + 'static,
) -> Result<T> {
    let result = spawn_blocking(step).await.map_err(|error| Error::local("convert", error))?;
    result.map_err(|reason| Error::refused(reason).named("cannot_convert"))
}

/// Refuses a restore that the user has not confirmed.
pub(super) fn check_confirmed(lose_later_entries: bool) -> Result<()> {
    if lose_later_entries {
        return Ok(());
    }
    Err(Error::usage(
        "restoring discards every log entry after the snapshot, and must not be done while a \
         majority of the members survives: restart them, or add new nodes. If no majority \
         survives, confirm with --lose-later-entries",
    ))
}

async fn save(context: &CliContext, file: &Path, force: bool) -> Result<()> {
    // Check the backup's destination before the coordinator spends time on a snapshot.
    let backup = Backup::begin(file, force)?;
    let summary = download(&context.client().await?, backup).await?;
    show(context, &summary, "saved:");
    if summary.record_tiles > 0 {
        output::note(
            "A snapshot does not contain the records of retired jobs. `matrixai cluster backup` \
             saves them too.",
        );
    }
    Ok(())
}

/// Downloads a snapshot to a temporary file, syncs and verifies it, then renames it, so that any
/// backup that exists is usable.
pub(super) async fn download(client: &Client, backup: Backup) -> Result<SnapshotSummary> {
    let action = format!("write {}", backup.destination.display());
    let write_error = |error| Error::local(&action, error);
    let mut pieces =
        ask!(client, cluster_client::ClusterClient.save_snapshot, v1::SaveSnapshotRequest {})?;
    let mut out = File::from_std(backup.replacement.file().try_clone().map_err(write_error)?);
    let broken = |status: tonic::Status| matrixai_client::rpc::refused(&status);
    while let Some(piece) = pieces.message().await.map_err(broken)? {
        out.write_all(&piece.data).await.map_err(write_error)?;
    }
    out.sync_all().await.map_err(write_error)?;
    let inspection = inspect_file(backup.replacement.temporary_path()).await?;
    backup.publish()?;
    Ok(inspection)
}

/// A backup being written to a temporary file, which is removed if the backup is dropped before it
/// is published.
#[derive(Debug)]
pub(super) struct Backup {
    replacement: Replacement,
    destination: PathBuf,
    force: bool,
}

impl Backup {
    /// Creates an empty, uniquely named temporary file beside the backup's destination.
    pub(super) fn begin(destination: &Path, force: bool) -> Result<Self> {
        check_destination(destination, force)?;
        let name = destination.file_name().ok_or_else(|| {
            Error::usage(format!("{} is not a valid file name", destination.display()))
        })?;
        let suffix = envelope::random::<8>()
            .map_err(|error| Error::local("generate a random file name", error))?;
        let unfinished = destination.with_file_name(format!(
            ".{}.{}.unfinished",
            name.to_string_lossy(),
            hex::encode(suffix)
        ));
        let action = format!("write {}", unfinished.display());
        let replacement = Replacement::through(destination, unfinished, ORDINARY)
            .map_err(|error| Error::local(&action, error))?;
        Ok(Self { replacement, destination: destination.to_owned(), force })
    }

    /// Durably renames the backup's temporary file to its destination.
    fn publish(self) -> Result<()> {
        check_destination(&self.destination, self.force)?;
        let write_error =
            |error| Error::local(&format!("write {}", self.destination.display()), error);
        self.replacement.commit(Survives::PowerLoss).map(drop).map_err(write_error)
    }
}

/// Allows only a regular file to be replaced, and only with `force`. A rename would replace a
/// device or a symlink too.
fn check_destination(destination: &Path, force: bool) -> Result<()> {
    match std::fs::symlink_metadata(destination) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::local(&format!("inspect {}", destination.display()), error)),
        Ok(existing) if !existing.is_file() => Err(Error::usage(format!(
            "{} exists and is not a regular file: choose a new name",
            destination.display()
        ))),
        Ok(_) if !force => Err(Error::usage(format!(
            "{} exists already: choose a new file name, or add --force",
            destination.display()
        ))),
        Ok(_) => Ok(()),
    }
}

pub(super) async fn inspect_file(file: &Path) -> Result<SnapshotSummary> {
    let file = file.to_owned();
    let result = spawn_blocking(move || backup::inspect(&file)).await;
    let result = result.map_err(|error| Error::local("read the snapshot", error))?;
    result.map_err(|error| Error::local("use the snapshot", error))
}

async fn restore(
    context: &CliContext,
    file: PathBuf,
    data: PathBuf,
    node_key: &Path,
) -> Result<()> {
    let key = keys::read(node_key)?;
    let (folder, has_records) =
        (data.display().to_string(), inspect_file(&file).await?.record_tiles > 0);
    let restored = spawn_blocking(move || backup::restore(&file, &data, &key)).await;
    let restored = restored.map_err(|error| Error::local("restore", error))?;
    let node = restored.map_err(|error| Error::local("restore", error))?;
    show_restored(context, node, &folder);
    if has_records {
        output::note(&format!(
            "WARNING: a snapshot does not contain the records of retired jobs. Copy the `*.tiles` \
             files from a member's `records` directory to {folder}/records/import, or those jobs are lost."
        ));
    }
    Ok(())
}

pub(super) fn show_restored(context: &CliContext, node: u64, folder: &str) {
    output::show(context.format, &json!({ "node": node, "data": folder }), || {
        format!(
            "node {node} is restored in {folder}; start it with its previous addresses, once \
             every returning member has been restored from the same snapshot"
        )
    });
}

pub(super) fn show(context: &CliContext, of: &SnapshotSummary, what: &str) {
    let value = json!({
        "cluster_id": hex::encode(of.cluster_id), "index": of.index, "term": of.term, "voters": of.voters,
        "now_ms": of.now_ms, "root": hex::encode(of.root), "accounts": of.accounts, "jobs": of.jobs,
        "machines": of.machines, "minted": of.minted, "burned": of.burned, "bytes": of.bytes,
    });
    output::show(context.format, &value, || {
        format!(
            "{what} cluster {} after log entry {} (term {}, voters {:?})\nroot {}\n{}, {}, {}; {} \
             MAI minted, {} burned; {} bytes",
            hex::encode(of.cluster_id),
            of.index,
            of.term,
            of.voters,
            hex::encode(of.root),
            count(of.accounts as u64, "account"),
            count(of.jobs as u64, "training job"),
            count(of.machines as u64, "machine"),
            wire_mai(&of.minted),
            wire_mai(&of.burned),
            of.bytes
        )
    });
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_replaces_only_a_file_and_only_when_told_to() {
        let temp = tempfile::tempdir().unwrap();
        let names = || std::fs::read_dir(temp.path()).unwrap().count();
        let (x, y) = (temp.path().join("a.x"), temp.path().join("a.y"));
        let (one, two) = (Backup::begin(&x, false).unwrap(), Backup::begin(&y, false).unwrap());
        assert_ne!(one.replacement.temporary_path(), two.replacement.temporary_path());
        one.publish().unwrap();
        drop(two);
        assert!(x.exists() && names() == 1, "one that was not finished leaves nothing");
        assert!(Backup::begin(&x, false).unwrap_err().message_with_hint().contains("--force"));
        std::fs::write(&x, "old").unwrap();
        Backup::begin(&x, true).unwrap().publish().unwrap();
        assert_eq!(std::fs::read(&x).unwrap(), b"");
        // Another process creates the destination file while the backup is being written.
        let late = Backup::begin(&y, false).unwrap();
        std::fs::write(&y, "theirs").unwrap();
        assert!(late.publish().is_err());
        assert_eq!(std::fs::read(&y).unwrap(), b"theirs");
        let link = temp.path().join("link");
        std::os::unix::fs::symlink(&x, &link).unwrap();
        for destination in [temp.path(), &link, Path::new("/dev/full")] {
            assert!(
                Backup::begin(destination, true)
                    .unwrap_err()
                    .message_with_hint()
                    .contains("not a regular file"),
                "{destination:?}"
            );
        }
        assert_eq!(names(), 3);
    }
}
