//! This node's own commands. They are signed with the node key like any client's, batched into
//! envelopes, and limited to one in flight per subject.

use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{Batch, Command, Envelope},
};
use matrixai_state::ids::{CommandId, Hash, Key, MachineId, UnitId};
use prost::Message as _;
use std::collections::{BTreeMap, VecDeque};

/// The lifetime of this node's envelopes, in milliseconds of ledger time.
const ENVELOPE_TTL_MS: u64 = 60_000;
/// The maximum numbers of commands per envelope, and of this node's envelopes per log entry.
pub(super) const COMMANDS_PER_ENVELOPE_MAX: usize = 256;
const ENVELOPES_PER_ENTRY_MAX: usize = 16;

/// The subject of one of this node's commands. At most one command per subject is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The command concerns the round of the randomness beacon with this number.
    BeaconRound(u64),
    /// The command maintains the key or the input of the randomness beacon.
    BeaconUpdate,
    /// The command reports whether this machine is online.
    Machine(MachineId),
    /// The command attests this coordinator's state root for the epoch with this number, so that
    /// replicas can detect a divergence.
    Root(u64),
    /// The command announces the version of the state machine's rules that this release supports.
    Rules,
    /// The command reports this coordinator's result from recomputing a disputed benchmark work
    /// unit.
    Unit(UnitId),
    /// The command enters this machine's ticket in the election of block writers.
    Ticket(MachineId),
    /// The command signs the election of the machines that check and sign this block of log
    /// entries.
    Election(u64),
    /// The command attests this block of log entries.
    Block(u64),
    /// The signature on the pending handover of the coordinators' keys.
    Handover,
}

/// This node's queued and in-flight commands. They share envelopes because thousands of machines
/// may connect at once, and one signature each would stall the replica.
#[derive(Debug)]
pub(super) struct OwnCommands {
    signer: Signer,
    key: Key,
    cluster_id: Hash,
    boot: [u8; 8],
    sequence: u64,
    /// The commands that are not yet in an envelope.
    queue: VecDeque<(Subject, Command)>,
    in_flight: BTreeMap<Subject, InFlightCommand>,
    envelopes: BTreeMap<CommandId, InFlightEnvelope>,
}

#[derive(Debug)]
struct InFlightCommand {
    since: u64,
    /// The id of the envelope that contains the command, once it has been signed.
    envelope_id: Option<CommandId>,
}

/// An envelope of this coordinator's own commands that has been submitted but not yet decided.
#[derive(Debug)]
struct InFlightEnvelope {
    subjects: Vec<Subject>,
    /// The number of the proposal that contains the envelope.
    proposal: u64,
}

impl OwnCommands {
    pub(super) fn new(signer: Signer, cluster_id: Hash, boot: [u8; 8]) -> Self {
        let key = signer.public_key();
        let (queue, in_flight, envelopes) = (VecDeque::new(), BTreeMap::new(), BTreeMap::new());
        Self { signer, key, cluster_id, boot, sequence: 0, queue, in_flight, envelopes }
    }

    /// Returns this node's public key.
    pub(super) fn key(&self) -> Key {
        self.key
    }

    /// Returns the random value that distinguishes this process from the node's earlier ones.
    pub(super) fn boot(&self) -> [u8; 8] {
        self.boot
    }

    /// Returns the node's signer, for values that are signed separately from their envelope.
    pub(super) fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Whether one of this coordinator's own commands about `subject` is queued or awaiting a
    /// decision.
    pub(super) fn is_in_flight(&self, subject: Subject) -> bool {
        self.in_flight.contains_key(&subject)
    }

    /// Queues a command for the next entry, unless one on the same subject is in flight.
    pub(super) fn queue(&mut self, subject: Subject, command: Command, now: u64) {
        if !self.is_in_flight(subject) {
            self.queue.push_back((subject, command));
            self.in_flight.insert(subject, InFlightCommand { since: now, envelope_id: None });
        }
    }

    /// Signs commands into an envelope. Command ids combine a random per-process prefix with a
    /// counter, so they are never reused.
    pub(super) fn seal(&mut self, commands: Vec<Command>, stamp: u64) -> Envelope {
        self.sequence += 1;
        let mut command_id = [0; 16];
        command_id[..8].copy_from_slice(&self.boot);
        command_id[8..].copy_from_slice(&self.sequence.to_le_bytes());
        let payload = Batch { commands, linked: false, project: String::new() }.encode_to_vec();
        self.signer.seal(
            self.cluster_id,
            COMMANDS,
            command_id,
            stamp.saturating_add(ENVELOPE_TTL_MS),
            payload,
        )
    }

    /// Signs as many queued commands as one entry may hold, for the proposal `number`.
    pub(super) fn take(&mut self, number: u64, stamp: u64) -> Vec<Vec<u8>> {
        let mut taken = Vec::new();
        while !self.queue.is_empty() && taken.len() < ENVELOPES_PER_ENTRY_MAX {
            let count = COMMANDS_PER_ENVELOPE_MAX.min(self.queue.len());
            let (subjects, commands): (Vec<Subject>, Vec<Command>) =
                self.queue.drain(..count).unzip();
            let envelope = self.seal(commands, stamp);
            let mut command_id = [0; 16];
            command_id.copy_from_slice(&envelope.command_id);
            for subject in &subjects {
                if let Some(pending) = self.in_flight.get_mut(subject) {
                    pending.envelope_id = Some(command_id);
                }
            }
            self.envelopes.insert(command_id, InFlightEnvelope { subjects, proposal: number });
            taken.push(envelope.encode_to_vec());
        }
        taken
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Marks one of this node's envelopes as applied, whatever its outcome. Commands that are still
    /// needed will be queued again.
    pub(super) fn decided(&mut self, command_id: &CommandId) {
        let Some(sent) = self.envelopes.remove(command_id) else { return };
        for subject in sent.subjects {
            // A newer envelope may already contain another command about the same subject.
            if self
                .in_flight
                .get(&subject)
                .is_some_and(|pending| pending.envelope_id == Some(*command_id))
            {
                self.in_flight.remove(&subject);
            }
        }
    }

    /// Releases the commands of a proposal that the consensus node rejected.
    pub(super) fn dropped(&mut self, number: u64) {
        let dropped =
            self.envelopes.iter().filter(|(_, sent)| sent.proposal == number).map(|(id, _)| *id);
        dropped.collect::<Vec<CommandId>>().iter().for_each(|id| self.decided(id));
    }

    /// Discards all commands after a loss of leadership. The next leader issues its own.
    pub(super) fn clear(&mut self) {
        self.queue.clear();
        self.in_flight.clear();
        self.envelopes.clear();
    }

    /// Forgets the commands in flight since before `since`, so that they are issued again.
    pub(super) fn forget_older(&mut self, since: u64) {
        self.in_flight.retain(|_, pending| pending.since >= since);
        let known = |subject: &Subject| self.in_flight.contains_key(subject);
        self.envelopes.retain(|_, sent| sent.subjects.iter().any(known));
    }
}
