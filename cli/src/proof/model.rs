//! The model of a proof: the files that it starts from, its examiner, and the files that its last checkpoint makes.

use super::{
    folder::{ModelFolder, RECEIPT, place, unproven},
    readme::Usage,
};
use crate::{
    error::{CliError, Code, Result},
    language::{Papers, paper_names},
    result::evaluation::Evaluation,
};
use matrixai_hub::Hub;
use matrixai_proof::audit::{Evidence, Examiner, Exhibit, Flaw, LanguageExaminer, PerceptronExaminer, Transcript};
use matrixai_protocol::{
    language::{HubModel, LanguageSpec, ModelFile},
    sha256,
};
use matrixai_tables::Recipe;
use matrixai_training::weights::to_safetensors;

const WHOLE_MODEL: &str = "model.safetensors";
const ADAPTER: &str = "adapter_model.safetensors";

/// Whether a base model may be downloaded.
#[derive(Debug, Clone, Copy)]
pub(super) enum HubAccess {
    Online,
    CacheOnly,
}

pub(super) enum ProvenModel<'a> {
    /// With its config and tokenizer.
    Papered(Box<LanguageExaminer<'a>>, Papers),
    /// One file: a perceptron, or a language model that was ordered without papers.
    Bare { examiner: Box<dyn Examiner + 'a>, name: &'static str, bytes: Vec<u8>, perceptron: Option<Perceptron> },
}

/// The facts about a perceptron that follow from its data set.
pub(super) struct Perceptron {
    /// Present if the data set was made from a table.
    recipe: Option<Recipe>,
    evaluation: Option<Evaluation>,
}

/// What the buyer stored with the order besides the data set.
pub(super) fn buyers_exhibits(language: &LanguageSpec) -> impl Iterator<Item = Exhibit> {
    language.buyers_files().map(start_exhibit).chain(papers_exhibit(language))
}

impl<'a> ProvenModel<'a> {
    pub(super) fn open(
        folder: &ModelFolder,
        transcript: &'a Transcript,
        evidence: &'a Evidence<'a>,
        access: HubAccess,
    ) -> Result<Self> {
        let Some(language) = transcript.context.spec.language() else { return Self::perceptron(transcript, evidence) };
        let base = language.base.iter().flat_map(|base| base.files.iter().map(|file| (base.hub.as_ref(), file)));
        let base = base.map(|(hub, file)| start_file(folder, hub, file, access)).collect::<Result<Vec<_>>>()?;
        let adapter = language.adapter().map(|file| start_file(folder, None, file, access)).transpose()?;
        let base: Vec<&[u8]> = base.iter().map(Vec::as_slice).collect();
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let mut examiner = Box::new(LanguageExaminer::new(transcript, evidence, &base, adapter.as_deref(), threads)?);
        if let Some(papers) = papers_exhibit(language) {
            return Ok(Self::Papered(examiner, Papers::from_bytes(&papers.read(evidence)?)?));
        }
        let name = if language.lora.is_some() { ADAPTER } else { WHOLE_MODEL };
        Ok(Self::Bare { bytes: examiner.trained_model().to_safetensors(), examiner, name, perceptron: None })
    }

    fn perceptron(transcript: &'a Transcript, evidence: &'a Evidence<'a>) -> Result<Self> {
        let (spec, examiner) = (&transcript.context.spec, PerceptronExaminer::new(transcript, evidence)?);
        let (data, weights) = (transcript.data().read(evidence)?, transcript.read_weights(spec.rounds, evidence)?);
        let recipe = matrixai_tables::recipe_of(&data);
        let table = recipe.as_ref().and_then(|recipe| serde_json::to_value(recipe).ok());
        let bytes = to_safetensors(spec, &weights, table).map_err(unproven)?;
        let perceptron = Some(Perceptron { recipe, evaluation: Evaluation::of(spec, &weights, &data) });
        Ok(Self::Bare { examiner: Box::new(examiner), name: WHOLE_MODEL, bytes, perceptron })
    }

    pub(super) fn usage(&self) -> Usage<'_> {
        match self {
            Self::Bare { perceptron: Some(perceptron), .. } => {
                perceptron.recipe.as_ref().map_or(Usage::Integers, Usage::Table)
            }
            Self::Bare { perceptron: None, .. } | Self::Papered(..) => Usage::Language,
        }
    }

    pub(super) fn evaluation(&self) -> Option<&Evaluation> {
        match self {
            Self::Bare { perceptron, .. } => perceptron.as_ref()?.evaluation.as_ref(),
            Self::Papered(..) => None,
        }
    }

    pub(super) fn examiner(&mut self) -> &mut (dyn Examiner + 'a) {
        match self {
            Self::Papered(examiner, _) => examiner.as_mut(),
            Self::Bare { examiner, .. } => examiner.as_mut(),
        }
    }

    /// Replaces an earlier result, but no other model.
    pub(super) fn write(&mut self, folder: &ModelFolder) -> Result<()> {
        match self {
            Self::Papered(examiner, papers) => papers.write(examiner.trained_model(), &folder.0),
            Self::Bare { name, bytes, .. }
                if folder.has(name) && !folder.has(RECEIPT) && !folder.holds(name, bytes)? =>
            {
                Err(CliError::usage(format!("{} has another {name}: name another folder", folder.0.display())))
            }
            Self::Bare { name, bytes, .. } => folder.write(name, bytes),
        }
    }

    /// Holds the folder's model against the last checkpoint, byte for byte; answers the names of its files.
    pub(super) fn check_files(&mut self, folder: &ModelFolder) -> Result<Vec<String>> {
        let files = match self {
            Self::Papered(examiner, papers) => papers.files(examiner.trained_model()),
            Self::Bare { name, bytes, .. } => vec![((*name).to_owned(), bytes.clone())],
        };
        for (name, bytes) in &files {
            if !folder.holds(name, bytes)? {
                return Err(unproven(format!("`{name}` is not what the order and the last checkpoint make")));
            }
        }
        let names: Vec<String> = files.into_iter().map(|(name, _)| name).collect();
        // Whoever opens the folder would load such a file in place of a proven one, or on top of it.
        let mut loaded = paper_names().chain([WHOLE_MODEL, ADAPTER]);
        let foreign = loaded.find(|name| folder.has(name) && !names.iter().any(|own| own == name));
        foreign.map_or(Ok(names), |name| Err(unproven(format!("`{name}` is no part of this training"))))
    }
}

fn papers_exhibit(language: &LanguageSpec) -> Option<Exhibit> {
    language.papers.map(|sha256| Exhibit { name: "papers".to_owned(), sha256 })
}

fn start_exhibit(file: &ModelFile) -> Exhibit {
    Exhibit { name: format!("start-{}", hex::encode(&file.sha256[..8])), sha256: file.sha256 }
}

/// A file of the base model, or the adapter, held against its hash. One that a hub has is not copied into the proof, but may be put there.
fn start_file(folder: &ModelFolder, hub: Option<&HubModel>, file: &ModelFile, access: HubAccess) -> Result<Vec<u8>> {
    let exhibit = start_exhibit(file);
    let path = folder.0.join(place(&exhibit));
    match (hub.filter(|_| !path.exists()), access) {
        (None, _) => {
            let bytes = folder.read(&place(&exhibit), file.bytes)?;
            if sha256(&[&bytes]) == file.sha256 { Ok(bytes) } else { Err(Flaw::Altered(exhibit.name).into()) }
        }
        (Some(model), HubAccess::Online) => {
            let fetched = Hub::of_user().pinned(model, file, &mut |_| true);
            fetched.map_err(|error| CliError::local(&format!("fetch the base model {}", model.name), error))
        }
        (Some(model), HubAccess::CacheOnly) => Hub::of_user().cached(model, file).ok_or_else(|| {
            let (HubModel { name, revision }, file, path) = (model, &file.name, path.display());
            let advice = format!("run `hf download {name} {file} --revision {revision}`, or copy that file to {path}");
            CliError::new(Code::Local, format!("the base model is not on this machine: {advice}"))
                .named("no_base_model")
        }),
    }
}
