//! The weight files from which a language model's training starts, and the sources from which
//! machines download them.

use crate::Hash;
use crate::limit::{SpecError, check, require};
use serde::{Deserialize, Serialize};

pub const FILES_MAX: u32 = 64;
pub const FILE_BYTES_MAX: u64 = 64 << 30;
const NAME_BYTES_MAX: usize = 96;

/// A safetensors or GGUF file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelFile {
    /// The file name, without a directory.
    pub name: String,
    pub sha256: Hash,
    pub bytes: u64,
}

/// A model on a model hub. Each machine's owner chooses which hub the machine uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HubModel {
    /// The repository name, either `owner/model` or just `model`.
    pub name: String,
    /// A commit, branch or tag. The files are verified by hash, whatever the revision points to.
    pub revision: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseModel {
    /// The model's location on a hub, or `None` if the buyer has uploaded the files as artifacts.
    pub hub: Option<HubModel>,
    /// The weight files, in the order in which their tensors are read.
    pub files: Vec<ModelFile>,
}

impl ModelFile {
    /// Whether the name is that of a GGUF file.
    #[must_use]
    pub fn is_gguf(&self) -> bool {
        self.name.ends_with(".gguf")
    }

    pub(super) fn validate(&self) -> Result<(), SpecError> {
        require(
            is_plain(&self.name),
            "a model file's name may contain only letters, digits, '.', '-' and '_'",
        )?;
        check("the size of a model file in bytes", self.bytes, 1, FILE_BYTES_MAX)
    }
}

impl HubModel {
    /// Checks that the name and the revision are safe to use in URLs and paths.
    ///
    /// # Errors
    /// Fails if the name or the revision could allow path traversal.
    pub fn validate(&self) -> Result<(), SpecError> {
        require(
            self.name.splitn(2, '/').all(is_plain),
            "the name of a hub model must have the form owner/model",
        )?;
        require(
            is_plain(&self.revision),
            "a model revision may contain only letters, digits, '.', '-' and '_'",
        )
    }
}

impl BaseModel {
    /// Checks the number, the names and the sizes of the files.
    ///
    /// # Errors
    /// Reports the first limit that is exceeded.
    pub fn validate(&self) -> Result<(), SpecError> {
        self.hub.iter().try_for_each(HubModel::validate)?;
        check("the number of files in the base model", self.files.len() as u64, 1, FILES_MAX)?;
        self.files.iter().try_for_each(ModelFile::validate)
    }
}

/// Returns whether a name is a single path component that cannot cause path traversal.
#[must_use]
pub fn is_plain(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}
