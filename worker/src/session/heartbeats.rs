//! Sends heartbeats to all coordinators of a cluster that tolerates a dishonest one, so that none of them can
//! declare this machine lost. The replies give the ledger time, and reveal assignments that a session has omitted.

use super::confirming::{Confirmer, Hint};
use crate::coordinators::Coordinator;
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::{
    v1::{HeartbeatReply, HeartbeatRequest, witness_client::WitnessClient},
    voters::Voters,
};
use matrixai_protocol::ids::machine_id;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval, timeout};

/// The interval between two heartbeats to one coordinator.
const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a reply counts, in ms.
const REPLY_MS: u64 = 3_000;
/// The number of intervals after which the next coordinator is asked for changes of the voters, which is 30 s.
const REFRESH_INTERVALS: usize = 60;

/// A voter's newest reply.
#[derive(Debug)]
struct Reading {
    ledger_ms: u64,
    /// The local time of its arrival, in ms.
    at_ms: u64,
    assignments: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Heartbeats<'a> {
    confirmer: &'a Confirmer,
    /// The newest challenge from each address that no call is in flight to.
    challenges: BTreeMap<String, Vec<u8>>,
    calling: BTreeSet<String>,
    /// The readings by the voter's key, because one coordinator can have many addresses.
    readings: BTreeMap<[u8; 32], Reading>,
    /// The keys on which the voters and this worker disagreed in the previous interval.
    differing: BTreeSet<String>,
}

impl<'a> Heartbeats<'a> {
    pub(super) const fn new(confirmer: &'a Confirmer) -> Self {
        Self {
            confirmer,
            challenges: BTreeMap::new(),
            calling: BTreeSet::new(),
            readings: BTreeMap::new(),
            differing: BTreeSet::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let Confirmer { coordinators, sealer, .. } = self.confirmer;
        let (mut ticks, mut count) = (interval(INTERVAL), 0);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut calls, mut refreshes) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            tokio::select! {
                _ = ticks.tick() => count += 1,
                Some(()) = refreshes.next() => continue,
                Some((address, reply)) = calls.next() => {
                    self.record(address, reply);
                    continue;
                }
            }
            // A cluster may begin to tolerate a dishonest coordinator at any time.
            if count % REFRESH_INTERVALS == 0 {
                let coordinator = coordinators.at(count / REFRESH_INTERVALS);
                refreshes.push(async move {
                    coordinators.refresh(sealer.cluster_id(), &coordinator).await
                });
            }
            let Some(voters) = coordinators.distrusted() else { continue };
            self.compare(&voters);
            for coordinator in coordinators.preferred_first() {
                if self.calling.insert(coordinator.address.clone()) {
                    let claim = sealer.heartbeat(
                        self.challenges.remove(&coordinator.address).unwrap_or_default(),
                    );
                    calls.push(call(coordinator, HeartbeatRequest { claim: Some(claim) }));
                }
            }
        }
    }

    fn record(&mut self, address: String, reply: Option<HeartbeatReply>) {
        let Confirmer { coordinators, sealer, clock, .. } = self.confirmer;
        self.calling.remove(&address);
        let Some((reply, voters)) = reply.zip(coordinators.distrusted()) else { return };
        let machine = machine_id(sealer.cluster_id(), &sealer.machine_key());
        if let Some((key, ledger_ms)) = reply.signed_time(&voters, &machine)
            && self.readings.get(&key).is_none_or(|known| known.ledger_ms < ledger_ms)
        {
            let assignments = reply.assignments.into_iter().collect();
            self.readings.insert(key, Reading { ledger_ms, at_ms: clock.now_ms(), assignments });
        }
        self.challenges.insert(address, reply.challenge);
    }

    /// Sets the clock to a time that an honest voter has reached, and hints at the assignments on which f + 1
    /// voters have disagreed with this worker twice in a row.
    fn compare(&mut self, voters: &Voters) {
        let (clock, needed) = (&self.confirmer.clock, voters.one_honest());
        let now_ms = clock.now_ms();
        let is_recent = |of: &&Reading| now_ms - of.at_ms <= REPLY_MS;
        let recent: Vec<&Reading> =
            voters.keys.iter().filter_map(|key| self.readings.get(key)).filter(is_recent).collect();
        let mut times: Vec<u64> =
            recent.iter().map(|of| of.ledger_ms.saturating_add(now_ms - of.at_ms)).collect();
        times.sort_unstable();
        if let Some(ledger_ms) = times.iter().rev().nth(needed - 1) {
            clock.observe(*ledger_ms);
        }
        let assigned = self.confirmer.assigned();
        let differs = |key: &&String| {
            recent
                .iter()
                .filter(|of| of.assignments.contains(*key) != assigned.contains(*key))
                .count()
                >= needed
        };
        let keys = recent.iter().flat_map(|of| &of.assignments).chain(&assigned);
        let differing: BTreeSet<String> = keys.filter(differs).cloned().collect();
        differing
            .intersection(&self.differing)
            .for_each(|key| self.confirmer.hint(Hint::Assignment(key.clone())));
        self.differing = differing;
    }
}

async fn call(
    coordinator: Arc<Coordinator>,
    request: HeartbeatRequest,
) -> (String, Option<HeartbeatReply>) {
    let reply =
        timeout(TIMEOUT, WitnessClient::new(coordinator.channel.clone()).heartbeat(request)).await;
    (coordinator.address.clone(), reply.ok().and_then(Result::ok).map(tonic::Response::into_inner))
}
