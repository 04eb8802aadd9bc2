//! A bootstrapped cluster with funded accounts, and the measured runs against it. A run warms up,
//! signs its envelopes, measures throughput and cost, and finally checks that all replicas agree.

use crate::{
    Result,
    cluster::{self, LocalCluster},
    drive::{self, LoadMode, LoadRun, RunStats},
    exchange::Exchange,
    fleet::Fleet,
    measure::cpu_s,
    people::{self, AccountPool, EncodedRequest},
    report::note,
    route::Route,
    wire::ResponseParser,
    with_context,
};
use matrixai_proto::{
    envelope::{self, COMMANDS, KnownKeys},
    v1::{
        Batch, Command, PublishCampaign, SearchOffersRequest, SubmitReply, SubmitRequest,
        command::Kind, market_client::MarketClient,
    },
};
use prost::{Message as _, bytes::Bytes};
use rustix::time::{ClockId, clock_gettime};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// The gRPC path of the unary method that submits one signed envelope.
pub const SUBMIT: &str = "/matrixai.v1.Ledger/Submit";
const STREAM: &str = "/matrixai.v1.Ledger/SubmitStream";
/// The metric in which each coordinator counts its synced log writes.
const SYNCS: &str = "matrixai_log_syncs_total";
/// The lifetime of an envelope in milliseconds, which covers signing and the run. The cluster
/// allows at most ten minutes.
pub const LIFE_MS: u64 = 590_000;
/// The number of envelopes used to time signature verification.
const VERIFIED: usize = 2_000;
/// The maximum number of signatures that a coordinator verifies in one batch.
const VERIFIED_TOGETHER: usize = 256;
/// The number of commands signed per second of warm-up, which is more than two cores can process.
const UNARY_PER_S: f64 = 60_000.0;
const STREAMED_PER_S: f64 = 1_000_000.0;
const ORDERS_PER_S: f64 = 200_000.0;
/// The factor by which the envelopes signed for a measured run exceed the warm-up's throughput,
/// because warm caches make the run faster.
const MARGIN: f64 = 1.6;
/// The number of envelopes in flight while accounts are being opened.
const OPENING_IN_FLIGHT: usize = 2_000;
/// The number of drilling work units per machine on a market, followed by the number of machines
/// per unit.
const UNITS_PER_MACHINE: usize = 10;
const REDUNDANCY: u32 = 4;
/// The number of benchmark work units per campaign (a published series of units), which stays
/// within the campaign size limit.
const CAMPAIGN_UNITS: usize = 5_000;
/// The time within which the cluster must have measured the speed of all machines.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(600);

/// The parameters of a measured load run against the cluster.
#[derive(Debug, Clone, Copy)]
pub struct RunShape {
    /// The number of calls in flight, or of envelopes when streaming.
    pub clients: usize,
    /// The duration of the measured run, in seconds.
    pub seconds: f64,
    /// The duration of the warm-up, in seconds.
    pub warm: f64,
    /// The number of commands per streamed envelope, or `None` for unary calls of one command.
    pub batch: Option<u32>,
    /// The schedule on which calls, or streamed envelopes, start.
    pub pace: LoadMode,
    /// The pause before the measured run, in seconds.
    pub pause: f64,
}

/// The results of a measured load run against the cluster.
#[derive(Debug, Clone)]
pub struct RunResult {
    /// The command counts, latencies and failures.
    pub stats: RunStats,
    /// The CPU time of all coordinators, in microseconds per command.
    pub members_us: f64,
    /// The CPU time of the load generator, in microseconds per command.
    pub client_us: f64,
    /// The part of the coordinators' CPU time spent verifying signatures at ingress, in
    /// microseconds per command.
    pub verify_us: f64,
    /// The number of synced log writes on all coordinators.
    pub syncs: f64,
    /// The index of the last log entry that each coordinator had applied after the run.
    pub applied: Vec<u64>,
    /// Whether the coordinators attested equal roots for a state that includes the whole run.
    pub roots_equal: bool,
    /// The number of rentals that started during the run.
    pub rented: u64,
}

impl RunResult {
    /// Returns whether all commands succeeded and all replicas agree.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.stats.errors() == 0 && self.stats.commands > 0 && self.roots_equal
    }
}

impl RunResult {
    /// Combines these results with those of the following run.
    #[must_use]
    pub fn followed_by(mut self, next: Self) -> Self {
        let (before, after) = (self.stats.commands as f64, next.stats.commands as f64);
        let mean = |a: f64, b: f64| (a * before + b * after) / (before + after).max(1.0);
        self.members_us = mean(self.members_us, next.members_us);
        self.client_us = mean(self.client_us, next.client_us);
        self.verify_us = mean(self.verify_us, next.verify_us);
        self.syncs += next.syncs;
        self.applied = next.applied;
        self.roots_equal &= next.roots_equal;
        self.rented += next.rented;
        self.stats.elapsed += next.stats.elapsed;
        self.stats.merge(next.stats);
        self
    }
}

/// A cluster of three coordinators with many funded accounts.
#[derive(Debug)]
pub struct Testbed {
    /// The coordinator processes.
    pub cluster: LocalCluster,
    people: AccountPool,
    connections: usize,
    runs: u64,
    /// The market workload, if the accounts place orders instead of making transfers.
    exchange: Option<Exchange>,
}

impl Testbed {
    /// Starts and bootstraps three coordinators, and opens this many funded accounts.
    ///
    /// # Errors
    /// Fails if the cluster does not start or an account cannot be opened.
    pub async fn open(
        program: &Path,
        tolerates: u32,
        home: Option<PathBuf>,
        accounts: usize,
        connections: usize,
    ) -> Result<Self> {
        let mut cluster = LocalCluster::start(program, crate::cluster::size(tolerates), home)?;
        cluster.bootstrap().await?;
        let people = AccountPool::new(cluster.cluster_id, accounts)?;
        let testbed = Self { cluster, people, connections, runs: 0, exchange: None };
        let started = Instant::now();
        let openings = testbed.people.openings(testbed.expires().await?)?;
        let opened = testbed.stream(openings, OPENING_IN_FLIGHT, None).await?;
        if opened.commands != 2 * accounts as u64 {
            return Err(format!("open the accounts: {:?}", opened.errors));
        }
        note(&format!("{accounts} accounts opened in {:.1} s", started.elapsed().as_secs_f64()));
        Ok(testbed)
    }

    /// Gives each account `each` machines, which are measured and offered. Later runs send orders
    /// instead of transfers.
    ///
    /// # Errors
    /// Fails if the machines cannot be enrolled, measured or offered in time.
    pub async fn open_market(&mut self, each: usize) -> Result<()> {
        let started = Instant::now();
        let fleet = Fleet::enrol(&self.cluster, &self.people, each).await?;
        let machines = self.people.len() * each;
        let units = machines * UNITS_PER_MACHINE / REDUNDANCY as usize;
        let campaign = |from: usize| {
            Kind::PublishCampaign(PublishCampaign {
                kernel: "fgemm".to_owned(),
                params: vec![64, 64, 64, 64, 0, 0, 0, 0],
                units: (units - from).min(CAMPAIGN_UNITS) as u32,
                redundancy: REDUNDANCY,
                ..PublishCampaign::default()
            })
        };
        let commands = (0..units)
            .step_by(CAMPAIGN_UNITS)
            .map(|from| Command { kind: Some(campaign(from)) })
            .collect();
        let payload = Batch { commands, linked: false, project: String::new() }.encode_to_vec();
        self.runs += 1;
        let admin = self.cluster.admin.as_ref().ok_or("the cluster has no admin")?;
        let id = people::command_id(self.runs, 0);
        let campaign =
            admin.seal(self.cluster.cluster_id, COMMANDS, id, self.expires().await?, payload);
        self.submit_all(vec![people::ready(campaign)]).await?;
        self.runs += 1;
        let exchange = Exchange::new(fleet, self.runs);
        self.submit_all(exchange.offers(&self.people, self.expires().await?)?).await?;
        self.exchange = Some(exchange);
        while self.on_offer().await? < machines {
            if started.elapsed() > MEASURE_TIMEOUT {
                return Err(format!("not all of {machines} machines are measured and offered"));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        note(&format!(
            "{machines} machines measured and offered in {:.1} s",
            started.elapsed().as_secs_f64()
        ));
        Ok(())
    }

    /// Gives each account `each` machines that stay connected and idle.
    ///
    /// # Errors
    /// Fails if a coordinator does not accept a session.
    pub async fn join(&self, each: usize) -> Result<Fleet> {
        Fleet::enrol(&self.cluster, &self.people, each).await
    }

    /// Returns the number of machines that can be rented now.
    async fn on_offer(&self) -> Result<usize> {
        let leader = &self.cluster.coordinators[self.cluster.leader().await?];
        let mut client = MarketClient::new(cluster::channel(&leader.ready.grpc)?);
        let found = client.search_offers(SearchOffersRequest::default()).await;
        Ok(found
            .map_err(|status| format!("search offers: {}", status.message()))?
            .into_inner()
            .total as usize)
    }

    /// Submits these signed envelopes to the cluster and fails unless all of them succeed.
    async fn submit_all(&self, work: Vec<EncodedRequest>) -> Result<()> {
        let (envelopes, stats) =
            (work.len() as u64, self.stream(work, OPENING_IN_FLIGHT, None).await?);
        if stats.calls == envelopes && stats.errors.is_empty() {
            Ok(())
        } else {
            Err(format!("prepare: {:?}", stats.errors))
        }
    }

    /// Warms up, signs the envelopes, runs the load, and waits until all coordinators have applied
    /// it and attested a state root.
    ///
    /// # Errors
    /// Fails if the cluster stops answering.
    pub async fn measure(&mut self, shape: &RunShape) -> Result<RunResult> {
        let batch = f64::from(shape.batch.unwrap_or(1));
        let max_per_s = match (shape.pace, shape.batch, &self.exchange) {
            (LoadMode::Open(per_s), _, _) => per_s,
            (LoadMode::Closed, None, _) => UNARY_PER_S,
            (LoadMode::Closed, Some(_), None) => STREAMED_PER_S / batch,
            (LoadMode::Closed, Some(_), Some(_)) => ORDERS_PER_S / batch,
        };
        let warm = self
            .sign((max_per_s * shape.warm).ceil() as usize + shape.clients, shape, shape.warm)
            .await?;
        let warm = self.run(warm, shape, shape.warm).await?;
        note(&format!("warm-up: {:.0} commands/s", warm.per_s()));
        let calls_per_s = match shape.pace {
            LoadMode::Open(per_s) => per_s,
            LoadMode::Closed => MARGIN * warm.calls as f64 / warm.elapsed.as_secs_f64(),
        };
        let work = self
            .sign(
                (calls_per_s * shape.seconds).ceil() as usize + shape.clients,
                shape,
                shape.seconds,
            )
            .await?;
        let verify_us = verify_us(&work)? / batch;
        if shape.pause > 0.0 {
            let pids: Vec<String> =
                self.cluster.coordinators.iter().map(|one| one.pid().to_string()).collect();
            note(&format!(
                "leader {}, processes {}",
                self.cluster.leader().await? + 1,
                pids.join(",")
            ));
            tokio::time::sleep(Duration::from_secs_f64(shape.pause)).await;
        }
        let own = || cpu_s(std::process::id());
        let rented = || self.exchange.as_ref().map_or(0, |exchange| exchange.fleet.rented());
        let rented_before = rented();
        let (members_before, own_before, syncs_before) =
            (self.cluster.cpu_s()?, own()?, self.cluster.metric_sum(SYNCS)?);
        let stats = self.run(work, shape, shape.seconds).await?;
        let (members, own) = (self.cluster.cpu_s()? - members_before, own()? - own_before);
        let syncs = self.cluster.metric_sum(SYNCS)? - syncs_before;
        let us_per_command = |seconds: f64| seconds * 1e6 / stats.commands.max(1) as f64;
        Ok(RunResult {
            members_us: us_per_command(members),
            client_us: us_per_command(own),
            verify_us,
            syncs,
            applied: self.cluster.applied(stats.index).await?,
            roots_equal: self.cluster.roots_equal(stats.index).await?,
            rented: rented() - rented_before,
            stats,
        })
    }

    /// Returns the leader's Raft term, which increases with every election.
    ///
    /// # Errors
    /// Fails if there is no leader.
    pub async fn term(&self) -> Result<u64> {
        let leader = self.cluster.leader().await?;
        Ok(self.cluster.coordinators[leader].status().await?.term)
    }

    async fn expires(&self) -> Result<u64> {
        let leader = self.cluster.leader().await?;
        Ok(self.cluster.coordinators[leader].status().await?.now_ms + LIFE_MS)
    }

    /// Signs the envelopes for a run of the given duration. For a market run, this also places the
    /// orders that stay in the book throughout.
    async fn sign(
        &mut self,
        calls: usize,
        shape: &RunShape,
        seconds: f64,
    ) -> Result<Vec<EncodedRequest>> {
        let started = Instant::now();
        let (batch, expires_ms) = (shape.batch.unwrap_or(1), self.expires().await?);
        self.runs += 2;
        let (waiting, run) = (self.runs - 1, self.runs);
        let work = match &self.exchange {
            None => self.people.transfers(run, calls, batch, expires_ms)?,
            Some(exchange) => {
                let work =
                    exchange.orders(&self.people, (waiting, run), calls, batch, expires_ms)?;
                let now_ms = self.expires().await? - LIFE_MS;
                self.submit_all(exchange.waiting(&self.people, waiting, seconds, now_ms)?).await?;
                work
            }
        };
        note(&format!(
            "{} envelopes signed in {:.1} s",
            work.len(),
            started.elapsed().as_secs_f64()
        ));
        Ok(work)
    }

    async fn run(
        &self,
        work: Vec<EncodedRequest>,
        shape: &RunShape,
        seconds: f64,
    ) -> Result<RunStats> {
        if shape.batch.is_some() {
            return self.stream(work, shape.clients, Some((seconds, shape.pace))).await;
        }
        let run = LoadRun {
            route: self.route(self.connections).await?,
            path: SUBMIT,
            work,
            read: parse_submit_reply as ResponseParser,
            clients: shape.clients,
            length: Duration::from_secs_f64(seconds),
        };
        Ok(drive::unary(run, shape.pace).await)
    }

    /// Streams envelopes for the given duration and mode, or all of them in a closed loop if
    /// `timed` is `None`.
    async fn stream(
        &self,
        work: Vec<EncodedRequest>,
        in_flight: usize,
        timed: Option<(f64, LoadMode)>,
    ) -> Result<RunStats> {
        let streams = self.connections.min(in_flight);
        let (seconds, pace) = timed.unwrap_or((3_600.0, LoadMode::Closed));
        let run = LoadRun {
            route: self.route(streams).await?,
            path: STREAM,
            work,
            read: parse_submit_reply as ResponseParser,
            clients: in_flight,
            length: Duration::from_secs_f64(seconds),
        };
        Ok(drive::streamed(run, streams, pace).await)
    }

    async fn route(&self, connections: usize) -> Result<Arc<Route>> {
        let addresses = self.cluster.coordinators.iter().map(|one| one.address.clone()).collect();
        Ok(Arc::new(Route::new(addresses, connections, self.cluster.leader().await?)?))
    }
}

/// Parses a response of `Ledger.Submit` and returns its log index.
///
/// # Errors
/// Returns the name of the first refusal.
pub fn parse_submit_reply(answer: &Bytes) -> Result<u64> {
    let reply = SubmitReply::decode(answer.clone()).map_err(with_context("read an answer"))?;
    match reply.outcomes.iter().find(|outcome| outcome.code != 0) {
        Some(refused) => Err(refused.name.clone()),
        None => Ok(reply.index),
    }
}

/// Returns the CPU time in microseconds to verify one signature, using the same function and batch
/// size as ingress validation. The time is measured here because the coordinators' threads mix
/// verification with other work.
fn verify_us(work: &[EncodedRequest]) -> Result<f64> {
    let read = |ready: &EncodedRequest| SubmitRequest::decode(ready.request.clone()).ok()?.envelope;
    let envelopes: Vec<_> = work.iter().take(VERIFIED).filter_map(read).collect();
    let envelopes: Vec<_> = envelopes.iter().collect();
    let (known, before) = (KnownKeys::default(), thread_cpu_us());
    for batch in envelopes.chunks(VERIFIED_TOGETHER) {
        for result in envelope::verify_all(batch, &known) {
            result.map_err(with_context("check an own signature"))?;
        }
    }
    Ok((thread_cpu_us() - before) / envelopes.len().max(1) as f64)
}

/// Returns this thread's CPU time so far, in microseconds.
fn thread_cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}
