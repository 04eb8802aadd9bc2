//! Runs the language models of settled jobs for the pages, on this computer.
//!
//! Each model is downloaded once and stays on disk until `open` exits. Only the model that was used
//! last stays in memory.

use crate::language::generator::{Generator, sampling};
use matrixai_client::{Client, Error, Result, proof, v1};
use matrixai_pages::{AnswerEvent, AnswerSummary, PromptRequest};
use std::{
    fmt, fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
};
use tokio::sync::mpsc::UnboundedSender;

/// The language models that the user has tried.
pub(super) struct ModelCache {
    /// A private directory with one subdirectory for each job's model.
    directory: PathBuf,
    /// The model in memory, with the id of its job.
    loaded: Option<(Vec<u8>, Generator)>,
}

impl ModelCache {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self { directory, loaded: None }
    }

    /// Answers a prompt with a job's model, and stops early once nobody receives the events. This
    /// call blocks while the model loads and computes.
    pub(super) async fn answer(
        &mut self,
        client: &Client,
        job: &v1::Job,
        request: &PromptRequest,
        events: &UnboundedSender<AnswerEvent>,
    ) -> Result<AnswerSummary> {
        // Failed sends are ignored until the generation begins. The download and the loading are
        // completed even without a receiver, so that the next prompt need not repeat them.
        let report = |event| drop(events.send(event));
        // Another job's model is dropped here, before this job's model takes any memory.
        let loaded = match self.loaded.take().filter(|(id, _)| *id == job.id) {
            Some(loaded) => loaded,
            None => {
                let directory = self.directory.join(hex::encode(&job.id));
                if !directory.exists() {
                    report(AnswerEvent::Downloading);
                    download(client, job, &directory).await?;
                }
                report(AnswerEvent::Loading);
                (job.id.clone(), Generator::open(&directory.to_string_lossy(), None, (None, None))?)
            }
        };
        let (_, generator) = self.loaded.insert(loaded);
        let prompt = generator.prompt(None, &request.prompt, false)?;
        if events.send(AnswerEvent::Started { continues_prompt: !prompt.is_chat }).is_err() {
            return Ok(AnswerSummary { tokens: 0, reached_eos: false });
        }
        let sampling = sampling(request.temperature, request.top_p, request.seed)?;
        let generation =
            generator.generate(&prompt, &sampling, request.tokens_max, &mut |text| {
                if !text.reasoning.is_empty() {
                    report(AnswerEvent::Reasoning(text.reasoning.clone()));
                }
                if !text.answer.is_empty() {
                    report(AnswerEvent::Text(text.answer.clone()));
                }
                if events.is_closed() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        Ok(AnswerSummary {
            tokens: generation.ids.len() as u64,
            reached_eos: generation.reached_eos,
        })
    }
}

impl fmt::Debug for ModelCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ModelCache").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// Downloads a job's model, which is checked against the hashes in the ledger's record. The
/// directory appears only when the model is complete.
async fn download(client: &Client, job: &v1::Job, directory: &Path) -> Result<()> {
    let partial = directory.with_extension("partial");
    proof::make(client, job, &partial).await?;
    // The proof holds the training data and several checkpoints, which generation does not need.
    fs::remove_dir_all(partial.join("proof"))
        .and_then(|()| matrixai_platform::fs::rename(&partial, directory))
        .map_err(|error| Error::local(&format!("write {}", directory.display()), error))
}
