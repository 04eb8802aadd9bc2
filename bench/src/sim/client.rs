//! The simulated clients' outstanding requests. A client resends the same envelope until it is
//! answered or the client gives up. The outcome of an abandoned request is unknown, which is not
//! the same as failed.

use super::{
    checks::{
        linear::{Histories, Op as Past, OpEffect},
        roots::{RootChecker, log_position},
    },
    clock::Micros,
    rng::Rng,
};
use matrixai_coordinator::pending::PendingEnvelope;
use matrixai_proto::v1::{Batch, Command, Envelope, command::Kind};
use matrixai_protocol::sha256;
use matrixai_state::{
    Outcome,
    ids::{AccountId, CommandId, Hash, Key},
};
use prost::Message as _;
use std::collections::BTreeMap;

/// The number of attempts at a request after which most simulated clients give up.
const TRIES_MAX: u32 = 12;
/// One client in this many gives up after a single attempt.
const IMPATIENT_ONE_IN: u64 = 16;

/// A transfer between accounts whose histories are checked for linearizability.
#[derive(Debug, Clone, Copy)]
pub struct WatchedTransfer {
    /// The sending account.
    pub from: AccountId,
    /// The receiving account.
    pub to: AccountId,
    /// The amount, in minor units.
    pub amount: u128,
}

/// A signed envelope that a simulated client has submitted and that has not been answered yet.
#[derive(Debug, Clone)]
pub struct PendingRequest {
    /// The signing key and command ID that identify the envelope.
    pub id: (Key, CommandId),
    payload: Hash,
    bytes: Vec<u8>,
    /// The logical time of the first attempt to submit the envelope.
    pub call: u64,
    /// The envelope's transfer between accounts that are checked for linearizability, if any.
    pub transfer: Option<WatchedTransfer>,
    /// The number of times that the client has sent the envelope so far.
    pub tries: u32,
    tries_max: u32,
    /// The number of attempts that may still take effect, which excludes those answered with "not
    /// proposed".
    open: u32,
    /// The coordinator to which the client will send the envelope next.
    pub node: u64,
}

impl PendingRequest {
    /// Returns the envelope in the form in which a coordinator queues it.
    pub fn waiting(&self) -> PendingEnvelope {
        PendingEnvelope { id: self.id, payload: self.payload, bytes: self.bytes.clone() }
    }
}

/// Converts an envelope to the form in which a coordinator queues it. The simulator built the
/// envelope, so its fields have valid lengths.
pub fn waiting(envelope: &Envelope) -> PendingEnvelope {
    let key = envelope.key.as_slice().try_into().unwrap_or([0; 32]);
    let id = envelope.command_id.as_slice().try_into().unwrap_or([0; 16]);
    PendingEnvelope {
        id: (key, id),
        payload: sha256(&[&envelope.payload]),
        bytes: envelope.encode_to_vec(),
    }
}

/// A description of an envelope that a client should submit.
#[derive(Debug)]
pub struct Request {
    /// The key that signs the envelope.
    pub key: Key,
    /// The commands in the envelope.
    pub commands: Vec<Kind>,
    /// The envelope's transfer between accounts that are checked for linearizability, if any.
    pub transfer: Option<WatchedTransfer>,
    /// The ledger time after which the envelope is refused.
    pub expires_ms: u64,
    /// Whether the envelope carries the ID of a different cluster.
    pub wrong_cluster: bool,
    /// The ID of an earlier envelope that this one wrongly reuses.
    pub reuses: Option<CommandId>,
    /// Whether the payload is corrupted so that it cannot be decoded.
    pub garbage: bool,
    /// Whether the client retries forever.
    pub patient: bool,
}

/// A read of one account's balance.
#[derive(Debug, Clone, Copy)]
pub struct PendingRead {
    /// The account whose balance is read.
    pub account: AccountId,
    /// The index of the client that reads.
    pub reader: usize,
    /// The staleness bound in milliseconds, or `None` for a linearizable read.
    pub bound_ms: Option<u64>,
    /// The logical time at which the read was requested.
    pub call: u64,
    /// The simulated time at which the read was requested.
    pub at: Micros,
}

/// The outstanding requests and reads of all simulated clients.
#[derive(Debug)]
pub struct Clients {
    rng: Rng,
    cluster_id: Hash,
    pending: BTreeMap<u64, PendingRequest>,
    reading: BTreeMap<u64, PendingRead>,
    next: u64,
    /// The coordinator that the clients believe to be the leader.
    pub leader: u64,
    /// The number of commands submitted so far.
    pub commands: u64,
    /// The number of reads requested so far.
    pub reads: u64,
}

impl Clients {
    /// Creates clients with no outstanding requests.
    pub fn new(rng: Rng, cluster_id: Hash) -> Self {
        Self {
            rng,
            cluster_id,
            pending: BTreeMap::new(),
            reading: BTreeMap::new(),
            next: 0,
            leader: 1,
            commands: 0,
            reads: 0,
        }
    }

    /// Builds the envelope for a request and returns the request's number.
    pub fn submit(&mut self, request: Request, call: u64) -> u64 {
        self.next += 1;
        self.commands += request.commands.len() as u64;
        let mut command_id = [0; 16];
        command_id[..8].copy_from_slice(&self.next.to_le_bytes());
        let command_id = request.reuses.unwrap_or(command_id);
        let commands: Vec<_> =
            request.commands.into_iter().map(|kind| Command { kind: Some(kind) }).collect();
        let linked = commands.len() > 1 && self.next.is_multiple_of(2);
        let mut payload = Batch { commands, linked, project: String::new() }.encode_to_vec();
        if request.garbage {
            payload.push(0xff);
        }
        let envelope = Envelope {
            cluster_id: if request.wrong_cluster { vec![7; 32] } else { self.cluster_id.to_vec() },
            key: request.key.to_vec(),
            method: "commands".to_owned(),
            command_id: command_id.to_vec(),
            expires_ms: request.expires_ms,
            signature: vec![0; 64],
            payload,
        };
        let hasty = self.rng.one_in(IMPATIENT_ONE_IN);
        let tries_max = match (request.patient, hasty) {
            (true, _) => u32::MAX,
            (false, true) => 1,
            (false, false) => TRIES_MAX,
        };
        let pending = PendingRequest {
            id: (request.key, command_id),
            payload: sha256(&[&envelope.payload]),
            bytes: envelope.encode_to_vec(),
            call,
            transfer: request.transfer,
            tries: 0,
            tries_max,
            open: 0,
            node: self.leader,
        };
        self.pending.insert(self.next, pending);
        self.next
    }

    /// Starts another attempt of a request. Returns `None` if the request has been answered or the
    /// client gives up.
    pub fn send(&mut self, number: u64, histories: &mut Histories) -> Option<&PendingRequest> {
        let spent =
            self.pending.get(&number).is_some_and(|pending| pending.tries >= pending.tries_max);
        if spent && let Some(pending) = self.pending.remove(&number) {
            self.forget(&pending, histories);
            return None;
        }
        let pending = self.pending.get_mut(&number)?;
        pending.tries += 1;
        pending.open += 1;
        Some(pending)
    }

    /// Records that a coordinator reported that it did not propose a request.
    pub fn not_proposed(&mut self, number: u64) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.open = pending.open.saturating_sub(1);
        }
    }

    /// Returns the number of attempts of a request, or `None` if it is no longer outstanding.
    pub fn tries(&self, number: u64) -> Option<u32> {
        self.pending.get(&number).map(|pending| pending.tries)
    }

    /// Redirects a request's next attempt to the given coordinator, or to a random one if that is
    /// unknown.
    pub fn redirect(&mut self, number: u64, node: u64, nodes: &[u64]) {
        let node = if nodes.contains(&node) { node } else { *self.rng.pick(nodes) };
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.node = node;
        }
        self.leader = node;
    }

    /// Records a request's outcome, and returns the request if it was still outstanding.
    pub fn decided(
        &mut self,
        number: u64,
        outcome: &Outcome,
        answer: u64,
        log: (&RootChecker, u64),
        minimum: bool,
        histories: &mut Histories,
    ) -> Option<PendingRequest> {
        let pending = self.pending.remove(&number)?;
        let hint = log.0.position_of(log.1, &pending.id);
        if let Some(transfer) = pending.transfer {
            let past = |answer, does| Past { call: pending.call, answer, effect: does, hint };
            match outcome {
                Outcome::Done { .. } => {
                    histories
                        .add(transfer.from, past(Some(answer), OpEffect::Debit(transfer.amount)));
                    histories
                        .add(transfer.to, past(Some(answer), OpEffect::Credit(transfer.amount)));
                }
                // With a minimum balance, a refusal does not prove that the balance was below the
                // amount.
                Outcome::Refused(refusal) if refusal.name() == "insufficient_funds" && !minimum => {
                    histories.add(
                        transfer.from,
                        past(Some(answer), OpEffect::InsufficientFunds(transfer.amount)),
                    );
                }
                // An envelope that is resent after leaving the deduplication window is refused as
                // expired, even if an earlier attempt succeeded.
                Outcome::Refused(refusal) if refusal.name() == "expired" && pending.open > 1 => {
                    self.forget(&pending, histories);
                }
                Outcome::Refused(_) => {}
            }
        }
        Some(pending)
    }

    /// Records an abandoned request as unknown, unless every attempt was answered with "not
    /// proposed", in which case it never took effect.
    fn forget(&self, pending: &PendingRequest, histories: &mut Histories) {
        if let Some(transfer) = pending.transfer.filter(|_| pending.open > 0) {
            let past =
                |does| Past { call: pending.call, answer: None, effect: does, hint: u64::MAX };
            histories.record_unanswered(pending.call, pending.id);
            histories.add(transfer.from, past(OpEffect::Debit(transfer.amount)));
            histories.add(transfer.to, past(OpEffect::Credit(transfer.amount)));
        }
    }

    /// Records all outstanding requests as unknown at the end of the simulation.
    pub fn close(&mut self, histories: &mut Histories) {
        for pending in std::mem::take(&mut self.pending).into_values() {
            self.forget(&pending, histories);
        }
    }

    /// Starts a read of an account's balance and returns the read's number.
    pub fn read(&mut self, reading: PendingRead) -> u64 {
        self.next += 1;
        self.reads += 1;
        self.reading.insert(self.next, reading);
        self.next
    }

    /// Completes a read with the balance and log index that it saw. A failed read has `seen` set to
    /// `None` and is not recorded.
    pub fn complete_read(
        &mut self,
        number: u64,
        seen: Option<(u128, u64)>,
        answer: u64,
        histories: &mut Histories,
    ) {
        let Some(reading) = self.reading.remove(&number) else { return };
        if let Some((balance, index)) = seen
            && reading.bound_ms.is_none()
        {
            let hint = log_position(index, u64::MAX);
            let past = Past {
                call: reading.call,
                answer: Some(answer),
                effect: OpEffect::Read(balance),
                hint,
            };
            histories.add(reading.account, past);
        }
    }

    /// Returns the outstanding balance read with this number.
    pub fn reading(&self, number: u64) -> Option<PendingRead> {
        self.reading.get(&number).copied()
    }

    /// Returns the number of the latest request. The IDs of earlier requests can be derived from
    /// smaller numbers.
    pub fn newest(&self) -> u64 {
        self.next
    }
}
