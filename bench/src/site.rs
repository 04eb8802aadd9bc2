//! A founded cluster with open accounts, and the runs on it: warm-up, signing, the measured run, what it cost, and whether
//! all replicas agree afterwards.

use crate::{
    Result,
    cluster::{self, LocalCluster},
    with_context,
    drive::{self, LoadMode, LoadRun, RunStats},
    exchange::Exchange,
    fleet::Fleet,
    measure::cpu_s,
    people::{self, AccountPool, EncodedRequest},
    report::note,
    route::Route,
    wire::Reader,
};
use matrixai_proto::{
    envelope::{self, COMMANDS, KnownKeys},
    v1::{
        Batch, Command, PublishCampaign, SearchOffersRequest, SubmitReply, SubmitRequest, command::Kind,
        market_client::MarketClient,
    },
};
use prost::{Message as _, bytes::Bytes};
use rustix::time::{ClockId, clock_gettime};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// Path of a unary submission.
pub const SUBMIT: &str = "/matrixai.v1.Ledger/Submit";
const STREAM: &str = "/matrixai.v1.Ledger/SubmitStream";
/// Counter of the log's synced writes, on each coordinator.
const SYNCS: &str = "matrixai_log_syncs_total";
/// Life of an envelope ahead of ledger time, ms: signing and the run fit in; the cluster allows ten minutes.
pub const LIFE_MS: u64 = 590_000;
/// Envelopes whose verification is timed.
const VERIFIED: usize = 2_000;
/// Signatures that a coordinator checks together at most.
const VERIFIED_TOGETHER: usize = 64;
/// Signed for a warm-up, commands a second of it: more than two cores decide.
const UNARY_PER_S: f64 = 60_000.0;
const STREAMED_PER_S: f64 = 1_000_000.0;
const ORDERS_PER_S: f64 = 200_000.0;
/// Signed for a measured run, as a multiple of what the warm-up decided: caches and tables are warmer then.
const MARGIN: f64 = 1.6;
/// In flight while accounts are opened.
const OPENING_IN_FLIGHT: usize = 2_000;
/// Drilling units that measure the machines of a market, and the machines that each is given to.
const UNITS_A_MACHINE: usize = 10;
const REDUNDANCY: u32 = 4;
/// Units of one campaign, which has a limit.
const CAMPAIGN_UNITS: usize = 5_000;
/// Machines are measured within this time.
const DRILLED: Duration = Duration::from_secs(600);

/// What is run.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// Calls (streamed: envelopes) in flight.
    pub clients: usize,
    /// Length of the measured run, s.
    pub seconds: f64,
    /// Length of the run before it, s.
    pub warm: f64,
    /// Commands an envelope over streams; none for unary calls of one command.
    pub batch: Option<u32>,
    /// When calls begin, which are envelopes where they are streamed.
    pub pace: LoadMode,
    /// A pause before the measured run, s.
    pub pause: f64,
}

/// What a measured run was.
#[derive(Debug, Clone)]
pub struct Measured {
    /// Commands, latencies, failures.
    pub tally: RunStats,
    /// Processor time of all coordinators together, µs a command.
    pub members_us: f64,
    /// Processor time of this process, µs a command.
    pub client_us: f64,
    /// Of the members' time, the part that checks signatures, µs a command (once, at the edge).
    pub verify_us: f64,
    /// Synced writes of the log on all coordinators.
    pub syncs: f64,
    /// Applied index of each coordinator afterwards.
    pub applied: Vec<u64>,
    /// Whether they attested equal roots of a state that holds all of it.
    pub roots_equal: bool,
    /// Machines that were rented meanwhile.
    pub rented: u64,
}

impl Measured {
    /// Whether everything was decided as wanted, everywhere alike.
    #[must_use]
    pub fn good(&self) -> bool {
        self.tally.errors() == 0 && self.tally.commands > 0 && self.roots_equal
    }
}

impl Measured {
    /// Adds another run behind this one.
    #[must_use]
    pub fn and(mut self, next: Self) -> Self {
        let (before, after) = (self.tally.commands as f64, next.tally.commands as f64);
        let mean = |a: f64, b: f64| (a * before + b * after) / (before + after).max(1.0);
        self.members_us = mean(self.members_us, next.members_us);
        self.client_us = mean(self.client_us, next.client_us);
        self.verify_us = mean(self.verify_us, next.verify_us);
        self.syncs += next.syncs;
        self.applied = next.applied;
        self.roots_equal &= next.roots_equal;
        self.rented += next.rented;
        self.tally.elapsed += next.tally.elapsed;
        self.tally.merge(next.tally);
        self
    }
}

/// Three coordinators and many accounts.
#[derive(Debug)]
pub struct Site {
    /// The coordinators.
    pub cluster: LocalCluster,
    people: AccountPool,
    connections: usize,
    runs: u64,
    /// Where they order machines instead of paying each other.
    exchange: Option<Exchange>,
}

impl Site {
    /// Starts and founds three coordinators and opens this many accounts, each with money.
    ///
    /// # Errors
    /// When any of it fails.
    pub async fn open(program: &Path, home: Option<PathBuf>, accounts: usize, connections: usize) -> Result<Self> {
        let mut cluster = LocalCluster::start(program, 3, home)?;
        cluster.bootstrap().await?;
        let people = AccountPool::new(cluster.cluster_id, accounts)?;
        let site = Self { cluster, people, connections, runs: 0, exchange: None };
        let started = Instant::now();
        let openings = site.people.openings(site.expires().await?)?;
        let opened = site.stream(openings, OPENING_IN_FLIGHT, None).await?;
        if opened.commands != 2 * accounts as u64 {
            return Err(format!("open the accounts: {:?}", opened.errors));
        }
        note(&format!("{accounts} accounts opened in {:.1} s", started.elapsed().as_secs_f64()));
        Ok(site)
    }

    /// Gives each account so many machines, which are measured and offered. From now on orders are run, no transfers.
    ///
    /// # Errors
    /// When any of it fails.
    pub async fn trade(&mut self, each: usize) -> Result<()> {
        let started = Instant::now();
        let fleet = Fleet::enrol(&self.cluster, &self.people, each).await?;
        let machines = self.people.len() * each;
        let units = machines * UNITS_A_MACHINE / REDUNDANCY as usize;
        let campaign = |from: usize| {
            Kind::PublishCampaign(PublishCampaign {
                kernel: "fgemm".to_owned(),
                params: vec![64, 64, 64, 64, 0, 0, 0, 0],
                units: (units - from).min(CAMPAIGN_UNITS) as u32,
                redundancy: REDUNDANCY,
                ..PublishCampaign::default()
            })
        };
        let commands = (0..units).step_by(CAMPAIGN_UNITS).map(|from| Command { kind: Some(campaign(from)) }).collect();
        let payload = Batch { commands, linked: false }.encode_to_vec();
        self.runs += 1;
        let admin = self.cluster.admin.as_ref().ok_or("the cluster has no admin")?;
        let id = people::command_id(self.runs, 0);
        let campaign = admin.seal(self.cluster.cluster_id, COMMANDS, id, self.expires().await?, payload);
        self.done(vec![people::ready(campaign)]).await?;
        self.runs += 1;
        let exchange = Exchange::new(fleet, self.runs);
        self.done(exchange.offers(&self.people, self.expires().await?)?).await?;
        self.exchange = Some(exchange);
        while self.on_offer().await? < machines {
            if started.elapsed() > DRILLED {
                return Err(format!("not all of {machines} machines are measured and offered"));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        note(&format!("{machines} machines measured and offered in {:.1} s", started.elapsed().as_secs_f64()));
        Ok(())
    }

    /// Gives each account so many machines, which are there and do nothing.
    ///
    /// # Errors
    /// When a coordinator does not welcome one.
    pub async fn join(&self, each: usize) -> Result<Fleet> {
        Fleet::enrol(&self.cluster, &self.people, each).await
    }

    /// Machines that can be rented now.
    async fn on_offer(&self) -> Result<usize> {
        let leader = &self.cluster.coordinators[self.cluster.leader().await?];
        let mut client = MarketClient::new(cluster::channel(&leader.ready.grpc)?);
        let found = client.search_offers(SearchOffersRequest::default()).await;
        Ok(found.map_err(|status| format!("search offers: {}", status.message()))?.into_inner().total as usize)
    }

    /// Has these envelopes decided, all as wanted.
    async fn done(&self, work: Vec<EncodedRequest>) -> Result<()> {
        let (envelopes, tally) = (work.len() as u64, self.stream(work, OPENING_IN_FLIGHT, None).await?);
        if tally.calls == envelopes && tally.errors.is_empty() {
            Ok(())
        } else {
            Err(format!("prepare: {:?}", tally.errors))
        }
    }

    /// Warms up, signs, runs, and waits until all coordinators have applied it and attested a root.
    ///
    /// # Errors
    /// When the cluster stops answering.
    pub async fn measure(&mut self, shape: &Shape) -> Result<Measured> {
        let batch = f64::from(shape.batch.unwrap_or(1));
        let most_per_s = match (shape.pace, shape.batch, &self.exchange) {
            (LoadMode::Open(per_s), _, _) => per_s,
            (LoadMode::Closed, None, _) => UNARY_PER_S,
            (LoadMode::Closed, Some(_), None) => STREAMED_PER_S / batch,
            (LoadMode::Closed, Some(_), Some(_)) => ORDERS_PER_S / batch,
        };
        let warm = self.sign((most_per_s * shape.warm).ceil() as usize + shape.clients, shape, shape.warm).await?;
        let warm = self.run(warm, shape, shape.warm).await?;
        note(&format!("warm-up: {:.0} commands/s", warm.per_s()));
        let calls_per_s = match shape.pace {
            LoadMode::Open(per_s) => per_s,
            LoadMode::Closed => MARGIN * warm.calls as f64 / warm.elapsed.as_secs_f64(),
        };
        let work =
            self.sign((calls_per_s * shape.seconds).ceil() as usize + shape.clients, shape, shape.seconds).await?;
        let verify_us = verify_us(&work)? / batch;
        if shape.pause > 0.0 {
            let pids: Vec<String> = self.cluster.coordinators.iter().map(|one| one.pid().to_string()).collect();
            note(&format!("leader {}, processes {}", self.cluster.leader().await? + 1, pids.join(",")));
            tokio::time::sleep(Duration::from_secs_f64(shape.pause)).await;
        }
        let own = || cpu_s(std::process::id());
        let rented = || self.exchange.as_ref().map_or(0, |exchange| exchange.fleet.rented());
        let rented_before = rented();
        let (members_before, own_before, syncs_before) = (self.cluster.cpu_s()?, own()?, self.cluster.metric_sum(SYNCS)?);
        let tally = self.run(work, shape, shape.seconds).await?;
        let (members, own) = (self.cluster.cpu_s()? - members_before, own()? - own_before);
        let syncs = self.cluster.metric_sum(SYNCS)? - syncs_before;
        let us_per_command = |seconds: f64| seconds * 1e6 / tally.commands.max(1) as f64;
        Ok(Measured {
            members_us: us_per_command(members),
            client_us: us_per_command(own),
            verify_us,
            syncs,
            applied: self.cluster.applied(tally.index).await?,
            roots_equal: self.cluster.roots_equal(tally.index).await?,
            rented: rented() - rented_before,
            tally,
        })
    }

    /// The leader's term: it grows with every election.
    ///
    /// # Errors
    /// When there is no leader.
    pub async fn term(&self) -> Result<u64> {
        let leader = self.cluster.leader().await?;
        Ok(self.cluster.coordinators[leader].status().await?.term)
    }

    async fn expires(&self) -> Result<u64> {
        let leader = self.cluster.leader().await?;
        Ok(self.cluster.coordinators[leader].status().await?.now_ms + LIFE_MS)
    }

    /// Signs what a run of so many seconds sends. Of orders, those that wait throughout the run are placed now.
    async fn sign(&mut self, calls: usize, shape: &Shape, seconds: f64) -> Result<Vec<EncodedRequest>> {
        let started = Instant::now();
        let (batch, expires_ms) = (shape.batch.unwrap_or(1), self.expires().await?);
        self.runs += 2;
        let (waiting, run) = (self.runs - 1, self.runs);
        let work = match &self.exchange {
            None => self.people.transfers(run, calls, batch, expires_ms)?,
            Some(exchange) => {
                let work = exchange.orders(&self.people, (waiting, run), calls, batch, expires_ms)?;
                let now_ms = self.expires().await? - LIFE_MS;
                self.done(exchange.waiting(&self.people, waiting, seconds, now_ms)?).await?;
                work
            }
        };
        note(&format!("{} envelopes signed in {:.1} s", work.len(), started.elapsed().as_secs_f64()));
        Ok(work)
    }

    async fn run(&self, work: Vec<EncodedRequest>, shape: &Shape, seconds: f64) -> Result<RunStats> {
        if shape.batch.is_some() {
            return self.stream(work, shape.clients, Some((seconds, shape.pace))).await;
        }
        let run = LoadRun {
            route: self.route(self.connections).await?,
            path: SUBMIT,
            work,
            read: decided as Reader,
            clients: shape.clients,
            length: Duration::from_secs_f64(seconds),
        };
        Ok(drive::unary(run, shape.pace).await)
    }

    /// Streams envelopes for so many seconds at a pace, or all of them as fast as they are decided.
    async fn stream(&self, work: Vec<EncodedRequest>, in_flight: usize, timed: Option<(f64, LoadMode)>) -> Result<RunStats> {
        let streams = self.connections.min(in_flight);
        let (seconds, pace) = timed.unwrap_or((3_600.0, LoadMode::Closed));
        let run = LoadRun {
            route: self.route(streams).await?,
            path: STREAM,
            work,
            read: decided as Reader,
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

/// Reads an answer of `Ledger.Submit`: the index, or the first refusal.
///
/// # Errors
/// The refusal's name.
pub fn decided(answer: &Bytes) -> Result<u64> {
    let reply = SubmitReply::decode(answer.clone()).map_err(with_context("read an answer"))?;
    match reply.outcomes.iter().find(|outcome| outcome.code != 0) {
        Some(refused) => Err(refused.name.clone()),
        None => Ok(reply.index),
    }
}

/// Processor time of checking one signature of this work by the edge's own function and in batches of its size, µs. Measured
/// here because the coordinators' threads do everything at once.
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

/// Processor time of this thread so far, µs.
fn thread_cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}
