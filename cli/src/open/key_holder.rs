//! The backend of the pages of `open`, which holds the key and runs `matrixai` subcommands for jobs
//! and results. Each subcommand runs as a child process, because it prints, needs its own working
//! directory, and may exhaust memory on a large table.

use super::{
    arrays,
    background::{Background, Connector},
};
use crate::{commands::CliContext, keys};
use matrixai_client::{Client, Error, ErrorKind, Result, transfer::random};
use matrixai_pages::{ArrayRequest, CheckpointFit, JobPlan, LocalAgent, SubcommandFailure};
use matrixai_proto::{envelope::Signer, v1};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf, absolute},
    process::Stdio,
    sync::{Arc, OnceLock},
};
use tokio::{process::Command, sync::Semaphore};

/// The maximum number of subcommands that run concurrently.
const SUBCOMMANDS_MAX: usize = 4;
const NO_KEY: &str = "there is no key yet";

/// A private temporary directory that is removed on drop.
#[derive(Debug)]
pub(super) struct ScratchDir(pub(super) PathBuf);

impl ScratchDir {
    pub(super) fn new() -> Result<Self> {
        let folder = std::env::temp_dir().join(format!("matrixai-open-{}", hex::encode(random()?)));
        let created =
            fs::DirBuilder::new().mode(0o700).create(&folder).and_then(|()| absolute(&folder));
        created
            .map(Self)
            .map_err(|error| Error::local(&format!("create {}", folder.display()), error))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // A failure is ignored, because the process is exiting.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[derive(Debug)]
pub(super) struct LocalKeyHolder {
    key_file: PathBuf,
    signer: OnceLock<Arc<Signer>>,
    scratch: PathBuf,
    /// The environment variables that pass the cluster and the key to a subcommand.
    environment: Vec<(&'static str, String)>,
    permits: Semaphore,
    background: Background,
    connector: Connector,
}

impl LocalKeyHolder {
    pub(super) fn new(context: &CliContext, ca: Option<PathBuf>, scratch: PathBuf) -> Result<Self> {
        let to_absolute = |path: &Path| {
            absolute(path).map_err(|error| Error::local("determine the working directory", error))
        };
        let (key_file, signer) = (to_absolute(&context.key)?, OnceLock::new());
        let mut environment = vec![
            ("MATRIXAI_CLUSTER", context.cluster.join(",")),
            ("MATRIXAI_KEY", key_file.display().to_string()),
        ];
        environment.extend(
            ca.as_deref()
                .map(to_absolute)
                .transpose()?
                .map(|ca| ("MATRIXAI_TLS_CA", ca.display().to_string())),
        );
        if key_file.exists() {
            let key = Arc::new(keys::read(&key_file)?);
            // A child process cannot prompt for the password, so it gets a copy of the key
            // encrypted with a random password that is never written to disk.
            if keys::is_locked(&key_file) {
                let (copy, password) = (scratch.join("key"), hex::encode(random()?));
                fs::write(&copy, keys::locked(&key, &password)?)
                    .map_err(|error| Error::local("copy the key", error))?;
                environment.extend([
                    ("MATRIXAI_KEY", copy.display().to_string()),
                    ("MATRIXAI_PASSWORD", password),
                ]);
            }
            signer.get_or_init(|| key);
        }
        Ok(Self {
            key_file,
            signer,
            scratch,
            environment,
            permits: Semaphore::new(SUBCOMMANDS_MAX),
            background: Background::new(),
            connector: Connector::new(context),
        })
    }

    /// Runs a library call in the background, with a new connection to the cluster and the key.
    async fn with_client<T: Send + 'static>(
        &self,
        call: impl AsyncFnOnce(&Client, &Signer) -> Result<T> + Send + 'static,
    ) -> Result<T, SubcommandFailure> {
        let signer = self.signer().ok_or_else(|| SubcommandFailure::Refused(NO_KEY.to_owned()))?;
        let connector = self.connector.clone();
        self.background
            .run(async move || call(&connector.connect(Some(&signer)).await?, &signer).await)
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

    async fn plan_array(&self, request: ArrayRequest) -> Result<JobPlan, SubcommandFailure> {
        self.with_client(async move |client, signer| arrays::plan(client, signer, request).await)
            .await
    }

    async fn start_array(&self, request: ArrayRequest) -> Result<Vec<u8>, SubcommandFailure> {
        self.with_client(async move |client, signer| arrays::start(client, signer, request).await)
            .await
    }

    async fn retry_array(
        &self,
        job: Vec<u8>,
        budget: Option<u128>,
    ) -> Result<Vec<u8>, SubcommandFailure> {
        self.with_client(async move |client, signer| {
            arrays::retry(client, signer, &job, budget).await
        })
        .await
    }

    async fn fetch_outputs(
        &self,
        job: v1::Job,
        directory: PathBuf,
    ) -> Result<(), SubcommandFailure> {
        // The outputs of a public job can be read without a key.
        let (connector, reader) = (self.connector.clone(), self.signer());
        let fetch = async move || {
            let client = connector.connect(reader.as_deref()).await?;
            client.fetch_outputs(&job, &directory, None).await?.check_complete()
        };
        self.background.run(fetch).await
    }

    async fn run_subcommand(
        &self,
        arguments: &[String],
        folder: &Path,
    ) -> std::result::Result<Value, SubcommandFailure> {
        let _permit = self.permits.acquire().await;
        let mut subcommand = Command::new("/proc/self/exe");
        subcommand
            .args(["--output", "json"])
            .args(arguments)
            .current_dir(folder)
            .envs(self.environment.clone());
        // `run` forwards its standard input to the task, and the terminal of `open` is not meant
        // for any job.
        let ran =
            subcommand.stdin(Stdio::null()).kill_on_drop(true).output().await.map_err(|error| {
                SubcommandFailure::Refused(format!("start the command: {error}"))
            })?;
        let written = String::from_utf8_lossy(&ran.stdout);
        let reply: Value = serde_json::from_str(written.lines().next_back().unwrap_or_default())
            .unwrap_or_default();
        match (ran.status.code(), reply["error"]["text"].as_str()) {
            (Some(0), _) => Ok(reply),
            (Some(code), Some(reason))
                if code != i32::from(crate::error::exit_code(ErrorKind::Unknown)) =>
            {
                Err(SubcommandFailure::Refused(strip_terminal_advice(reason)))
            }
            _ => Err(SubcommandFailure::Unknown),
        }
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

/// Removes the parts of an error message that only help on a terminal: the usage text and the
/// suggested job file line.
fn strip_terminal_advice(reason: &str) -> String {
    let reason = reason.split("\n\n").next().unwrap_or_default();
    reason.split(" Add to [data]: label").next().unwrap_or_default().to_owned()
}
