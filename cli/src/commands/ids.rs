//! Resolves the ids that users type, connecting to the cluster only if that is necessary.

use super::CliContext;
use matrixai_client::{Client, Error, Result, convert, ids::IdKind};

impl CliContext {
    /// Resolves a full id, a prefix or a name. Anything but a full id is looked up in the cluster.
    pub(crate) async fn resolve_id(&self, kind: IdKind, text: &str) -> Result<Vec<u8>> {
        if !kind.needs_lookup(text) {
            return convert::id(text);
        }
        let client = self.client().await?;
        let signer = match kind {
            IdKind::Hold => Some(self.signer()?),
            IdKind::Job | IdKind::OpenJob => match self.signer() {
                Ok(signer) => Some(signer),
                Err(cause) => return resolve_job_without_key(&client, kind, text, &cause).await,
            },
            _ => None,
        };
        client.resolve_id(kind, text, signer.as_ref()).await
    }
}

/// Finds a job by a prefix of its id. Names belong to an account, so a failure also reports `cause`,
/// which is the reason why the key could not be read.
async fn resolve_job_without_key(
    client: &Client,
    kind: IdKind,
    text: &str,
    cause: &Error,
) -> Result<Vec<u8>> {
    match client.resolve_id(kind, text, None).await {
        Err(error) if error.name() == "not_found" => Err(Error::usage(format!(
            "{text:?} is not the id of a job, and a job's name cannot be looked up without \
             your key: {cause:#}"
        ))
        .named("not_found")),
        result => result,
    }
}
