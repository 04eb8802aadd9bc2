//! A benchmark client that submits array jobs to the leader over gRPC.

use crate::{Result, cluster, cluster::LocalCluster, people::command_id, with_context};
use futures::future::try_join_all;
use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{
        Batch, Command, GetJobRequest, Job, Program, SubmitArray, SubmitReply, SubmitRequest,
        command::Kind, jobs_client::JobsClient, ledger_client::LedgerClient,
    },
};
use prost::Message as _;
use std::{
    collections::BTreeSet,
    fs,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tonic::transport::Channel;

/// The number of array job submissions in one signed envelope.
pub const BATCH: usize = 256;
/// The lifetime of an envelope, as in the command line. The ledger keeps its outcomes for that long.
const LIFE_MS: u64 = 300_000;
/// The number of jobs whose status is queried concurrently.
const CONCURRENT_QUERIES: usize = 256;
/// The interval at which a job's status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time within which all jobs must complete.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(300);

/// An account that submits jobs.
#[derive(Debug)]
pub struct Customer {
    signer: Signer,
    cluster_id: [u8; 32],
    channel: Channel,
    envelopes: AtomicUsize,
}

impl Customer {
    /// Connects to the leader, using a key file in the cluster's home directory for signing.
    ///
    /// # Errors
    /// Fails if the key cannot be read or there is no leader.
    pub async fn at(cluster: &LocalCluster, key: &str) -> Result<Self> {
        let what = "read the account's key";
        let seed = fs::read_to_string(cluster.home().join(key)).map_err(with_context(what))?;
        let seed = hex::decode(seed.trim()).map_err(with_context(what))?;
        let signer = Signer::from_seed(seed.as_slice().try_into().map_err(with_context(what))?)
            .map_err(with_context(what))?;
        let leader = &cluster.coordinators[cluster.leader().await?];
        let channel = cluster::channel(&leader.ready.grpc)?;
        Ok(Self {
            signer,
            cluster_id: cluster.cluster_id,
            channel,
            envelopes: AtomicUsize::default(),
        })
    }

    /// Returns a client for another key on the same connection.
    #[must_use]
    pub fn with_signer(&self, signer: Signer) -> Self {
        let (cluster_id, channel) = (self.cluster_id, self.channel.clone());
        Self { signer, cluster_id, channel, envelopes: AtomicUsize::default() }
    }

    /// Submits `count` identical array jobs in concurrent envelopes of [`BATCH`] jobs each, and
    /// returns their IDs in the order in which the jobs run.
    ///
    /// # Errors
    /// Fails if a job is refused or the leader does not answer.
    pub async fn submit(&self, count: usize, array: SubmitArray) -> Result<Vec<Vec<u8>>> {
        let command = Command { kind: Some(Kind::SubmitArray(Box::new(array))) };
        let envelopes = (0..count).step_by(BATCH).map(|from| {
            let payload = Batch {
                commands: vec![command.clone(); BATCH.min(count - from)],
                linked: false,
                project: String::new(),
            };
            self.send(payload.encode_to_vec())
        });
        let replies = try_join_all(envelopes).await?.into_iter();
        let jobs = replies.flat_map(|(index, ids)| ids.into_iter().map(move |id| (index, id)));
        Ok(BTreeSet::from_iter(jobs).into_iter().map(|(_, id)| id).collect())
    }

    /// Submits commands in one envelope, and returns the IDs in their outcomes.
    ///
    /// # Errors
    /// Fails if a command is refused or the leader does not answer.
    pub async fn execute(&self, kinds: Vec<Kind>) -> Result<Vec<Vec<u8>>> {
        let commands = kinds.into_iter().map(|kind| Command { kind: Some(kind) }).collect();
        Ok(self
            .send(Batch { commands, linked: false, project: String::new() }.encode_to_vec())
            .await?
            .1)
    }

    /// Returns the log index of an envelope, and the IDs in its outcomes.
    async fn send(&self, payload: Vec<u8>) -> Result<(u64, Vec<Vec<u8>>)> {
        let number = self.envelopes.fetch_add(1, Ordering::Relaxed);
        let expires_ms = unix_time().as_millis() as u64 + LIFE_MS;
        let envelope =
            self.signer.seal(self.cluster_id, COMMANDS, command_id(1, number), expires_ms, payload);
        let reply = LedgerClient::new(self.channel.clone())
            .submit(SubmitRequest { envelope: Some(envelope) })
            .await;
        let SubmitReply { index, outcomes, .. } =
            reply.map_err(|status| format!("submit jobs: {}", status.message()))?.into_inner();
        match outcomes.iter().find(|outcome| outcome.code != 0) {
            Some(refused) => Err(format!("submit jobs: {}", refused.name)),
            None => Ok((index, outcomes.into_iter().map(|outcome| outcome.id).collect())),
        }
    }

    /// Waits until all the jobs have completed, and returns the ledger time in seconds from the
    /// first submission to the last completion.
    ///
    /// # Errors
    /// Fails if a job fails or does not complete in time.
    pub async fn wait_for_all(&self, jobs: &[Vec<u8>]) -> Result<f64> {
        let (mut first, mut last) = (u64::MAX, 0);
        // An account's jobs run in submission order, so waiting for the last ones first needs the
        // least polling.
        for some in jobs.rchunks(CONCURRENT_QUERIES) {
            for done in try_join_all(some.iter().map(|job| self.done(job))).await? {
                (first, last) = (first.min(done.submitted_ms), last.max(done.closed_ms));
            }
        }
        Ok(last.saturating_sub(first).max(1) as f64 / 1e3)
    }

    async fn done(&self, job: &[u8]) -> Result<Job> {
        let (mut client, started) = (JobsClient::new(self.channel.clone()), Instant::now());
        loop {
            let found = client.get_job(GetJobRequest { job: job.to_vec(), claim: None }).await;
            let found = found
                .map_err(|status| format!("get a job's status: {}", status.message()))?
                .into_inner();
            match found.state.as_str() {
                "completed" => return Ok(found),
                "failed" | "cancelled" => return Err(format!("a job is {}", found.state)),
                _ if started.elapsed() > COMPLETION_TIMEOUT => {
                    return Err("timed out waiting for the jobs to complete".to_owned());
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Builds a job with a single task. An empty program does nothing, and starts no process.
#[must_use]
pub fn single_task(name: &str, argv: &[&str]) -> SubmitArray {
    let argv = argv.iter().map(|part| (*part).to_owned()).collect();
    let program = Some(Program { argv, ..Program::default() });
    SubmitArray { name: name.to_owned(), tasks: 1, program, ..SubmitArray::default() }
}

/// Returns the wall-clock time since the Unix epoch, which workers on this machine share.
#[must_use]
pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
