//! What this machine keeps for others between their jobs: cached artifacts, private layers, environments, caches. A tenant is an account, or a
//! training. What a renter has here goes when his rent ends, and a training's when it is closed, also if that was while this worker was away.

use super::language::ledger_job;
use crate::{
    agent::Task,
    artifacts::{Cache, blocking},
    coordinators::Coordinators,
    identity::{IdentityError, private_folder},
};
use matrixai_container::{Engine, LayerShelf, remove};
use matrixai_proto::v1::{ExplainMachineRequest, market_client::MarketClient};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};
use tonic::Code;

/// How often the ledger is asked whether somebody has left who has nothing running.
const LOOK_EVERY: Duration = Duration::from_secs(5);
const ANSWER_WAIT: Duration = Duration::from_secs(10);
/// How long things stay for the machine's owner, and those whom he lends it, after their last job.
const IDLE_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The file in a tenant's folder that has his [`Stay`]; it is written anew after so long, so that its time says when he was here.
const STAY_FILE: &str = "stay";
const RENEW_AFTER: Duration = Duration::from_secs(3_600);

type Id = [u8; 20];

/// How long a tenant stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Stay {
    /// As long as this agreement runs.
    Rent(Id),
    /// He is a training, until that is closed.
    Training,
    /// Until he has not come for long.
    Open,
}

#[derive(Debug)]
pub(crate) struct Tenants {
    root: PathBuf,
    cache: Arc<Cache>,
    known: Mutex<BTreeMap<Id, Arc<Tenant>>>,
}

/// Nothing of a tenant is removed while anybody has this.
#[derive(Debug)]
pub(super) struct Tenant {
    pub(super) id: Id,
    /// Closed to other users of the machine.
    pub(super) folder: PathBuf,
    /// As it is on disk, and since when.
    stay: Mutex<Option<(Stay, SystemTime)>>,
    layers: Mutex<Option<Arc<LayerShelf>>>,
}

impl Tenants {
    pub(crate) fn open(root: &Path, cache: Arc<Cache>) -> Result<Arc<Self>, IdentityError> {
        private_folder(root)?;
        let root = std::path::absolute(root).map_err(IdentityError::io("find", root))?;
        let mut known = BTreeMap::new();
        for entry in fs::read_dir(&root).map_err(IdentityError::io("list", &root))?.flatten() {
            let id = entry.file_name().to_str().and_then(|name| Id::try_from(hex::decode(name).ok()?).ok());
            let Some(id) = id else {
                // A removal that was cut off.
                remove(&entry.path()).ok();
                continue;
            };
            let file = entry.path().join(STAY_FILE);
            let stay = fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok());
            let stay = stay.zip(fs::metadata(&file).and_then(|found| found.modified()).ok());
            known.insert(id, Tenant::new(id, entry.path(), stay));
        }
        Ok(Arc::new(Self { root, cache, known: Mutex::new(known) }))
    }

    /// The job that an assignment belongs to, and its tenant; none for what is no job's.
    pub(super) fn of(&self, task: &Task) -> Option<(Id, Arc<Tenant>)> {
        let training = |job: Id| (job, job, Stay::Training);
        let (job, id, stay) = match task {
            Task::Array(array) => (array.job, array.owner, array.agreement.map_or(Stay::Open, Stay::Rent)),
            Task::Train(task) => training(task.context.job),
            Task::Reduce(task) => training(task.context.job),
            Task::Replay(task) => training(task.context.job),
            Task::Show(task) => training(task.job),
            Task::Drill(_)
            | Task::Block(_)
            | Task::Rows(_)
            | Task::Reveal(_)
            | Task::Open(_)
            | Task::Return(_)
            | Task::Begin(_) => {
                return None;
            }
        };
        let new = || Tenant::new(id, self.root.join(hex::encode(id)), None);
        let tenant = Arc::clone(lock(&self.known).entry(id).or_insert_with(new));
        tenant.note(stay);
        Some((job, tenant))
    }

    /// Removes what those have left who are gone, for as long as the worker runs.
    pub(crate) async fn tidy(self: Arc<Self>, coordinators: Arc<Coordinators>, machine: Id) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let idle = |(id, tenant): (&Id, &Arc<Tenant>)| {
                (Arc::strong_count(tenant) == 1).then(|| (*id, *lock(&tenant.stay)))
            };
            let idle: Vec<_> = lock(&self.known).iter().filter_map(idle).collect();
            for (id, stay) in idle {
                let gone = match stay {
                    Some((Stay::Rent(agreement), _)) => {
                        rent_of(&coordinators, machine).await.is_some_and(|now| now != agreement)
                    }
                    Some((Stay::Training, _)) => {
                        let known = ledger_job(&coordinators, id).await;
                        known.map_or_else(|status| status.code() == Code::NotFound, |job| job.closed_ms > 0)
                    }
                    Some((Stay::Open, since)) => since.elapsed().is_ok_and(|idle| idle > IDLE_MAX),
                    None => true,
                };
                let tenants = Arc::clone(&self);
                if gone && let Err(error) = blocking(move || tenants.evict(id, stay)).await {
                    tracing::warn!(%error, "what a tenant has left stays");
                }
            }
        }
    }

    /// Removes all of a tenant, unless he has come back meanwhile. Blocks.
    fn evict(&self, id: Id, stay: Option<(Stay, SystemTime)>) -> io::Result<()> {
        let (aside, notes) =
            (self.root.join("leaving"), lock(&self.known).get(&id).map(|tenant| tenant.engine_notes()));
        // An engine that does not answer is asked again, so the notes stay until it has.
        notes.map_or(Ok(()), |notes| Engine::release(&notes, 0))?;
        {
            let mut known = lock(&self.known);
            let left = |tenant: &&Arc<Tenant>| Arc::strong_count(tenant) == 1 && *lock(&tenant.stay) == stay;
            let Some(tenant) = known.get(&id).filter(left) else { return Ok(()) };
            self.cache.forget(&id).map_err(io::Error::other)?;
            fs::create_dir_all(&aside)?;
            if tenant.folder.exists() {
                fs::rename(&tenant.folder, aside.join(hex::encode(id)))?;
            }
            known.remove(&id);
        }
        remove(&aside)
    }
}

impl Tenant {
    fn new(id: Id, folder: PathBuf, stay: Option<(Stay, SystemTime)>) -> Arc<Self> {
        Arc::new(Self { id, folder, stay: Mutex::new(stay), layers: Mutex::default() })
    }

    fn note(&self, stay: Stay) {
        let mut known = lock(&self.stay);
        if known.is_some_and(|(known, since)| known == stay && since.elapsed().is_ok_and(|age| age < RENEW_AFTER)) {
            return;
        }
        *known = Some((stay, SystemTime::now()));
        let written = fs::create_dir_all(&self.folder)
            .and_then(|()| fs::write(self.folder.join(STAY_FILE), serde_json::to_vec(&stay)?));
        if let Err(error) = written {
            // The next worker removes a folder that says nothing.
            tracing::warn!(%error, "how long a tenant stays is not written down");
        }
    }

    /// The folder that says which images of his Docker or Podman have.
    pub(super) fn engine_notes(&self) -> PathBuf {
        self.folder.join("engine")
    }

    /// The layers that came with his jobs. Blocks the first time.
    pub(super) fn layers(&self, bytes_max: u64) -> io::Result<Arc<LayerShelf>> {
        let mut layers = lock(&self.layers);
        match &*layers {
            Some(shelf) => Ok(Arc::clone(shelf)),
            None => Ok(Arc::clone(layers.insert(Arc::new(LayerShelf::open(&self.folder.join("layers"), bytes_max)?)))),
        }
    }
}

/// The agreement under which a machine is rented now, empty for none; none if no coordinator says.
async fn rent_of(coordinators: &Coordinators, machine: Id) -> Option<Vec<u8>> {
    for coordinator in coordinators.around() {
        let mut client = MarketClient::new(coordinator.channel.clone());
        let asked = client.explain_machine(ExplainMachineRequest { machine: machine.to_vec() });
        if let Ok(Ok(reply)) = tokio::time::timeout(ANSWER_WAIT, asked).await {
            return Some(reply.into_inner().machine?.agreement);
        }
    }
    None
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}
