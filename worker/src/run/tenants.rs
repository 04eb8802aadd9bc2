//! The data that this machine keeps for tenants between their jobs: cached artifacts, private
//! layers, environments and caches. A tenant is an account, a training job or a listing. A renter's
//! data is removed when the rental ends, and a training job's when it closes, even if that happened
//! while this worker was offline.

use super::{
    array::programs::{TenantImages, remove_tree},
    language::ledger_job,
};
use crate::{
    agent::{Array, Task},
    artifacts::{Cache, blocking},
    coordinators::Coordinators,
    identity::{IdentityError, create_private_dir},
};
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

/// The interval at which the ledger is asked whether an idle tenant has left.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long data is kept after the last job of the machine's owner, or of an account that the owner
/// lends it to.
const IDLE_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The file in a tenant's directory that holds its [`Retention`], and the interval at which it is
/// rewritten so that its modification time shows the last use.
const RETENTION_FILE: &str = "stay";
const RENEW_AFTER: Duration = Duration::from_secs(3_600);

type Id = [u8; 20];

/// The period for which this machine keeps a tenant's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Retention {
    /// The tenant's data is kept until this rental agreement ends.
    Rent(Id),
    /// The tenant's data is kept until the training job closes.
    Training,
    /// The tenant's data is kept until the tenant has been idle for [`IDLE_MAX`].
    Open,
}

#[derive(Debug)]
pub(crate) struct Tenants {
    root: PathBuf,
    /// The caches of artifacts and of uploaded models.
    caches: [Arc<Cache>; 2],
    known: Mutex<BTreeMap<Id, Arc<Tenant>>>,
}

/// A tenant's local data. It is not removed while any reference to this value exists.
#[derive(Debug)]
pub(super) struct Tenant {
    pub(super) id: Id,
    /// The tenant's directory, which other users of the machine cannot access.
    pub(super) dir: PathBuf,
    /// The retention stored on disk, and the time at which it was written.
    retention: Mutex<Option<(Retention, SystemTime)>>,
    pub(super) images: Arc<TenantImages>,
}

impl Tenants {
    pub(crate) fn open(root: &Path, caches: [Arc<Cache>; 2]) -> Result<Arc<Self>, IdentityError> {
        create_private_dir(root)?;
        let root = std::path::absolute(root).map_err(IdentityError::io("find", root))?;
        let mut known = BTreeMap::new();
        for entry in fs::read_dir(&root).map_err(IdentityError::io("list", &root))?.flatten() {
            let id = entry
                .file_name()
                .to_str()
                .and_then(|name| Id::try_from(hex::decode(name).ok()?).ok());
            let Some(id) = id else {
                // This directory entry is left over from an interrupted removal of a tenant's data.
                remove_tree(&entry.path()).ok();
                continue;
            };
            let file = entry.path().join(RETENTION_FILE);
            let retention =
                fs::read(&file).ok().and_then(|text| serde_json::from_slice(&text).ok());
            let retention =
                retention.zip(fs::metadata(&file).and_then(|found| found.modified()).ok());
            known.insert(id, Tenant::new(id, entry.path(), retention));
        }
        Ok(Arc::new(Self { root, caches, known: Mutex::new(known) }))
    }

    /// Returns the job and the tenant of an assignment, or `None` if it belongs to no job.
    pub(super) fn for_task(&self, task: &Task) -> Option<(Id, Arc<Tenant>)> {
        let training = |job: Id| (job, job, Retention::Training);
        let of_array = |array: &Array| {
            (array.job, array.owner, array.agreement.map_or(Retention::Open, Retention::Rent))
        };
        let (job, id, retention) = match task {
            Task::Array(array) => of_array(array),
            Task::Rerun(rerun) => of_array(&rerun.array),
            // A machine that checks the answers of its own account's job is not rented.
            Task::CheckAnswer(task) if task.agreement == [0; 20] => {
                (task.job, task.owner, Retention::Open)
            }
            Task::CheckAnswer(task) => (task.job, task.owner, Retention::Rent(task.agreement)),
            Task::Dispute(task) => match (&task.training, task.agreement) {
                (Some(_), _) => training(task.job),
                (None, Some(agreement)) => (task.job, task.owner, Retention::Rent(agreement)),
                // No agreement has the dispute's id, so its files go once its player is dropped.
                (None, None) => (task.job, task.id, Retention::Rent(task.id)),
            },
            Task::Train(task) => training(task.context.job),
            Task::Reduce(task) => training(task.context.job),
            Task::Replay(task) => training(task.context.job),
            Task::Steps(task) => training(task.context.job),
            Task::Check(task) => training(task.job),
            Task::Deliver(task) => training(task.job),
            Task::PublishArtifacts(task) => training(task.job),
            Task::Drill(_)
            | Task::Block(_)
            | Task::RowChallenge(_)
            | Task::Reveal(_)
            | Task::Open(_)
            | Task::ReturnChunks(_)
            | Task::BeginRental(_) => {
                return None;
            }
        };
        Some((job, self.tenant(id, retention)))
    }

    /// Returns the tenant that holds a listing's contents, for as long as its user's data is kept.
    pub(super) fn for_listing(&self, listing: Id, agreement: Option<Id>) -> Arc<Tenant> {
        self.tenant(listing, agreement.map_or(Retention::Open, Retention::Rent))
    }

    fn tenant(&self, id: Id, retention: Retention) -> Arc<Tenant> {
        let new = || Tenant::new(id, self.root.join(hex::encode(id)), None);
        let tenant = Arc::clone(lock(&self.known).entry(id).or_insert_with(new));
        tenant.set_retention(retention);
        tenant
    }

    /// Periodically removes the data of tenants that have left, for as long as the worker runs.
    pub(crate) async fn clean_up_periodically(
        self: Arc<Self>,
        coordinators: Arc<Coordinators>,
        machine: Id,
    ) {
        loop {
            tokio::time::sleep(CLEANUP_INTERVAL).await;
            let idle = |(id, tenant): (&Id, &Arc<Tenant>)| {
                (Arc::strong_count(tenant) == 1).then(|| (*id, *lock(&tenant.retention)))
            };
            let idle: Vec<_> = lock(&self.known).iter().filter_map(idle).collect();
            for (id, retention) in idle {
                let gone = match retention {
                    Some((Retention::Rent(agreement), _)) => {
                        current_agreement(&coordinators, machine)
                            .await
                            .is_some_and(|now| now != agreement)
                    }
                    Some((Retention::Training, _)) => {
                        let known = ledger_job(&coordinators, id).await;
                        known.map_or_else(
                            |status| status.code() == Code::NotFound,
                            |job| job.closed_ms > 0,
                        )
                    }
                    Some((Retention::Open, since)) => {
                        since.elapsed().is_ok_and(|idle| idle > IDLE_MAX)
                    }
                    None => true,
                };
                let tenants = Arc::clone(&self);
                if gone && let Err(error) = blocking(move || tenants.evict(id, retention)).await {
                    tracing::warn!(%error, "failed to remove a former tenant's data");
                }
            }
        }
    }

    /// Removes all data of a tenant, unless the tenant has become active again. This call blocks.
    fn evict(&self, id: Id, retention: Option<(Retention, SystemTime)>) -> io::Result<()> {
        let trash = self.root.join("leaving");
        let images = lock(&self.known).get(&id).map(|tenant| Arc::clone(&tenant.images));
        // If the engine does not respond, keep the image records so that the removal is retried.
        images.map_or(Ok(()), |images| images.release())?;
        {
            let mut known = lock(&self.known);
            let has_left = |tenant: &&Arc<Tenant>| {
                Arc::strong_count(tenant) == 1 && *lock(&tenant.retention) == retention
            };
            let Some(tenant) = known.get(&id).filter(has_left) else { return Ok(()) };
            self.caches.iter().try_for_each(|cache| cache.forget(&id)).map_err(io::Error::other)?;
            fs::create_dir_all(&trash)?;
            if tenant.dir.exists() {
                fs::rename(&tenant.dir, trash.join(hex::encode(id)))?;
            }
            known.remove(&id);
        }
        remove_tree(&trash)
    }
}

impl Tenant {
    fn new(id: Id, dir: PathBuf, retention: Option<(Retention, SystemTime)>) -> Arc<Self> {
        let images = Arc::new(TenantImages::new(&dir));
        Arc::new(Self { id, dir, retention: Mutex::new(retention), images })
    }

    fn set_retention(&self, retention: Retention) {
        let mut known = lock(&self.retention);
        if known.is_some_and(|(known, since)| {
            known == retention && since.elapsed().is_ok_and(|age| age < RENEW_AFTER)
        }) {
            return;
        }
        *known = Some((retention, SystemTime::now()));
        let written = fs::create_dir_all(&self.dir).and_then(|()| {
            fs::write(self.dir.join(RETENTION_FILE), serde_json::to_vec(&retention)?)
        });
        if let Err(error) = written {
            // The next worker removes a tenant directory that has no retention file.
            tracing::warn!(%error, "failed to save a tenant's retention file");
        }
    }
}

/// Returns the machine's current rental agreement, which is empty if it is not rented, or `None` if
/// no coordinator responds.
async fn current_agreement(coordinators: &Coordinators, machine: Id) -> Option<Vec<u8>> {
    for coordinator in coordinators.preferred_first() {
        let mut client = MarketClient::new(coordinator.channel.clone());
        let call = client.explain_machine(ExplainMachineRequest { machine: machine.to_vec() });
        if let Ok(Ok(reply)) = tokio::time::timeout(CALL_TIMEOUT, call).await {
            return Some(reply.into_inner().machine?.agreement);
        }
    }
    None
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
