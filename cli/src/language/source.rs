//! Where a model's files come from: a folder, or the hub.

use crate::{
    error::{CliError, Code, Result},
    output, text,
};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use matrixai_hub::{Hub, HubError, HubRevision};
use matrixai_protocol::{
    language::{FILE_BYTES_MAX, FILES_MAX, HubModel, ModelFile, is_plain},
    sha256,
};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fmt, fs,
    path::{Path, PathBuf},
};

pub(super) const WEIGHTS: &str = "model.safetensors";
pub(super) const ADAPTER_WEIGHTS: &str = "adapter_model.safetensors";
pub(super) const ADAPTER_CONFIG: &str = "adapter_config.json";
const INDEX: &str = "model.safetensors.index.json";
/// Smaller downloads are over before anybody wonders, bytes.
const SHOWN_BYTES_MIN: u64 = 4 << 20;

#[derive(Debug)]
pub(super) enum Source {
    /// Its canonical path.
    Folder(PathBuf),
    Hub(HubRevision),
}

/// A safetensors file, and where it lies on this machine.
#[derive(Debug, Clone)]
pub(super) struct LocalFile {
    pub(super) file: ModelFile,
    pub(super) path: PathBuf,
}

impl Source {
    /// A folder if there is one of that name, else a model at the hub.
    pub(super) fn open(name: &str, revision: Option<&str>) -> Result<Self> {
        let model = HubModel { name: name.to_owned(), revision: "main".to_owned() };
        if Path::new(name).exists() || model.validate().is_err() {
            return Self::folder(Path::new(name));
        }
        let model = HubModel { revision: revision.map_or(model.revision, str::to_owned), ..model };
        let revision = Hub::of_user()
            .reporting_pauses(output::note)
            .revision(&model)
            .map_err(|error| of_hub(&format!("{name} is no folder, and"), &error))?;
        if revision.is_offline() {
            output::note(&format!("{name} is taken from the cache, without the hub."));
        }
        Ok(Self::Hub(revision))
    }

    pub(super) fn folder(path: &Path) -> Result<Self> {
        let folder = fs::canonicalize(path).ok().filter(|folder| folder.is_dir());
        let wrong = || format!("{} is no folder: name the one that has the model's or adapter's files", path.display());
        folder.map(Self::Folder).ok_or_else(|| CliError::usage(wrong()))
    }

    /// The commit of a model at the hub, where that serves it.
    pub(super) fn revision(&self) -> Option<&str> {
        match self {
            Self::Folder(_) => None,
            Self::Hub(revision) => Some(&revision.model().revision),
        }
    }

    /// Where strangers get this file without a token.
    pub(super) fn public(&self, file: &ModelFile) -> Option<HubModel> {
        match self {
            Self::Hub(revision) if revision.is_public(&file.name) => Some(revision.model().clone()),
            _ => None,
        }
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<String>> {
        self.path(name, text::WRITTEN_BYTES_MAX)?.map(|path| text::read(&path, text::WRITTEN_BYTES_MAX)).transpose()
    }

    /// The model's weights: one file, or the shards that an index names, by their names.
    pub(super) fn weights(&self) -> Result<Vec<LocalFile>> {
        let index = if self.path(WEIGHTS, FILE_BYTES_MAX)?.is_some() { None } else { self.text(INDEX)? };
        let Some(index) = index else { return Ok(vec![self.tensors(WEIGHTS)?]) };
        let index: Value = index.parse().map_err(|error| self.wrong(INDEX, error))?;
        let shards = index["weight_map"].as_object().into_iter().flatten();
        let shards: BTreeSet<&str> = shards.map(|(_, shard)| shard.as_str().unwrap_or_default()).collect();
        if !(1..=FILES_MAX as usize).contains(&shards.len()) || !shards.iter().all(|shard| is_plain(shard)) {
            return Err(self.wrong(INDEX, format!("`weight_map` must name 1 to {FILES_MAX} files beside it")));
        }
        shards.into_iter().map(|shard| self.tensors(shard)).collect()
    }

    pub(super) fn tensors(&self, name: &str) -> Result<LocalFile> {
        let absent = || {
            self.wrong(name, "it is missing; weights are read from safetensors alone, as `save_pretrained` writes them")
        };
        let path = self.path(name, FILE_BYTES_MAX)?.ok_or_else(absent)?;
        let bytes = text::bytes_of(&path, FILE_BYTES_MAX)?;
        if bytes.starts_with(b"version https://git-lfs") {
            return Err(self.wrong(name, "it only points at the weights: fetch them with `git lfs pull`"));
        }
        let file = ModelFile { name: name.to_owned(), sha256: sha256(&[&bytes]), bytes: bytes.len() as u64 };
        if matches!(self, Self::Hub(revision) if revision.recorded_sha256(name).is_some_and(|hash| hash != file.sha256))
        {
            let blob = fs::canonicalize(&path).unwrap_or(path);
            return Err(CliError::local(
                &format!("use {}", blob.display()),
                "it is damaged; remove it, and it is fetched again",
            ));
        }
        Ok(LocalFile { file, path })
    }

    /// What is wrong with one of its files.
    pub(super) fn wrong(&self, file: &str, what: impl fmt::Display) -> CliError {
        CliError::usage(format!("{self}/{file}: {what}"))
    }

    fn path(&self, name: &str, bytes_max: u64) -> Result<Option<PathBuf>> {
        let revision = match self {
            Self::Folder(folder) => return Ok(Some(folder.join(name)).filter(|path| path.exists())),
            Self::Hub(revision) => revision,
        };
        let mut bar = None;
        let path = revision.file(name, bytes_max, &mut |so_far, bytes| {
            if bytes >= SHOWN_BYTES_MIN {
                bar.get_or_insert_with(|| download_bar(name, so_far, bytes)).set_position(so_far);
            }
        });
        bar.iter().for_each(ProgressBar::finish_and_clear);
        path.map_err(|error| of_hub(&format!("{self}/{name}:"), &error))
    }
}

impl fmt::Display for Source {
    /// The name by which it is opened again, also by `transformers`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(folder) => folder.display().fmt(f),
            Self::Hub(revision) => revision.model().name.fmt(f),
        }
    }
}

/// It is drawn only on a terminal.
fn download_bar(name: &str, so_far: u64, bytes: u64) -> ProgressBar {
    output::note(&format!("Fetching {name} ({})", HumanBytes(bytes)));
    let style = ProgressStyle::with_template("{wide_bar} {bytes}, {bytes_per_sec}, {eta} left");
    ProgressBar::new(bytes).with_position(so_far).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

fn of_hub(subject: &str, error: &HubError) -> CliError {
    let code = match error {
        _ if error.is_local() => Code::Local,
        HubError::Unreachable(_) => Code::Unreachable,
        HubError::OtherBytes => Code::Refused,
        _ => Code::Usage,
    };
    CliError::new(code, format!("{subject} {error}"))
}
