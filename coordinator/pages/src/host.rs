//! The interfaces that the hosting program (a coordinator or `matrixai open`) provides to the
//! pages.

use matrixai_proto::{
    envelope::{MEMBER_METADATA, Signer},
    v1,
};
use std::{
    fmt,
    future::poll_fn,
    num::NonZeroU32,
    path::{Path, PathBuf},
    sync::Arc,
    task::{Context, Poll},
};
use tokio::sync::mpsc::UnboundedSender;
use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, Service, StdError, http},
};

/// The web site's interface for reading from a cluster and submitting commands to it.
#[tonic::async_trait]
pub trait Gateway: fmt::Debug + Send + Sync {
    /// Returns a channel to each coordinator's services, nearest first.
    fn channels(&self) -> Vec<ServiceChannel>;

    /// Submits a signed envelope of commands to the current leader and returns the commands'
    /// outcomes.
    async fn submit(&self, envelope: v1::Envelope) -> Result<v1::SubmitReply, Status>;

    /// Returns the key with which a host without a [`LocalAgent`] follows the events of a closed network.
    fn signer(&self) -> Option<&Signer> {
        None
    }
}

/// A local program that holds the user's key and acts on the user's behalf. Its errors are
/// user-facing messages.
#[tonic::async_trait]
pub trait LocalAgent: fmt::Debug + Send + Sync {
    /// Returns the signing key, or `None` if none has been created yet.
    fn signer(&self) -> Option<Arc<Signer>>;

    /// Returns the path of the key file, which may not exist yet.
    fn key_file(&self) -> &Path;

    /// Returns the project with which the forms start, or an empty string.
    fn default_project(&self) -> &str;

    /// Creates the user's signing key, unless one exists.
    fn create_key(&self) -> Result<Arc<Signer>, String>;

    /// Returns a backup of the user's signing key, encrypted with this password.
    fn backup(&self, password: &str) -> Result<String, String>;

    /// Imports the key from a backup, provided that no key exists yet.
    fn restore(&self, backup: &str, password: &str) -> Result<(), String>;

    /// Returns a private temporary directory that is removed when the program exits.
    fn scratch_dir(&self) -> &Path;

    /// Predicts where an array job would run and what it would cost. Fails if it would be refused.
    async fn plan_array(&self, request: ArrayRequest) -> Result<JobPlan, AgentError>;

    /// Uploads the files of an array job and submits it under `project`, which may be empty. Returns the
    /// job's id.
    async fn start_array(
        &self,
        request: ArrayRequest,
        project: String,
    ) -> Result<Vec<u8>, AgentError>;

    /// Plans the job that [`Self::retry_array`] would start. Fails if it would be refused.
    async fn plan_retry(&self, job: Vec<u8>, budget: Option<u128>) -> Result<JobPlan, AgentError>;

    /// Checks the files of a listing that is sold for download, and pays for it unless the account
    /// has done so before.
    async fn buy_listing(&self, listing: Vec<u8>) -> Result<(), AgentError>;

    /// Reruns the unsuccessful tasks of an array job as a new job, and returns its id. With a
    /// `budget` in minor units, the new job rents a machine.
    async fn retry_array(&self, job: Vec<u8>, budget: Option<u128>) -> Result<Vec<u8>, AgentError>;

    /// Returns the key of an encrypted job that the user may read.
    async fn job_cipher(&self, job: Vec<u8>) -> Result<matrixai_encryption::Cipher, AgentError>;

    /// Downloads all output files of an array job into a directory.
    async fn fetch_outputs(&self, job: v1::Job, directory: PathBuf) -> Result<(), AgentError>;

    /// Reads a training job's data, and predicts its machines, time and cost. Fails if the job
    /// would be refused.
    async fn plan_training(&self, request: TrainingRequest) -> Result<JobPlan, AgentError>;

    /// Uploads the data of a training job and submits it under `project`. Returns the job's id.
    async fn start_training(
        &self,
        request: TrainingRequest,
        project: String,
    ) -> Result<Vec<u8>, AgentError>;

    /// Plans the batch that the `infer` subcommand with these arguments would start. Fails if the
    /// batch would be refused.
    async fn plan_inference(&self, arguments: Vec<String>) -> Result<JobPlan, AgentError>;

    /// Submits such a batch and returns its job's id. The answers are collected into the batch's
    /// directory for as long as the agent runs.
    async fn start_inference(
        &self,
        arguments: Vec<String>,
        project: String,
    ) -> Result<Vec<u8>, AgentError>;

    /// Writes a training job's model into a directory, with its proof if the job has settled.
    async fn save_model(&self, job: v1::Job, directory: PathBuf) -> Result<(), AgentError>;

    /// Applies the newest model of a table's training job to a table.
    async fn predict(
        &self,
        job: v1::Job,
        request: PredictionRequest,
    ) -> Result<PredictedTable, AgentError>;

    /// Answers a prompt with the language model of a settled job, and reports its progress to
    /// `events`. The generation stops early if the receiver is dropped.
    async fn generate(
        &self,
        job: v1::Job,
        request: PromptRequest,
        events: UnboundedSender<AnswerEvent>,
    ) -> Result<AnswerSummary, AgentError>;

    /// Evaluates checkpoints of a tabular model, each given as a round and its weights, on the data
    /// set. Returns `None` if they do not match the specification. This call blocks while it
    /// computes.
    fn evaluate(
        &self,
        spec: &v1::TrainingSpec,
        dataset: &[u8],
        checkpoints: &[(u32, Vec<u8>)],
    ) -> Option<Vec<CheckpointFit>>;
}

/// An array job as the new-job form describes it. Absent values take the defaults of
/// `matrixai run`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ArrayRequest {
    /// The job's public name.
    pub name: Option<String>,
    /// The program and its arguments. If this is empty, the image's default command runs.
    pub command: Vec<String>,
    /// The container image in which the job's tasks run.
    pub image: Option<String>,
    /// The Python requirements file, relative to `directory`.
    pub requirements: Option<PathBuf>,
    /// The directory against which relative paths are resolved.
    pub directory: PathBuf,
    /// Whether the tasks receive the contents of `directory`.
    pub uploads_directory: bool,
    /// The files, directories or patterns to save from each task.
    pub outputs: Vec<String>,
    /// The number of tasks in the array job.
    pub tasks: Option<u64>,
    /// The number of CPU cores per task.
    pub cores: Option<NonZeroU32>,
    /// The number of GPUs per task.
    pub gpus: Option<f64>,
    /// The WASI module to run in the virtual machine, relative to `directory`. With a module,
    /// `command` has only its arguments.
    pub wasm: Option<PathBuf>,
    /// The seed of the virtual machine's random numbers.
    pub seed: Option<u64>,
    /// The lowest share of the tasks that other machines rerun, from 0.01 to 1.
    pub verify: Option<f64>,
    /// The difference up to which two decimal numbers in the results of a rerun are equal.
    pub tolerance: Option<f64>,
    /// The spending limit for a rented machine, in minor units. Without one, nothing is rented.
    pub budget: Option<u128>,
    /// The query that each machine must match to run the job, or an empty string.
    pub query: String,
    /// The owners whose machines may run the job. If there are any, the job is encrypted.
    pub trust: Vec<String>,
}

impl ArrayRequest {
    /// Whether the directory must be named as an input. With an image or a requirements file, it is
    /// uploaded by default.
    pub const fn needs_directory_as_input(&self) -> bool {
        self.uploads_directory && self.image.is_none() && self.requirements.is_none()
    }
}

/// A training job as the new-job form describes it. Absent values take the defaults of
/// `matrixai train`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrainingRequest {
    /// The job's public name.
    pub name: Option<String>,
    /// The directory against which relative paths are resolved.
    pub directory: PathBuf,
    /// The path of the training data.
    pub data: PathBuf,
    /// The model to train.
    pub model: RequestedModel,
    /// The number of machines.
    pub machines: Option<u32>,
    /// The spending limit, in minor units. With 0, the job runs on own and borrowed machines.
    pub budget: u128,
    /// The query that each machine must match.
    pub query: Option<String>,
    /// The query that each verifier must match, instead of `query`.
    pub verifiers: Option<String>,
    /// The owners for whose machines the job is encrypted.
    pub trust: Vec<String>,
}

/// The kind of model that a [`TrainingRequest`] trains, with its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedModel {
    /// A model that predicts a column of a table.
    Table {
        /// The column's name, or its number counted from 1.
        label: String,
    },
    /// A language model.
    Language {
        /// The model to fine-tune. Without one, a small model is trained from scratch.
        base: Option<String>,
        /// The number of optimiser steps.
        steps: Option<u32>,
    },
}

/// A prompt for a language model, with the settings of `matrixai generate`.
#[derive(Debug, Clone, PartialEq)]
pub struct PromptRequest {
    /// The prompt. If it is empty, the model begins a text of its own.
    pub prompt: String,
    /// The sampling temperature. At 0, the model always picks the most likely token.
    pub temperature: f64,
    /// The cumulative probability of the most likely tokens, from which each token is sampled.
    pub top_p: f64,
    /// The maximum number of tokens to generate.
    pub tokens_max: u32,
    /// The seed of the sampler's random numbers.
    pub seed: u64,
}

/// The progress of a language model's answer to a [`PromptRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnswerEvent {
    /// The model is being downloaded and verified, which happens only at its first use.
    Downloading,
    /// The model is being loaded into memory.
    Loading,
    /// The prompt was accepted, and the model is processing it.
    Started {
        /// Whether the model continues the prompt as plain text, instead of replying to it.
        continues_prompt: bool,
    },
    /// The model has generated this further reasoning, which precedes its answer.
    Reasoning(String),
    /// The model has generated this further text.
    Text(String),
}

/// The outcome of a [`PromptRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnswerSummary {
    /// The number of generated tokens.
    pub tokens: u64,
    /// Whether the model ended its answer with an end-of-sequence token.
    pub reached_eos: bool,
}

/// A table to predict, with the options of `matrixai predict`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PredictionRequest {
    /// The directory against which a relative path is resolved.
    pub directory: PathBuf,
    /// The path of the table.
    pub table: PathBuf,
    /// The decimal separator. It is detected if absent.
    pub decimal: Option<char>,
    /// Whether the month precedes the day in dates. The default is the training table's order.
    pub is_month_first: Option<bool>,
    /// Additional strings that denote a missing value.
    pub missing: Vec<String>,
    /// Whether to add a column with the probability of each class.
    pub with_probabilities: bool,
}

/// A table with a model's predictions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PredictedTable {
    /// The table as CSV, with the predictions in additional columns at the end.
    pub csv: String,
    /// The number of additional columns: the prediction, followed by any probabilities.
    pub added_columns: usize,
    /// The number of predicted rows.
    pub rows: u64,
    /// The descriptions of values that the model could not use.
    pub warnings: Vec<String>,
}

/// The description of what starting a job would do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobPlan {
    /// The name under which the job would be listed.
    pub name: Option<String>,
    /// The job's plan as lines of text.
    pub summary: String,
}

/// A model's metrics on a set of rows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FitMetrics {
    /// The number of correctly classified rows. For regression, the explained share of the variance
    /// times the number of rows.
    pub correct: u32,
    /// The number of table rows on which the model was evaluated.
    pub rows: u32,
    /// Mean cross-entropy in nats; for a regression, the mean squared error of the standardised
    /// value.
    pub loss: f64,
    /// Whether the model predicts a number instead of a class.
    pub is_regression: bool,
}

/// How well one checkpoint fits the training rows and the validation rows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CheckpointFit {
    /// The number of training rounds completed before the model checkpoint.
    pub round: u32,
    /// The model checkpoint's metrics on the training set.
    pub training: FitMetrics,
    /// The model checkpoint's metrics on the validation set.
    pub validation: FitMetrics,
}

/// The reason why a request to the [`LocalAgent`] failed.
#[derive(Debug)]
pub enum AgentError {
    /// The request changed nothing. The string is the message for the user.
    Refused(String),
    /// The outcome is unknown: the request may have been executed.
    Unknown,
}

type Call = dyn Fn(http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> + Send + Sync;

/// One coordinator's gRPC services, in this process or over a connection.
#[derive(Clone)]
pub struct ServiceChannel(Arc<Call>);

impl ServiceChannel {
    /// Wraps a gRPC channel or an in-process service.
    pub fn new<S>(service: S) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>>
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send,
        S::Error: Into<StdError>,
    {
        Self(Arc::new(move |request| {
            let mut service = service.clone();
            Box::pin(async move {
                poll_fn(|context| service.poll_ready(context).map_err(Into::into)).await?;
                service.call(request).await.map_err(Into::into)
            })
        }))
    }

    /// Returns a channel that adds a membership claim, encoded as binary metadata, to every call.
    pub(crate) fn with_membership(self, claim: http::HeaderValue) -> Self {
        Self(Arc::new(move |mut request| {
            request.headers_mut().insert(MEMBER_METADATA, claim.clone());
            (self.0)(request)
        }))
    }
}

impl fmt::Debug for ServiceChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceChannel").finish_non_exhaustive()
    }
}

impl Service<http::Request<Body>> for ServiceChannel {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        (self.0)(request)
    }
}
