//! The model that a proof covers: its initial weight files, its auditor, and the model files
//! derived from its last checkpoint.

use super::{
    directory::{ModelDirectory, RECEIPT, evidence_path, unproven},
    readme::Usage,
};
use crate::{
    Error, ErrorKind, Result,
    model::Evaluation,
    training::language::{ModelMetadata, metadata_file_names},
};
use matrixai_hub::Hub;
use matrixai_model::WeightFile;
use matrixai_proof::audit::{
    EvidenceFile, EvidenceReader, LanguageAuditor, PerceptronAuditor, ProofAuditor, ProofError,
    Transcript,
};
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX,
    language::{HubModel, LanguageSpec, ModelFile},
    sha256,
};
use matrixai_tables::Recipe;
use matrixai_training::weights::to_safetensors;
use std::path::Path;

const WHOLE_MODEL: &str = "model.safetensors";
const ADAPTER: &str = "adapter_model.safetensors";

/// Whether a base model may be downloaded.
#[derive(Debug, Clone, Copy)]
pub(super) enum HubAccess {
    Online,
    CacheOnly,
}

pub(super) enum ProvenModel<'a> {
    /// A language model with its config and tokenizer files.
    WithMetadata(Box<LanguageAuditor<'a>>, ModelMetadata),
    /// A single weights file: an MLP, or a language model that was submitted without metadata.
    WeightsOnly {
        auditor: Box<dyn ProofAuditor + 'a>,
        name: &'static str,
        bytes: Vec<u8>,
        perceptron: Option<Perceptron>,
    },
}

/// The facts about a multilayer perceptron (MLP) that are derived from its dataset.
pub(super) struct Perceptron {
    /// The preprocessing recipe, if the dataset was created from a table.
    recipe: Option<Recipe>,
    evaluation: Option<Evaluation>,
}

impl<'a> ProvenModel<'a> {
    pub(super) fn open(
        directory: &ModelDirectory,
        transcript: &'a Transcript,
        evidence: &'a EvidenceReader<'a>,
        access: HubAccess,
    ) -> Result<Self> {
        let Some(language) = transcript.context.spec.language() else {
            return Self::perceptron(transcript, evidence);
        };
        let base = language
            .base
            .iter()
            .flat_map(|base| base.files.iter().map(|file| (base.hub.as_ref(), file)));
        let base = base
            .map(|(hub, file)| map_initial_weights(directory, hub, file, access))
            .collect::<Result<Vec<_>>>()?;
        let adapter = language
            .adapter()
            .map(|file| map_initial_weights(directory, None, file, access))
            .transpose()?;
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let mut auditor = Box::new(LanguageAuditor::from_files(
            transcript,
            evidence,
            &base,
            adapter.as_ref(),
            threads,
        )?);
        if let Some(metadata) = metadata_evidence(language) {
            return Ok(Self::WithMetadata(
                auditor,
                ModelMetadata::from_bytes(&metadata.read(evidence)?)?,
            ));
        }
        let name = if language.lora.is_some() { ADAPTER } else { WHOLE_MODEL };
        Ok(Self::WeightsOnly {
            bytes: auditor.trained_model().to_safetensors(),
            auditor,
            name,
            perceptron: None,
        })
    }

    fn perceptron(transcript: &'a Transcript, evidence: &'a EvidenceReader<'a>) -> Result<Self> {
        let (spec, auditor) =
            (&transcript.context.spec, PerceptronAuditor::new(transcript, evidence)?);
        let (data, weights) =
            (transcript.data().read(evidence)?, transcript.read_weights(spec.rounds, evidence)?);
        let recipe = matrixai_tables::recipe_of(&data);
        let table = recipe.as_ref().and_then(|recipe| serde_json::to_value(recipe).ok());
        let bytes = to_safetensors(spec, &weights, table).map_err(unproven)?;
        let perceptron =
            Some(Perceptron { recipe, evaluation: Evaluation::of(spec, &weights, &data) });
        Ok(Self::WeightsOnly { auditor: Box::new(auditor), name: WHOLE_MODEL, bytes, perceptron })
    }

    pub(super) fn usage(&self) -> Usage<'_> {
        match self {
            Self::WeightsOnly { perceptron: Some(perceptron), .. } => {
                perceptron.recipe.as_ref().map_or(Usage::Integers, Usage::Table)
            }
            Self::WeightsOnly { perceptron: None, .. } | Self::WithMetadata(..) => Usage::Language,
        }
    }

    pub(super) fn evaluation(&self) -> Option<&Evaluation> {
        match self {
            Self::WeightsOnly { perceptron, .. } => perceptron.as_ref()?.evaluation.as_ref(),
            Self::WithMetadata(..) => None,
        }
    }

    pub(super) fn auditor(&mut self) -> &mut (dyn ProofAuditor + 'a) {
        match self {
            Self::WithMetadata(auditor, _) => auditor.as_mut(),
            Self::WeightsOnly { auditor, .. } => auditor.as_mut(),
        }
    }

    /// Writes the model files. An earlier result is replaced, but an unrelated model is not.
    pub(super) fn write(&mut self, directory: &ModelDirectory) -> Result<()> {
        match self {
            Self::WithMetadata(auditor, metadata) => {
                metadata.write(auditor.trained_model(), &directory.0)
            }
            Self::WeightsOnly { name, bytes, .. }
                if directory.has(name)
                    && !directory.has(RECEIPT)
                    && !directory.has_contents(name, bytes)? =>
            {
                Err(Error::usage(format!(
                    "{} already has a different {name}: choose another directory",
                    directory.0.display()
                )))
            }
            Self::WeightsOnly { name, bytes, .. } => directory.write(name, bytes),
        }
    }

    /// Compares the directory's model files byte for byte with the last checkpoint, and returns
    /// their names.
    pub(super) fn check_files(&mut self, directory: &ModelDirectory) -> Result<Vec<String>> {
        let files = match self {
            Self::WithMetadata(auditor, metadata) => metadata.files(auditor.trained_model()),
            Self::WeightsOnly { name, bytes, .. } => vec![((*name).to_owned(), bytes.clone())],
        };
        check_model_files(&directory.0, files)
    }
}

/// Compares a directory's model files byte for byte with the proven names and contents, and returns
/// the names.
///
/// # Errors
/// Fails with the name `unproven` if a file differs, or if the directory has another model file.
pub fn check_model_files(directory: &Path, files: Vec<(String, Vec<u8>)>) -> Result<Vec<String>> {
    let directory = ModelDirectory(directory.to_owned());
    for (name, bytes) in &files {
        if !directory.has_contents(name, bytes)? {
            return Err(unproven(format!(
                "`{name}` does not match the job's spec and last checkpoint"
            )));
        }
    }
    let names: Vec<String> = files.into_iter().map(|(name, _)| name).collect();
    // A program that opens the directory would load such an extra file instead of, or on top
    // of, a verified one.
    let mut loaded = metadata_file_names().chain([WHOLE_MODEL, ADAPTER]);
    let foreign = loaded.find(|name| directory.has(name) && !names.iter().any(|own| own == name));
    foreign.map_or(Ok(names), |name| {
        Err(unproven(format!("`{name}` was not produced by this training job")))
    })
}

pub(super) fn metadata_evidence(language: &LanguageSpec) -> Option<EvidenceFile> {
    language.papers.map(|sha256| EvidenceFile {
        name: "papers".to_owned(),
        sha256,
        bytes_max: ARTIFACT_BYTES_MAX,
    })
}

pub(super) fn initial_weights_evidence(file: &ModelFile) -> EvidenceFile {
    EvidenceFile {
        name: format!("start-{}", hex::encode(&file.sha256[..8])),
        sha256: file.sha256,
        bytes_max: file.bytes,
    }
}

/// Maps a base model or adapter file and verifies its hash. A file that is available on the Hub is
/// not copied into the proof, but is used if it is placed there.
pub(super) fn map_initial_weights(
    directory: &ModelDirectory,
    hub: Option<&HubModel>,
    file: &ModelFile,
    access: HubAccess,
) -> Result<WeightFile> {
    let evidence_file = initial_weights_evidence(file);
    let path = directory.0.join(evidence_path(&evidence_file));
    match (hub.filter(|_| !path.exists()), access) {
        (None, _) => {
            let mapped = directory.map(&evidence_path(&evidence_file), file.bytes)?;
            if sha256(&[mapped.bytes()]) == file.sha256 {
                Ok(mapped)
            } else {
                Err(ProofError::Altered(evidence_file.name).into())
            }
        }
        (Some(model), HubAccess::Online) => {
            let hub = Hub::from_environment();
            if let Some(cached) = hub.cached_with(model, file, WeightFile::map) {
                return Ok(cached);
            }
            let fetched = hub.pinned_with(model, file, WeightFile::map, &mut |_| true);
            let fetched = fetched.map_err(|error| {
                Error::local(&format!("fetch the base model {}", model.name), error)
            })?;
            // The cache has the file only under its hash so far, and offline use needs its name.
            if let Ok(revision) = hub.revision_with_file(model, &file.name)
                && revision.uncached_file(&file.name).is_ok_and(|of| of.as_ref() == Some(file))
            {
                revision.file(&file.name, file.bytes, &mut |_, _| {}).ok();
            }
            Ok(fetched)
        }
        (Some(model), HubAccess::CacheOnly) => {
            Hub::from_environment().cached_with(model, file, WeightFile::map).ok_or_else(|| {
                let (HubModel { name, revision }, file, path) = (model, &file.name, path.display());
                let advice = format!(
                    "run `hf download {name} {file} --revision {revision}`, or copy that file to \
                     {path}"
                );
                Error::new(
                    ErrorKind::Local,
                    format!("the base model is not on this machine: {advice}"),
                )
                .named("no_base_model")
            })
        }
    }
}
