//! The backend of the pages of `open`, which holds the key and calls the client library for jobs
//! and results.

use super::{
    arrays,
    background::{Background, Connector},
    generation::ModelCache,
    inference, training,
};
use crate::{commands::CliContext, keys};
use matrixai_client::encryption::trust_or_default;
use matrixai_client::{Client, Error, Result, transfer::random};
use matrixai_infer::Buyer;
use matrixai_pages::{
    AgentError, AnswerEvent, AnswerSummary, ArrayRequest, CheckpointFit, JobPlan, LocalAgent,
    PredictedTable, PredictionRequest, PromptRequest, TrainingRequest,
};
use matrixai_platform::fs::create_private_dir;
use matrixai_proto::{envelope::Signer, v1};
use std::{
    fs,
    path::{Path, PathBuf, absolute},
    sync::{Arc, OnceLock},
};
use tokio::sync::{Mutex, mpsc::UnboundedSender};

pub(super) const NO_KEY: &str = "there is no key yet";

/// A private temporary directory that is removed on drop.
#[derive(Debug)]
pub(super) struct ScratchDir(pub(super) PathBuf);

impl ScratchDir {
    pub(super) fn new() -> Result<Self> {
        let folder = std::env::temp_dir().join(format!("matrixai-open-{}", hex::encode(random()?)));
        let created = create_private_dir(&folder).and_then(|()| absolute(&folder));
        created
            .map(Self)
            .map_err(|error| Error::local(&format!("create {}", folder.display()), error))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // A failure to remove the directory is ignored, because the process is exiting.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[derive(Debug)]
pub(super) struct LocalKeyHolder {
    key_file: PathBuf,
    default_project: String,
    signer: OnceLock<Arc<Signer>>,
    scratch: PathBuf,
    background: Background,
    /// The executor of the long calls that collect the answers of batches.
    collectors: Background,
    connector: Connector,
    models: Arc<Mutex<ModelCache>>,
}

impl LocalKeyHolder {
    pub(super) fn new(context: &CliContext, scratch: PathBuf) -> Result<Self> {
        let key_file = absolute(&context.key)
            .map_err(|error| Error::local("determine the working directory", error))?;
        let signer = match key_file.exists() {
            true => OnceLock::from(Arc::new(keys::read(&key_file)?)),
            false => OnceLock::new(),
        };
        Ok(Self {
            key_file,
            default_project: context.project.clone(),
            signer,
            models: Arc::new(Mutex::new(ModelCache::new(scratch.join("models")))),
            scratch,
            background: Background::new(),
            collectors: Background::new(),
            connector: Connector::new(context),
        })
    }

    /// Runs a library call in the background, with a new connection to the cluster and the key.
    async fn with_client<T: Send + 'static>(
        &self,
        call: impl AsyncFnOnce(&Client, &Signer) -> Result<T> + Send + 'static,
    ) -> Result<T, AgentError> {
        self.with_client_in(self.default_project.clone(), call).await
    }

    /// Works like [`Self::with_client`], and attributes what the call submits to a project.
    async fn with_client_in<T: Send + 'static>(
        &self,
        project: String,
        call: impl AsyncFnOnce(&Client, &Signer) -> Result<T> + Send + 'static,
    ) -> Result<T, AgentError> {
        let signer = self.signer().ok_or_else(|| AgentError::Refused(NO_KEY.to_owned()))?;
        let connector = self.connector.for_project(project);
        self.background
            .run(async move || call(&connector.connect(Some(&signer)).await?, &signer).await)
            .await
    }

    /// Returns a future that runs an inference call on an executor, for the key's account and a project.
    fn with_buyer<T: Send + 'static, F: AsyncFnOnce(&Buyer) -> Result<T> + Send + 'static>(
        &self,
        executor: &Background,
        project: String,
        call: F,
    ) -> impl Future<Output = Result<T, AgentError>> + use<T, F> {
        let (executor, connector, signer) =
            (executor.clone(), self.connector.for_project(project), self.signer());
        async move {
            let signer = signer.ok_or_else(|| AgentError::Refused(NO_KEY.to_owned()))?;
            executor
                .run(async move || call(&inference::buyer(connector, signer).await?).await)
                .await
        }
    }

    /// Runs a library call that only reads in the background. The results of a public job can be
    /// read without a key.
    async fn with_reader<T: Send + 'static>(
        &self,
        call: impl AsyncFnOnce(&Client) -> Result<T> + Send + 'static,
    ) -> Result<T, AgentError> {
        let (connector, reader) = (self.connector.clone(), self.signer());
        self.background
            .run(async move || call(&connector.connect(reader.as_deref()).await?).await)
            .await
    }
}

#[tonic::async_trait]
impl LocalAgent for LocalKeyHolder {
    fn signer(&self) -> Option<Arc<Signer>> {
        self.signer.get().cloned()
    }

    fn key_file(&self) -> &Path {
        &self.key_file
    }

    fn default_project(&self) -> &str {
        &self.default_project
    }

    fn create_key(&self) -> std::result::Result<Arc<Signer>, String> {
        if let Some(signer) = self.signer() {
            return Ok(signer);
        }
        let created =
            keys::read_or_create(&self.key_file).map_err(|error| error.message_with_hint())?;
        Ok(self.signer.get_or_init(|| Arc::new(created)).clone())
    }

    fn backup(&self, password: &str) -> std::result::Result<String, String> {
        let signer = self.signer().ok_or(NO_KEY)?;
        keys::locked(&signer, password)
            .map(|line| line + "\n")
            .map_err(|error| error.message_with_hint())
    }

    fn restore(&self, backup: &str, password: &str) -> std::result::Result<(), String> {
        let signer = keys::decrypt(backup, password).map_err(|error| error.message_with_hint())?;
        // `keys::write` never overwrites an existing key file.
        keys::write(&self.key_file, &signer).map_err(|error| error.message_with_hint())?;
        self.signer.get_or_init(|| Arc::new(signer));
        Ok(())
    }

    fn scratch_dir(&self) -> &Path {
        &self.scratch
    }

    async fn plan_array(&self, mut request: ArrayRequest) -> Result<JobPlan, AgentError> {
        request.trust = trust_or_default(&request.trust, &self.connector.default_trust, false);
        self.with_client(async move |client, signer| arrays::plan(client, signer, request).await)
            .await
    }

    async fn start_array(
        &self,
        mut request: ArrayRequest,
        project: String,
    ) -> Result<Vec<u8>, AgentError> {
        request.trust = trust_or_default(&request.trust, &self.connector.default_trust, false);
        self.with_client_in(project, async move |client, signer| {
            arrays::start(client, signer, request).await
        })
        .await
    }

    async fn plan_retry(&self, job: Vec<u8>, budget: Option<u128>) -> Result<JobPlan, AgentError> {
        self.with_client(async move |client, signer| {
            arrays::plan_retry(client, signer, &job, budget).await
        })
        .await
    }

    async fn buy_listing(&self, listing: Vec<u8>) -> Result<(), AgentError> {
        self.with_client(async move |client, signer| {
            client.buy_listing(signer, &client.listing(&listing, &[]).await?).await
        })
        .await
    }

    async fn retry_array(&self, job: Vec<u8>, budget: Option<u128>) -> Result<Vec<u8>, AgentError> {
        self.with_client(async move |client, signer| {
            arrays::retry(client, signer, &job, budget).await
        })
        .await
    }

    async fn job_cipher(&self, job: Vec<u8>) -> Result<matrixai_encryption::Cipher, AgentError> {
        self.with_reader(async move |client| client.job_cipher(&job).await).await
    }

    async fn fetch_outputs(&self, job: v1::Job, directory: PathBuf) -> Result<(), AgentError> {
        self.with_reader(async move |client| {
            client.fetch_outputs(&job, &directory, None).await?.check_complete()
        })
        .await
    }

    async fn plan_training(&self, mut request: TrainingRequest) -> Result<JobPlan, AgentError> {
        request.trust = trust_or_default(&request.trust, &self.connector.default_trust, false);
        let (connector, signer) = (self.connector.clone(), self.signer());
        let plan = async move || {
            let client = connector.connect(signer.as_deref()).await?;
            training::plan(&client, signer.as_deref(), request).await
        };
        self.background.run(plan).await
    }

    async fn start_training(
        &self,
        mut request: TrainingRequest,
        project: String,
    ) -> Result<Vec<u8>, AgentError> {
        request.trust = trust_or_default(&request.trust, &self.connector.default_trust, false);
        self.with_client_in(project, async move |client, signer| {
            training::start(client, signer, request).await
        })
        .await
    }

    async fn plan_inference(&self, arguments: Vec<String>) -> Result<JobPlan, AgentError> {
        let trust = self.connector.default_trust.clone();
        let plan = async move |buyer: &Buyer| inference::plan(buyer, (arguments, &trust)).await;
        self.with_buyer(&self.background, String::new(), plan).await
    }

    async fn start_inference(
        &self,
        arguments: Vec<String>,
        project: String,
    ) -> Result<Vec<u8>, AgentError> {
        let trust = self.connector.default_trust.clone();
        let start = async move |buyer: &Buyer| inference::start(buyer, (arguments, &trust)).await;
        let (job, out) = self.with_buyer(&self.background, project.clone(), start).await?;
        // If collecting fails, the job's page has the command that continues it.
        let collect = async move |buyer: &Buyer| inference::collect(buyer, &out).await;
        tokio::spawn(self.with_buyer(&self.collectors, project, collect));
        Ok(job)
    }

    async fn save_model(&self, job: v1::Job, directory: PathBuf) -> Result<(), AgentError> {
        self.with_reader(async move |client| training::save_model(client, &job, &directory).await)
            .await
    }

    async fn predict(
        &self,
        job: v1::Job,
        request: PredictionRequest,
    ) -> Result<PredictedTable, AgentError> {
        self.with_reader(async move |client| training::predict(client, &job, request).await).await
    }

    async fn generate(
        &self,
        job: v1::Job,
        request: PromptRequest,
        events: UnboundedSender<AnswerEvent>,
    ) -> Result<AnswerSummary, AgentError> {
        let models = Arc::clone(&self.models);
        self.with_reader(async move |client| {
            models.lock().await.answer(client, &job, &request, &events).await
        })
        .await
    }

    fn evaluate(
        &self,
        spec: &v1::TrainingSpec,
        dataset: &[u8],
        checkpoints: &[(u32, Vec<u8>)],
    ) -> Option<Vec<CheckpointFit>> {
        super::evaluation::of(spec, dataset, checkpoints)
    }
}
