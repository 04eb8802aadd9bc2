//! Resolves the ids that users type, connecting to the cluster only if that is necessary.

use super::CliContext;
use matrixai_client::{Result, convert, ids::IdKind};

impl CliContext {
    /// Resolves a full id, a prefix or a name. Anything but a full id is looked up in the cluster.
    pub(crate) async fn resolve_id(&self, kind: IdKind, text: &str) -> Result<Vec<u8>> {
        if !kind.needs_lookup(text) {
            return convert::id(text);
        }
        let client = self.client().await?;
        let signer = match kind {
            IdKind::Hold => Some(self.signer()?),
            // Without a key, a job can still be found by a prefix of its id.
            IdKind::Job | IdKind::OpenJob => self.signer().ok(),
            _ => None,
        };
        client.resolve_id(kind, text, signer.as_ref()).await
    }
}
