//! Writes the output directory of a training job in the Hugging Face layout. A manifest in the
//! directory lists the files that MatrixAI wrote, and only those files are ever replaced or
//! removed.

use super::{
    pretrained::{Pretrained, TOKENIZER_FILES},
    source::{ADAPTER_CONFIG, ADAPTER_WEIGHTS, WEIGHTS},
};
use crate::{Error, Result};
use matrixai_files::{ORDINARY, Replacement, Survives, sync_parent};
use matrixai_language::transformer::Transformer;
use matrixai_platform::{fs::canonicalize, names::NameRules};
use matrixai_protocol::language::Lora;
use matrixai_texts::{
    adapter::{self, AdapterConfig},
    config,
    tokenizer::{CONFIG, GENERATION_CONFIG, ModelTextFiles, TOKENIZER, pin_class},
};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

pub(crate) const MANIFEST: &str = ".matrixai";
const RECEIPT: &str = "receipt.json";
/// The file that marks the proof of a training in stages, relative to its output directory.
pub const STAGES_MANIFEST: &str = "proof/stages.json";
const PAID_FOR: &str =
    "holds a model that was paid for, with its receipt, and will not be overwritten";
/// The refusal to save a whole model without a `config.json`, which only GGUF models lack.
const GGUF_IS_FROZEN: &str = "the weights of a GGUF file cannot be trained or merged with an \
    adapter: train a LoRA adapter and keep it separate, or name the model's safetensors files \
    with --model";

/// All files of an output directory except the weights. They describe a LoRA adapter if they
/// include an adapter config, and a full model otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModelMetadata(ModelTextFiles);

impl Pretrained {
    /// Returns the metadata for saving the model with its adapter merged into the weights.
    ///
    /// # Errors
    /// Fails if the config or the tokenizer files are invalid, or if the model is a GGUF file.
    pub fn merged_metadata(&self) -> Result<ModelMetadata> {
        let mut texts = self.texts.clone();
        if texts.contains_key(TOKENIZER) {
            self.tokenizer()?.save_eos_ids(&mut texts);
        }
        ModelMetadata::new(texts, None)
    }
}

impl ModelMetadata {
    /// Builds the metadata from a model's config and tokenizer files. If `adapter` is given, only
    /// the adapter will be saved.
    pub(super) fn new(
        mut texts: ModelTextFiles,
        adapter: Option<(&Pretrained, &Lora)>,
    ) -> Result<Self> {
        pin_class(&mut texts);
        let json = texts.remove(CONFIG);
        let (name, json) = match adapter {
            Some((Pretrained { base, decoder, .. }, lora)) => (
                ADAPTER_CONFIG,
                adapter::config_json(lora, decoder, &base.to_string(), base.revision()),
            ),
            None => (
                CONFIG,
                config::with_f32_dtype(&json.ok_or_else(|| Error::usage(GGUF_IS_FROZEN))?)
                    .map_err(|error| Error::usage(format!("{CONFIG}: {error}")))?,
            ),
        };
        texts.insert(name.to_owned(), json);
        Ok(Self(texts))
    }

    /// Serialises the metadata as a JSON object that maps file names to contents.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("texts by names are JSON")
    }

    /// Parses serialised metadata. The job's submitter controls these bytes, so only known file
    /// names are accepted.
    ///
    /// # Errors
    /// Fails if the bytes are not a JSON object of known files.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let texts = serde_json::from_slice::<ModelTextFiles>(bytes).ok();
        let known = texts.filter(|texts| {
            texts.keys().all(|name| metadata_file_names().any(|known| known == name))
        });
        known.map(Self).ok_or_else(|| {
            Error::refused(
                "the job's model metadata is invalid: it must hold only a model's config and \
                 tokenizer files",
            )
        })
    }

    /// Returns the name and contents of each file of the output directory, including the weights.
    pub fn files(&self, model: &Transformer) -> Vec<(String, Vec<u8>)> {
        let weights = if self.0.contains_key(ADAPTER_CONFIG) {
            (ADAPTER_WEIGHTS.to_owned(), model.to_safetensors())
        } else {
            (WEIGHTS.to_owned(), model.to_merged_safetensors())
        };
        self.0
            .iter()
            .map(|(name, text)| (name.clone(), text.clone().into_bytes()))
            .chain([weights])
            .collect()
    }

    /// Rejects an output directory in which an adapter would overwrite its own base model.
    ///
    /// # Errors
    /// Fails if the directory is the base model.
    pub fn check(&self, directory: &Path) -> Result<()> {
        let base =
            self.0.get(ADAPTER_CONFIG).and_then(|json| AdapterConfig::parse(json).ok()?.base);
        if base.is_some_and(|base| {
            canonicalize(directory).is_ok_and(|directory| directory == Path::new(&base))
        }) {
            return Err(directory_in_use(directory, "is the base model, which the adapter needs"));
        }
        Ok(())
    }

    /// Writes the output directory. An earlier result stays intact until all new files are on disk.
    ///
    /// # Errors
    /// Fails if the directory is in use or cannot be written.
    pub fn write(&self, model: &Transformer, directory: &Path) -> Result<()> {
        self.check(directory)?;
        let (earlier, files) = (earlier_files(directory)?, self.files(model));
        replace(directory, &earlier, &files)
            .map_err(|error| Error::local(&format!("write {}", directory.display()), error))
    }
}

/// Returns the output directory after checking that it is writable and is new, empty or holds an
/// earlier result. The directory is not created yet.
///
/// # Errors
/// Fails if the directory is a URL, holds other files or cannot be written.
pub fn output_directory(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    // The name of a job may have been chosen on another machine.
    let named = || NameRules::LOCAL.local_name(&format!("{}-model", name.replace('/', "-"))).into();
    let directory = out.map_or_else(named, Path::to_owned);
    crate::urls::refuse(&directory)?;
    let failed = |error: io::Error| Error::local(&format!("write {}", directory.display()), error);
    match fs::read_dir(&directory).map(|mut entries| entries.next().is_some()) {
        Ok(true) if !directory.join(MANIFEST).is_file() => {
            let reason = if directory.join(RECEIPT).exists() {
                PAID_FOR
            } else {
                "is not empty and does not hold an earlier result"
            };
            return Err(directory_in_use(&directory, reason));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => earlier_files(&directory)?,
    };
    // Permissions alone do not prove that writing works, because some file systems reject all
    // writes.
    let existing = directory
        .ancestors()
        .find(|ancestor| ancestor.symlink_metadata().is_ok())
        .unwrap_or(Path::new("."));
    let probe = temporary_path(existing, "probe");
    fs::write(&probe, MANIFEST).and(fs::remove_file(&probe)).map_err(failed)?;
    Ok(directory)
}

/// Returns the output directory for a local run. Such a result has no proof, so it must not replace
/// a model that was paid for.
///
/// # Errors
/// Fails like [`output_directory`], and if the directory holds a proof.
pub fn local_output_directory(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    let directory = staged_output_directory(out, name)?;
    if directory.join(STAGES_MANIFEST).exists() {
        let reason =
            "holds an adapter that was paid for, with its proof, and will not be overwritten";
        return Err(directory_in_use(&directory, reason));
    }
    Ok(directory)
}

/// Returns the output directory for a training in stages. It may hold an earlier such training,
/// which [`crate::proof::PaidModel`] moves aside, but not the result of a training job.
///
/// # Errors
/// Fails like [`output_directory`], and if the directory holds a receipt.
pub fn staged_output_directory(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    let directory = output_directory(out, name)?;
    if directory.join(RECEIPT).exists() {
        Err(directory_in_use(&directory, PAID_FOR))
    } else {
        Ok(directory)
    }
}

fn directory_in_use(directory: &Path, reason: &str) -> Error {
    Error::usage(format!("{} {reason}: choose another output directory", directory.display()))
}

/// Returns the file names that model metadata may contain.
pub fn metadata_file_names() -> impl Iterator<Item = &'static str> {
    TOKENIZER_FILES.into_iter().chain([CONFIG, GENERATION_CONFIG, ADAPTER_CONFIG])
}

/// Creates an output directory and its manifest, so that the next command accepts the directory even
/// if this one ends before it has written a model.
pub(crate) fn mark_output_directory(directory: &Path) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    File::options().create(true).append(true).open(directory.join(MANIFEST))
}

/// Lists the model files in `directory`. Fails if one of them was not written by MatrixAI.
pub(crate) fn earlier_files(directory: &Path) -> Result<Vec<&'static str>> {
    let manifest = fs::read_to_string(directory.join(MANIFEST)).unwrap_or_default();
    let found: Vec<&str> = metadata_file_names()
        .chain([WEIGHTS, ADAPTER_WEIGHTS])
        .filter(|name| directory.join(name).exists())
        .collect();
    match found.iter().find(|name| !manifest.lines().any(|ours| ours == **name)) {
        Some(name) => Err(directory_in_use(
            directory,
            &format!("contains {name}, which is not part of an earlier result"),
        )),
        None => Ok(found),
    }
}

fn replace(directory: &Path, earlier: &[&str], files: &[(String, Vec<u8>)]) -> io::Result<()> {
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    // The manifest is extended first, so that it lists all our files even if the process is
    // interrupted.
    let mut manifest = mark_output_directory(directory)?;
    writeln!(manifest, "{}", names.join("\n"))?;
    // All files are on the disk before the first is renamed, so that a full disk cannot leave a mixture
    // of two models.
    let mut replacements = Vec::new();
    for (name, bytes) in files {
        let temporary = temporary_path(directory, name);
        let mut replacement = Replacement::through(&directory.join(name), temporary, ORDINARY)?;
        replacement.write_all(bytes)?;
        replacement.file().sync_all()?;
        replacements.push(replacement);
    }
    for (replacement, name) in replacements.into_iter().zip(&names) {
        replacement
            .commit(Survives::Kill)
            .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    }
    sync_parent(&directory.join(MANIFEST))?;
    earlier
        .iter()
        .filter(|name| !names.contains(name))
        .try_for_each(|name| fs::remove_file(directory.join(name)))?;
    fs::write(directory.join(MANIFEST), names.join("\n") + "\n")
}

fn temporary_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{MANIFEST}-{}-{name}", std::process::id()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_holds_only_known_files() {
        let of = |name: &str| ModelMetadata([(name.to_owned(), "{}".to_owned())].into());
        assert_eq!(ModelMetadata::from_bytes(&of(CONFIG).to_bytes()).ok(), Some(of(CONFIG)));
        for name in ["../config.json", "modeling.py", WEIGHTS, MANIFEST] {
            assert!(ModelMetadata::from_bytes(&of(name).to_bytes()).is_err(), "{name}");
        }
    }
}
