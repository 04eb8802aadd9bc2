//! Computes a model's `system_fingerprint` in the background, so that hashing its files does not
//! delay the first token.

use crate::settings::Fingerprint;
use matrixai_answers::TEXT_RULES_VERSION;
use matrixai_inference::ARITHMETIC_VERSION;
use matrixai_protocol::{Hash, sha256};
use matrixai_texts::FrontendVersion;
use std::{io, thread, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// The time after the start of the server until which a finished answer waits for the fingerprint.
/// A small model is hashed within it, so that all its responses have the field.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Returns the `system_fingerprint` of the model whose files have this hash.
#[must_use]
pub fn system_fingerprint(files: &Hash, frontend: FrontendVersion) -> String {
    let frontend = (frontend > FrontendVersion::V1).then_some(frontend as u32);
    let versions = [ARITHMETIC_VERSION, TEXT_RULES_VERSION].into_iter().chain(frontend);
    let versions: Vec<_> = versions.map(u32::to_le_bytes).collect();
    let hash = sha256(&[b"MatrixAI/fingerprint/v1", files, versions.as_flattened()]);
    format!("fp_{}", hex::encode(&hash[..16]))
}

#[derive(Clone)]
pub(super) struct PendingFingerprint {
    /// The hash of the model's files, once it is known.
    files: watch::Receiver<Option<Hash>>,
    /// The hash of the adapter that is applied to the model, unless `files` covers it.
    adapter: Option<Hash>,
    deadline: Instant,
}

impl PendingFingerprint {
    /// Starts hashing. If the files cannot be read, responses have no fingerprint.
    pub(super) fn start(hash_files: Fingerprint) -> io::Result<Self> {
        let (sender, files) = watch::channel(None);
        thread::Builder::new().name("fingerprint".to_owned()).spawn(move || {
            sender.send_replace(hash_files().ok());
        })?;
        Ok(Self { files, adapter: None, deadline: Instant::now() + WAIT_MAX })
    }

    /// Returns the fingerprint of the same model with a further adapter.
    pub(super) fn with_adapter(&self, adapter: Hash) -> Self {
        Self { adapter: Some(adapter), ..self.clone() }
    }

    /// Returns the fingerprint if it is ready.
    pub(super) fn get(&self) -> Option<String> {
        let files = (*self.files.borrow())?;
        let files = self.adapter.map_or(files, |adapter| sha256(&[&files, &adapter]));
        Some(system_fingerprint(&files, FrontendVersion::CURRENT))
    }

    /// Waits until the fingerprint is ready, hashing has failed, or the deadline has passed.
    pub(super) async fn wait(&mut self) -> Option<String> {
        let _ = timeout_at(self.deadline, self.files.wait_for(Option::is_some)).await;
        self.get()
    }
}
