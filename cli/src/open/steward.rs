//! What `open` does for its pages: it holds the key, and runs this program's own verbs for jobs and results. A verb is a process of its
//! own, since it prints, works in a folder, and may take all memory for a table.

use crate::{
    error::{CliError, Code, Result},
    keys,
    transfer::random,
    verbs::Desk,
};
use matrixai_pages::{CheckpointFit, LocalAgent, SubcommandFailure};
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

/// Verbs that run at once.
const VERBS_MAX: usize = 4;

/// A folder of this user's alone, which goes with its value.
#[derive(Debug)]
pub(super) struct Scratch(pub(super) PathBuf);

impl Scratch {
    pub(super) fn new() -> Result<Self> {
        let folder = std::env::temp_dir().join(format!("matrixai-open-{}", hex::encode(random()?)));
        let made = fs::DirBuilder::new().mode(0o700).create(&folder).and_then(|()| absolute(&folder));
        made.map(Self).map_err(|error| CliError::local(&format!("make {}", folder.display()), error))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Nobody is left to be told.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[derive(Debug)]
pub(super) struct Steward {
    key_file: PathBuf,
    signer: OnceLock<Arc<Signer>>,
    scratch: PathBuf,
    /// What tells a verb the cluster and the key.
    environment: Vec<(&'static str, String)>,
    verbs: Semaphore,
}

impl Steward {
    pub(super) fn new(desk: &Desk, ca: Option<PathBuf>, scratch: PathBuf) -> Result<Self> {
        let whole = |path: &Path| absolute(path).map_err(|error| CliError::local("find the working folder", error));
        let (key_file, signer) = (whole(&desk.key)?, OnceLock::new());
        let mut environment =
            vec![("MATRIXAI_CLUSTER", desk.cluster.join(",")), ("MATRIXAI_KEY", key_file.display().to_string())];
        environment
            .extend(ca.as_deref().map(whole).transpose()?.map(|ca| ("MATRIXAI_TLS_CA", ca.display().to_string())));
        if key_file.exists() {
            let key = Arc::new(keys::read(&key_file)?);
            // A verb cannot ask for the password. It gets a copy under one that no disk ever has.
            if keys::is_locked(&key_file) {
                let (copy, password) = (scratch.join("key"), hex::encode(random()?));
                fs::write(&copy, keys::locked(&key, &password)?)
                    .map_err(|error| CliError::local("copy the key", error))?;
                environment.extend([("MATRIXAI_KEY", copy.display().to_string()), ("MATRIXAI_PASSWORD", password)]);
            }
            signer.get_or_init(|| key);
        }
        Ok(Self { key_file, signer, scratch, environment, verbs: Semaphore::new(VERBS_MAX) })
    }
}

#[tonic::async_trait]
impl LocalAgent for Steward {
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
        let made = keys::read_or_create(&self.key_file).map_err(|error| error.message)?;
        Ok(self.signer.get_or_init(|| Arc::new(made)).clone())
    }

    fn backup(&self, password: &str) -> std::result::Result<String, String> {
        let signer = self.signer().ok_or("there is no key yet")?;
        keys::locked(&signer, password).map(|line| line + "\n").map_err(|error| error.message)
    }

    fn restore(&self, backup: &str, password: &str) -> std::result::Result<(), String> {
        let signer = keys::opened(backup, password).map_err(|error| error.message)?;
        // No key file is ever written over.
        keys::write(&self.key_file, &signer).map_err(|error| error.message)?;
        self.signer.get_or_init(|| Arc::new(signer));
        Ok(())
    }

    fn scratch_dir(&self) -> &Path {
        &self.scratch
    }

    async fn run_subcommand(&self, arguments: &[String], folder: &Path) -> std::result::Result<Value, SubcommandFailure> {
        let _place = self.verbs.acquire().await;
        let mut verb = Command::new("/proc/self/exe");
        verb.args(["--output", "json"]).args(arguments).current_dir(folder).envs(self.environment.clone());
        // `run` forwards its standard input to the task, and the terminal of `open` is not meant for any job.
        let ran = verb
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|error| SubcommandFailure::Refused(format!("start the command: {error}")))?;
        let written = String::from_utf8_lossy(&ran.stdout);
        let said: Value = serde_json::from_str(written.lines().next_back().unwrap_or_default()).unwrap_or_default();
        match (ran.status.code(), said["error"]["text"].as_str()) {
            (Some(0), _) => Ok(said),
            (Some(code), Some(why)) if code != Code::Unknown as i32 => Err(SubcommandFailure::Refused(for_a_page(why))),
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

/// An error without what only helps at a terminal: the usage behind it, and the line for a job file.
fn for_a_page(why: &str) -> String {
    let why = why.split("\n\n").next().unwrap_or_default();
    why.split(" Add to [data]: label").next().unwrap_or_default().to_owned()
}
