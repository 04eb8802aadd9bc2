//! The definitions of the catalog on which the ledger, workers and clients must agree: names, ids,
//! and the checks of a listing's manifest.

use crate::{
    convert::{BadMessage, bytes, optional},
    v1,
};
use matrixai_protocol::{
    Hash,
    array::{PACK_FILES_MAX, PACK_PART_BYTES_MAX, is_contained_path},
    ids::derive,
    sha256,
};

/// The prefix of a reference to a listing, as in `catalog:OWNER/NAME`.
pub const REFERENCE_PREFIX: &str = "catalog:";
/// The maximum length of a listing's name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// The random id under which one run of a serving task counts tokens.
pub type MeterId = [u8; 16];

/// A machine's permission to read a listing for a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantedListing {
    pub listing: [u8; 20],
    /// The artifact with the listing's [`v1::ListingManifest`].
    pub manifest: Hash,
    /// The last checkpoint of the training job that the listing names.
    pub checkpoint: Option<Hash>,
    /// The number of tokens or tasks for which the job has reserved royalties.
    pub units_max: u64,
    /// Whether the buyer may train and run adapters of its own on the model.
    pub allows_training: bool,
}

/// Returns the id of an account's listing with this name.
pub fn listing_id(owner: &[u8], name: &str) -> [u8; 20] {
    derive(&[b"MatrixAI/listing/v1", owner, name.as_bytes()])
}

/// Returns whether a name is valid. A valid name needs no escaping in paths, URLs or shells.
pub fn is_listing_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
}

/// Returns the hash of the tensors in a safetensors file. For the file of a trained model or
/// adapter, this is the hash of the job's last checkpoint.
pub fn checkpoint_hash(safetensors: &[u8]) -> Option<Hash> {
    let (header_bytes, rest) = safetensors.split_first_chunk()?;
    Some(sha256(&[rest.get(usize::try_from(u64::from_le_bytes(*header_bytes)).ok()?..)?]))
}

/// Returns the first component of a relative path.
pub fn root_of(path: &str) -> &str {
    path.split_once('/').map_or(path, |(root, _)| root)
}

impl v1::ListingManifest {
    /// Returns the hashes of all artifacts that the manifest refers to.
    pub fn artifacts(&self) -> impl Iterator<Item = &[u8]> {
        let parts = self.files.iter().flat_map(|pack| &pack.parts).map(|part| &part.sha256[..]);
        let files = self.model.iter().flat_map(|model| {
            let adapter = model.adapter.iter().flat_map(|lora| &lora.start);
            model.weights.iter().flat_map(|base| &base.files).chain(adapter).chain(&model.texts)
        });
        parts.chain(files.map(|file| &file.sha256[..]))
    }

    /// Returns the name of the listed file or directory, and its files. Returns `None` unless they
    /// are regular files under that one name, whose sizes add up to those of their parts.
    pub fn valid_files(&self) -> Option<(&str, &v1::Pack)> {
        let pack = self.files.as_ref()?;
        let root = root_of(&pack.files.first()?.path);
        let bytes = pack.files.iter().try_fold(0u64, |sum, file| sum.checked_add(file.bytes))?;
        let is_valid = pack.entries() == pack.files.len()
            && pack.files.len() <= PACK_FILES_MAX
            && pack.files.iter().all(|of| is_contained_path(&of.path) && root_of(&of.path) == root)
            && pack.parts.iter().all(|part| (1..=PACK_PART_BYTES_MAX).contains(&part.bytes))
            && pack.parts.iter().map(|part| u64::from(part.bytes)).sum::<u64>() == bytes;
        is_valid.then_some((root, pack))
    }

    /// Returns whether a job's model is the listed one. The buyer chooses only the context length
    /// and the engine's version, because an adapter or a shape of its own could expose the weights.
    pub fn describes(&self, model: &v1::InferenceModel) -> bool {
        let v1::InferenceModel { arithmetic_version, text_version, context, .. } = *model;
        self.model.clone().is_some_and(|listed| {
            v1::InferenceModel { arithmetic_version, text_version, context, ..listed } == *model
        })
    }

    /// Returns whether a job's model is the listed one under an adapter or a training of the buyer.
    /// The model's own `adapter` and `texts` are then the buyer's files.
    pub fn is_base_of(&self, model: &v1::InferenceModel) -> bool {
        let mut base = model.clone();
        let is_extended = base.training.take().is_some() != base.adapter.is_some();
        base.adapter = base.merged_adapter.take();
        base.texts = self.model.as_ref().and_then(|listed| listed.texts.clone());
        is_extended && self.describes(&base)
    }
}

impl v1::InferenceRequest {
    /// Returns the most tokens for which this request can be billed.
    pub fn billable_tokens(&self) -> u64 {
        self.prompt.len() as u64 + u64::from(self.tokens_max)
    }
}

impl From<GrantedListing> for v1::ListingGrant {
    fn from(granted: GrantedListing) -> Self {
        let GrantedListing { listing, manifest, checkpoint, units_max, allows_training } = granted;
        let checkpoint = checkpoint.map(Vec::from).unwrap_or_default();
        Self {
            listing: listing.into(),
            manifest: manifest.into(),
            checkpoint,
            units_max,
            allows_training,
        }
    }
}

impl TryFrom<&v1::ListingGrant> for GrantedListing {
    type Error = BadMessage;

    fn try_from(wire: &v1::ListingGrant) -> Result<Self, BadMessage> {
        Ok(Self {
            listing: bytes("listing", &wire.listing)?,
            manifest: bytes("manifest", &wire.manifest)?,
            checkpoint: optional("checkpoint", &wire.checkpoint)?,
            units_max: wire.units_max,
            allows_training: wire.allows_training,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buyer_can_add_an_adapter_but_cannot_remove_or_split_anything() {
        let lora = |rank| Some(v1::Lora { rank, ..Default::default() });
        let listed = v1::InferenceModel { adapter: lora(1), ..Default::default() };
        let manifest = v1::ListingManifest { files: None, model: Some(listed.clone()) };
        let extended =
            v1::InferenceModel { merged_adapter: lora(1), adapter: lora(2), ..listed.clone() };
        assert!(manifest.describes(&listed) && !manifest.is_base_of(&listed));
        assert!(!manifest.describes(&extended) && manifest.is_base_of(&extended));
        let changes: [fn(&mut v1::InferenceModel); 4] = [
            |model| model.merged_adapter = None,
            |model| model.adapter = None,
            |model| model.pieces.push(Default::default()),
            |model| model.weights = Some(Default::default()),
        ];
        for change in changes {
            let mut model = extended.clone();
            change(&mut model);
            assert!(!manifest.describes(&model) && !manifest.is_base_of(&model), "{model:?}");
        }
    }

    #[test]
    fn listed_files_stay_under_one_name_and_match_their_parts() {
        let root = |paths: &[&str], bytes| {
            let file =
                |path: &&str| v1::PackedFile { path: (*path).into(), bytes: 2, executable: false };
            let (files, parts) =
                (paths.iter().map(file).collect(), vec![v1::PackPart { sha256: vec![], bytes }]);
            let files = Some(v1::Pack { files, parts, ..Default::default() });
            v1::ListingManifest { files, model: None }
                .valid_files()
                .map(|(root, _)| root.to_owned())
        };
        assert_eq!(root(&["a/b", "a/c/d"], 4).as_deref(), Some("a"));
        assert_eq!(root(&["a.csv"], 2).as_deref(), Some("a.csv"));
        for paths in [&["a/b", "c"][..], &["a/b", "a/../c"], &["/a", "/b"], &["a"], &[]] {
            assert_eq!(root(paths, 4), None, "{paths:?}");
        }
    }
}
