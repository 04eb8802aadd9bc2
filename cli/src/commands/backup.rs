//! `cluster backup` and `cluster restore`: backups with the statements, the archive and the artifacts.

use super::{CliContext, snapshot};
use crate::{
    args::{BackupArgs, RestoreArgs},
    keys, output,
};
use matrixai_client::{Error, Result, format::count};
use matrixai_coordinator::backup::{
    BackupError, SnapshotSummary,
    full::{self, Backup},
};
use std::path::{Path, PathBuf};
use tokio::task::spawn_blocking;

pub(super) async fn save(context: &CliContext, args: BackupArgs) -> Result<()> {
    const ACTION: &str = "back up";
    let BackupArgs { directory, data, link_to } = args;
    // A closed network answers its coordinators' keys, so a scheduled backup needs no account.
    let node_key = keys::read(&data.join("node.key"));
    let client =
        node_key.iter().fold(context.client().await?, |client, key| client.with_reader(key));
    let cluster_id = client.cluster_id().to_vec();
    let target = directory.clone();
    let begin = move || Backup::begin(&data, &target, link_to.as_deref(), &cluster_id);
    let backup = blocking(ACTION, begin).await?;
    snapshot::download(&client, snapshot::Backup::begin(&backup.snapshot(), false)?).await?;
    let summary = blocking(ACTION, || backup.finish()).await?;
    snapshot::show(context, &summary, "saved:");
    warn_of_gaps(&directory, &summary);
    output::note(
        "The backup holds this coordinator's private keys and users' files. Keep it secret.",
    );
    Ok(())
}

pub(super) async fn restore(context: &CliContext, args: RestoreArgs) -> Result<()> {
    const ACTION: &str = "restore";
    let RestoreArgs { backup, data, member, lose_later_entries } = args;
    snapshot::check_confirmed(lose_later_entries)?;
    let (key, own) = match member {
        Some(file) if file.is_file() => (file, None),
        member => {
            let own = member.unwrap_or_else(|| backup.clone());
            (full::node_key(&own).map_err(|error| Error::local(ACTION, error))?, Some(own))
        }
    };
    let (key, folder) = (keys::read(&key)?, data.display().to_string());
    for each in std::iter::once(&backup).chain(own.as_ref().filter(|own| **own != backup)) {
        // The intact files are still worth restoring.
        if let Some(damage) = damage(each.clone()).await? {
            output::note(&format!("WARNING: {damage}. Prefer another backup if you have one."));
        }
    }
    warn_of_gaps(&backup, &snapshot::inspect_file(&backup.join(full::SNAPSHOT)).await?);
    if own.is_none() {
        output::note("A node key supplies no certificate, so give the member its own again.");
    }
    let node = blocking(ACTION, move || full::restore(&backup, &data, (&key, own.as_deref())));
    snapshot::show_restored(context, node.await?, &folder);
    Ok(())
}

/// Verifies all files of a backup, and summarises its snapshot.
pub(super) async fn inspect(context: &CliContext, backup: &Path) -> Result<()> {
    if let Some(damage) = damage(backup.to_owned()).await? {
        return Err(Error::refused(damage));
    }
    let summary = snapshot::inspect_file(&backup.join(full::SNAPSHOT)).await?;
    warn_of_gaps(backup, &summary);
    snapshot::show(context, &summary, "holds");
    Ok(())
}

/// Describes the files of a backup that are missing or changed, if there are any.
async fn damage(backup: PathBuf) -> Result<Option<String>> {
    let files = blocking("use the backup", move || full::damaged_files(&backup)).await?;
    let number = count(files.len() as u64, "file");
    Ok(files.first().map(|first| {
        format!("the backup is damaged in {number}, starting with {}", first.display())
    }))
}

/// Warns if a backup lacks records or statements that its snapshot covers.
fn warn_of_gaps(backup: &Path, summary: &SnapshotSummary) {
    match full::missing_tiles(backup, summary) {
        Ok(0) => {}
        Ok(tiles) => output::note(&format!(
            "WARNING: this backup lacks {} with records of retired jobs. Prefer another member's \
             backup. A running coordinator fetches the tiles that it lacks within a few minutes.",
            count(tiles, "tile")
        )),
        Err(error) => output::note(&format!("WARNING: {error}")),
    }
    match full::statements_from(backup) {
        Ok(0) => {}
        Ok(index) => output::note(&format!(
            "WARNING: this backup has account statements only from log entry {index} on. Restore \
             from the backup of a member that has been in the cluster for longer."
        )),
        Err(error) => output::note(&format!("WARNING: {error}")),
    }
}

async fn blocking<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> std::result::Result<T, BackupError> + Send + 'static,
) -> Result<T> {
    let result = spawn_blocking(work).await.map_err(|error| Error::local(action, error))?;
    result.map_err(|error| Error::local(action, error))
}
