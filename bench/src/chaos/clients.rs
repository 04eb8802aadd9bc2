//! Clients that send transfers and reads at a steady rate through proxies. Each envelope is resent
//! unchanged until its outcome arrives or the run ends.

use super::{Acked, Journal, Read, SentTransfer};
use crate::{
    Result,
    people::{self, AccountPool, DRAW, Pair},
    route::Route,
    wire, with_context,
};
use matrixai_proto::v1::{Account, GetAccountRequest, SubmitReply};
use prost::Message as _;
use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::watch, task::JoinSet, time::timeout};
use tonic::Status;

const SUBMIT: &str = "/matrixai.v1.Ledger/Submit";
const GET_ACCOUNT: &str = "/matrixai.v1.Accounts/GetAccount";
/// The timeout after which a call is retried on another coordinator, which is needed because a
/// paused coordinator keeps its connections open. The value is far above normal latency but short
/// enough to find a new leader quickly.
const ATTEMPT_WAIT: Duration = Duration::from_millis(500);
/// The pause before a client retries a failed call.
const PAUSE: Duration = Duration::from_millis(20);
/// The number of sink accounts, which only receive transfers and whose balances the clients read.
pub const SINKS: usize = 16;
/// One client call in this many is a balance read, and the others are transfers.
const READ_EVERY: u64 = 10;
/// The lifetime of an envelope in milliseconds, which is longer than a chaos run.
const LIFE_MS: u64 = 590_000;

/// The state that the clients share with the fault injector.
#[derive(Debug)]
pub struct SharedClientState {
    /// The accounts and their signing keys. The first [`SINKS`] accounts only receive transfers.
    pub people: AccountPool,
    /// The tracker that directs the clients' calls to the current leader.
    pub route: Arc<Route>,
    /// The start time of the run.
    pub started: Instant,
    /// The ledger time at the start of the run, in milliseconds.
    pub ledger_ms: u64,
    /// The number of acknowledgements so far, and the most recently acknowledged transfer.
    pub acks: watch::Sender<(u64, Option<SentTransfer>)>,
    next: AtomicU64,
}

impl SharedClientState {
    /// Creates the shared state for a run that starts now.
    #[must_use]
    pub fn new(people: AccountPool, route: Arc<Route>, ledger_ms: u64) -> Self {
        let acks = watch::Sender::new((0, None));
        Self { people, route, started: Instant::now(), ledger_ms, acks, next: AtomicU64::new(0) }
    }

    /// Returns the microseconds since the start of the run.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns the number of acknowledged transfers.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.acks.borrow().0
    }

    /// Waits until an acknowledgement shows that the cluster has recovered from a fault that
    /// coordinator `faulty` has just suffered, and returns its arrival time in microseconds.
    pub async fn recovered(&self, faulty: usize) -> u64 {
        let (fault_us, mut acks) = (self.now_us(), self.acks.subscribe());
        loop {
            // The wait cannot fail, because `self` owns the channel's sender.
            let _ = acks.changed().await;
            let newest = acks.borrow_and_update().1.clone();
            if let Some(at_us) = newest.and_then(|sent| sent.recovery_us(faulty, fault_us)) {
                return at_us;
            }
        }
    }

    /// Waits until the total number of acknowledgements reaches `count`.
    pub async fn acked_in_all(&self, count: u64) {
        let mut acks = self.acks.subscribe();
        // The wait cannot fail, because `self` owns the channel's sender.
        let _ = acks.wait_for(|(all, _)| *all >= count).await;
    }

    fn expires_ms(&self) -> u64 {
        self.ledger_ms + self.now_us() / 1_000 + LIFE_MS
    }

    /// Sends one transfer and retries it until it is acknowledged, or until an attempt fails after
    /// `until` has become true.
    async fn transfer(
        &self,
        number: u64,
        client: usize,
        until: &watch::Receiver<bool>,
    ) -> (SentTransfer, Option<String>) {
        let sink = (number % SINKS as u64) as usize;
        let payers = self.people.len() - SINKS;
        let from = SINKS + (number as usize / SINKS) % payers;
        let id = people::command_id(1, usize::try_from(number).unwrap_or(usize::MAX));
        let envelope = self.people.one_transfer(Pair { from, to: sink }, id, self.expires_ms());
        let request = people::ready(envelope).request;
        let mut sent = SentTransfer { id, sink, invoked_us: self.now_us(), acked: None };
        loop {
            let (node, channel) = self.route.leader_channel(client);
            match timeout(ATTEMPT_WAIT, wire::unary(channel, SUBMIT, request.clone())).await {
                Ok(Ok(answer)) => {
                    let at_us = self.now_us();
                    return match read_outcome(&answer) {
                        Ok(index) => {
                            sent.acked = Some(Acked { at_us, index, node });
                            self.acks.send_modify(|acks| *acks = (acks.0 + 1, Some(sent.clone())));
                            (sent, None)
                        }
                        Err(refusal) => (sent, Some(refusal)),
                    };
                }
                Ok(Err(status)) => self.route.refused(node, &status),
                Err(_) => self.route.refused(node, &Status::deadline_exceeded("no answer")),
            }
            if *until.borrow() {
                return (sent, None);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Performs one linearizable read, or returns `None` if it was not answered.
    async fn read(&self, number: u64, client: usize) -> Option<Read> {
        let sink = (number / READ_EVERY % SINKS as u64) as usize;
        let invoked_us = self.now_us();
        let received = self.received(sink, client).await.ok()?;
        Some(Read { sink, invoked_us, answered_us: self.now_us(), received })
    }

    /// Returns the amount that a sink has received, using a linearizable read.
    ///
    /// # Errors
    /// Fails if the read is not answered.
    pub async fn received(&self, sink: usize, client: usize) -> Result<u64> {
        let (node, channel) = self.route.leader_channel(client);
        let request =
            GetAccountRequest { account: self.people.account(sink).0.to_vec() }.encode_to_vec();
        let answer =
            match timeout(ATTEMPT_WAIT, wire::unary(channel, GET_ACCOUNT, request.into())).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(status)) => {
                    self.route.refused(node, &status);
                    return Err(status.message().to_owned());
                }
                Err(_) => return Err("no answer".to_owned()),
            };
        let account = Account::decode(answer).map_err(with_context("read an account"))?;
        let balance: u128 = account.balance.parse().map_err(with_context("read a balance"))?;
        let received = balance
            .checked_sub(DRAW)
            .ok_or("read a balance: a sink has less than its initial funds")?;
        u64::try_from(received).map_err(with_context("read a balance"))
    }
}

fn read_outcome(answer: &prost::bytes::Bytes) -> Result<u64> {
    let reply = SubmitReply::decode(answer.clone()).map_err(with_context("read an answer"))?;
    match reply.outcomes.first() {
        Some(outcome) if outcome.code == 0 => Ok(reply.index),
        Some(outcome) => Err(outcome.name.clone()),
        None => Err("no outcome".to_owned()),
    }
}

/// Runs the clients at the given total rate until `stop` is set, then lets each call in flight
/// finish its current attempt. Returns the journal and any refusals, of which there should be none.
pub async fn run(
    shared: Arc<SharedClientState>,
    clients: usize,
    per_s: f64,
    stop: watch::Receiver<bool>,
) -> (Journal, Vec<String>) {
    let journal = Arc::new(Mutex::new((Journal::default(), Vec::new())));
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        let (shared, stop, journal) = (shared.clone(), stop.clone(), journal.clone());
        tasks.spawn(async move {
            let (mut seen, mut refusals) = (Journal::default(), Vec::new());
            while !*stop.borrow() {
                let number = shared.next.fetch_add(1, Ordering::Relaxed);
                let due = shared.started + Duration::from_secs_f64(number as f64 / per_s);
                // Clients that fall behind schedule after a fault catch up as fast as they can.
                tokio::time::sleep_until(due.into()).await;
                if number % READ_EVERY == 0 {
                    seen.reads.extend(shared.read(number, client).await);
                } else {
                    let (sent, refused) = shared.transfer(number, client, &stop).await;
                    seen.sent.push(sent);
                    refusals.extend(refused);
                }
            }
            let mut all = journal.lock().unwrap_or_else(PoisonError::into_inner);
            all.0.sent.append(&mut seen.sent);
            all.0.reads.append(&mut seen.reads);
            all.1.append(&mut refusals);
        });
    }
    while tasks.join_next().await.is_some() {}
    let mut all = journal.lock().unwrap_or_else(PoisonError::into_inner);
    (std::mem::take(&mut all.0), std::mem::take(&mut all.1))
}
