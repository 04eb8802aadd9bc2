//! From wishes to all that a training needs, wherever it runs. Nothing is written or spent here.

use super::{
    corpus::{self, Content, Corpus},
    figures,
    papers::Papers,
    pretrained::{Pretrained, StartFiles},
    summary,
};
use crate::{
    args::TrainWishes,
    error::{CliError, Result},
};
use matrixai_language::tokens::TokenSet;
use matrixai_protocol::{language::LanguageSpec, spec::TrainingSpec};
use matrixai_texts::{
    PLAIN_TEMPLATE, config,
    examples::Tokenized,
    scratch::{self, SizeWishes},
    tokenizer::{CONFIG, FolderTexts, ModelTokenizer, TEMPLATE, TOKENIZER},
};
use std::path::PathBuf;

/// Tokens on which a loss is taken, and the fewest and most examples that this may be.
const WATCHED_TOKENS: u32 = 2048;
const WATCHED: [u32; 2] = [8, 64];

#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) name: String,
    /// With all steps as one round of one machine. A cluster's limits have not been checked.
    pub(crate) spec: TrainingSpec,
    /// Whether nobody has named steps or batch, so that they may be fitted to the machines.
    pub(super) are_steps_ours: bool,
    pub(crate) tokens: TokenSet,
    /// Those of the spec's `buyers_files`, in their order.
    pub(crate) files: Vec<PathBuf>,
    /// All that it starts from, also what the hub has.
    pub(super) start: StartFiles,
    /// Lines for people.
    pub(crate) summary: Vec<String>,
    pub(crate) papers: Papers,
}

/// A corpus as one model reads it.
struct Reading {
    examples: Tokenized,
    /// The tokenizer's files, with a base model's others.
    texts: FolderTexts,
    vocabulary: u32,
    notes: Vec<String>,
}

/// Reads, fetches and tokenizes: it blocks for as long as that takes.
pub(crate) fn prepare(wishes: &TrainWishes) -> Result<Prepared> {
    prepare_if(wishes, &|_| Ok(()))
}

/// The same, unless `admit` refuses the spec, which it sees before any weights are fetched.
pub(super) fn prepare_if(wishes: &TrainWishes, admit: &dyn Fn(&LanguageSpec) -> Result<()>) -> Result<Prepared> {
    figures::check(wishes)?;
    let corpus = Corpus::read(wishes)?;
    let open = || Pretrained::open(wishes.model.as_deref(), wishes.revision.as_deref(), wishes.adapter.as_deref());
    let model = figures::has_base(wishes).then(open).transpose()?;
    let model = model.as_ref();
    let sequence = figures::sequence(wishes, model.map(|model| &model.decoder))?;
    let Reading { examples, mut texts, vocabulary, notes } = Reading::of(&corpus, model, wishes, sequence)?;
    let (seed, longest) = (wishes.seed.unwrap_or(0), examples.longest() as u32);
    let held_back = figures::held_back(wishes, examples.count())?;
    let tokens = examples.to_set(held_back, seed, corpus.hash).map_err(|fault| corpus.wrong(fault))?;

    let (decoder, lora) = match model {
        Some(Pretrained { decoder, adapter, .. }) => {
            (decoder.clone(), figures::lora(wishes, decoder.family, adapter.as_ref().map(|(_, saved)| saved))?)
        }
        None => {
            let size =
                SizeWishes { layers: wishes.layers, width: wishes.width, heads: wishes.heads, inner: wishes.inner };
            let decoder = scratch::decoder(size, tokens.tokens(), vocabulary, sequence.max(longest));
            let decoder = decoder.map_err(|fault| CliError::usage(fault.to_string()))?;
            let mark = texts.contains_key(TOKENIZER).then_some(scratch::MARK_ID);
            texts.insert(CONFIG.to_owned(), config::written(&decoder, mark));
            (decoder, None)
        }
    };
    let mut language = LanguageSpec {
        schedule: figures::schedule(wishes, &decoder, tokens.trained_on())?,
        decoder,
        base: None,
        lora: None,
        optimiser: figures::optimiser(wishes),
        sequence: longest,
        mean_tokens: tokens.mean_tokens(),
        watched: (WATCHED_TOKENS / tokens.mean_tokens()).clamp(WATCHED[0], WATCHED[1]),
        patience: wishes.patience.unwrap_or(0),
        papers: None,
    };
    // Adapters pass only with their base model's files, and are validated when those are known.
    language.validate().map_err(|error| CliError::usage(error.to_string()))?;
    language.lora = lora;
    admit(&language)?;
    let start = model.map(|model| model.fetch_into(&mut language)).transpose()?.unwrap_or_default();

    let private = language.base.as_ref().is_some_and(|base| base.hub.is_none());
    let batch = figures::batch(wishes);
    let mut summary = summary::of_model(model, &language);
    summary.extend(summary::of_data(&corpus, &tokens, &examples, sequence));
    summary.push(summary::of_steps(&language.schedule, batch, tokens.trained_on()));
    summary.extend(notes.iter().map(|note| summary::line("Note", note)));
    Ok(Prepared {
        name: corpus::name(wishes)?,
        files: start.base.iter().filter(|_| private).chain(&start.adapter).cloned().collect(),
        papers: Papers::new(texts, model.zip(language.lora.as_ref()).filter(|_| !wishes.merge))?,
        spec: TrainingSpec::of_language(language, &tokens.to_bytes(), batch, seed),
        are_steps_ours: wishes.steps.or(wishes.batch).or(wishes.accumulate).is_none(),
        tokens,
        start,
        summary,
    })
}

impl Reading {
    /// It has at least one example, and no id beyond the vocabulary.
    fn of(corpus: &Corpus, model: Option<&Pretrained>, wishes: &TrainWishes, sequence: u32) -> Result<Self> {
        let wrong = |fault| corpus.wrong(fault);
        let mut texts = model.map(|model| model.texts.clone()).unwrap_or_default();
        let mut vocabulary = model.map(|model| model.decoder.vocabulary).or(wishes.vocabulary);
        let mut notes = Vec::new();
        let examples = match &corpus.content {
            Content::Ids(text) => {
                let (batch, sequence) =
                    (figures::batch(wishes) as usize, wishes.sequence.map(|tokens| tokens as usize));
                let (examples, spare) = Tokenized::of_ids(text, batch, sequence).map_err(wrong)?;
                notes.extend((spare > 0).then(|| format!("ids behind the batch are not used: {spare}")));
                notes.extend(wishes.data.is_some().then(|| "--data is not read beside --tokens".to_owned()));
                examples
            }
            Content::Records(records) => {
                let mut tokenizer = match model {
                    Some(model) => model.tokenizer()?,
                    None => {
                        let (files, size) = scratch::tokenizer(records, wishes.vocabulary).map_err(wrong)?;
                        (texts, vocabulary) = (files, Some(size));
                        ModelTokenizer::new(&texts).map_err(wrong)?
                    }
                };
                match (corpus.has_chats(), tokenizer.has_template()) {
                    (true, false) => {
                        texts.insert(TEMPLATE.to_owned(), PLAIN_TEMPLATE.to_owned());
                        notes.push("the model has no chat template, and gets a plain one".to_owned());
                    }
                    (false, true) => notes.push("these texts are no chats: `generate --raw` continues such".to_owned()),
                    _ => {}
                }
                if let Some(time) = tokenizer.template_time().filter(|_| corpus.has_chats()) {
                    notes.push(format!("the chat template sees the date {} in every example", time.date()));
                }
                if model.is_some() {
                    tokenizer.save_ends(&mut texts);
                }
                Tokenized::of_records(records, &mut tokenizer, sequence as usize).map_err(wrong)?
            }
        };
        let highest = examples.highest_id();
        let vocabulary = vocabulary.unwrap_or(highest.saturating_add(1).max(2));
        match examples.count() {
            0 if corpus.has_chats() => {
                Err(corpus.wrong(format!("no answer begins within {sequence} tokens: raise --sequence")))
            }
            0 => Err(corpus.wrong("it has no text")),
            _ if highest >= vocabulary => {
                Err(corpus.wrong(format!("it has the token id {highest}, and the model's vocabulary is {vocabulary}")))
            }
            _ => Ok(Self { examples, texts, vocabulary, notes }),
        }
    }
}
