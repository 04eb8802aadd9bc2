//! A real state machine that produces the tiles for the tests of the store.

use crate::records::{recall, store::RecordStore};
use matrixai_proto::v1::{self, admin_action, command::Kind};
use matrixai_state::{
    Outcome, State,
    ids::{AccountId, JobId},
    records::{TILE_RECORDS, Tile},
};
use prost::Message as _;
use std::collections::BTreeMap;

pub(super) const ANN: [u8; 32] = [2; 32];
pub(super) const BOB: [u8; 32] = [3; 32];
pub(super) const NODE: [u8; 32] = [9; 32];
/// The money in the faucet, in minor units.
pub(super) const FAUCET: i128 = 1_000_000_000_000;

/// A state machine that retires at once, with the tiles that it has sealed and its jobs, oldest first.
pub(super) struct Chain {
    pub(super) state: State,
    pub(super) tiles: Vec<Tile>,
    pub(super) jobs: Vec<JobId>,
    /// The project of the next envelopes, and the earliest time of the next entry in ms.
    pub(super) project: String,
    pub(super) resume_ms: u64,
    /// The time between two entries, in ms.
    pub(super) step_ms: u64,
    /// The sum of each account's statement, in minor units.
    pub(super) gains: BTreeMap<AccountId, i128>,
}

impl Chain {
    pub(super) fn new() -> Self {
        let node =
            v1::GenesisNode { id: 1, key: NODE.into(), grpc: "a:1".into(), web: "a:2".into() };
        let genesis = v1::Genesis {
            format: 1,
            network: "records".into(),
            test_network: true,
            nodes: vec![node],
            admin_keys: vec![ANN.into()],
            faucet_daily: FAUCET.to_string(),
            faucet_total: FAUCET.to_string(),
            beat_ms: 1,
            r0: vec![1; 32],
            machine_timeout_ms: 1,
            epoch_beats: 1,
            ..Default::default()
        };
        let state = State::genesis(&genesis.encode_to_vec()).unwrap();
        let mut chain = Self {
            state,
            tiles: Vec::new(),
            jobs: Vec::new(),
            project: String::new(),
            resume_ms: 0,
            step_ms: 1_000,
            gains: BTreeMap::new(),
        };
        let policy = v1::RetirementPolicy { after_s: 0, count_max: 0, bytes_max: 0 };
        let action =
            Some(v1::AdminAction { kind: Some(admin_action::Kind::SetRetirement(policy)) });
        chain.apply(ANN, vec![Kind::Propose(v1::Propose { action, expires_ms: 1_000_000 })]);
        chain.apply(BOB, vec![Kind::CreateAccount(Default::default())]);
        chain
    }

    /// Returns a chain in which Ann's cancelled jobs fill this many tiles and a part of the next one.
    pub(super) fn of_tiles(tiles: u64) -> Self {
        let mut chain = Self::new();
        while chain.state.records_end() <= tiles * TILE_RECORDS {
            chain.retire(ANN, "job", 100);
        }
        chain
    }

    /// Applies an envelope one step after the last one, and returns the ids that it has created.
    pub(super) fn apply(&mut self, key: [u8; 32], kinds: Vec<Kind>) -> Vec<JobId> {
        let (index, now_ms) =
            (self.state.index() + 1, self.resume_ms.max(self.state.now_ms() + self.step_ms));
        let commands = kinds.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
        let envelope = v1::Envelope {
            cluster_id: self.state.cluster_id().to_vec(),
            key: key.into(),
            method: "commands".into(),
            command_id: u128::from(index).to_le_bytes().into(),
            expires_ms: now_ms,
            payload: v1::Batch { commands, linked: false, project: self.project.clone() }
                .encode_to_vec(),
            signature: vec![0; 64],
        };
        let (rules_version, envelopes) =
            (matrixai_state::rules::NEWEST, vec![envelope.encode_to_vec()]);
        let entry = v1::LogEntry { now_ms, rules_version, envelopes };
        let applied = self.state.apply(index, &entry.encode_to_vec());
        self.tiles.extend(applied.tiles);
        for movement in &applied.movements {
            *self.gains.entry(movement.account).or_default() +=
                movement.balance_change + movement.held_change;
        }
        let created = |outcome: &Outcome| match outcome {
            Outcome::Done { id } => id.map(JobId),
            Outcome::Refused(refusal) => panic!("{refusal}"),
        };
        applied.results[0].outcomes.iter().filter_map(created).collect()
    }

    pub(super) fn submit(&mut self, key: [u8; 32], name: &str, count: usize) -> Vec<JobId> {
        let program = Some(v1::Program::default());
        let array = v1::SubmitArray {
            name: name.into(),
            tasks: 1,
            held: true,
            program,
            ..Default::default()
        };
        let mut jobs = self.apply(key, vec![Kind::SubmitArray(Box::new(array)); count]);
        jobs.sort_unstable();
        self.jobs.extend(&jobs);
        jobs
    }

    pub(super) fn retire(&mut self, key: [u8; 32], name: &str, count: usize) -> Vec<JobId> {
        let jobs = self.submit(key, name, count);
        self.apply(
            key,
            jobs.iter().map(|job| Kind::CancelJob(v1::CancelJob { job: job.0.into() })).collect(),
        );
        self.apply(NODE, vec![Kind::ReportStorage(Default::default())]);
        assert!(jobs.iter().all(|job| self.state.array(*job).is_none()));
        jobs
    }

    pub(super) fn recall(&mut self, store: &RecordStore, jobs: &[JobId]) {
        let recalls = recall::build(&store.reader(&self.state), self.account(ANN), jobs).unwrap();
        self.apply(NODE, recalls.commands.into_iter().map(Kind::Recall).collect());
    }

    pub(super) fn account(&self, key: [u8; 32]) -> AccountId {
        self.state.account_of_key(&key).unwrap()
    }
}
