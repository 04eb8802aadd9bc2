//! Load generation over unary calls or streams. In a *closed loop*, a fixed number of clients each
//! keep one call in flight, which measures saturation throughput. In an *open loop*, calls start on
//! a fixed schedule and latency is measured from the scheduled time, which avoids coordinated
//! omission.

mod streamed;

pub use streamed::streamed;

use crate::{
    measure::Latencies,
    people::EncodedRequest,
    route::Route,
    wire::{self, ResponseParser},
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// The time after the end of a run during which a failed call is still retried.
const GRACE: Duration = Duration::from_secs(30);
/// The pause before a client retries a refused call.
const PAUSE: Duration = Duration::from_millis(10);

/// The statistics of a load run.
#[derive(Debug, Clone, Default)]
pub struct RunStats {
    /// The number of commands whose outcome the cluster reported.
    pub commands: u64,
    /// The number of calls that were answered.
    pub calls: u64,
    /// The number of failed calls, by status code or refusal name.
    pub errors: BTreeMap<String, u64>,
    /// The highest log index in any response.
    pub index: u64,
    /// The latency of each call.
    pub latencies: Latencies,
    /// The time from the first call to the last response.
    pub elapsed: Duration,
}

impl RunStats {
    /// Merges another client's statistics into these. The caller must set the elapsed time.
    pub(crate) fn merge(&mut self, other: Self) {
        self.commands += other.commands;
        self.calls += other.calls;
        for (name, count) in other.errors {
            *self.errors.entry(name).or_default() += count;
        }
        self.index = self.index.max(other.index);
        self.latencies.merge(other.latencies);
    }

    fn answered(&mut self, commands: u32, answer: crate::Result<u64>, latency: Duration) {
        self.calls += 1;
        self.latencies.push(latency);
        match answer {
            Ok(index) => {
                self.commands += u64::from(commands);
                self.index = self.index.max(index);
            }
            Err(refusal) => self.failed(refusal),
        }
    }

    fn failed(&mut self, name: String) {
        *self.errors.entry(name).or_default() += 1;
    }

    /// Returns the throughput in commands per second.
    #[must_use]
    pub fn per_s(&self) -> f64 {
        self.commands as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// Returns the total number of failed calls.
    #[must_use]
    pub fn errors(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// The configuration that all clients of a run share.
#[derive(Debug)]
pub struct LoadRun {
    /// The tracker that directs calls to the server under load.
    pub route: Arc<Route>,
    /// The path of the gRPC method.
    pub path: &'static str,
    /// The requests to send. Each is retried until it is answered.
    pub work: Vec<EncodedRequest>,
    /// The function that parses a response.
    pub read: ResponseParser,
    /// The number of clients, which equals the number of calls in flight.
    pub clients: usize,
    /// The duration for which new calls are started.
    pub length: Duration,
}

/// The schedule on which the load generator starts its calls.
#[derive(Debug, Clone, Copy)]
pub enum LoadMode {
    /// Each client starts a call as soon as its previous one is answered.
    Closed,
    /// Calls start at this fixed rate per second.
    Open(f64),
}

/// Sends unary calls until the time is up or all requests have been sent.
pub async fn unary(run: LoadRun, mode: LoadMode) -> RunStats {
    let (clients, run) = (run.clients, Arc::new(run));
    let (next, started) = (Arc::new(AtomicUsize::new(0)), Instant::now());
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        tasks.spawn(one_client(run.clone(), next.clone(), started, client, mode));
    }
    gather(tasks, started).await
}

async fn gather(mut tasks: JoinSet<RunStats>, started: Instant) -> RunStats {
    let mut all = RunStats::default();
    while let Some(ended) = tasks.join_next().await {
        match ended {
            Ok(stats) => all.merge(stats),
            Err(error) => all.failed(format!("a client task failed: {error}")),
        }
    }
    all.elapsed = started.elapsed();
    all
}

async fn one_client(
    run: Arc<LoadRun>,
    next: Arc<AtomicUsize>,
    started: Instant,
    client: usize,
    mode: LoadMode,
) -> RunStats {
    let mut stats = RunStats::default();
    while started.elapsed() < run.length {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let Some(EncodedRequest { request, commands }) = run.work.get(number) else { break };
        let from = match mode {
            LoadMode::Closed => Instant::now(),
            LoadMode::Open(per_s) => {
                let due = started + Duration::from_secs_f64(number as f64 / per_s);
                if due > started + run.length {
                    break;
                }
                tokio::time::sleep_until(due.into()).await;
                due
            }
        };
        loop {
            let (node, channel) = run.route.leader_channel(client);
            match wire::unary(channel, run.path, request.clone()).await {
                Ok(answer) => {
                    stats.answered(*commands, (run.read)(&answer), from.elapsed());
                    break;
                }
                Err(status) => {
                    stats.failed(format!("{:?}", status.code()));
                    if started.elapsed() > run.length + GRACE {
                        return stats;
                    }
                    run.route.refused(node, &status);
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
    stats
}
