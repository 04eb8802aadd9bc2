//! Treats what a session delivers as hints, in a cluster that tolerates a dishonest coordinator. The agent gets
//! an assignment, a withdrawal or an outcome only as f + 1 voters have signed it.

use super::{deliver_assignment, heartbeats::Heartbeats};
use crate::{
    agent::Event, clock::Clock, convert, coordinators::Coordinators, mailbox::Mailbox,
    sealer::Sealer,
};
use matrixai_proto::{
    bounded,
    endorsement::QUERIES_MAX,
    v1::{self, query::Kind},
};
use matrixai_protocol::ids::machine_id;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::sleep};

/// The maximum number of hints that wait. The heartbeats and the agent's retries replace lost ones.
const HINTS_MAX: usize = 4_096;
/// The number of queries in a request after one that failed, whose answers may not have fitted one reply.
const SMALL_BATCH_SIZE: usize = 32;
/// The pause before the voters are asked again for what they did not agree on.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The time after which the worker leaves a coordinator through which a report has not reached the ledger.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Something that may have changed in the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hint {
    /// The assignment with this key has been made, changed or withdrawn.
    Assignment(String),
    /// The envelope with this command id has been decided.
    Outcome([u8; 16]),
}

#[derive(Debug, Default)]
struct Pending {
    hints: VecDeque<Hint>,
    /// The keys of the assignments that the voters have confirmed and not withdrawn.
    assigned: BTreeSet<String>,
    /// The envelopes without a confirmed outcome: when each was first sent, and the hash of its payload.
    unconfirmed: BTreeMap<[u8; 16], (Instant, [u8; 32])>,
}

/// Confirms hints with the voters, and passes the results to the agent.
#[derive(Debug)]
pub(crate) struct Confirmer {
    pub(super) coordinators: Arc<Coordinators>,
    pub(super) sealer: Arc<Sealer>,
    pub(super) clock: Arc<Clock>,
    pending: Mutex<Pending>,
    has_hints: Notify,
}

impl Confirmer {
    pub(crate) fn new(
        coordinators: &Arc<Coordinators>,
        sealer: &Arc<Sealer>,
        clock: &Arc<Clock>,
    ) -> Arc<Self> {
        let (coordinators, sealer, clock) =
            (Arc::clone(coordinators), Arc::clone(sealer), Arc::clone(clock));
        Arc::new(Self {
            coordinators,
            sealer,
            clock,
            pending: Mutex::default(),
            has_hints: Notify::new(),
        })
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether one coordinator's word does not suffice.
    pub(super) fn is_needed(&self) -> bool {
        self.coordinators.distrusted().is_some()
    }

    pub(super) fn hint(&self, hint: Hint) {
        let hints = &mut self.pending().hints;
        if hints.len() < HINTS_MAX && !hints.contains(&hint) {
            hints.push_back(hint);
            self.has_hints.notify_one();
        }
    }

    /// Returns the keys of the confirmed assignments.
    pub(super) fn assigned(&self) -> BTreeSet<String> {
        self.pending().assigned.clone()
    }

    /// Records that an envelope has been sent to the session's coordinator.
    pub(crate) fn sent(&self, id: [u8; 16], payload: &[u8]) {
        if self.is_needed() {
            let since =
                self.pending().unconfirmed.get(&id).map_or_else(Instant::now, |(since, _)| *since);
            self.pending().unconfirmed.insert(id, (since, matrixai_protocol::sha256(&[payload])));
        }
    }

    /// Returns whether a report has waited too long. The next session starts to count again.
    pub(super) fn is_censored(&self) -> bool {
        let unconfirmed = &mut self.pending().unconfirmed;
        let is_censored = unconfirmed.values().any(|(since, _)| since.elapsed() > REPORT_TIMEOUT);
        unconfirmed.retain(|_, _| !is_censored);
        is_censored
    }

    /// Confirms hints and sends heartbeats until this future is dropped.
    pub(super) async fn run(&self, mailbox: &Mailbox) {
        let confirm = async {
            loop {
                self.has_hints.notified().await;
                // Every request makes each voter list all assignments, so large batches are cheaper.
                let mut batch_size = QUERIES_MAX;
                while self.confirm_next(&mut batch_size, mailbox).await {}
            }
        };
        let heartbeats = Heartbeats::new(self);
        tokio::join!(confirm, heartbeats.run());
    }

    /// Confirms the oldest hints, and returns whether there were any.
    async fn confirm_next(&self, batch_size: &mut usize, mailbox: &Mailbox) -> bool {
        let (hints, queries): (Vec<Hint>, Vec<Kind>) = {
            let Pending { hints, unconfirmed, .. } = &mut *self.pending();
            let key = self.sealer.machine_key();
            let query = |hint: &Hint| {
                Some(match hint {
                    Hint::Assignment(assignment) => {
                        let machine = machine_id(self.sealer.cluster_id(), &key).to_vec();
                        Kind::Assignment(v1::AssignmentQuery { machine, key: assignment.clone() })
                    }
                    Hint::Outcome(id) => {
                        let payload_sha256 = unconfirmed.get(id)?.1.to_vec();
                        Kind::Outcome(v1::OutcomeQuery {
                            key: key.to_vec(),
                            command_id: id.to_vec(),
                            payload_sha256,
                        })
                    }
                })
            };
            let next = std::iter::from_fn(|| hints.pop_front());
            next.filter_map(|hint| query(&hint).map(|query| (hint, query)))
                .take(*batch_size)
                .unzip()
        };
        if hints.is_empty() {
            return false;
        }
        let answers = self.coordinators.endorsed(self.sealer.cluster_id(), queries).await;
        let is_stalled = answers.iter().all(Option::is_none);
        for (hint, answer) in hints.into_iter().zip(answers) {
            match answer {
                Some(answer) => self.deliver(hint, &answer, mailbox).await,
                None => self.hint(hint),
            }
        }
        if is_stalled {
            *batch_size = SMALL_BATCH_SIZE;
            sleep(RETRY_PAUSE).await;
        }
        true
    }

    async fn deliver(&self, hint: Hint, answer: &[u8], mailbox: &Mailbox) {
        match hint {
            Hint::Assignment(key) if answer.is_empty() => {
                self.pending().assigned.remove(&key);
                mailbox.send(Event::Withdrawn { key }).await;
            }
            Hint::Assignment(key) => {
                self.pending().assigned.insert(key);
                let wire = v1::Assignment::decode(answer).unwrap_or_default();
                deliver_assignment(
                    v1::Assignment { now_ms: self.clock.ledger_ms(), ..wire },
                    mailbox,
                )
                .await;
            }
            // The envelope is not in the log, whatever the coordinator says, so the agent will send it again.
            Hint::Outcome(_) if answer.is_empty() => {}
            Hint::Outcome(id) => {
                self.pending().unconfirmed.remove(&id);
                let reply: v1::SubmitReply = bounded::decode(answer).unwrap_or_default();
                mailbox
                    .send(Event::Acked { id, verdicts: convert::verdicts(reply.outcomes) })
                    .await;
            }
        }
    }

    /// Returns an offer of a stream with the claim that the voters have authorised in place of the one that the
    /// coordinator has stated, or `None` if they have authorised none for this machine.
    pub(super) async fn authorised(&self, offer: v1::StreamOffer) -> Option<v1::StreamOffer> {
        if !self.is_needed() {
            return Some(offer);
        }
        let signed = offer.signed_claim.clone()?;
        let claim = Some(bounded::decode(&signed.payload).ok()?);
        let v1::StreamGrant { machine_key, attempt, end } =
            self.coordinators.confirmed(self.sealer.cluster_id(), Kind::Stream(signed)).await?;
        let gang = (end > 0).then_some(v1::GangCaller { attempt, end });
        (machine_key == self.sealer.machine_key()).then_some(v1::StreamOffer {
            claim,
            gang,
            ..offer
        })
    }
}
