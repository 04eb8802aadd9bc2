//! A simulated network with one coordinator and many separately owned machines, driven only through
//! the log.

use crate::{population::affected_machines, sim::drills};
use matrixai_proto::{
    envelope::COMMANDS,
    v1::{self, command::Kind},
};
use matrixai_protocol::{Hash, beacon, drilling, sha256, vrf};
use matrixai_state::{
    Applied, Outcome, State,
    ids::{MachineId, NodeId, UnitId},
};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

/// The only coordinator, which forms a majority by itself.
const NODE: NodeId = NodeId(1);
/// The salt of every commitment. A constant suffices because no simulated machine tries to guess a
/// digest.
pub(super) const SALT: Hash = [9; 32];

const NODE_SEED: [u8; 32] = [1; 32];
const ADMIN: [u8; 32] = [2; 32];
const START_MS: u64 = 1_800_000_000_000;
const BEAT_MS: u64 = 1_000;
const LIFE_MS: u64 = 10_000;
/// The maximum number of envelopes per log entry. Each envelope has about 250 bytes.
const ENVELOPES_MAX: usize = 2_048;

/// The party that signs and submits an envelope of commands.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sender {
    Node,
    Machine(MachineId),
}

pub(crate) struct Network {
    pub(crate) state: State,
    pub(crate) now_ms: u64,
    /// The number of ledger events of each kind that have occurred so far.
    pub(crate) events: BTreeMap<&'static str, u64>,
    beat_at_ms: u64,
    envelopes: u64,
}

impl Network {
    /// Bootstraps a simulated network whose randomness beacon is determined by `seed`.
    pub(crate) fn bootstrap(seed: u64) -> Self {
        let node = vrf::public_key(&NODE_SEED).to_vec();
        let node = v1::GenesisNode {
            id: NODE.0,
            key: node,
            grpc: "127.0.0.1:1".into(),
            web: "127.0.0.1:2".into(),
        };
        let genesis = v1::Genesis {
            format: 1,
            network: "drilling".into(),
            test_network: true,
            nodes: vec![node],
            admin_keys: vec![ADMIN.to_vec()],
            faucet_daily: "0".into(),
            faucet_total: "0".into(),
            beat_ms: BEAT_MS,
            r0: sha256(&[b"beacon", &seed.to_le_bytes()]).to_vec(),
            machine_timeout_ms: 5_000,
            epoch_beats: 60,
            created_ms: START_MS,
            ..v1::Genesis::default()
        };
        let state = State::genesis(&genesis.encode_to_vec()).expect("the genesis is sound");
        Self {
            state,
            now_ms: START_MS,
            events: BTreeMap::new(),
            beat_at_ms: START_MS,
            envelopes: 0,
        }
    }

    /// Enrols a machine under a new owner and brings it online.
    pub(crate) fn join(&mut self, number: u64) -> MachineId {
        let machine_key = sha256(&[b"machine", &number.to_le_bytes()]);
        let machine = MachineId::of_key(self.state.cluster_id(), &machine_key);
        let enrol = v1::EnrolMachine {
            machine_key: machine_key.to_vec(),
            possession: vec![0; 64],
            inventory: Some(v1::Inventory {
                cores: 8,
                ram_bytes: 32 << 30,
                ..v1::Inventory::default()
            }),
        };
        let open = Kind::CreateAccount(v1::CreateAccount::default());
        let online = v1::MachineOnline { machine: machine.0.to_vec(), round_trip_us: 1_000 };
        let owner = self.envelope(owner(number), vec![open, Kind::EnrolMachine(enrol)]);
        let node = self.envelope(vrf::public_key(&NODE_SEED), vec![Kind::MachineOnline(online)]);
        let refused = self.apply(vec![owner, node]).1;
        assert!(refused.is_empty(), "{refused:?}");
        machine
    }

    /// Publishes a campaign (a series of benchmark work units) whose units are assigned
    /// `interval_ms` apart.
    pub(crate) fn publish(
        &mut self,
        params: [u32; 8],
        units: u32,
        redundancy: u32,
        interval_ms: u64,
    ) {
        let campaign = v1::PublishCampaign {
            kernel: "igemm".into(),
            params: params.to_vec(),
            units,
            redundancy,
            interval_ms,
            adaptive: false,
            reward: String::new(),
            program: Vec::new(),
        };
        let envelope = self.envelope(ADMIN, vec![Kind::PublishCampaign(campaign)]);
        let refused = self.apply(vec![envelope]).1;
        assert!(refused.is_empty(), "{refused:?}");
    }

    /// Applies the next beacon round if it is due, or else an empty entry that advances time.
    /// Returns the machines whose assignments changed.
    pub(crate) fn beat_if_due(&mut self) -> BTreeSet<MachineId> {
        if self.now_ms < self.beat_at_ms {
            return self.apply(Vec::new()).0;
        }
        self.beat_at_ms = self.now_ms + BEAT_MS;
        let (number, r) = self.state.beacon();
        let alpha = beacon::alpha(self.state.cluster_id(), number + 1, &r);
        let share = v1::BeatShare { node: NODE.0, proof: vrf::prove(&NODE_SEED, &alpha).to_vec() };
        let beat = Kind::Beat(v1::Beat { number: number + 1, shares: vec![share] });
        let envelope = self.envelope(vrf::public_key(&NODE_SEED), vec![beat]);
        let (owed, refused) = self.apply(vec![envelope]);
        assert!(refused.is_empty(), "{refused:?}");
        owed
    }

    /// Applies simultaneous messages, one envelope each, and returns the machines whose assignments
    /// changed. Refusals are ignored, because cheaters cause some.
    pub(crate) fn submit(&mut self, messages: Vec<(Sender, Vec<Kind>)>) -> BTreeSet<MachineId> {
        let mut changed = BTreeSet::new();
        let envelopes: Vec<Vec<u8>> = messages
            .into_iter()
            .map(|(sender, kinds)| {
                let key = match sender {
                    Sender::Node => vrf::public_key(&NODE_SEED),
                    Sender::Machine(machine) => self.key(machine),
                };
                self.envelope(key, kinds)
            })
            .collect();
        for envelopes in envelopes.chunks(ENVELOPES_MAX) {
            changed.extend(self.apply(envelopes.to_vec()).0);
        }
        changed
    }

    /// Returns the commands in which the coordinator reports its own recomputation of each
    /// benchmark work unit whose machines disagree.
    pub(crate) fn findings(&self) -> Vec<(Sender, Vec<Kind>)> {
        let cases = self.state.pending_inquiries(NODE).map(|case| {
            let (unit, wrong) = (case.unit.0.to_vec(), drills::wrong_parties(&case));
            let finding = v1::ReportFinding { unit, shown: case.shown, wrong, row: 0 };
            (Sender::Node, vec![Kind::ReportFinding(finding)])
        });
        cases.collect()
    }

    /// Applies an envelope with the given ID and payload. Returns the machines whose assignments
    /// changed and the commands' outcomes.
    pub(crate) fn relay(
        &mut self,
        key: Hash,
        id: [u8; 16],
        payload: Vec<u8>,
    ) -> (BTreeSet<MachineId>, Vec<Outcome>) {
        let envelope = self.sealed(key, id.to_vec(), payload);
        let applied = self.applied(vec![envelope]);
        let outcomes =
            applied.results.iter().flat_map(|result| result.outcomes.iter().cloned()).collect();
        (affected_machines(&applied.effects), outcomes)
    }

    /// Returns a machine's public key.
    pub(crate) fn key(&self, machine: MachineId) -> Hash {
        self.state.machine(machine).map(|row| row.key).unwrap_or_default()
    }

    pub(super) fn commitment(&self, unit: UnitId, key: &Hash, digest: &Hash) -> Hash {
        drilling::commitment(&unit.0, key, digest, &SALT)
    }

    fn apply(&mut self, envelopes: Vec<Vec<u8>>) -> (BTreeSet<MachineId>, Vec<Outcome>) {
        let applied = self.applied(envelopes);
        let outcomes = applied.results.iter().flat_map(|result| result.outcomes.iter().cloned());
        let refused = outcomes.filter(|outcome| matches!(outcome, Outcome::Refused(_))).collect();
        (affected_machines(&applied.effects), refused)
    }

    fn applied(&mut self, envelopes: Vec<Vec<u8>>) -> Applied {
        let entry = v1::LogEntry {
            now_ms: self.now_ms,
            rules_version: matrixai_state::rules::NEWEST,
            envelopes,
        }
        .encode_to_vec();
        let applied = self.state.apply(self.state.index() + 1, &entry);
        applied.events.iter().for_each(|event| *self.events.entry(event.kind).or_default() += 1);
        applied
    }

    fn envelope(&mut self, key: Hash, kinds: Vec<Kind>) -> Vec<u8> {
        self.envelopes += 1;
        let mut command_id = vec![0; 8];
        command_id.extend(self.envelopes.to_le_bytes());
        let commands = kinds.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
        self.sealed(
            key,
            command_id,
            v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec(),
        )
    }

    fn sealed(&self, key: Hash, command_id: Vec<u8>, payload: Vec<u8>) -> Vec<u8> {
        v1::Envelope {
            cluster_id: self.state.cluster_id().to_vec(),
            key: key.to_vec(),
            method: COMMANDS.into(),
            command_id,
            expires_ms: self.now_ms + LIFE_MS,
            payload,
            signature: vec![0; 64],
        }
        .encode_to_vec()
    }
}

/// Returns the public key of the owner of machine `number`.
pub(crate) fn owner(number: u64) -> Hash {
    sha256(&[b"owner", &number.to_le_bytes()])
}
