//! The running sender: a task for each coordinator, a thread for the rounds, and the HTTP server.

use crate::{
    chain::{Chain as _, RemoteChain, chain_error},
    cluster,
    fees::SpendingLimits,
    metrics::Metrics,
    pay_ins::COORDINATORS_MAX,
    report::Problem,
    round::{Sender, Update},
};
use actix_web::{
    App, HttpResponse, HttpServer,
    dev::Server,
    web::{self, Data},
};
use matrixai_chain::{ChainError, ChainKey, ChainNode, Reserve};
use matrixai_client::{Client, Error, Result, rpc};
use matrixai_proto::v1;
use std::{
    fmt, io,
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::{JoinSet, spawn_blocking},
};

/// The time without a finished round after which the sender is unhealthy, in addition to the poll interval.
const ROUND_TIMEOUT: Duration = Duration::from_secs(120);

/// A function that receives the sender's messages for its operator.
pub type SenderLog = Arc<dyn Fn(&str) + Send + Sync>;

#[derive(Debug, Clone)]
pub struct Settings {
    pub node: ChainNode,
    /// The key that pays for gas and receives the fees.
    pub key: ChainKey,
    pub limits: SpendingLimits,
    pub poll_interval: Duration,
    /// The `host:port` at which `/health` and `/metrics` are served, if they are wanted.
    pub listen: Option<String>,
}

/// A sender that has checked its connections and claimed its port.
pub struct Service {
    /// The address of the HTTP server, if there is one.
    pub address: Option<SocketAddr>,
    server: Option<Server>,
    client: Client,
    chain: RemoteChain,
    settings: Settings,
    status: Arc<Status>,
    log: SenderLog,
}

/// The state that the rounds share with the HTTP server.
struct Status {
    metrics: Metrics,
    /// The time by which the next round must end, and the problem of the last one.
    last_round: Mutex<Option<(Instant, Option<Problem>)>>,
}

impl Service {
    /// Prepares a sender for the network with this backing. A chain node that is down is no error, because the
    /// sender waits for it.
    ///
    /// # Errors
    /// Fails if the chain node has another chain or contract, if a closed network refuses the client's key, or
    /// if the address is unusable.
    pub async fn start(
        client: Client,
        backing: v1::Backing,
        settings: Settings,
        log: SenderLog,
    ) -> Result<Self> {
        if client.addresses().len() > COORDINATORS_MAX {
            let limit = format!("a sender reads at most {COORDINATORS_MAX} coordinators");
            return Err(Error::usage(limit));
        }
        if let Err(error) = client.reserve().await
            && rpc::is_denied(&error)
        {
            return Err(error.with_hint("; give the sender a key with the role read, with --key"));
        }
        let reserve = Reserve::new(settings.node.clone(), &backing).map_err(chain_error)?;
        let chain = RemoteChain { reserve, backing, key: settings.key.clone() };
        let checked = spawn_blocking(move || (chain.verify(), chain)).await;
        let (verdict, chain) = checked.map_err(|error| Error::local("check the chain", error))?;
        if let Err(error @ (ChainError::WrongChain { .. } | ChainError::WrongContract(_))) = verdict
        {
            return Err(chain_error(error));
        }
        let status = Arc::new(Status { metrics: Metrics::new(), last_round: Mutex::new(None) });
        let listening = settings.listen.as_ref().map(|address| {
            serve(address, Arc::clone(&status))
                .map_err(|error| Error::local(&format!("listen at {address}"), error))
        });
        let (address, server) = listening.transpose()?.unzip();
        Ok(Self { address, server, client, chain, settings, status, log })
    }

    /// Works until `stop` completes. Pending transactions stay in the chain node's pool.
    ///
    /// # Errors
    /// Fails if a thread cannot be started, or if one has ended.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<()> {
        let Self { server, client, chain, settings, status, log, .. } = self;
        let (mut pollers, mut updates) = (JoinSet::new(), Vec::new());
        for (address, channel) in client.coordinators() {
            let (sender, receiver) = mpsc::channel(1);
            let coordinator = (address.to_owned(), channel.clone());
            pollers.spawn(cluster::follow(
                client.clone(),
                coordinator,
                settings.poll_interval,
                sender,
            ));
            updates.push(receiver);
        }
        // The runtime would wait for a blocking task at its end, so the rounds have a thread of their own.
        let (running, ended) = oneshot::channel::<()>();
        let rounds = move || run_rounds(&chain, &settings, updates, (&status, &log), &running);
        let thread = thread::Builder::new().name("sender".to_owned()).spawn(rounds);
        thread.map_err(|error| Error::local("start the sender's thread", error))?;
        let serving = async {
            match server {
                Some(server) => server.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = stop => Ok(()),
            _ = ended => Err(Error::local("send transactions", "the sender's thread has ended")),
            served = serving => served.map_err(|error| Error::local("serve the metrics", error)),
        }
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Status {
    /// Returns a public sentence about the reason why the sender cannot work, or `None` if it can.
    fn problem(&self) -> Option<&'static str> {
        match &*self.last_round.lock().unwrap_or_else(PoisonError::into_inner) {
            None => Some("The sender is starting."),
            Some((deadline, _)) if *deadline < Instant::now() => {
                Some("The sender's round does not end. Its chain node is probably slow.")
            }
            Some((_, problem)) => problem.as_ref().map(Problem::summary),
        }
    }
}

/// Runs rounds until the receiver of `running` is dropped.
fn run_rounds(
    chain: &RemoteChain,
    Settings { limits, poll_interval, .. }: &Settings,
    mut updates: Vec<mpsc::Receiver<Result<Update, String>>>,
    (status, log): (&Status, &SenderLog),
    running: &oneshot::Sender<()>,
) {
    let addresses = (chain.reserve.contract, chain.reserve.token);
    let mut sender = Sender::new(chain.backing.clone(), addresses, *limits, updates.len());
    let (started, mut logged) = (Instant::now(), None);
    while !running.is_closed() {
        for (coordinator, receiver) in updates.iter_mut().enumerate() {
            if let Ok(update) = receiver.try_recv() {
                sender.hear(coordinator, update);
            }
        }
        let report = sender.round(chain, started.elapsed().as_secs());
        status.metrics.record(&report);
        for event in &report.events {
            log(&event.to_string());
        }
        let summary = report.problem.as_ref().map(Problem::summary);
        if summary != std::mem::replace(&mut logged, summary) {
            let problem = report.problem.as_ref().map(Problem::to_string);
            log(problem.as_deref().unwrap_or("The sender is healthy again."));
        }
        let deadline = Instant::now() + *poll_interval + ROUND_TIMEOUT;
        *status.last_round.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((deadline, report.problem));
        thread::sleep(*poll_interval);
    }
}

fn serve(address: &str, status: Arc<Status>) -> io::Result<(SocketAddr, Server)> {
    let listener = TcpListener::bind(address)?;
    let (address, status) = (listener.local_addr()?, Data::from(status));
    let server = HttpServer::new(move || {
        App::new()
            .app_data(status.clone())
            .route("/health", web::get().to(health))
            .route("/metrics", web::get().to(metrics))
    });
    Ok((address, server.workers(1).disable_signals().listen(listener)?.run()))
}

async fn health(status: Data<Status>) -> HttpResponse {
    let (mut response, text) = match status.problem() {
        None => (HttpResponse::Ok(), "ok"),
        Some(problem) => (HttpResponse::ServiceUnavailable(), problem),
    };
    response.content_type("text/plain; charset=utf-8").body(format!("{text}\n"))
}

async fn metrics(status: Data<Status>) -> HttpResponse {
    let text = status.metrics.render(status.problem().is_none());
    HttpResponse::Ok().content_type("text/plain; version=0.0.4; charset=utf-8").body(text)
}
