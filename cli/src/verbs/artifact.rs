//! Files by content.

use super::Desk;
use crate::{
    args::ArtifactVerb,
    convert,
    error::{CliError, Result},
    output::{self, Format},
    text,
    transfer::{self, Readers, Store},
};
use serde_json::json;

pub(crate) async fn run(desk: &Desk, verb: ArtifactVerb) -> Result<()> {
    let client = desk.client().await?;
    match verb {
        ArtifactVerb::Put { file } => {
            let bytes = text::bytes(&file)?;
            // Storing a private file anew must not publish it.
            let store = Store { client: &client, signer: &desk.signer()?, readers: Readers::AsBefore };
            let hash = hex::encode(store.put(&bytes).await?);
            output::show(desk.format, &json!({ "sha256": hash, "bytes": bytes.len() }), || hash.clone());
        }
        ArtifactVerb::Get { sha256, to } => {
            let bytes = transfer::get(&client, &convert::hash(&sha256)?).await?;
            if let Some(path) = &to {
                write(path, &bytes)?;
            }
            match (desk.format, std::str::from_utf8(&bytes)) {
                (Format::Table, _) if to.is_some() => {}
                (Format::Table, _) => output::raw(&bytes),
                (Format::Json, _) if to.is_some() => {
                    output::json(&json!({ "sha256": sha256, "bytes": bytes.len(), "file": to }));
                }
                (Format::Json, Ok(text)) => {
                    output::json(&json!({ "sha256": sha256, "bytes": bytes.len(), "text": text }));
                }
                // What is no text goes into JSON by its digits.
                (Format::Json, Err(_)) => {
                    output::json(&json!({ "sha256": sha256, "bytes": bytes.len(), "hex": hex::encode(&bytes) }));
                }
            }
        }
    }
    Ok(())
}

/// Writes a whole file or nothing: a temporary file beside it, renamed when complete.
pub(crate) fn write(path: &std::path::Path, bytes: &[u8]) -> Result<()> {
    let doing = format!("write {}", path.display());
    let temporary = path.with_extension("part");
    std::fs::write(&temporary, bytes).map_err(|error| CliError::local(&doing, error))?;
    std::fs::rename(&temporary, path).map_err(|error| CliError::local(&doing, error))
}
