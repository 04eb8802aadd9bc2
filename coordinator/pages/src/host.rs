//! What the pages need of the program that serves them.

use matrixai_proto::{envelope::Signer, v1};
use serde_json::Value;
use std::{
    fmt,
    future::poll_fn,
    path::Path,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, Service, StdError, http},
};

/// The way to a cluster.
#[tonic::async_trait]
pub trait Gateway: fmt::Debug + Send + Sync {
    /// The coordinators' services, the nearest first.
    fn wires(&self) -> Vec<Wire>;

    /// Has the leader decide an envelope, wherever it is.
    async fn submit(&self, envelope: v1::Envelope) -> Result<v1::SubmitReply, Status>;
}

/// A program that holds its user's key and acts for him. Errors are sentences for that user.
#[tonic::async_trait]
pub trait Keeper: fmt::Debug + Send + Sync {
    /// The key; none before the first is made.
    fn signer(&self) -> Option<Arc<Signer>>;

    /// Where the key is, or will be.
    fn key_file(&self) -> &Path;

    /// Makes the key unless there is one.
    fn make_key(&self) -> Result<Arc<Signer>, String>;

    /// The key as a file that this password opens.
    fn backup(&self, password: &str) -> Result<String, String>;

    /// Takes the key of such a file, where there is none yet.
    fn restore(&self, backup: &str, password: &str) -> Result<(), String>;

    /// A folder of its user alone, which goes when the program ends.
    fn scratch(&self) -> &Path;

    /// Runs a verb of the command line in a folder, and answers its `--output json`.
    async fn verb(&self, arguments: &[String], folder: &Path) -> Result<Value, VerbFailure>;

    /// Evaluates checkpoints of a table's model, given by round and weights, on its data set; none where they do not fit the
    /// specification. This blocks while it computes.
    fn evaluate(
        &self,
        spec: &v1::TrainingSpec,
        dataset: &[u8],
        checkpoints: &[(u32, Vec<u8>)],
    ) -> Option<Vec<CheckpointFit>>;
}

/// How well a model fits some rows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Fit {
    /// Rows that it classifies correctly; for a regression, the explained share of the variance times the rows.
    pub correct: u32,
    /// Rows that were evaluated.
    pub rows: u32,
    /// Mean cross-entropy in nats; for a regression, the mean squared error of the standardised value.
    pub loss: f64,
    /// Whether the model predicts a number instead of a class.
    pub is_regression: bool,
}

/// How well one checkpoint fits the training rows and the validation rows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CheckpointFit {
    /// Rounds before the checkpoint.
    pub round: u32,
    /// On rows that it was trained on.
    pub training: Fit,
    /// On rows that it was not trained on.
    pub validation: Fit,
}

/// Why a verb has not succeeded.
#[derive(Debug)]
pub enum VerbFailure {
    /// It has changed nothing; the sentence for its user.
    Refused(String),
    /// What it has sent may have been done.
    Unknown,
}

type Call = dyn Fn(http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> + Send + Sync;

/// One coordinator's gRPC services, in this process or over a connection.
#[derive(Clone)]
pub struct Wire(Arc<Call>);

impl Wire {
    /// The wire to a channel, or to the services themselves.
    pub fn new<S>(service: S) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + Sync + 'static,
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
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wire").finish_non_exhaustive()
    }
}

impl Service<http::Request<Body>> for Wire {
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
