//! Locates a model's files in a local directory, in a GGUF file, on the Hugging Face Hub or in the
//! catalog.

mod remote;

use crate::{
    Error, Notice, Observer, Result,
    catalog::{lookup::is_reference, model::ListedModel},
    text,
    training::{
        InputReader,
        data_source::{download_progress, hub_error_kind},
    },
    transfer::saving::hash_file,
};
use matrixai_hub::{Hub, HubError, HubRevision};
use matrixai_model::{
    WeightFile,
    gguf::{is_gguf, part_names},
};
use matrixai_platform::fs::{FileExt as _, canonicalize};
use matrixai_protocol::{
    Hash, Sha256,
    language::{FILE_BYTES_MAX, FILES_MAX, HubModel, ModelFile, is_plain},
    sha256,
};
use matrixai_texts::tokenizer::ModelTextFiles;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(crate) const WEIGHTS: &str = "model.safetensors";
pub(crate) const ADAPTER_WEIGHTS: &str = "adapter_model.safetensors";
pub(crate) const ADAPTER_CONFIG: &str = "adapter_config.json";
const INDEX: &str = "model.safetensors.index.json";
const GGUF_SUFFIX: &str = ".gguf";
/// The maximum number of GGUF files that an error lists.
const LISTED_FILES_MAX: usize = 32;
/// The first bytes of a file that Git LFS has not downloaded.
pub(crate) const LFS_POINTER: &[u8] = b"version https://git-lfs";

#[derive(Debug)]
pub(crate) enum ModelSource {
    /// The model is in a local directory, given by its canonical path.
    Directory(PathBuf),
    /// A model on the Hub, and the observer of its downloads.
    Hub(HubRevision, Arc<dyn Observer>),
    /// The model is the GGUF file of this name, in a directory or in a repository on the Hub. The name of
    /// a split model is that of its first part.
    Gguf(Box<Self>, String),
    /// The model is sold by use, so only its text files can be read.
    Listing(Arc<ListedModel>),
}

/// A weight file and its local path.
#[derive(Debug, Clone)]
pub(crate) struct LocalFile {
    pub(crate) file: ModelFile,
    pub(crate) path: PathBuf,
}

impl ModelSource {
    /// Opens the local directory or GGUF file `name` if it exists, and otherwise the Hub model of
    /// that name. A GGUF file on the Hub is named `owner/repository/FILE.gguf`, and may be in a direct
    /// subdirectory.
    pub(crate) fn open(name: &str, revision: Option<&str>, reader: &InputReader) -> Result<Self> {
        if is_reference(name) {
            if let Some(listed) = &reader.listed {
                return Ok(Self::Listing(Arc::clone(listed)));
            }
            return Err(Error::usage(format!(
                "{name} is a listing, but this needs the model's files"
            ))
            .with_hint(
                ": `matrixai catalog download` saves them, but a model that is sold by use runs only \
                 on its hosts, with `infer`, `serve` or `train`",
            ));
        }
        if crate::buckets::is_bucket_url(name) {
            let found = crate::buckets::NamedObjects::find(name)?;
            let (directory, mut files) = found.download(&*reader.observer)?;
            let path = if found.is_prefix() { directory } else { files.swap_remove(0) };
            return Self::open(&path.to_string_lossy(), revision, reader);
        }
        if Self::names_gguf(name, reader) {
            return Self::gguf(name, revision, reader);
        }
        match hub_model(name, revision).filter(|_| !reader.resolve(name).exists()) {
            Some(model) => Self::on_hub(&model, None, reader),
            None => Self::directory(Path::new(name), reader),
        }
    }

    /// Whether `name` stands for a GGUF file. A local file is also recognised by its contents,
    /// because some programs store models under their hashes.
    pub(crate) fn names_gguf(name: &str, reader: &InputReader) -> bool {
        let (path, mut magic) = (reader.resolve(name), [0; 4]);
        let read = |file: fs::File| file.read_exact_at(&mut magic, 0);
        (name.ends_with(GGUF_SUFFIX) && !path.is_dir())
            || (path.is_file() && fs::File::open(&path).and_then(read).is_ok() && is_gguf(&magic))
    }

    /// Returns the `config.json` of a Hub model if it is in the cache, without using the network.
    pub(crate) fn cached_config(
        name: &str,
        revision: Option<&str>,
        reader: &InputReader,
    ) -> Option<String> {
        let model = hub_model(name, revision).filter(|_| !reader.resolve(name).exists())?;
        text::read(&Hub::from_environment().cached_config(&model)?, text::TEXT_FILE_BYTES_MAX).ok()
    }

    fn gguf(name: &str, revision: Option<&str>, reader: &InputReader) -> Result<Self> {
        let (repository, in_repository) = name
            .match_indices('/')
            .nth(1)
            .map_or(("", name), |(at, _)| (&name[..at], &name[at + 1..]));
        let (location, file) = if reader.resolve(name).is_file() {
            // Only the directory is canonicalised, because Hugging Face's cache links each file
            // name to a hash.
            let file = name.rsplit(std::path::is_separator).next().unwrap_or(name);
            (Self::directory(&Path::new(name).with_file_name("."), reader)?, file)
        } else if let Some(model) =
            hub_model(repository, revision).filter(|_| in_repository.splitn(2, '/').all(is_plain))
        {
            (Self::on_hub(&model, Some(in_repository), reader)?, in_repository)
        } else {
            return Err(Error::usage(format!(
                "{name} is not a file: name a local GGUF file, or one on the Hugging Face Hub as \
                 OWNER/REPOSITORY/FILE.gguf or OWNER/REPOSITORY/DIRECTORY/FILE.gguf"
            )));
        };
        let mut parts = part_names(file);
        if parts.len() > FILES_MAX as usize {
            return Err(Error::usage(format!(
                "{name} has more than {FILES_MAX} parts: join them with `llama-gguf-split --merge`"
            )));
        }
        if let Self::Directory(directory) = &location
            && let Some(missing) = parts.iter().find(|part| !directory.join(part).is_file())
        {
            return Err(location.file_error(missing, "this part of the model is missing"));
        }
        Ok(Self::Gguf(Box::new(location), parts.swap_remove(0)))
    }

    fn on_hub(model: &HubModel, gguf_file: Option<&str>, reader: &InputReader) -> Result<Self> {
        let (name, hub) = (&model.name, reader.hub());
        let (revision, subject) = match gguf_file {
            Some(file) => (
                hub.revision_with_file(model, file),
                format!("{name}/{file} is not a local file, and"),
            ),
            None => (hub.revision(model), format!("{name} is not a local directory, and")),
        };
        if matches!(revision, Err(HubError::Missing)) {
            let files = hub_files(model);
            if !gguf_file.is_some_and(|wanted| files.iter().any(|file| file == wanted)) {
                refuse_only_gguf(name, files).map_err(|error| match gguf_file {
                    Some(file) => error.context(format!("{name} has no file {file}")),
                    None => error,
                })?;
            }
        }
        let revision = revision.map_err(|error| hub_error(&subject, &error))?;
        if revision.is_offline() {
            reader.observer.notice(Notice::HubOffline { model: name.clone() });
        }
        Ok(Self::Hub(revision, Arc::clone(&reader.observer)))
    }

    pub(super) fn directory(path: &Path, reader: &InputReader) -> Result<Self> {
        let directory =
            canonicalize(reader.resolve(path)).ok().filter(|directory| directory.is_dir());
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
            Self::Directory(_) | Self::Listing(_) => None,
            Self::Hub(revision, _) => Some(&revision.model().revision),
            Self::Gguf(location, _) => location.revision(),
        }
    }

    /// Rejects a revision that was requested for a local model.
    pub(crate) fn check_revision(&self, requested: Option<&str>) -> Result<()> {
        if requested.is_none() || self.revision().is_some() {
            return Ok(());
        }
        let kind = match self {
            Self::Gguf(..) => "local file",
            Self::Listing(_) => "listing",
            Self::Directory(_) | Self::Hub(..) => "local directory",
        };
        Err(Error::usage(format!(
            "--revision applies only to models on the Hugging Face Hub, but {self} is a {kind}"
        )))
    }

    /// Fails with a list of files to choose from if all weights here are in GGUF files. The check
    /// may use the network, so it is meant for a model that has turned out to lack a file.
    pub(super) fn check_not_only_gguf(&self) -> Result<()> {
        let files = match self {
            Self::Directory(directory) => {
                let entries = fs::read_dir(directory).into_iter().flatten().flatten();
                entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
            }
            Self::Hub(revision, _) => hub_files(revision.model()),
            Self::Gguf(..) | Self::Listing(_) => Vec::new(),
        };
        refuse_only_gguf(self, files)
    }

    /// Returns the Hub model from which anyone can download this file without an access token, if
    /// there is one.
    pub(crate) fn public(&self, file: &ModelFile) -> Option<HubModel> {
        match self {
            Self::Hub(revision, _) if revision.is_public(&file.name) => {
                Some(revision.model().clone())
            }
            // A job can name only the top level of a repository, so other files are uploaded.
            Self::Gguf(location, name) if is_plain(name) => location.public(file),
            _ => None,
        }
    }

    pub(crate) fn text(&self, name: &str) -> Result<Option<String>> {
        if let Self::Listing(listed) = self {
            return Ok(listed.texts.get(name).cloned());
        }
        self.path(name, text::TEXT_FILE_BYTES_MAX)?
            .map(|path| text::read(&path, text::TEXT_FILE_BYTES_MAX))
            .transpose()
    }

    /// Downloads and hashes the model's weight files.
    pub(crate) fn weights(&self) -> Result<Vec<LocalFile>> {
        if let Self::Gguf(location, name) = self {
            let names = part_names(name);
            let part = |(index, name): (usize, &String)| {
                let mut local = location.tensors(name)?;
                // A local file may have a name that is not valid in a job.
                if !is_plain(name) || !local.file.is_gguf() {
                    let number =
                        if names.len() > 1 { format!("-{:05}", index + 1) } else { String::new() };
                    local.file.name = format!("model{number}{GGUF_SUFFIX}");
                }
                Ok(local)
            };
            return names.iter().enumerate().map(part).collect();
        }
        self.weight_names()?.iter().map(|name| self.tensors(name)).collect()
    }

    /// Downloads the model's weight files if necessary, and returns their paths without reading
    /// them.
    pub(crate) fn weight_paths(&self) -> Result<Vec<PathBuf>> {
        if let Self::Gguf(location, name) = self {
            return part_names(name).iter().map(|part| location.weight_path(part)).collect();
        }
        self.weight_names()?.iter().map(|name| self.weight_path(name)).collect()
    }

    /// Downloads the model's weight files if necessary, and maps them into memory.
    pub(crate) fn mapped_weights(&self) -> Result<Vec<WeightFile>> {
        self.weight_paths()?.iter().map(|path| map_weights(path)).collect()
    }

    /// Returns the names of the safetensors files: a single file, or the shards listed in the
    /// index, sorted by name.
    fn weight_names(&self) -> Result<Vec<String>> {
        let is_described = match self {
            Self::Hub(revision, _) => self.uncached_file(revision, WEIGHTS)?.is_some(),
            _ => false,
        };
        let is_whole = is_described || self.path(WEIGHTS, FILE_BYTES_MAX)?.is_some();
        let index = if is_whole { None } else { self.text(INDEX)? };
        let Some(index) = index else { return Ok(vec![WEIGHTS.to_owned()]) };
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
        Ok(shards.into_iter().map(str::to_owned).collect())
    }

    /// Returns the path of a weight file, after the checks that need not read it.
    pub(super) fn weight_path(&self, name: &str) -> Result<PathBuf> {
        let Some(path) = self.path(name, FILE_BYTES_MAX)? else {
            let is_gguf = name.ends_with(GGUF_SUFFIX);
            if !is_gguf {
                self.check_not_only_gguf()?;
            }
            if matches!(self, Self::Hub(revision, _) if revision.is_offline()) {
                let reason = "the file has not been downloaded, and the hub is unreachable";
                return Err(self.file_error(name, reason));
            }
            if is_gguf {
                return Err(self.file_error(name, "this part of the model is missing"));
            }
            return Err(self.file_error(
                name,
                "the file is missing; weights are read only from safetensors files, as \
                 `save_pretrained` writes them, and from GGUF files",
            ));
        };
        let failed = |error| read_error(&path, error);
        let opened = fs::File::open(&path).map_err(failed)?;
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
        Ok(path)
    }

    /// Downloads and hashes one weight file.
    pub(crate) fn tensors(&self, name: &str) -> Result<LocalFile> {
        let path = self.weight_path(name)?;
        let (hasher, bytes) = fs::File::open(&path)
            .and_then(|mut opened| hash_file(&mut opened))
            .map_err(|error| read_error(&path, error))?;
        let file = ModelFile { name: name.to_owned(), sha256: hasher.finish(), bytes };
        if matches!(self, Self::Hub(revision, _) if revision.recorded_sha256(name).is_some_and(|hash| hash != file.sha256))
        {
            let blob = canonicalize(&path).unwrap_or(path);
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
                let path = directory.join(name);
                return match path.try_exists() {
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                        Err(read_error(&path, error))
                    }
                    found => Ok(found.unwrap_or(false).then_some(path)),
                };
            }
            Self::Hub(revision, observer) => (revision, observer),
            // The files beside a GGUF file do not belong to its model.
            Self::Gguf(..) => return Ok(None),
            Self::Listing(listed) => return Err(listed.no_weights()),
        };
        let path = revision.file(name, bytes_max, &mut download_progress(&**observer, name));
        path.map_err(|error| hub_error(&format!("{self}/{name}:"), &error))
    }
}

impl fmt::Display for ModelSource {
    /// Writes the name under which the model can be reopened, here or with `transformers`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => directory.display().fmt(f),
            Self::Hub(revision, _) => revision.model().name.fmt(f),
            Self::Gguf(location, name) => write!(f, "{location}/{name}"),
            Self::Listing(listed) => listed.listing.reference().fmt(f),
        }
    }
}

pub(crate) fn map_weights(path: &Path) -> Result<WeightFile> {
    WeightFile::map(path).map_err(|error| read_error(path, error))
}

/// Returns a function that hashes a model's weight files and text files. The weight files are
/// opened at once, so that replacing them later does not change the hash of a model that is in use.
pub(crate) fn deferred_fingerprint(
    weights: Vec<PathBuf>,
    texts: ModelTextFiles,
) -> Result<impl FnOnce() -> io::Result<Hash> + Send> {
    let open = |path: PathBuf| fs::File::open(&path).map_err(|error| read_error(&path, error));
    let files = weights.into_iter().map(open).collect::<Result<Vec<_>>>()?;
    Ok(move || {
        let hashes = files.into_iter().map(|mut file| Ok(hash_file(&mut file)?.0.finish()));
        Ok(fingerprint_of(&hashes.collect::<io::Result<Vec<_>>>()?, &texts))
    })
}

/// Combines the hashes of a model's weight files with its text files.
pub(crate) fn fingerprint_of(weights: &[Hash], texts: &ModelTextFiles) -> Hash {
    let mut hasher = Sha256::with_prefix(&(weights.len() as u64).to_le_bytes());
    hasher.update(weights.as_flattened());
    for part in texts.iter().flat_map(|(name, text)| [name, text]) {
        hasher.update(&sha256(&[part.as_bytes()]));
    }
    hasher.finish()
}

fn read_error(path: &Path, error: io::Error) -> Error {
    Error::local(&format!("read {}", path.display()), error)
}

/// Returns the Hub model of this name, if the Hub allows such a name.
fn hub_model(name: &str, revision: Option<&str>) -> Option<HubModel> {
    let model = HubModel { name: name.to_owned(), revision: "main".to_owned() };
    model.validate().ok()?;
    Some(HubModel { revision: revision.map_or(model.revision, str::to_owned), ..model })
}

/// Lists the files of a repository and of its direct subdirectories. The list is empty if the Hub does not provide one.
fn hub_files(model: &HubModel) -> Vec<String> {
    let info = Hub::from_environment().model_info(model);
    let info: Value = info.and_then(|json| json.parse().ok()).unwrap_or_default();
    let files = info["siblings"].as_array().into_iter().flatten();
    let names = files.filter_map(|file| file["rfilename"].as_str());
    names.filter(|name| name.splitn(2, '/').all(is_plain)).map(str::to_owned).collect()
}

/// Fails if `files` has GGUF files and no safetensors files, and says how to name one of them.
fn refuse_only_gguf(location: impl fmt::Display, mut files: Vec<String>) -> Result<()> {
    let has_safetensors = files.iter().any(|file| file.ends_with(".safetensors"));
    files.retain(|file| file.ends_with(GGUF_SUFFIX));
    if has_safetensors || files.is_empty() {
        return Ok(());
    }
    files.sort_unstable();
    // Many repositories start with types that are not supported, so the example is chosen by type.
    let common =
        |file: &&String| ["Q8_0", "Q4_K_M"].iter().any(|kind| file.to_uppercase().contains(kind));
    let example = files.iter().find(common).unwrap_or(&files[0]);
    Err(Error::usage(format!(
        "{location} has only GGUF files: name one of them, as in {location}/{example}. Its files \
         include {}",
        files[..files.len().min(LISTED_FILES_MAX)].join(", ")
    )))
}

fn hub_error(subject: &str, error: &HubError) -> Error {
    Error::new(hub_error_kind(error), format!("{subject} {error}"))
}
