//! What all requests share: the way to the cluster, the keeper of the key if there is one, and what is remembered between them.

use crate::{
    evaluation::Evaluation,
    host::{Gateway, Keeper, Wire},
    submitted::Submitted,
};
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use matrixai_protocol::Hash;
use prost::Message as _;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Once,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Mutex, OnceCell, Semaphore, watch};
use tonic::{Code, Request, Response, Status, metadata::AsciiMetadataValue};

/// How long one coordinator has to answer before the next is asked. A machine has three seconds to show a task's output.
const ANSWER_WAIT: Duration = Duration::from_secs(4);
/// Largest answer, bytes: a job with a thousand rounds of 256 deltas.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Browsers that listen for changes at once; more fetch their pages by the clock.
const LISTENERS_MAX: usize = 512;
/// Artifacts of records that are read at once.
const READERS_MAX: usize = 4;
/// Forms of which it is remembered what they led to: more than a person sends while one can be sent again.
const FORMS_MAX: usize = 4_096;

/// The pages of one cluster.
#[derive(Debug)]
pub struct Site {
    pub(crate) gateway: Box<dyn Gateway>,
    pub(crate) keeper: Option<Box<dyn Keeper>>,
    /// The place of the wire that answered last. Pages stay with it, so that none shows an older state than the one before.
    nearest: AtomicUsize,
    genesis: OnceCell<v1::Genesis>,
    pub(crate) pulse: watch::Sender<Pulse>,
    pub(crate) pulse_begun: Once,
    pub(crate) listeners: Arc<Semaphore>,
    /// Turns to hold an artifact of records in memory.
    pub(crate) readers: Semaphore,
    /// What the keeper has signed for a form, and the job that he has started for one: none where nobody knows.
    pub(crate) signed: Mutex<Remembered<v1::Envelope>>,
    pub(crate) started: Mutex<Remembered<Option<String>>>,
    /// The commands and evaluations of the user's own jobs, by the hash of the bundle's hash and of the job's id.
    pub(crate) submitted: Mutex<Remembered<Arc<Submitted>>>,
    pub(crate) evaluations: Mutex<Remembered<Evaluation>>,
    /// The turn to hold a data set and its checkpoints in memory.
    pub(crate) evaluators: Semaphore,
}

/// What open pages are told.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Pulse {
    /// Grows with everything but drilling and blocks.
    pub(crate) changes: u64,
    /// Whether a coordinator answers that knows what was decided lately.
    pub(crate) current: bool,
}

/// The newest values by the hashes of their forms.
#[derive(Debug)]
pub(crate) struct Remembered<T>(VecDeque<(Hash, T)>);

impl<T: Clone> Remembered<T> {
    pub(crate) fn get(&self, form: &Hash) -> Option<T> {
        self.0.iter().find(|(of, _)| of == form).map(|(_, value)| value.clone())
    }

    pub(crate) fn insert(&mut self, form: Hash, value: T) {
        self.0.truncate(FORMS_MAX - 1);
        self.0.push_front((form, value));
    }

    pub(crate) fn remove(&mut self, form: &Hash) {
        self.0.retain(|(of, _)| of != form);
    }
}

impl Site {
    /// With a keeper the site signs by itself, and must be served to that user alone; without one, browsers sign.
    pub fn new(gateway: Box<dyn Gateway>, keeper: Option<Box<dyn Keeper>>) -> Self {
        Self {
            gateway,
            keeper,
            nearest: AtomicUsize::new(0),
            genesis: OnceCell::new(),
            pulse: watch::Sender::new(Pulse { changes: 0, current: true }),
            pulse_begun: Once::new(),
            listeners: Arc::new(Semaphore::new(LISTENERS_MAX)),
            readers: Semaphore::new(READERS_MAX),
            signed: Mutex::new(Remembered(VecDeque::new())),
            started: Mutex::new(Remembered(VecDeque::new())),
            submitted: Mutex::new(Remembered(VecDeque::new())),
            evaluations: Mutex::new(Remembered(VecDeque::new())),
            evaluators: Semaphore::new(1),
        }
    }

    /// Browsers that listen for changes now.
    pub fn listening(&self) -> usize {
        LISTENERS_MAX - self.listeners.available_permits()
    }

    /// Ends their streams, which would hold a server open.
    pub fn close(&self) {
        self.listeners.close();
        self.pulse.send_modify(|_| {});
    }

    /// The coordinators, beginning with the one that answered last.
    pub(crate) fn wires(&self) -> Vec<(usize, Wire)> {
        let mut wires: Vec<(usize, Wire)> = self.gateway.wires().into_iter().enumerate().collect();
        let nearest = self.nearest.load(Ordering::Relaxed).checked_rem(wires.len()).unwrap_or(0);
        wires.rotate_left(nearest);
        wires
    }

    /// Calls one coordinator after the other until one answers.
    ///
    /// # Errors
    /// What the call was refused with; where nobody answered, what became of the first.
    pub(crate) async fn read<T, Called>(&self, call: impl Fn(Wire) -> Called) -> Result<T, Status>
    where
        Called: Future<Output = Result<Response<T>, Status>>,
    {
        let (mut first, mut gone) = (None, false);
        for (place, wire) in self.wires() {
            let status = match tokio::time::timeout(ANSWER_WAIT, call(wire)).await {
                Ok(Ok(reply)) => {
                    if gone {
                        self.nearest.store(place, Ordering::Relaxed);
                    }
                    return Ok(reply.into_inner());
                }
                Ok(Err(status)) if !matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled) => {
                    return Err(status);
                }
                Ok(Err(status)) if std::error::Error::source(&status).is_none() => status,
                Ok(Err(_)) | Err(_) => {
                    // A coordinator's own services are never gone, only slow.
                    gone = self.keeper.is_some();
                    Status::unavailable("no coordinator answers at the moment")
                }
            };
            first.get_or_insert(status);
        }
        Err(first.unwrap_or_else(|| Status::unavailable("no coordinator is known")))
    }

    /// What the cluster was founded with.
    ///
    /// # Errors
    /// UNAVAILABLE while there is none.
    pub(crate) async fn genesis(&self) -> Result<&v1::Genesis, Status> {
        let asked = async || {
            let reply = self.read(async |wire| ClusterClient::new(wire).get_genesis(v1::GetGenesisRequest {}).await);
            v1::Genesis::decode(reply.await?.genesis.as_slice()).map_err(|error| Status::internal(error.to_string()))
        };
        self.genesis.get_or_try_init(asked).await
    }
}

/// A request that a coordinator answers from its own view, so that pages work where there is no quorum to ask.
pub(crate) fn stale<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("matrixai-consistency", AsciiMetadataValue::from_static("stale"));
    request
}

/// Reads by `$method` of a generated client; awaits.
macro_rules! ask {
    ($site:expr, $client:ident . $method:ident, $request:expr) => {{
        let request = $request;
        $site
            .read(|wire| {
                let request = $crate::site::stale(request.clone());
                let mut client = $client::new(wire).max_decoding_message_size($crate::site::MESSAGE_BYTES_MAX);
                async move { client.$method(request).await }
            })
            .await
    }};
}
pub(crate) use ask;
