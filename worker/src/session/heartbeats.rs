//! Sends heartbeats to all coordinators of a cluster that tolerates a dishonest one, so that none of them can
//! declare this machine lost. The replies give the ledger time, and reveal assignments that a session has omitted.

use super::confirming::{Confirmer, Hint};
use crate::coordinators::Coordinator;
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::{
    heartbeat::{HeartbeatClient, INTERVAL_MS},
    v1::{HeartbeatReply, HeartbeatRequest, witness_client::WitnessClient},
    voters::Voters,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::Code;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a reply counts beyond its pause, in ms.
const REPLY_MS: u64 = 3_000;
/// The time after which the next coordinator is asked for changes of the voters, in ms.
const REFRESH_MS: u64 = 30_000;
/// A machine that pauses its heartbeats asks only once in this many pauses, if that is rarer.
const REFRESH_PAUSES: u64 = 10;

/// A voter's newest reply.
#[derive(Debug)]
struct Reading {
    ledger_ms: u64,
    /// The local time of its arrival, in ms.
    at_ms: u64,
    /// The pause that it has granted, in ms, or 0 once the machine has ended that pause.
    pause_ms: u64,
    assignments: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Heartbeats<'a> {
    confirmer: &'a Confirmer,
    /// The clients by the coordinator's address.
    clients: BTreeMap<String, HeartbeatClient>,
    /// Whether the machine had a confirmed assignment at the beginning of this interval.
    is_busy: bool,
    /// The readings by the voter's key, because one coordinator can have many addresses.
    readings: BTreeMap<[u8; 32], Reading>,
    /// The keys on which the voters and this worker disagreed in the previous interval.
    differing: BTreeSet<String>,
}

impl<'a> Heartbeats<'a> {
    pub(super) const fn new(confirmer: &'a Confirmer) -> Self {
        Self {
            confirmer,
            clients: BTreeMap::new(),
            is_busy: false,
            readings: BTreeMap::new(),
            differing: BTreeSet::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let Confirmer { coordinators, sealer, clock, .. } = self.confirmer;
        let mut ticks = interval(Duration::from_millis(INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut calls, mut refreshes) = (FuturesUnordered::new(), FuturesUnordered::new());
        let (mut unrefreshed_ms, mut refresh_count) = (0, 0);
        loop {
            tokio::select! {
                _ = ticks.tick() => unrefreshed_ms += INTERVAL_MS,
                Some(()) = refreshes.next() => continue,
                Some((coordinator, reply)) = calls.next() => {
                    let coordinator: Arc<Coordinator> = coordinator;
                    self.record(&coordinator.address, reply);
                    // The steps of a key exchange do not wait for the next interval.
                    if coordinators.distrusted().is_some()
                        && let Some(request) = self.request(&coordinator.address, clock.now_ms())
                    {
                        calls.push(call(coordinator, request));
                    }
                    continue;
                }
            }
            // A cluster may begin to tolerate a dishonest coordinator at any time.
            if unrefreshed_ms >= self.refresh_interval_ms() {
                (unrefreshed_ms, refresh_count) = (0, refresh_count + 1);
                let coordinator = coordinators.at(refresh_count);
                refreshes.push(async move {
                    coordinators.refresh(sealer.cluster_id(), &coordinator).await
                });
            }
            let Some(voters) = coordinators.distrusted() else { continue };
            // Only a confirmed assignment ends the pauses, so that one coordinator cannot make all
            // machines call the others at the full rate.
            self.is_busy = !self.confirmer.assigned().is_empty();
            if self.is_busy {
                self.clients.values_mut().for_each(HeartbeatClient::resume);
                self.readings.values_mut().for_each(|reading| reading.pause_ms = 0);
            }
            self.readings.retain(|key, _| voters.keys.contains(key));
            self.compare(&voters);
            for coordinator in coordinators.preferred_first() {
                // Each request is sent at the tick that is nearest to its time.
                let until_ms = clock.now_ms() + INTERVAL_MS / 2;
                if let Some(request) = self.request(&coordinator.address, until_ms) {
                    calls.push(call(coordinator, request));
                }
            }
        }
    }

    fn refresh_interval_ms(&self) -> u64 {
        let pause_ms = self.readings.values().map(|reading| reading.pause_ms).min();
        // A single reading may be that of a dishonest voter.
        let pause_ms = pause_ms.filter(|_| self.readings.len() > 1).unwrap_or(0);
        REFRESH_MS.max(REFRESH_PAUSES * pause_ms)
    }

    /// Returns the next request to an address, if it is due by the local time `until_ms`.
    fn request(&mut self, address: &str, until_ms: u64) -> Option<HeartbeatRequest> {
        let Confirmer { sealer, clock, .. } = self.confirmer;
        let new = || HeartbeatClient::new(sealer.cluster_id(), sealer.machine_key());
        let client = self.clients.entry(address.to_owned()).or_insert_with(new);
        let sign = |id, challenge| sealer.heartbeat(id, challenge);
        (client.due_at()? <= until_ms).then(|| client.request(self.is_busy, clock.now_ms(), sign))
    }

    fn record(&mut self, address: &str, reply: Result<HeartbeatReply, Code>) {
        let Confirmer { coordinators, clock, .. } = self.confirmer;
        let Some(client) = self.clients.get_mut(address) else { return };
        let reply = match reply {
            Ok(reply) => client.on_reply(reply, &coordinators.distrusted().unwrap_or_default()),
            Err(code) => return client.on_failure(code == Code::Unauthenticated),
        };
        if let Some(reply) = reply
            && self.readings.get(&reply.voter).is_none_or(|known| {
                // The first proof follows the key exchange so closely that the time may be the same.
                (known.ledger_ms, known.pause_ms) < (reply.ledger_ms, reply.pause_ms)
            })
        {
            let reading = Reading {
                ledger_ms: reply.ledger_ms,
                at_ms: clock.now_ms(),
                pause_ms: reply.pause_ms,
                assignments: reply.assignments.into_iter().collect(),
            };
            self.readings.insert(reply.voter, reading);
        }
    }

    /// Sets the clock to a time that an honest voter has reached, and hints at the assignments on which f + 1
    /// voters have disagreed with this worker twice in a row.
    fn compare(&mut self, voters: &Voters) {
        let (clock, needed) = (&self.confirmer.clock, voters.one_honest());
        let now_ms = clock.now_ms();
        let is_recent = |of: &&Reading| now_ms - of.at_ms <= of.pause_ms + REPLY_MS;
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
) -> (Arc<Coordinator>, Result<HeartbeatReply, Code>) {
    let mut witness = WitnessClient::new(coordinator.channel.clone());
    let reply = match timeout(TIMEOUT, witness.heartbeat(request)).await {
        Ok(reply) => reply.map(tonic::Response::into_inner).map_err(|status| status.code()),
        Err(_) => Err(Code::DeadlineExceeded),
    };
    (coordinator, reply)
}
