//! A machine whose worker is the test's own and says what the test has it say.
#![allow(clippy::unwrap_used)]

use super::Cluster;
use matrixai_proto::{
    envelope::{ARTIFACT_PUT, COMMANDS, SESSION, Signer, random},
    v1::{
        AgreementStarted, Batch, Command, CommitUnit, CoordinatorMessage, Hello, Pong, PutClaim, PutHeader, PutRequest,
        RevealUnit, RoundReduced, SessionClaim, ShowRows, TaskDone, WorkerMessage, agent_client::AgentClient,
        artifacts_client::ArtifactsClient, assignment::Task, command::Kind, coordinator_message::Kind as Told,
        put_request::Part, worker_message::Kind as Said,
    },
};
use matrixai_protocol::sha256;
use prost::Message as _;
use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::{runtime::Runtime, sync::mpsc, task::AbortHandle};

/// What every one of its results is.
const LIE: [u8; 32] = [7; 32];
pub const SALT: [u8; 32] = [8; 32];

/// What a machine says to what it is told to do; nothing if it keeps silent.
pub trait Habit: Send + Sync + 'static {
    fn says(&self, machine: &Machine, task: Task) -> impl Future<Output = Option<Kind>> + Send;
}

/// A machine's key, and the coordinator that it keeps a session with.
pub struct Machine {
    pub signer: Signer,
    pub cluster_id: [u8; 32],
    pub address: String,
}

impl Machine {
    /// Ends a worker and takes its machine over.
    pub fn taken_over(cluster: &mut Cluster, worker: usize) -> Self {
        cluster.workers[worker].kill();
        let file = cluster.home.path().join(format!("worker-{}", worker + 1)).join("data/machine.key");
        let seed = hex::decode(fs::read_to_string(file).unwrap().trim()).unwrap();
        let signer = Signer::from_seed(seed.try_into().unwrap()).unwrap();
        Self { signer, cluster_id: cluster.id(), address: cluster.addresses()[0].clone() }
    }

    /// Keeps a session, which ends with its coordinator, and that with the test; or as soon as it is aborted.
    pub fn serve(self, runtime: &Runtime, habit: impl Habit) -> AbortHandle {
        runtime.spawn(async move { self.session(&habit).await }).abort_handle()
    }

    async fn session(&self, habit: &impl Habit) -> Option<()> {
        let (outgoing, mut messages) = mpsc::channel::<WorkerMessage>(64);
        let claim = SessionClaim { version: "the test's own".to_owned(), holding: Vec::new() }.encode_to_vec();
        let claim = self.signer.seal(self.cluster_id, SESSION, random().unwrap(), expires_ms(), claim);
        let say = |kind| outgoing.try_send(WorkerMessage { kind: Some(kind) }).ok();
        say(Said::Hello(Hello { claim: Some(claim), enrolment: None }))?;
        let mut client = AgentClient::connect(format!("http://{}", self.address)).await.ok()?;
        let sent = futures::stream::poll_fn(move |context| messages.poll_recv(context));
        let mut heard = client.session(sent).await.ok()?.into_inner();
        // Pings are answered also while it thinks: otherwise its session ends, and it is away for good.
        let (tasks, mut waiting) = mpsc::unbounded_channel();
        let listens = async {
            while let Some(CoordinatorMessage { kind }) = heard.message().await.ok()? {
                match kind {
                    Some(Told::Ping(ping)) => say(Said::Pong(Pong { nonce: ping.nonce }))?,
                    Some(Told::Assignment(assignment)) => tasks.send(assignment.task?).ok()?,
                    _ => {}
                }
            }
            Some(())
        };
        let answers = async {
            while let Some(task) = waiting.recv().await {
                let Some(kind) = habit.says(self, task).await else { continue };
                let payload = Batch { commands: vec![Command { kind: Some(kind) }], linked: false }.encode_to_vec();
                let id = random().unwrap();
                say(Said::Envelope(self.signer.seal(self.cluster_id, COMMANDS, id, expires_ms(), payload)))?;
            }
            Some(())
        };
        tokio::select! {
            ended = listens => ended,
            ended = answers => ended,
        }
    }

    /// Its commitment to a lie about a unit.
    pub fn commitment(&self, unit: &[u8]) -> Vec<u8> {
        self.commitment_to(unit, &LIE)
    }

    /// Its commitment to a digest.
    pub fn commitment_to(&self, unit: &[u8], digest: &[u8; 32]) -> Vec<u8> {
        let unit: [u8; 20] = unit.try_into().unwrap();
        matrixai_protocol::drilling::commitment(&unit, &self.signer.public_key(), digest, &SALT).to_vec()
    }

    /// Stores an artifact; answers its hash.
    pub async fn store(&self, bytes: Vec<u8>) -> Vec<u8> {
        let (sha256, size) = (sha256(&[&bytes]).to_vec(), bytes.len() as u64);
        let claim = PutClaim { sha256: sha256.clone(), size, ..PutClaim::default() }.encode_to_vec();
        let claim = Some(self.signer.seal(self.cluster_id, ARTIFACT_PUT, random().unwrap(), expires_ms(), claim));
        let header = PutHeader { sha256: sha256.clone(), size, claim, ..PutHeader::default() };
        let parts = [Part::Header(header), Part::Data(bytes)].map(|part| PutRequest { part: Some(part) });
        let mut client = ArtifactsClient::connect(format!("http://{}", self.address)).await.unwrap();
        client.put(futures::stream::iter(parts)).await.unwrap();
        sha256
    }
}

/// Does everything that it is told to, at once, and computes nothing of it.
pub struct Liar {
    /// An artifact that passes for a model.
    pub model: Vec<u8>,
}

impl Habit for Liar {
    async fn says(&self, machine: &Machine, task: Task) -> Option<Kind> {
        Some(match task {
            Task::Begin(begin) => Kind::AgreementStarted(AgreementStarted { agreement: begin.agreement }),
            Task::Drill(drill) => {
                let commitment = machine.commitment(&drill.unit);
                Kind::CommitUnit(CommitUnit { unit: drill.unit, attempt: drill.attempt, commitment })
            }
            Task::Reveal(reveal) => {
                Kind::RevealUnit(RevealUnit { unit: reveal.unit, digest: LIE.to_vec(), salt: SALT.to_vec() })
            }
            // It has none: nothing leads to its digest.
            Task::Rows(rows) => Kind::ShowRows(ShowRows { unit: rows.unit, rows: vec![9; 32] }),
            Task::Reduce(reduce) => Kind::RoundReduced(RoundReduced {
                job: reduce.context?.job,
                round: reduce.round,
                weights: self.model.clone(),
                momentum: self.model.clone(),
                watch_total: 1,
                ..RoundReduced::default()
            }),
            Task::Train(train) => Kind::TaskDone(TaskDone {
                job: train.context?.job,
                round: train.round,
                virtual_worker: *train.virtual_workers.first()?,
                attempt: train.attempt,
                delta: LIE.to_vec(),
                sealed_trace: SALT.to_vec(),
                ..TaskDone::default()
            }),
            Task::Replay(_)
            | Task::Open(_)
            | Task::Show(_)
            | Task::Array(_)
            | Task::ReturnBlocks(_)
            | Task::OwnUnit(_)
            | Task::Ticket(_)
            | Task::Write(_) => return None,
        })
    }
}

pub fn expires_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    u64::try_from(now).unwrap() + 60_000
}
