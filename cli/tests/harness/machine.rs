//! A scripted worker that lets a test control the messages a machine sends.
#![allow(clippy::unwrap_used)]

use super::Cluster;
use matrixai_proto::v1::{StreamAnswer, StreamOffer};
use matrixai_proto::{
    artifacts::Download,
    envelope::{ARTIFACT_PUT, COMMANDS, READ, SESSION, Signer, random},
    v1::{
        AgreementStarted, Batch, Command, CommitUnit, CoordinatorMessage, Envelope, Hello, Pong,
        PutClaim, PutHeader, PutRequest, ReadClaim, RevealUnit, RoundReduced, SessionClaim,
        ShowRows, TaskDone, WorkerMessage, agent_client::AgentClient,
        artifacts_client::ArtifactsClient, assignment::Task, command::Kind,
        coordinator_message::Kind as Told, put_request::Part, worker_message::Kind as Said,
    },
};
use matrixai_protocol::sha256;
use matrixai_referee::Input;
use prost::Message as _;
use std::{
    fs,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::{runtime::Runtime, sync::mpsc, task::AbortHandle};

/// The false digest that the dishonest worker reports for every result.
const FALSE_DIGEST: [u8; 32] = [7; 32];
pub const SALT: [u8; 32] = [8; 32];

/// The behaviour of a scripted worker, which maps each assignment to a command, or to `None` for no
/// response.
/// In a dispute, every scripted worker plays with one bit changed.
pub trait Behaviour: Send + Sync + 'static {
    fn respond(&self, machine: &Machine, task: Task) -> impl Future<Output = Option<Kind>> + Send;

    /// Answers the offer of a stream, or ignores it.
    fn answer_stream(&self, _: StreamOffer) -> impl Future<Output = Option<StreamAnswer>> + Send {
        async { None }
    }

    /// Runs before each move in a dispute, and may delay it.
    fn before_move(&self, _: &Machine, _dispute: &[u8]) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Returns an input of a disputed computation that no coordinator stores.
    fn own_input(&self, _: Input) -> Option<Vec<u8>> {
        None
    }
}

/// A machine's key and the address of the coordinator that it connects to.
pub struct Machine {
    pub signer: Signer,
    pub cluster_id: [u8; 32],
    pub address: String,
}

impl Machine {
    /// Kills a real worker and takes over its machine key.
    pub fn take_over(cluster: &mut Cluster, worker: usize) -> Self {
        cluster.workers[worker].kill();
        let file =
            cluster.home.path().join(format!("worker-{}", worker + 1)).join("data/machine.key");
        let seed = hex::decode(fs::read_to_string(file).unwrap().trim()).unwrap();
        let signer = Signer::from_seed(seed.try_into().unwrap()).unwrap();
        Self { signer, cluster_id: cluster.id(), address: cluster.addresses()[0].clone() }
    }

    /// Runs a worker session in the background until the coordinator stops or the returned handle
    /// is aborted.
    pub fn serve(self, runtime: &Runtime, behaviour: impl Behaviour) -> AbortHandle {
        runtime.spawn(async move { self.session(Arc::new(behaviour)).await }).abort_handle()
    }

    async fn session(&self, behaviour: Arc<impl Behaviour>) -> Option<()> {
        let (outgoing, mut messages) = mpsc::channel::<WorkerMessage>(64);
        let claim = SessionClaim { version: "the test's own".to_owned(), holding: Vec::new() }
            .encode_to_vec();
        let claim =
            self.signer.seal(self.cluster_id, SESSION, random().unwrap(), expires_ms(), claim);
        let send = |kind| outgoing.try_send(WorkerMessage { kind: Some(kind) }).ok();
        send(Said::Hello(Hello { claim: Some(claim), enrolment: None }))?;
        let mut client = AgentClient::connect(format!("http://{}", self.address)).await.ok()?;
        let sent = futures::stream::poll_fn(move |context| messages.poll_recv(context));
        let mut incoming = client.session(sent).await.ok()?.into_inner();
        // Pings must be answered while a task is being handled. Otherwise the session would end and
        // the machine would stay offline.
        let (tasks, mut waiting) = mpsc::unbounded_channel();
        let listens = async {
            while let Some(CoordinatorMessage { kind }) = incoming.message().await.ok()? {
                match kind {
                    Some(Told::Ping(ping)) => send(Said::Pong(Pong { nonce: ping.nonce }))?,
                    Some(Told::StreamOffer(offer)) => {
                        if let Some(answer) = behaviour.answer_stream(offer).await {
                            send(Said::StreamAnswer(answer))?;
                        }
                    }
                    Some(Told::Assignment(assignment)) => tasks.send(assignment.task?).ok()?,
                    _ => {}
                }
            }
            Some(())
        };
        let answers = async {
            while let Some(task) = waiting.recv().await {
                let kind = match task {
                    Task::Dispute(task) => {
                        behaviour.before_move(self, &task.dispute).await;
                        let behaviour = Arc::clone(&behaviour);
                        Some(self.false_move(*task, move |input| behaviour.own_input(input)).await)
                    }
                    task => behaviour.respond(self, task).await,
                };
                let Some(kind) = kind else { continue };
                send(Said::Envelope(self.seal(kind)))?;
            }
            Some(())
        };
        tokio::select! {
            ended = listens => ended,
            ended = answers => ended,
        }
    }

    /// Returns another handle to the same machine.
    pub fn duplicate(&self) -> Self {
        let signer = Signer::from_seed(*self.signer.seed()).unwrap();
        Self { signer, address: self.address.clone(), ..*self }
    }

    /// Downloads an artifact in a job's name.
    pub async fn fetch(&self, job: &[u8], hash: &[u8]) -> Option<Vec<u8>> {
        let claim = ReadClaim { subject: hash.into(), job: job.into() }.encode_to_vec();
        let claim = self.signer.seal(self.cluster_id, READ, random().unwrap(), expires_ms(), claim);
        let channel = super::lazy_channel(&self.address);
        let mut download = Download::new(hash, u64::MAX);
        download.connect(channel, Some(claim)).await.ok()?;
        download.read_to_end().await.ok()
    }

    /// Signs a command with the machine's key.
    pub fn seal(&self, kind: Kind) -> Envelope {
        let batch = Batch {
            project: String::new(),
            commands: vec![Command { kind: Some(kind) }],
            linked: false,
        };
        let (id, payload) = (random().unwrap(), batch.encode_to_vec());
        self.signer.seal(self.cluster_id, COMMANDS, id, expires_ms(), payload)
    }

    /// Returns this machine's hash commitment to a false result digest for a benchmark work unit.
    pub fn commitment(&self, unit: &[u8]) -> Vec<u8> {
        self.commitment_to(unit, &FALSE_DIGEST)
    }

    /// Returns this machine's hash commitment to the given result digest for a benchmark work unit.
    pub fn commitment_to(&self, unit: &[u8], digest: &[u8; 32]) -> Vec<u8> {
        let unit: [u8; 20] = unit.try_into().unwrap();
        matrixai_protocol::drilling::commitment(&unit, &self.signer.public_key(), digest, &SALT)
            .to_vec()
    }

    /// Uploads an artifact and returns its hash.
    pub async fn store(&self, bytes: Vec<u8>) -> Vec<u8> {
        self.store_for(Vec::new(), bytes).await
    }

    /// Uploads an artifact that is as private as this job, and returns its hash.
    pub async fn store_for(&self, job: Vec<u8>, bytes: Vec<u8>) -> Vec<u8> {
        let (sha256, size) = (sha256(&[&bytes]).to_vec(), bytes.len() as u64);
        let claim =
            PutClaim { sha256: sha256.clone(), size, ..PutClaim::default() }.encode_to_vec();
        let claim = Some(self.signer.seal(
            self.cluster_id,
            ARTIFACT_PUT,
            random().unwrap(),
            expires_ms(),
            claim,
        ));
        let header = PutHeader {
            sha256: sha256.clone(),
            size,
            claim,
            made_for: job,
            ..PutHeader::default()
        };
        let data = bytes.chunks(1 << 20).map(|chunk| Part::Data(chunk.into()));
        let parts: Vec<_> = [Part::Header(header)]
            .into_iter()
            .chain(data)
            .map(|part| PutRequest { part: Some(part) })
            .collect();
        let mut client =
            ArtifactsClient::connect(format!("http://{}", self.address)).await.unwrap();
        // The last round of a dispute can end before this upload, which is then refused.
        client.put(futures::stream::iter(parts)).await.ok();
        sha256
    }
}

/// A dishonest worker that answers every assignment immediately without computing anything.
pub struct Liar {
    /// The hash of an artifact that the worker presents as the model.
    pub model: Vec<u8>,
}

impl Behaviour for Liar {
    async fn respond(&self, machine: &Machine, task: Task) -> Option<Kind> {
        Some(match task {
            Task::Begin(begin) => {
                Kind::AgreementStarted(AgreementStarted { agreement: begin.agreement })
            }
            Task::Drill(drill) => {
                let commitment = machine.commitment(&drill.unit);
                Kind::CommitUnit(CommitUnit {
                    unit: drill.unit,
                    attempt: drill.attempt,
                    commitment,
                })
            }
            Task::Reveal(reveal) => Kind::RevealUnit(RevealUnit {
                unit: reveal.unit,
                digest: FALSE_DIGEST.to_vec(),
                salt: SALT.to_vec(),
            }),
            // The worker has no rows that match its digest, so it sends arbitrary bytes.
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
                delta: FALSE_DIGEST.to_vec(),
                sealed_trace: SALT.to_vec(),
                ..TaskDone::default()
            }),
            Task::Replay(_)
            | Task::Open(_)
            | Task::Show(_)
            | Task::Steps(_)
            | Task::Check(_)
            | Task::CheckAnswer(_)
            | Task::Rerun(_)
            | Task::Dispute(_)
            | Task::Deliver(_)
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
