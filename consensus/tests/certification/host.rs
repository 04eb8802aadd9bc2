//! One gated node with a small application, on a disk that survives its crashes.
#![allow(clippy::unwrap_used)]

use matrixai_consensus::{
    Committed, LogWriter as _, MemberChange, Members, MemoryDisk, MemoryStore, MemoryWriter,
    Message, Node, NodeConfig, Role, SnapshotMeta, Start, Write,
    gate::{Committee, EntryVerdict, GateConfig, Keyring, Rule, Sha256Digest, Target, sha256},
};

pub(super) const SCOPE: Sha256Digest = [7; 32];
pub(super) const FOUNDERS: [u64; 4] = [1, 2, 3, 4];
/// The node that the administrators may add.
pub(super) const JOINER: u64 = 5;
/// The commands with which the administrators raise the tolerance to 1, and add, promote and remove the joiner.
pub(super) const DECISIONS: [&[u8]; 4] = [b"raise", b"add", b"promote", b"remove"];
/// A command whose signature is invalid.
pub(super) const FORGED: &[u8] = b"forged";

/// Symbolic signatures, which the liar's code never computes for another key.
#[derive(Debug)]
pub(super) struct Keys {
    pub(super) id: u64,
    /// Whether this node takes every signature for valid, as a liar may.
    pub(super) is_gullible: bool,
}

impl Keyring for Keys {
    fn sign(&self, digest: &Sha256Digest) -> Vec<u8> {
        [&[self.id as u8], &digest[..12]].concat()
    }

    fn verify(&self, key: &[u8], digest: &Sha256Digest, signature: &[u8]) -> bool {
        self.is_gullible || signature == [key, &digest[..12]].concat()
    }
}

fn committee(voters: impl IntoIterator<Item = u64>, tolerates: u32) -> Committee {
    Committee { voters: voters.into_iter().map(|id| (id, vec![id as u8])).collect(), tolerates }
}

/// The application's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct State {
    pub(super) at: Start,
    /// The hash of all applied entries.
    pub(super) digest: Sha256Digest,
    /// The number of `DECISIONS` that have been made, in their order.
    pub(super) decided: usize,
}

impl State {
    pub(super) fn genesis(tolerates: u32) -> Self {
        Self {
            at: Start::genesis(&FOUNDERS).unwrap(),
            digest: [0; 32],
            decided: tolerates as usize,
        }
    }

    pub(super) fn apply(&mut self, entry: &Committed) {
        assert_eq!(entry.index, self.at.index + 1);
        (self.at.index, self.at.term) = (entry.index, entry.term);
        self.at.members = entry.members.clone().unwrap_or_else(|| self.at.members.clone());
        self.digest = sha256(&[&self.digest, &entry.term.to_le_bytes(), &entry.data]);
        self.decided += usize::from(DECISIONS.get(self.decided) == Some(&entry.data.as_slice()));
    }

    fn target(&self) -> Target {
        let with = |has_joiner: bool| FOUNDERS.into_iter().chain(has_joiner.then_some(JOINER));
        let committee = committee(with(self.decided == 3), u32::from(self.decided > 0));
        Target {
            index: self.at.index,
            committee,
            members: with(matches!(self.decided, 2 | 3)).collect(),
        }
    }

    /// Returns a snapshot that holds the whole state, so that fetching it takes no time.
    fn snapshot(&self) -> SnapshotMeta {
        let Start { index, term, members } = self.at.clone();
        SnapshotMeta {
            index,
            term,
            members,
            data: [&self.digest[..], &[self.decided as u8]].concat(),
        }
    }

    fn restored(index: u64, term: u64, members: Members, data: &[u8]) -> Option<Self> {
        let (digest, decided) = data.split_first_chunk()?;
        Some(Self {
            at: Start { index, term, members },
            digest: *digest,
            decided: (*decided.first()?).into(),
        })
    }
}

/// The ways in which one node differs from the others.
#[derive(Debug, Clone, Copy)]
pub(super) struct Conduct {
    pub(super) id: u64,
    pub(super) seed: u64,
    /// The tolerance of the genesis.
    pub(super) tolerates: u32,
    pub(super) skipped: Option<Rule>,
    pub(super) is_liar: bool,
}

pub(super) struct Host {
    pub(super) conduct: Conduct,
    pub(super) node: Node<MemoryStore>,
    pub(super) disk: MemoryDisk,
    writer: MemoryWriter,
    unwritten: Vec<Write>,
    pub(super) state: State,
    /// The newest snapshot on the disk, and the one that was last fetched.
    pub(super) saved: State,
    fetched: Option<State>,
    snapshot_due: Option<u64>,
    /// The number of attempts to hand over before this node is removed.
    successors: usize,
    /// The messages that have left, and the states that have been reached with the entries that led to them.
    pub(super) outbox: Vec<Message>,
    pub(super) reached: Vec<(State, Vec<u8>)>,
    /// The number of snapshots that have been installed since it was last read.
    pub(super) restores: usize,
}

impl Host {
    pub(super) fn new(conduct: Conduct) -> Self {
        Self::open(conduct, MemoryDisk::new(), State::genesis(conduct.tolerates))
    }

    fn open(conduct: Conduct, disk: MemoryDisk, state: State) -> Self {
        let Conduct { id, seed, tolerates, skipped, is_liar } = conduct;
        let gate = GateConfig {
            scope: SCOPE,
            keyring: Box::new(Keys { id, is_gullible: is_liar && seed % 2 == 0 }),
            founders: Some(committee(FOUNDERS, tolerates)).filter(Committee::is_tolerant),
            introducers: (id == JOINER).then(|| committee(FOUNDERS, 1)),
            skipped,
        };
        let store = MemoryStore::open(&disk).unwrap();
        let mut node =
            Node::open_gated(NodeConfig::new(id, seed), store, &state.at, Some(gate)).unwrap();
        node.set_target(state.target());
        if state.at.index > 0 {
            node.snapshot_taken(state.snapshot());
        }
        let (writer, saved) = (node.writer(), state.clone());
        Self {
            conduct,
            node,
            disk,
            writer,
            unwritten: vec![],
            state,
            saved,
            fetched: None,
            snapshot_due: None,
            successors: 0,
            outbox: vec![],
            reached: vec![],
            restores: 0,
        }
    }

    /// Loses everything that is not on the disk, and starts again.
    pub(super) fn crash(&mut self) {
        *self = Self::open(self.conduct, self.disk.clone(), self.saved.clone());
    }

    pub(super) fn step(&mut self, bytes: &[u8]) {
        let is_strict = !self.conduct.is_liar;
        let validate = |data: &[u8]| {
            if is_strict && data == FORGED {
                EntryVerdict::Invalid("forged")
            } else {
                EntryVerdict::Valid
            }
        };
        if let Some(error) =
            self.node.step_validated(bytes, &validate).err().filter(|error| error.is_fatal())
        {
            assert!(!is_strict, "a message has stopped node {}: {error}", self.conduct.id);
            self.crash();
        }
    }

    /// Runs the node's cycles. Its writes become durable only if `syncs` is set.
    pub(super) fn work(&mut self, syncs: bool) {
        for _ in 0..1_000 {
            if self.node.has_ready() {
                self.cycle();
            } else if let Some(number) = self.unwritten.last().map(Write::number).filter(|_| syncs)
            {
                self.writer.write(&std::mem::take(&mut self.unwritten)).unwrap();
                self.node.written(number, &mut |messages| self.outbox.extend(messages)).unwrap();
            } else {
                return;
            }
        }
        panic!("node {} never becomes idle", self.conduct.id);
    }

    fn cycle(&mut self) {
        let output = self.node.ready(&mut |messages| self.outbox.extend(messages)).unwrap();
        self.unwritten.extend(output.write);
        if output.restore.is_some() {
            self.state = self.fetched.take().unwrap();
            self.restores += 1;
            self.reached.push((self.state.clone(), Vec::new()));
        }
        self.snapshot_due = output.snapshot_due.or(self.snapshot_due);
        for entry in output.committed {
            self.take_due_snapshot();
            self.state.apply(&entry);
            self.reached.push((self.state.clone(), entry.data));
        }
        self.take_due_snapshot();
        self.node.applied(self.state.at.index);
        self.node.set_target(self.state.target());
        if output.snapshot_wanted {
            self.take_snapshot();
        }
        let Some(offer) = output.snapshot_offer else { return };
        self.fetched = State::restored(offer.index, offer.term, offer.members, &offer.data);
        match self.fetched.clone() {
            Some(state) => {
                if state.at.index > self.saved.at.index {
                    self.saved = state;
                }
                self.node.snapshot_fetched(offer.index).unwrap();
            }
            None => self.node.snapshot_failed(offer.index),
        }
    }

    fn take_due_snapshot(&mut self) {
        if self.snapshot_due.take_if(|due| *due == self.state.at.index).is_some() {
            self.take_snapshot();
        }
    }

    pub(super) fn take_snapshot(&mut self) {
        if self.state.at.index > 0 && self.state.at.index >= self.saved.at.index {
            self.saved = self.state.clone();
            self.node.snapshot_taken(self.state.snapshot());
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.node.status().role == Role::Leader
    }

    /// Proposes the change that the state asks for, and returns whether there is one.
    pub(super) fn propose_barrier(&mut self) -> bool {
        let (members, joiner) = (self.node.members(), vec![JOINER]);
        let change = match self.state.decided {
            _ if self.node.may_raise_tolerance() => return self.node.propose_tolerance().is_err(),
            2 | 3 if !members.contains(JOINER) => {
                MemberChange { learners: joiner, ..Default::default() }
            }
            3 if !members.is_voter(JOINER) => MemberChange { voters: joiner, ..Default::default() },
            4 if self.conduct.id == JOINER => {
                self.successors += 1;
                return self.node.transfer_leader(FOUNDERS[self.successors / 3 % 4]).is_ok();
            }
            4 if members.contains(JOINER) => MemberChange { removed: joiner, ..Default::default() },
            _ => return false,
        };
        self.node.propose_members(&change, Vec::new()).is_err()
    }
}
