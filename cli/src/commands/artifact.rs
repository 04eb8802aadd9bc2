//! The `artifact` subcommands, which store and fetch content-addressed files.

use super::CliContext;
use crate::{
    args::ArtifactCommand,
    output::{self, Format},
};
use matrixai_client::{Error, Result, convert, text, transfer::Readers};
use matrixai_files::{ORDINARY, Survives};
use serde_json::json;

pub(crate) async fn run(context: &CliContext, subcommand: ArtifactCommand) -> Result<()> {
    let client = context.client().await?;
    match subcommand {
        ArtifactCommand::Put { file } => {
            let bytes = text::bytes(&file)?;
            // Uploading a private file again must not make it public.
            let hash =
                hex::encode(client.upload(&context.signer()?, &bytes, Readers::Unchanged).await?);
            output::show(context.format, &json!({ "sha256": hash, "bytes": bytes.len() }), || {
                hash.clone()
            });
        }
        ArtifactCommand::Get { sha256, to: Some(to) } => {
            let bytes = client.download_to(&convert::hash(&sha256)?, u64::MAX, &to).await?;
            if context.format == Format::Json {
                output::json(&json!({ "sha256": sha256, "bytes": bytes, "file": to }));
            }
        }
        ArtifactCommand::Get { sha256, to: None } => {
            let bytes = client.download(&convert::hash(&sha256)?).await?;
            match (context.format, std::str::from_utf8(&bytes)) {
                (Format::Table, _) => output::raw(&bytes),
                (Format::Json, Ok(text)) => {
                    output::json(&json!({ "sha256": sha256, "bytes": bytes.len(), "text": text }));
                }
                // Binary file contents are hex-encoded in JSON output.
                (Format::Json, Err(_)) => {
                    output::json(
                        &json!({ "sha256": sha256, "bytes": bytes.len(), "hex": hex::encode(&bytes) }),
                    );
                }
            }
        }
    }
    Ok(())
}

/// Writes a file atomically, through a temporary file that is renamed when complete.
pub(crate) fn write(path: &std::path::Path, bytes: &[u8]) -> Result<()> {
    matrixai_files::replace(path, bytes, ORDINARY, Survives::Kill)
        .map_err(|error| Error::local(&format!("write {}", path.display()), error))
}
