//! A running gateway: its current settings, a tenant for each key, and its status.

use crate::{
    accounting::{Accounting, KeyMeter},
    directory::{GatewayDirectory, SETTINGS, STATUS, failed},
    metrics::GatewayMetrics,
    page,
    settings::{GatewaySettings, KeyEntry, digest},
    status::{GatewayStatus, ModelStatus},
    usage::{UsageLog, now_ms},
};
use matrixai_client::{Error, Result};
use matrixai_infer::Notifier;
use matrixai_platform::{daemon::pin_inode, fs::FileStatus};
use matrixai_protocol::sha256;
use matrixai_server::{
    ModelRegistry, RecordDirectory, Survives, Tenant, TenantDirectory, TenantQueues,
};
use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The number of sequences that one key's batches may have in flight, which fills two default replicas.
const BATCH_SEQUENCES_MAX: usize = 32;
/// The time for which a failure of the storage is shown, and for which further ones are not logged.
const FAILURE_SHOWN_FOR: Duration = Duration::from_secs(60);
const PAGE_DAYS: u64 = 7;

type StorageFailure = Arc<Mutex<Option<(Instant, String)>>>;

pub struct GatewayService {
    pub(crate) directory: GatewayDirectory,
    pub registry: Arc<ModelRegistry>,
    pub(crate) notify: Notifier,
    queues: TenantQueues,
    accounting: Arc<Accounting>,
    current: Mutex<Current>,
    status: Mutex<GatewayStatus>,
    storage_failure: StorageFailure,
    _lock: File,
}

/// The settings in force.
#[derive(Default)]
struct Current {
    settings: Arc<GatewaySettings>,
    /// The file that was read last. It stays open, so that no later file can get the same inode.
    file: Option<(Option<File>, FileStatus)>,
    by_name: BTreeMap<String, Arc<Tenant>>,
    by_digest: BTreeMap<String, Arc<Tenant>>,
}

impl GatewayService {
    /// Claims a directory, which is created if necessary, and opens the files and batches of its keys. Each
    /// key may have `requests_max` requests running or waiting.
    ///
    /// # Errors
    /// Fails if another gateway uses the directory, or if its settings or today's usage cannot be read.
    pub fn open(
        path: &Path,
        base_url: &str,
        requests_max: usize,
        notify: Notifier,
    ) -> Result<Arc<Self>> {
        let unreported = GatewayDirectory::new(path);
        unreported.change(|_| Ok(()))?;
        let running = || {
            Error::refused(format!("another gateway is running with {}", path.display()))
                .named("already_running")
        };
        let lock = unreported.lock_service()?.ok_or_else(running)?;
        unreported.records.remove(STATUS).map_err(failed)?;
        let (metrics, storage_failure) =
            (Arc::new(GatewayMetrics::new()), StorageFailure::default());
        let (counter, latest, report) =
            (metrics.storage_failures.clone(), Arc::clone(&storage_failure), Arc::clone(&notify));
        let records = RecordDirectory::new(path.into(), move |error| {
            counter.with_label_values(&[""; 0]).inc();
            let mut latest = lock_of(&latest);
            if latest.as_ref().is_none_or(|(at, _)| at.elapsed() > FAILURE_SHOWN_FOR) {
                report(&latest.insert((Instant::now(), format!("The gateway {error}."))).1);
            }
        });
        let directory = GatewayDirectory { records };
        let usage = UsageLog::open(directory.usage(), now_ms()).map_err(failed)?;
        let service = Self {
            directory,
            registry: Arc::default(),
            notify,
            queues: TenantQueues { requests_max, batch_sequences_max: BATCH_SEQUENCES_MAX },
            accounting: Arc::new(Accounting::new(usage, metrics)),
            current: Mutex::default(),
            status: Mutex::new(GatewayStatus {
                base_url: Some(base_url.to_owned()),
                ..GatewayStatus::default()
            }),
            storage_failure,
            _lock: lock,
        };
        drop(service.current());
        Ok(Arc::new(service))
    }

    #[must_use]
    pub fn settings(&self) -> Arc<GatewaySettings> {
        Arc::clone(&self.current().settings)
    }

    /// Returns the settings, which are read again if their file has changed. A command that has revoked a
    /// key has therefore taken effect when it returns.
    fn current(&self) -> MutexGuard<'_, Current> {
        let (mut current, path) = (lock_of(&self.current), self.directory.settings_path());
        let known = current.file.as_ref().map(|(_, status)| *status);
        if FileStatus::of_path(&path).is_ok_and(|status| Some(status) != known)
            && let Ok(file) = File::open(&path)
        {
            current.file = FileStatus::of_file(&file).ok().map(|status| (pin_inode(file), status));
            match GatewayDirectory::new(self.directory.records.path()).existing_settings() {
                Ok(settings) => self.apply(&mut current, settings),
                Err(error) => (self.notify)(&format!(
                    "The gateway ignores the change of {SETTINGS}: {}.",
                    error.message()
                )),
            }
        }
        current
    }

    fn apply(&self, current: &mut Current, settings: GatewaySettings) {
        self.accounting.apply(&settings);
        self.registry.set_aliases(settings.aliases());
        current.by_digest.clear();
        for key in &settings.keys {
            let tenant =
                current.by_name.entry(key.name.clone()).or_insert_with(|| self.open_tenant(key));
            match &key.sha256 {
                Some(digest) => drop(current.by_digest.insert(digest.clone(), Arc::clone(tenant))),
                None => tenant.cancel_batches(),
            }
        }
        current.settings = Arc::new(settings);
    }

    fn open_tenant(&self, key: &KeyEntry) -> Arc<Tenant> {
        // Machines see the number, and must not be able to test a guess of the name.
        let hash =
            sha256(&[key.name.as_bytes(), key.sha256.as_deref().unwrap_or_default().as_bytes()]);
        let number = u64::from_le_bytes(std::array::from_fn(|index| hash[index])).max(1);
        let meter = Box::new(KeyMeter(Arc::clone(&self.accounting), key.name.clone()));
        Arc::new(Tenant::open(
            (&key.name, number),
            &self.directory.of_key(&key.name),
            self.queues,
            meter,
        ))
    }

    #[must_use]
    pub fn status(&self) -> GatewayStatus {
        let recent = lock_of(&self.storage_failure)
            .clone()
            .filter(|(at, _)| at.elapsed() < 2 * FAILURE_SHOWN_FOR);
        GatewayStatus {
            storage_failure: recent.map(|(_, text)| format!("Within the last two minutes: {text}")),
            ..lock_of(&self.status).clone()
        }
    }

    /// Records the state of a model, or that it is gone.
    pub(crate) fn report(&self, name: &str, model: Option<ModelStatus>) {
        let models = &mut lock_of(&self.status).models;
        match model {
            Some(model) => models.insert(name.to_owned(), model),
            None => models.remove(name),
        };
    }

    /// Does the periodic work, and writes the status if it differs from the one that was `written`.
    pub(crate) fn maintain(&self, written: &mut GatewayStatus) {
        self.accounting.catch_up();
        self.all().iter().for_each(|tenant| tenant.expire());
        let status = self.status();
        if status != *written
            && self.directory.records.put_json(STATUS, &status, Survives::Kill).is_ok()
        {
            *written = status;
        }
    }
}

impl TenantDirectory for GatewayService {
    fn authenticate(&self, key: &str) -> Option<Arc<Tenant>> {
        self.current().by_digest.get(&digest(key)).cloned()
    }

    fn all(&self) -> Vec<Arc<Tenant>> {
        self.current().by_name.values().cloned().collect()
    }

    fn page(&self, tenant: &Tenant) -> String {
        let (settings, mut days) =
            (self.settings(), self.directory.recent_usage(PAGE_DAYS).unwrap_or_default());
        // The file lacks some of today's usage while the disk is full.
        days.splice(..days.len().min(1), [self.accounting.today()]);
        let viewer = settings.keys.iter().find(|key| key.name == tenant.name);
        viewer
            .map(|viewer| page::render(viewer, &settings, &self.status(), &days))
            .unwrap_or_default()
    }

    fn metrics(&self, tenant: &Tenant) -> Option<String> {
        let (settings, tenants) = (self.settings(), self.all());
        settings.keys.iter().find(|key| key.name == tenant.name && key.is_admin)?;
        let queues: Vec<_> =
            tenants.iter().map(|tenant| (tenant.name.as_str(), tenant.requests())).collect();
        Some(self.accounting.metrics.render(&settings, &self.status(), &queues))
    }

    fn count_response(&self, status: u16) {
        self.accounting.metrics.count_response(status);
    }
}

impl fmt::Debug for GatewayService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GatewayService").field("directory", &self.directory).finish_non_exhaustive()
    }
}

fn lock_of<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
