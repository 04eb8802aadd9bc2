//! Encrypts the artifacts of checkpoints, workspaces and volumes. Their headers and the list of their parts stay
//! readable, because the coordinators collect garbage by them.

use crate::{Tampered, cipher::Cipher};
use matrixai_proto::{bounded, v1::Checkpoint};
use matrixai_protocol::checkpoint::{self, HEAD_BYTES, Origin};
use prost::Message;

const PART: &str = "part";
const MANIFEST: &str = "manifest";

impl Cipher {
    /// Returns the artifact that stores one part of a save.
    pub fn part_artifact(&self, origin: Origin, data: &[u8]) -> Vec<u8> {
        let head = checkpoint::head(origin);
        let mut artifact =
            Vec::with_capacity(HEAD_BYTES + self.stored_bytes(data.len() as u64) as usize);
        [&head, data].into_iter().for_each(|bytes| artifact.extend_from_slice(bytes));
        self.encrypt_from(PART, &head, artifact, HEAD_BYTES)
    }

    /// Decrypts the artifact of a part. The result keeps its header.
    ///
    /// # Errors
    /// Fails if the artifact was changed.
    pub fn decrypt_part(&self, artifact: Vec<u8>) -> Result<Vec<u8>, Tampered> {
        let head = artifact.first_chunk::<HEAD_BYTES>().copied().unwrap_or([0; HEAD_BYTES]);
        self.decrypt_from(PART, &head, artifact, HEAD_BYTES)
    }

    /// Returns the artifact that stores the manifest of a save.
    pub fn manifest_artifact(&self, origin: Origin, manifest: &Checkpoint) -> Vec<u8> {
        let (head, mut encoded) = (checkpoint::head(origin), manifest.encode_to_vec());
        if self.has_key() {
            let encrypted = self.encrypt_from(MANIFEST, &head, encoded, 0);
            encoded =
                Checkpoint { parts: manifest.parts.clone(), encrypted, ..Checkpoint::default() }
                    .encode_to_vec();
        }
        [&head[..], &encoded].concat()
    }

    /// Decrypts the artifact of a manifest. The result keeps its header.
    ///
    /// # Errors
    /// Fails if the artifact was changed.
    pub fn decrypt_manifest(&self, artifact: Vec<u8>) -> Result<Vec<u8>, Tampered> {
        if !self.has_key() {
            return Ok(artifact);
        }
        let (head, outer) = artifact.split_first_chunk::<HEAD_BYTES>().ok_or(Tampered)?;
        let outer: Checkpoint = bounded::decode(outer).map_err(|_| Tampered)?;
        Ok([&head[..], &self.decrypt_from(MANIFEST, head, outer.encrypted, 0)?].concat())
    }
}
