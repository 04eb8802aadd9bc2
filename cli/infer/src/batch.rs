//! A batch of requests and its directory.
//!
//! | file | contents |
//! |---|---|
//! | `output.jsonl`, `errors.jsonl` | the responses and the errors, in the order of the input |
//! | `proof/inference.json` | the settings from which the requests and responses are derived |
//! | `proof/input.jsonl` | the requests, in OpenAI's batch format |
//! | `proof/model.pb`, `proof/texts.json` | the model by its hashes, and its tokenizer and template |
//! | `proof/answers.pb` | the answers with their seals and signatures |
//! | `proof/jobs/ID/` | each job's bundle and the ledger's signed record |
//!
//! The first two files are a pure function of the next four, so verification derives them again.

use crate::market::{Buyer, MarketTerms};
use crate::{
    input::{BatchInput, EMPTY_PROMPT_BODY},
    journal::{Journal, replace},
    market::PinnedBundle,
    records,
    served::frontend_at,
};
use chrono::{DateTime, Local};
use matrixai_answers::ModelShape;
use matrixai_client::encryption::TrustOptions;
use matrixai_client::{
    Error, Result,
    inference::{InferenceSource, files_hash},
    text,
    training::InputSummary,
    transfer,
};
use matrixai_platform::locks::DirectoryLock;
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{
    array::{BUNDLE_BYTES_MAX, CHUNKS_MAX},
    sha256,
};
use matrixai_server::{
    ApiError,
    batch_lines::{BATCH_BYTES_MAX, BatchLine, read_lines_at},
    offline::{ModelFrontend, PreparedRequest, ResponseStamp},
    system_fingerprint,
};
use matrixai_texts::{FrontendVersion, on_large_stack};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub(crate) const OUTPUT: &str = "output.jsonl";
pub(crate) const ERRORS: &str = "errors.jsonl";
const MANIFEST: &str = "proof/inference.json";
const INPUT: &str = "proof/input.jsonl";
const MODEL: &str = "proof/model.pb";
const TEXTS: &str = "proof/texts.json";
const ANSWERS: &str = "proof/answers.pb";
/// The version of the directory's format, which is that of the front end that derives its files.
const FORMAT: u32 = FrontendVersion::CURRENT as u32;
/// The maximum size in bytes of the file of answers, and of each output file.
pub(crate) const ANSWERS_BYTES_MAX: u64 = 16 << 30;

/// The choices that, with the input and the model, determine a batch's responses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchSettings {
    /// The model's name in the responses.
    pub name: String,
    /// The model's path or its name on the Hub, and its revision there.
    pub source: String,
    pub revision: Option<String>,
    /// The seed from which the requests without one get theirs.
    pub seed: u64,
    /// The maximum number of tokens of a prompt and its answer.
    pub context: usize,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Manifest {
    format: u32,
    #[serde(flatten)]
    settings: BatchSettings,
    /// The time of the batch's creation in seconds since 1970, and the local time that the chat
    /// template sees, in the same unit.
    created: i64,
    template_time: i64,
    /// The vault of the batch's jobs, by which they are found again.
    vault: [u8; 16],
    /// A description of how the user's file was read. Batches of earlier releases have none.
    #[serde(default)]
    input: Option<InputSummary>,
    /// The owners that an encrypted batch trusts, and its key, which is sealed to its buyer, in hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encryption: Option<(TrustOptions, String)>,
}

/// The numbers of a batch's requests and tokens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct BatchTotals {
    pub requests: usize,
    pub answered: usize,
    /// The requests that were refused or have failed, and those that have no answer yet.
    pub failed: usize,
    pub unanswered: usize,
    /// The answered requests with a choice that ends because it has reached its token limit.
    pub truncated: usize,
    pub prompt_tokens: u64,
    pub completion_tokens: u64,
}

/// A line of the input with its sequences, whose positions are consecutive.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) line: BatchLine,
    pub(crate) prepared: std::result::Result<PreparedRequest, ApiError>,
}

/// A batch with the answers that it has so far.
#[derive(Debug)]
pub struct Batch {
    directory: PathBuf,
    manifest: Manifest,
    input: String,
    pub(crate) texts: Vec<u8>,
    pub(crate) pinned: PinnedBundle,
    frontend: ModelFrontend,
    pub(crate) entries: Vec<Entry>,
    pub(crate) journal: Journal,
    /// The directory, while this process has locked it.
    lock: Option<DirectoryLock>,
}

/// Returns whether a directory holds a batch.
#[must_use]
pub fn is_batch_directory(directory: &Path) -> bool {
    directory.join(MANIFEST).exists()
}

impl Batch {
    /// Prepares a new batch without writing anything. `input` turns the route that suits the model
    /// into the requests of the batch.
    ///
    /// # Errors
    /// Fails if the model's tokenizer is unsupported, or the input has too few or too many requests.
    pub fn new(
        directory: &Path,
        source: &InferenceSource,
        settings: BatchSettings,
        input: impl FnOnce(&'static str) -> Result<BatchInput>,
    ) -> Result<Self> {
        let (now, vault) = (Local::now(), transfer::random()?);
        let (created, template_time) = (now.timestamp(), now.naive_local().and_utc().timestamp());
        let mut manifest = Manifest {
            format: FORMAT,
            settings,
            created,
            template_time,
            vault,
            input: None,
            encryption: None,
        };
        let frontend = manifest.frontend(source.shape(), source.texts())?;
        let requests = input(frontend.default_url())?;
        manifest.input = Some(requests.summary());
        let (input, entries) = prepare_new(&frontend, &manifest.settings, requests)?;
        // Machines reserve memory for one whole context, so theirs is only as long as is needed.
        let lengths = sequences(&entries).map(|of| of.prompt.len() + of.tokens_max as usize);
        let pinned = PinnedBundle::new(source.describe(lengths.max().unwrap_or(1)), vault)?;
        let (directory, texts, journal) =
            (directory.to_owned(), source.texts().to_vec(), Journal::default());
        Ok(Self {
            directory,
            manifest,
            input,
            texts,
            pinned,
            frontend,
            entries,
            journal,
            lock: None,
        })
    }

    /// Returns the local time at which the batch was created, in ms since 1970.
    pub(crate) fn created_ms(&self) -> u64 {
        u64::try_from(self.manifest.created).unwrap_or(0).saturating_mul(1_000)
    }

    /// Reads a batch from its directory.
    ///
    /// # Errors
    /// Fails if a file is missing, malformed or of a later version.
    pub fn read(directory: &Path) -> Result<Self> {
        let read = |name, bytes_max| text::bytes_of(&directory.join(name), bytes_max);
        let malformed =
            |name: &str| Error::usage(format!("{} is malformed", directory.join(name).display()));
        let manifest: Manifest =
            serde_json::from_slice(&read(MANIFEST, 1 << 20)?).map_err(|_| malformed(MANIFEST))?;
        if FrontendVersion::of_number(manifest.format).is_none() {
            return Err(Error::usage("the batch was written by a later version of MatrixAI"));
        }
        let bundle =
            bounded::decode(&read(MODEL, BUNDLE_BYTES_MAX)?).map_err(|_| malformed(MODEL))?;
        let pinned = PinnedBundle::of(bundle, manifest.vault)?;
        let texts = read(TEXTS, matrixai_answers::TEXTS_BYTES_MAX)?;
        if sha256(&[&texts]) != pinned.model.texts.sha256 {
            return Err(malformed(TEXTS));
        }
        // Converting a table to requests makes it longer.
        let input = String::from_utf8(read(INPUT, 8 * BATCH_BYTES_MAX as u64)?)
            .map_err(|_| malformed(INPUT))?;
        let frontend = manifest.frontend(&pinned.model.shape, &texts)?;
        let entries = prepare(&frontend, &manifest.settings, &input)?;
        let (directory, journal) =
            (directory.to_owned(), Journal::read(&read(ANSWERS, ANSWERS_BYTES_MAX)?));
        Ok(Self {
            directory,
            manifest,
            input,
            texts,
            pinned,
            frontend,
            entries,
            journal,
            lock: None,
        })
    }

    #[must_use]
    pub const fn settings(&self) -> &BatchSettings {
        &self.manifest.settings
    }

    /// Returns the format of the input, the columns that were used and ignored, and its first prompt.
    #[must_use]
    pub const fn input(&self) -> Option<&InputSummary> {
        self.manifest.input.as_ref()
    }

    #[must_use]
    pub const fn pinned(&self) -> &PinnedBundle {
        &self.pinned
    }

    /// Returns whether another batch has the same requests, model and settings.
    #[must_use]
    pub fn is_same_work(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|batch| {
            let (model, settings) = (&batch.pinned.model, batch.settings());
            (
                &batch.input,
                &model.weights.files,
                &model.adapter,
                &model.texts,
                settings.seed,
                settings.context,
            )
        });
        own == others
    }

    /// Returns the owners that the batch trusts, if it is encrypted.
    #[must_use]
    pub fn trust(&self) -> Option<&TrustOptions> {
        self.manifest.encryption.as_ref().map(|(options, _)| options)
    }

    /// Encrypts a new batch if the terms ask for that, or opens the key of a saved one. This must precede its jobs.
    ///
    /// # Errors
    /// Fails like [`MarketTerms::admit_trust`], or if the batch was begun with other owners.
    pub async fn admit_trust(&mut self, buyer: &Buyer, terms: &mut MarketTerms) -> Result<()> {
        let begun_with = self.trust().cloned().unwrap_or_default();
        if is_batch_directory(&self.directory)
            && terms.trust.encrypts()
            && !terms.trust.is_equivalent(&begun_with)
        {
            return Err(Error::usage(
                "this batch was begun with another --trust or --disclose, which cannot change",
            )
            .with_hint(if begun_with.encrypts() { ": leave both out, or choose another directory with --out" } else { ": continue it unencrypted with `--trust none`, or choose another directory with --out" }));
        }
        if begun_with.encrypts() {
            terms.trust = begun_with;
        }
        terms.admit_trust(buyer).await?;
        let Some(encryption) = &mut terms.encryption else { return Ok(()) };
        match &self.manifest.encryption {
            Some((_, key)) => {
                encryption.restore_key(&buyer.client, &hex::decode(key).unwrap_or_default()).await?
            }
            None => {
                self.manifest.encryption = Some((
                    terms.trust.clone(),
                    hex::encode(encryption.sealed_key(&buyer.client, &buyer.signer)),
                ))
            }
        }
        self.pinned = self.pinned.clone().encrypted(Some(encryption.clone()));
        self.manifest.vault = self.pinned.vault;
        Ok(())
    }

    /// Returns whether the model is divided into pieces, or can still be.
    #[must_use]
    pub fn allows_stages(&self) -> bool {
        !self.pinned.model.pieces.is_empty() || !is_batch_directory(&self.directory)
    }

    /// Divides the model into pieces, so that it can be split into stages.
    ///
    /// # Errors
    /// Fails if the batch has been saved, since its hashes depend on the pieces.
    pub fn divide_model(&mut self, source: &InferenceSource) -> Result<()> {
        if !self.allows_stages() {
            let text = "this batch was begun without stages, and cannot continue with them";
            return Err(Error::usage(text).with_hint(": choose another directory with --out"));
        }
        self.pinned.divide(source)
    }

    /// Locks the directory, and writes the batch into it unless it is there already.
    ///
    /// # Errors
    /// Fails if another process is working on the batch, or if a file cannot be written.
    pub fn save(&mut self) -> Result<()> {
        if self.lock.is_some() {
            return Ok(());
        }
        let is_new = !is_batch_directory(&self.directory);
        if is_new && [OUTPUT, ERRORS, "proof/job.pb"].iter().any(|name| self.path(name).exists()) {
            let text = format!("{} holds other results", self.directory.display());
            return Err(Error::usage(text).with_hint(": choose another directory with --out"));
        }
        let proof = self.path("proof");
        let lock = fs::create_dir_all(&proof)
            .and_then(|()| DirectoryLock::try_acquire(&proof))
            .map_err(|error| self.failed(error))?;
        let lock = lock.ok_or_else(|| {
            Error::refused(format!("another process is working on {}", self.directory.display()))
        })?;
        self.lock = Some(lock);
        let answers = self.path(ANSWERS);
        self.journal.rewrite(&answers).map_err(|error| self.failed(error))?;
        if is_new {
            self.write(INPUT, self.input.as_bytes())?;
            self.write(TEXTS, &self.texts)?;
            self.write(MODEL, &self.pinned.bundle.encode_to_vec())?;
            // The manifest comes last, because it marks the directory as a batch.
            let manifest = serde_json::to_vec_pretty(&self.manifest)
                .map_err(|error| self.failed(error.into()))?;
            self.write(MANIFEST, &manifest)?;
        }
        Ok(())
    }

    /// Returns whether this process has locked the directory and written the batch into it.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        self.lock.is_some() && is_batch_directory(&self.directory)
    }

    /// Returns the number of requests, and that of the invalid ones among them.
    #[must_use]
    pub fn requests(&self) -> (usize, usize) {
        (self.entries.len(), self.entries.iter().filter(|entry| entry.prepared.is_err()).count())
    }

    /// Returns the line number and the error message of the first invalid request.
    #[must_use]
    pub fn first_error(&self) -> Option<String> {
        let Entry { line, prepared } = self.entries.iter().find(|entry| entry.prepared.is_err())?;
        let result = line.result("", Err(prepared.as_ref().err()?.clone()));
        let result: serde_json::Value = result.parse().ok()?;
        Some(format!("line {}: {}", line.number, result["error"]["message"].as_str()?))
    }

    /// Returns all sequences in the order of their positions.
    pub(crate) fn sequences(&self) -> impl Iterator<Item = &v1::InferenceRequest> {
        sequences(&self.entries)
    }

    /// Returns the sequences that have no answer.
    #[must_use]
    pub fn missing(&self) -> Vec<v1::InferenceRequest> {
        self.sequences()
            .filter(|of| !self.journal.answers.contains_key(&of.position))
            .cloned()
            .collect()
    }

    /// Returns the number of sequences that have an answer, and that of all sequences.
    #[must_use]
    pub fn progress(&self) -> (usize, usize) {
        let last = self
            .entries
            .iter()
            .rev()
            .find_map(|entry| entry.prepared.as_ref().ok()?.sequences.last());
        (self.journal.answers.len(), last.map_or(0, |last| last.position as usize + 1))
    }

    pub(crate) fn add(&mut self, answers: Vec<v1::ProvenAnswer>) -> Result<()> {
        self.journal.add(answers).map_err(|error| self.failed(error))
    }

    pub(crate) fn discard(&mut self, is_void: impl Fn(&v1::StageReceipt) -> bool) -> Result<usize> {
        self.journal.discard(is_void).map_err(|error| self.failed(error))
    }

    /// Returns the contents of the output file and of the error file.
    pub(crate) fn render(&self) -> (String, String, BatchTotals) {
        let texts = serde_json::from_slice(&self.texts).unwrap_or_default();
        let fingerprint =
            system_fingerprint(&files_hash(&self.pinned.model, texts), self.frontend.version());
        let (mut output, mut errors) = (String::new(), String::new());
        let mut totals = BatchTotals { requests: self.entries.len(), ..BatchTotals::default() };
        for Entry { line, prepared } in &self.entries {
            let hash = sha256(&[&self.pinned.model.key, &(line.number as u64).to_le_bytes()]);
            let nonce = hex::encode(&hash[..12]);
            let response = prepared.as_ref().map_err(ApiError::clone).and_then(|request| {
                let answers = request.sequences.iter().map(|of| self.journal.answer(of.position));
                let Some(answers) = answers.collect::<Option<Vec<_>>>() else {
                    totals.unanswered += 1;
                    return Err(ApiError::new(
                        503,
                        "not_answered",
                        "The request has no answer yet.",
                    ));
                };
                let (nonce, fingerprint) = (nonce.clone(), fingerprint.clone());
                let stamp = ResponseStamp { nonce, created: self.manifest.created, fingerprint };
                self.frontend.respond(request, &answers, stamp)
            });
            if let Ok(body) = &response {
                totals.answered += 1;
                let mut choices = body["choices"].as_array().into_iter().flatten();
                totals.truncated += usize::from(choices.any(|of| of["finish_reason"] == "length"));
                totals.prompt_tokens += body["usage"]["prompt_tokens"].as_u64().unwrap_or(0);
                totals.completion_tokens +=
                    body["usage"]["completion_tokens"].as_u64().unwrap_or(0);
            }
            let file = if response.is_ok() { &mut output } else { &mut errors };
            file.extend([line.result(&nonce, response).as_str(), "\n"]);
        }
        totals.failed = totals.requests - totals.answered - totals.unanswered;
        (output, errors, totals)
    }

    /// Writes the output file and the error file from the answers so far.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn write_results(&mut self) -> Result<BatchTotals> {
        self.discard(|_| false)?;
        let (output, errors, totals) = self.render();
        self.write(OUTPUT, output.as_bytes())?;
        self.write(ERRORS, errors.as_bytes()).map(|()| totals)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the directory with a job's bundle and signed record.
    pub(crate) fn job_directory(&self, job: &[u8]) -> PathBuf {
        records::job_directory(&self.directory, job)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        replace(&self.path(name), bytes).map(drop).map_err(|error| self.failed(error))
    }

    pub(crate) fn failed(&self, error: io::Error) -> Error {
        Error::local(&format!("write to {}", self.directory.display()), error)
    }
}

impl Manifest {
    fn frontend(&self, shape: &ModelShape, texts: &[u8]) -> Result<ModelFrontend> {
        let now = DateTime::from_timestamp(self.template_time, 0).unwrap_or_default().naive_utc();
        let version = FrontendVersion::of_number(self.format).unwrap_or_default();
        frontend_at(shape, texts, self.settings.context, now, version)
    }
}

/// Returns the text and the entries of a new batch. A long prompt gets the rest of the context
/// instead of the default token limit, which the user has not chosen.
fn prepare_new(
    frontend: &ModelFrontend,
    settings: &BatchSettings,
    mut input: BatchInput,
) -> Result<(String, Vec<Entry>)> {
    let prepared = |text: String| prepare(frontend, settings, &text).map(|entries| (text, entries));
    let (text, entries) = prepared(input.text())?;
    let refused = entries.iter().filter(|entry| entry.prepared.is_err());
    let refused: Vec<usize> = refused.map(|entry| entry.line.number).collect();
    let room = |url: &str, body: &str| {
        let request = frontend.prepare((url, body.as_bytes()), &settings.name, 0).ok()?;
        settings.context.checked_sub(request.sequences.first()?.prompt.len())
    };
    if input.fit_default_limit(&refused, room) {
        prepared(input.text())
    } else {
        Ok((text, entries))
    }
}

fn sequences(entries: &[Entry]) -> impl Iterator<Item = &v1::InferenceRequest> {
    entries.iter().flat_map(|entry| &entry.prepared).flat_map(|request| &request.sequences)
}

fn prepare(frontend: &ModelFrontend, settings: &BatchSettings, input: &str) -> Result<Vec<Entry>> {
    // Each request would otherwise start a thread of its own for the chat template.
    on_large_stack(|| Ok(prepare_lines(frontend, settings, input)))
        .map_err(|error| Error::refused(error.to_string()))?
}

fn prepare_lines(
    frontend: &ModelFrontend,
    settings: &BatchSettings,
    input: &str,
) -> Result<Vec<Entry>> {
    let lines = read_lines_at(input, frontend.version())
        .map_err(|reason| Error::usage(format!("the input is unusable: {reason}")))?;
    let (mut entries, mut positions) = (Vec::with_capacity(lines.len()), 0..CHUNKS_MAX as u32);
    for line in lines {
        let seed = sha256(&[&settings.seed.to_le_bytes(), &(line.number as u64).to_le_bytes()]);
        let seed = u64::from_le_bytes(*seed.first_chunk().unwrap_or(&[0; 8]));
        let request = line.request.as_ref().map_err(ApiError::clone);
        let mut prepared = request.and_then(|(url, body)| match body.as_str() {
            EMPTY_PROMPT_BODY => Err(ApiError::new(400, "empty_prompt", "The row has no prompt.")),
            _ => frontend.prepare((url, body.as_bytes()), &settings.name, seed),
        });
        for sequence in prepared.iter_mut().flat_map(|request| &mut request.sequences) {
            sequence.position = positions.next().ok_or_else(|| {
                Error::usage(format!(
                    "the input has more than {CHUNKS_MAX} choices and texts in all: divide it into \
                     several batches"
                ))
            })?;
        }
        entries.push(Entry { line, prepared });
    }
    Ok(entries)
}
