//! This node's own commands: signed with its key like anyone else's, one at a time about one thing, many in an envelope.

use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{Batch, Command, Envelope},
};
use matrixai_state::ids::{CommandId, Hash, Key, MachineId, UnitId};
use prost::Message as _;
use std::collections::{BTreeMap, VecDeque};

/// Life of an own envelope, ms of ledger time.
const LIFE_MS: u64 = 60_000;
/// Commands of an envelope, and such envelopes of an entry.
const TOGETHER_MAX: usize = 256;
const LETTERS_MAX: usize = 16;

/// What an own command is about. While one is on its way, no second about the same thing is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The beat of this number.
    Beat(u64),
    /// The presence of a machine.
    Machine(MachineId),
    /// The root of an epoch.
    Root(u64),
    /// The rules that this build applies.
    Rules,
    /// What was found out about a unit.
    Unit(UnitId),
    /// A ticket that a machine has shown.
    Ticket(MachineId),
    /// The draw of this block.
    Draw(u64),
    /// What was found of this block.
    Block(u64),
    /// The handover that is due.
    Handover,
}

/// The own commands that wait or are on their way. They share envelopes: thousands of machines may come at once, and a signature for each would
/// keep the replica from everything else.
#[derive(Debug)]
pub(super) struct Own {
    signer: Signer,
    key: Key,
    cluster_id: Hash,
    boot: [u8; 8],
    made: u64,
    /// Commands that are in no envelope yet.
    queue: VecDeque<(Subject, Command)>,
    on_their_way: BTreeMap<Subject, OnItsWay>,
    letters: BTreeMap<CommandId, Letter>,
}

#[derive(Debug)]
struct OnItsWay {
    since: u64,
    /// The envelope that it is in, once it is in one.
    letter: Option<CommandId>,
}

/// An envelope on its way.
#[derive(Debug)]
struct Letter {
    subjects: Vec<Subject>,
    /// The proposal that it is part of.
    proposal: u64,
}

impl Own {
    pub(super) fn new(signer: Signer, cluster_id: Hash, boot: [u8; 8]) -> Self {
        let key = signer.public_key();
        let (queue, on_their_way, letters) = (VecDeque::new(), BTreeMap::new(), BTreeMap::new());
        Self { signer, key, cluster_id, boot, made: 0, queue, on_their_way, letters }
    }

    /// This node's public key.
    pub(super) fn key(&self) -> Key {
        self.key
    }

    /// For what is signed by itself, beside the envelope around it.
    pub(super) fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Whether a command about this is on its way.
    pub(super) fn is_on_its_way(&self, subject: Subject) -> bool {
        self.on_their_way.contains_key(&subject)
    }

    /// Queues a command for the next entry, unless one about the same subject is on its way.
    pub(super) fn queue(&mut self, subject: Subject, command: Command, now: u64) {
        if !self.is_on_its_way(subject) {
            self.queue.push_back((subject, command));
            self.on_their_way.insert(subject, OnItsWay { since: now, letter: None });
        }
    }

    /// A signed envelope. Ids count up from the process's random start, so none is used twice.
    pub(super) fn seal(&mut self, commands: Vec<Command>, stamp: u64) -> Envelope {
        self.made += 1;
        let mut command_id = [0; 16];
        command_id[..8].copy_from_slice(&self.boot);
        command_id[8..].copy_from_slice(&self.made.to_le_bytes());
        let payload = Batch { commands, linked: false }.encode_to_vec();
        self.signer.seal(self.cluster_id, COMMANDS, command_id, stamp.saturating_add(LIFE_MS), payload)
    }

    /// Signs what is queued, as much as an entry should have of it, for the proposal `number`.
    pub(super) fn take(&mut self, number: u64, stamp: u64) -> Vec<Vec<u8>> {
        let mut taken = Vec::new();
        while !self.queue.is_empty() && taken.len() < LETTERS_MAX {
            let count = TOGETHER_MAX.min(self.queue.len());
            let (subjects, commands): (Vec<Subject>, Vec<Command>) = self.queue.drain(..count).unzip();
            let envelope = self.seal(commands, stamp);
            let mut command_id = [0; 16];
            command_id.copy_from_slice(&envelope.command_id);
            for subject in &subjects {
                if let Some(on_its_way) = self.on_their_way.get_mut(subject) {
                    on_its_way.letter = Some(command_id);
                }
            }
            self.letters.insert(command_id, Letter { subjects, proposal: number });
            taken.push(envelope.encode_to_vec());
        }
        taken
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// An own envelope was applied, whatever became of it: what is still wanted is made again.
    pub(super) fn decided(&mut self, command_id: &CommandId) {
        let Some(letter) = self.letters.remove(command_id) else { return };
        for subject in letter.subjects {
            // It may be in a newer one.
            if self.on_their_way.get(&subject).is_some_and(|on_its_way| on_its_way.letter == Some(*command_id)) {
                self.on_their_way.remove(&subject);
            }
        }
    }

    /// The proposal of this number was not taken.
    pub(super) fn dropped(&mut self, number: u64) {
        let dropped = self.letters.iter().filter(|(_, letter)| letter.proposal == number).map(|(id, _)| *id);
        dropped.collect::<Vec<CommandId>>().iter().for_each(|id| self.decided(id));
    }

    /// This node no longer leads: everything the leader wants is the next leader's to want.
    pub(super) fn clear(&mut self) {
        self.queue.clear();
        self.on_their_way.clear();
        self.letters.clear();
    }

    /// Forgets what has been on its way since before a point in time, so that it is made again.
    pub(super) fn forget_older(&mut self, since: u64) {
        self.on_their_way.retain(|_, on_its_way| on_its_way.since >= since);
        let known = |subject: &Subject| self.on_their_way.contains_key(subject);
        self.letters.retain(|_, letter| letter.subjects.iter().any(known));
    }
}
