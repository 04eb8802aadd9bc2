//! Stores the weight files that a buyer uploaded in the job's proof. A base model can have many
//! gigabytes, so these files are never held in memory.

use super::{
    directory::{ModelDirectory, evidence_path},
    model::initial_weights_evidence,
};
use crate::{
    Client, Result, TransferDirection,
    transfer::{TransferProgress, saving},
};
use matrixai_proto::v1::OutputFile;
use matrixai_protocol::language::LanguageSpec;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// Stores each of the spec's `buyers_files`, from the path at the same position in `local` if that
/// file is intact, and otherwise from the cluster.
pub(super) async fn store(
    client: &Client,
    directory: &ModelDirectory,
    language: &LanguageSpec,
    local: &[PathBuf],
) -> Result<()> {
    for (index, file) in language.buyers_files().enumerate() {
        let name = evidence_path(&initial_weights_evidence(file));
        let path = directory.0.join(&name);
        if let Some(source) = local.get(index) {
            // `save` verifies the copy, and replaces it if it is incomplete or has another hash.
            let (source, path) = (source.clone(), path.clone());
            drop(tokio::task::spawn_blocking(move || copy_if_absent(&source, &path)).await);
        }
        if client.names().has_key() {
            client.download_to(&file.sha256, file.bytes, &path).await?;
            continue;
        }
        let wanted = OutputFile {
            path: name,
            bytes: file.bytes,
            sha256: file.sha256.to_vec(),
            ..OutputFile::default()
        };
        let transfer = TransferProgress::start(client, TransferDirection::Download, file.bytes);
        saving::save((client, &Default::default()), &wanted, &path, &transfer).await?;
    }
    Ok(())
}

/// Copies a file unless `to` exists. A hard link would save space, but the proof would then break
/// when another program overwrites the base model in place.
fn copy_if_absent(from: &Path, to: &Path) -> io::Result<()> {
    let (mut source, mut copy) = (File::open(from)?, File::create_new(to)?);
    io::copy(&mut source, &mut copy).map(drop).inspect_err(|_| drop(fs::remove_file(to)))
}
