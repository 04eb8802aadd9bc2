//! The worker's optional Prometheus endpoint. It is served from startup, because owners especially
//! want an alert for a worker that cannot reach a coordinator.

mod earnings;

use crate::{
    artifacts::blocking,
    availability::{self, WorkerStatus},
    config::WorkerTelemetry,
    counters::Counters,
    hardware,
    run::RunnerEnv,
};
use earnings::Earnings;
use matrixai_protocol::ids::machine_id;
use matrixai_telemetry::{MetricsPage, MetricsServer, PemFiles, ServeError};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
};
use tokio::sync::{Mutex, watch};

/// The metrics sources and their HTTP server, which runs until this value is dropped.
#[derive(Debug)]
pub(crate) struct MetricsEndpoint {
    sources: Arc<Sources>,
    server: Option<MetricsServer>,
}

#[derive(Debug)]
struct Sources {
    counters: Arc<Counters>,
    data: PathBuf,
    joined: OnceLock<Joined>,
    earnings: Mutex<Earnings>,
}

/// The metrics sources that exist only after the worker has joined its cluster.
#[derive(Debug)]
struct Joined {
    /// A weak reference, so that the metrics endpoint does not keep the journal open.
    env: Weak<RunnerEnv>,
    /// The number of cores available to programs.
    cores: u32,
    status: watch::Receiver<WorkerStatus>,
}

impl MetricsEndpoint {
    /// Starts the metrics server if the settings enable it.
    ///
    /// # Errors
    /// Fails if the configured server cannot be started.
    pub(crate) async fn start(settings: &WorkerTelemetry, data: &Path) -> Result<Self, ServeError> {
        let (counters, joined, earnings) = Default::default();
        let sources = Arc::new(Sources { counters, data: data.to_owned(), joined, earnings });
        if settings.metrics.is_empty() {
            return Ok(Self { sources, server: None });
        }
        let files =
            PemFiles { cert: settings.metrics_cert.clone(), key: settings.metrics_key.clone() };
        let tls = (!files.cert.as_os_str().is_empty()).then_some(files);
        let served = Arc::clone(&sources);
        let server =
            MetricsServer::start(&settings.metrics, tls, move || Arc::clone(&served).render())
                .await?;
        tracing::info!(address = %server.address(), "serving metrics");
        Ok(Self { sources, server: Some(server) })
    }

    pub(crate) fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.sources.counters)
    }

    /// Returns the address of the metrics server, if it is enabled.
    pub(crate) fn address(&self) -> Option<String> {
        self.server.as_ref().map(|server| server.address().to_string())
    }

    /// Records that the worker is set up, with `cores` cores available to programs.
    pub(crate) fn joined(
        &self,
        env: &Arc<RunnerEnv>,
        cores: u32,
        status: watch::Receiver<WorkerStatus>,
    ) {
        // A worker joins only once, so the cell is always empty here.
        let _ = self.sources.joined.set(Joined { env: Arc::downgrade(env), cores, status });
    }
}

impl Sources {
    async fn render(self: Arc<Self>) -> String {
        let data = self.data.clone();
        let mut sheet = blocking(move || machine_metrics(&data)).await;
        self.counters.write(&mut sheet);
        let Some((joined, env)) =
            self.joined.get().and_then(|joined| Some((joined, joined.env.upgrade()?)))
        else {
            return sheet.text().to_owned();
        };
        let now = match *joined.status.borrow() {
            WorkerStatus::Working => "works",
            WorkerStatus::Draining(_) => "drains",
            WorkerStatus::Paused { .. } => "paused",
        };
        let statuses =
            ["works", "drains", "paused"].map(|status| (status, f64::from(status == now)));
        sheet.add_labelled(
            "matrixai_worker_standing",
            "1 for the worker's current status: working, draining or paused",
            "standing",
            statuses,
        );
        let free = env.work_area.spare_capacity().cores;
        let cores = [("free", free.into()), ("taken", joined.cores.saturating_sub(free).into())];
        sheet.add_labelled(
            "matrixai_worker_task_cores",
            "Cores for programs, by whether they are allocated to a task",
            "state",
            cores,
        );
        let machine = machine_id(env.sealer.cluster_id(), &env.machine_key);
        let coordinator = env
            .coordinators
            .preferred_first()
            .into_iter()
            .next()
            .filter(|_| self.counters.is_connected());
        drop(env);
        let mut earnings = self.earnings.lock().await;
        if let Some(coordinator) = coordinator {
            earnings.refresh(&coordinator.channel, machine).await;
        }
        earnings.write(&mut sheet);
        sheet.text().to_owned()
    }
}

/// Collects the machine's load, memory and temperature metrics. This reads files and may block.
fn machine_metrics(data: &Path) -> MetricsPage {
    let mut sheet = MetricsPage::for_process("worker", data);
    let load = matrixai_platform::cpu::load_average().unwrap_or(f64::NAN);
    sheet.add("matrixai_worker_load", "One-minute load average of the whole machine", load);
    sheet.add(
        "matrixai_worker_cores",
        "Number of CPU cores of the machine",
        hardware::cores().into(),
    );
    sheet.add(
        "matrixai_worker_memory_free_bytes",
        "Memory currently available for allocation",
        hardware::free_bytes() as f64,
    );
    let celsius = availability::celsius().map_or(f64::NAN, f64::from);
    sheet.add(
        "matrixai_worker_temperature_celsius",
        "Temperature of the hottest CPU sensor, or NaN if there is none",
        celsius,
    );
    sheet
}
