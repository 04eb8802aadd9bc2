//! A worker's page for Prometheus, where its settings ask for one. It is served from the start, since a worker that finds no coordinator
//! is what its owner most wants to hear of.

mod earnings;

use crate::{
    artifacts::blocking,
    config::Watching,
    figures::Figures,
    hardware,
    identity::machine_id,
    rest::{self, Standing},
    run::Env,
};
use earnings::Earnings;
use matrixai_telemetry::{MetricsServer, PemFiles, ServeError, MetricsPage};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
};
use tokio::sync::{Mutex, watch};

/// The figures, and their server for as long as this lives.
#[derive(Debug)]
pub(crate) struct Page {
    sources: Arc<Sources>,
    server: Option<MetricsServer>,
}

#[derive(Debug)]
struct Sources {
    figures: Arc<Figures>,
    data: PathBuf,
    joined: OnceLock<Joined>,
    earnings: Mutex<Earnings>,
}

/// What there is once the cluster is found.
#[derive(Debug)]
struct Joined {
    /// Weak, or the journal would stay open for the sake of this page.
    env: Weak<Env>,
    /// Cores for programs.
    cores: u32,
    standing: watch::Receiver<Standing>,
}

impl Page {
    /// # Errors
    /// When the settings ask for a server that cannot be.
    pub(crate) async fn start(settings: &Watching, data: &Path) -> Result<Self, ServeError> {
        let (figures, joined, earnings) = Default::default();
        let sources = Arc::new(Sources { figures, data: data.to_owned(), joined, earnings });
        if settings.metrics.is_empty() {
            return Ok(Self { sources, server: None });
        }
        let files = PemFiles { cert: settings.metrics_cert.clone(), key: settings.metrics_key.clone() };
        let tls = (!files.cert.as_os_str().is_empty()).then_some(files);
        let served = Arc::clone(&sources);
        let server = MetricsServer::start(&settings.metrics, tls, move || Arc::clone(&served).page()).await?;
        tracing::info!(address = %server.address(), "metrics are served");
        Ok(Self { sources, server: Some(server) })
    }

    pub(crate) fn figures(&self) -> Arc<Figures> {
        Arc::clone(&self.sources.figures)
    }

    /// Where it is served, if it is.
    pub(crate) fn address(&self) -> Option<String> {
        self.server.as_ref().map(|server| server.address().to_string())
    }

    /// The worker is set up, with so many cores for programs.
    pub(crate) fn joined(&self, env: &Arc<Env>, cores: u32, standing: watch::Receiver<Standing>) {
        // A worker joins once.
        let _ = self.sources.joined.set(Joined { env: Arc::downgrade(env), cores, standing });
    }
}

impl Sources {
    async fn page(self: Arc<Self>) -> String {
        let data = self.data.clone();
        let mut sheet = blocking(move || of_machine(&data)).await;
        self.figures.write(&mut sheet);
        let Some((joined, env)) = self.joined.get().and_then(|joined| Some((joined, joined.env.upgrade()?))) else {
            return sheet.text().to_owned();
        };
        let now = match *joined.standing.borrow() {
            Standing::Works => "works",
            Standing::Drains(_) => "drains",
            Standing::Paused { .. } => "paused",
        };
        let standings = ["works", "drains", "paused"].map(|standing| (standing, f64::from(standing == now)));
        sheet.add_labelled("matrixai_worker_standing", "1 for what its owner and its settings let it do", "standing", standings);
        let free = env.workplace.room_left().cores;
        let cores = [("free", free.into()), ("taken", joined.cores.saturating_sub(free).into())];
        sheet.add_labelled("matrixai_worker_task_cores", "Cores for programs, by whether a task has them", "state", cores);
        let machine = machine_id(env.sealer.cluster_id(), &env.machine_key);
        let coordinator = env.coordinators.around().into_iter().next().filter(|_| self.figures.is_connected());
        drop(env);
        let mut earnings = self.earnings.lock().await;
        if let Some(coordinator) = coordinator {
            earnings.refresh(&coordinator.channel, machine).await;
        }
        earnings.write(&mut sheet);
        sheet.text().to_owned()
    }
}

/// Reads files.
fn of_machine(data: &Path) -> MetricsPage {
    let mut sheet = MetricsPage::for_process("worker", data);
    let loads = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = loads.split(' ').next().and_then(|load| load.parse().ok()).unwrap_or(f64::NAN);
    sheet.add("matrixai_worker_load", "Load average of the whole machine over a minute", load);
    sheet.add("matrixai_worker_cores", "Cores of the machine", hardware::cores().into());
    sheet.add("matrixai_worker_memory_free_bytes", "Memory that could be filled now", hardware::free_bytes() as f64);
    let celsius = rest::celsius().map_or(f64::NAN, f64::from);
    sheet.add("matrixai_worker_temperature_celsius", "Hottest sensor of the processor, NaN without any", celsius);
    sheet
}
