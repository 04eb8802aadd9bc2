//! Locates a model's files in a local directory or on the Hugging Face Hub.

use crate::{
    Error, ErrorKind, Notice, Observer, Result, text, training::InputReader,
    transfer::saving::hash_file,
};
use matrixai_hub::{Hub, HubError, HubRevision};
use matrixai_protocol::language::{FILE_BYTES_MAX, FILES_MAX, HubModel, ModelFile, is_plain};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fmt, fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(super) const WEIGHTS: &str = "model.safetensors";
pub(super) const ADAPTER_WEIGHTS: &str = "adapter_model.safetensors";
pub(super) const ADAPTER_CONFIG: &str = "adapter_config.json";
const INDEX: &str = "model.safetensors.index.json";
/// The first bytes of a file that Git LFS has not downloaded.
const LFS_POINTER: &[u8] = b"version https://git-lfs";

#[derive(Debug)]
pub(super) enum ModelSource {
    /// The model is in a local directory, given by its canonical path.
    Directory(PathBuf),
    /// A model on the Hub, and the observer of its downloads.
    Hub(HubRevision, Arc<dyn Observer>),
}

/// A safetensors file and its local path.
#[derive(Debug, Clone)]
pub(super) struct LocalFile {
    pub(super) file: ModelFile,
    pub(super) path: PathBuf,
}

impl ModelSource {
    /// Opens the local directory `name` if it exists, and otherwise the Hub model of that name.
    pub(super) fn open(name: &str, revision: Option<&str>, reader: &InputReader) -> Result<Self> {
        let model = HubModel { name: name.to_owned(), revision: "main".to_owned() };
        if reader.resolve(name).exists() || model.validate().is_err() {
            return Self::directory(Path::new(name), reader);
        }
        let model = HubModel { revision: revision.map_or(model.revision, str::to_owned), ..model };
        let observer = Arc::clone(&reader.observer);
        let notify =
            move |reason: &str| observer.notice(Notice::HubRetrying { reason: reason.to_owned() });
        let revision = Hub::from_environment()
            .with_retry_notifier(notify)
            .revision(&model)
            .map_err(|error| hub_error(&format!("{name} is not a local directory, and"), &error))?;
        if revision.is_offline() {
            reader.observer.notice(Notice::HubOffline { model: name.to_owned() });
        }
        Ok(Self::Hub(revision, Arc::clone(&reader.observer)))
    }

    pub(super) fn directory(path: &Path, reader: &InputReader) -> Result<Self> {
        let directory =
            fs::canonicalize(reader.resolve(path)).ok().filter(|directory| directory.is_dir());
        let file_error = || {
            format!(
                "{} is not a directory: name the directory that contains the model's or adapter's \
                 files",
                path.display()
            )
        };
        directory.map(Self::Directory).ok_or_else(|| Error::usage(file_error()))
    }

    /// Returns the revision of a Hub model, which is a commit hash if the Hub reports one.
    pub(super) fn revision(&self) -> Option<&str> {
        match self {
            Self::Directory(_) => None,
            Self::Hub(revision, _) => Some(&revision.model().revision),
        }
    }

    /// Returns the Hub model from which anyone can download this file without an access token, if
    /// there is one.
    pub(super) fn public(&self, file: &ModelFile) -> Option<HubModel> {
        match self {
            Self::Hub(revision, _) if revision.is_public(&file.name) => {
                Some(revision.model().clone())
            }
            _ => None,
        }
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<String>> {
        self.path(name, text::TEXT_FILE_BYTES_MAX)?
            .map(|path| text::read(&path, text::TEXT_FILE_BYTES_MAX))
            .transpose()
    }

    /// Returns the model's weight files: a single file, or the shards listed in the index, sorted
    /// by name.
    pub(super) fn weights(&self) -> Result<Vec<LocalFile>> {
        let index =
            if self.path(WEIGHTS, FILE_BYTES_MAX)?.is_some() { None } else { self.text(INDEX)? };
        let Some(index) = index else { return Ok(vec![self.tensors(WEIGHTS)?]) };
        let index: Value = index.parse().map_err(|error| self.file_error(INDEX, error))?;
        let shards = index["weight_map"].as_object().into_iter().flatten();
        let shards: BTreeSet<&str> =
            shards.map(|(_, shard)| shard.as_str().unwrap_or_default()).collect();
        if !(1..=FILES_MAX as usize).contains(&shards.len())
            || !shards.iter().all(|shard| is_plain(shard))
        {
            return Err(self.file_error(
                INDEX,
                format!("`weight_map` must name 1 to {FILES_MAX} files in the same directory"),
            ));
        }
        shards.into_iter().map(|shard| self.tensors(shard)).collect()
    }

    pub(super) fn tensors(&self, name: &str) -> Result<LocalFile> {
        let absent = || {
            self.file_error(
                name,
                "the file is missing; weights are read only from safetensors files, as \
                 `save_pretrained` writes them",
            )
        };
        let path = self.path(name, FILE_BYTES_MAX)?.ok_or_else(absent)?;
        let failed = |error| Error::local(&format!("read {}", path.display()), error);
        let mut opened = fs::File::open(&path).map_err(failed)?;
        if opened.metadata().map_err(failed)?.len() > FILE_BYTES_MAX {
            let gib = FILE_BYTES_MAX >> 30;
            return Err(self.file_error(name, format!("the file is larger than {gib} GiB")));
        }
        let mut start = [0; LFS_POINTER.len()];
        if opened.read_exact_at(&mut start, 0).is_ok() && start == LFS_POINTER {
            return Err(self.file_error(
                name,
                "the file is only a Git LFS pointer: download the weights with `git lfs pull`",
            ));
        }
        let (hasher, bytes) = hash_file(&mut opened).map_err(failed)?;
        let file = ModelFile { name: name.to_owned(), sha256: hasher.finish(), bytes };
        if matches!(self, Self::Hub(revision, _) if revision.recorded_sha256(name).is_some_and(|hash| hash != file.sha256))
        {
            let blob = fs::canonicalize(&path).unwrap_or(path);
            return Err(Error::local(
                &format!("use {}", blob.display()),
                "the cached file is damaged; delete it so that it is downloaded again",
            ));
        }
        Ok(LocalFile { file, path })
    }

    /// Builds a usage error about one of the model's files.
    pub(super) fn file_error(&self, file: &str, what: impl fmt::Display) -> Error {
        Error::usage(format!("{self}/{file}: {what}"))
    }

    fn path(&self, name: &str, bytes_max: u64) -> Result<Option<PathBuf>> {
        let (revision, observer) = match self {
            Self::Directory(directory) => {
                return Ok(Some(directory.join(name)).filter(|path| path.exists()));
            }
            Self::Hub(revision, observer) => (revision, observer),
        };
        let mut download = None;
        let path = revision.file(name, bytes_max, &mut |downloaded, bytes| {
            let (progress, reported) = download.get_or_insert_with(|| {
                (observer.model_download(name, downloaded, bytes), downloaded)
            });
            // The position goes back if the server restarts an interrupted download.
            progress.transferred(downloaded.saturating_sub(*reported));
            *reported = downloaded.max(*reported);
        });
        path.map_err(|error| hub_error(&format!("{self}/{name}:"), &error))
    }
}

impl fmt::Display for ModelSource {
    /// Writes the name under which the model can be reopened, here or with `transformers`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => directory.display().fmt(f),
            Self::Hub(revision, _) => revision.model().name.fmt(f),
        }
    }
}

fn hub_error(subject: &str, error: &HubError) -> Error {
    let code = match error {
        _ if error.is_local() => ErrorKind::Local,
        HubError::Unreachable(_) => ErrorKind::Unreachable,
        HubError::HashMismatch => ErrorKind::Refused,
        _ => ErrorKind::Usage,
    };
    Error::new(code, format!("{subject} {error}"))
}
