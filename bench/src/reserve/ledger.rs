//! The genesis of the simulated network, and the log entries that drive its state machine.

use super::{
    chain::CHAIN_ID,
    contract::{Account, DAILY_CAP, DELAY_S, SWEEP_FEE, SWEEP_MIN, WITHDRAWAL_FEE},
};
use matrixai_chain::{Address, Signers};
use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    v1::{self, admin_action, command::Kind},
};
use matrixai_state::{
    Applied, State,
    ids::{AccountId, Key, NodeId, derive_object_id},
    rules,
};
use prost::Message as _;

pub(super) const USERS: usize = 3;
pub(super) const FOUNDERS: usize = 4;
/// The number of coordinators, including those that may join later.
pub(super) const COORDINATORS: usize = 6;
/// The number of minor units of MAI in the smallest unit of a token with six decimals.
pub(super) const UNIT: i128 = 1_000;
pub(super) const SIGNATURE_LIFETIME_S: u64 = 240;
/// The time at which a run starts, which is ten minutes before the end of a UTC day.
pub(super) const START_S: u64 = 1_800_057_000;

/// The keys and the first state, which all runs share.
pub(super) struct Founding {
    pub(super) backing: v1::Backing,
    pub(super) ledger: Ledger,
    pub(super) coordinators: [Key; COORDINATORS],
    pub(super) users: [(Key, Account); USERS],
    admins: [Key; 2],
}

#[derive(Clone)]
pub(super) struct Ledger {
    pub(super) state: State,
    /// The number of envelopes so far, which is the id of the last one.
    envelopes: u128,
}

/// Returns the address of a coordinator's signer key.
pub(super) const fn signer(coordinator: usize) -> Address {
    Address([coordinator as u8 + 1; 20])
}

pub(super) fn first_signers() -> Signers {
    Signers { addresses: (0..FOUNDERS).map(signer).collect(), threshold: 3 }
}

impl Founding {
    pub(super) fn new() -> Self {
        let key = |seed: usize| {
            Signer::from_seed([seed as u8; 32]).expect("every seed is a key").public_key()
        };
        let coordinators: [Key; COORDINATORS] = std::array::from_fn(key);
        let admins = [100, 101].map(key);
        let backing = v1::Backing {
            chain_id: CHAIN_ID,
            contract: vec![0xc0; 20],
            token: vec![0x70; 20],
            symbol: "TEST".to_owned(),
            decimals: 6,
            delay_s: DELAY_S,
            daily_cap_tokens: DAILY_CAP,
            sweep_fee_tokens: SWEEP_FEE,
            sweep_min_tokens: SWEEP_MIN,
            withdrawal_fee_tokens: WITHDRAWAL_FEE,
            signers: Some(first_signers().to_wire()),
            signature_lifetime_s: SIGNATURE_LIFETIME_S,
            guardians: vec![vec![0x60; 20]],
            ..Default::default()
        };
        let node = |index: usize| {
            let v1::AddNode { key, grpc, web } = addition(&coordinators, index);
            v1::GenesisNode { id: index as u64 + 1, key, grpc, web }
        };
        let genesis = v1::Genesis {
            format: 1,
            network: "reserve".to_owned(),
            nodes: (0..FOUNDERS).map(node).collect(),
            admin_keys: admins.map(Vec::from).into(),
            admin_threshold: 2,
            tolerates: 1,
            voter_notice_s: Some(0),
            faucet_daily: "0".to_owned(),
            faucet_total: "0".to_owned(),
            beat_ms: 1_000,
            r0: vec![0; 32],
            machine_timeout_ms: 1,
            epoch_beats: 8,
            created_ms: START_S * 1_000,
            economy: Some(v1::Economy { dispute_s: 60, ..Default::default() }),
            backing: Some(backing.clone()),
            ..Default::default()
        };
        let state = State::genesis(&genesis.encode_to_vec()).expect("the genesis is valid");
        let users = std::array::from_fn(|user| {
            let key = key(200 + user);
            (key, AccountId::of_key(state.cluster_id(), &key).0)
        });
        let mut ledger = Ledger { state, envelopes: 0 };
        let open = |(key, _): (Key, Account)| (key, Kind::CreateAccount(Default::default()));
        ledger.apply(START_S, users.map(open).into());
        Self { backing, ledger, coordinators, users, admins }
    }

    /// Returns the action that adds a coordinator as a learner.
    pub(super) fn addition(&self, coordinator: usize) -> admin_action::Kind {
        admin_action::Kind::AddNode(addition(&self.coordinators, coordinator))
    }
}

impl Ledger {
    /// Applies commands in one log entry, each in its own envelope. The state machine checks no signature.
    pub(super) fn apply(&mut self, now_s: u64, commands: Vec<(Key, Kind)>) -> Applied {
        let now_ms = now_s * 1_000;
        let envelope = |(key, command): (Key, Kind)| {
            self.envelopes += 1;
            let commands = vec![v1::Command { kind: Some(command) }];
            let envelope = v1::Envelope {
                cluster_id: self.state.cluster_id().to_vec(),
                key: key.to_vec(),
                method: COMMANDS.to_owned(),
                command_id: self.envelopes.to_be_bytes().to_vec(),
                expires_ms: now_ms + 30_000,
                payload: v1::Batch { commands, ..Default::default() }.encode_to_vec(),
                signature: vec![0; 64],
            };
            envelope.encode_to_vec()
        };
        let envelopes = commands.into_iter().map(envelope).collect();
        let entry = v1::LogEntry { now_ms, rules_version: rules::NEWEST, envelopes };
        self.state.apply(self.state.index() + 1, &entry.encode_to_vec())
    }

    /// Has both administrators approve each of these actions, in one log entry.
    pub(super) fn administer(
        &mut self,
        founding: &Founding,
        now_s: u64,
        actions: Vec<admin_action::Kind>,
    ) -> Applied {
        let ([proposer, approver], mut commands) = (founding.admins, Vec::new());
        for action in actions {
            let command_id = (self.envelopes + commands.len() as u128 + 1).to_be_bytes();
            let proposal = derive_object_id("proposal", &proposer, &command_id, 0).to_vec();
            let action = Some(v1::AdminAction { kind: Some(action) });
            let expires_ms = (now_s + 30) * 1_000;
            commands.push((proposer, Kind::Propose(v1::Propose { action, expires_ms })));
            commands.push((approver, Kind::Approve(v1::Approve { proposal })));
        }
        self.apply(now_s, commands)
    }

    /// Returns the voters, each with its index among the coordinators.
    pub(super) fn voters(&self, founding: &Founding) -> Vec<(usize, NodeId)> {
        let index = |key: &Key| founding.coordinators.iter().position(|own| own == key);
        self.state.voters().filter_map(|row| Some((index(&row.key)?, row.id))).collect()
    }

    /// Returns an account's spendable and held money, in minor units.
    pub(super) fn money(&self, account: Account) -> (i128, i128) {
        let row = self.state.account(AccountId(account)).expect("every user has an account");
        (row.balance.units() as i128, row.held.units() as i128)
    }
}

fn addition(keys: &[Key], index: usize) -> v1::AddNode {
    let (grpc, web) = (format!("node-{index}:1"), format!("node-{index}:2"));
    v1::AddNode { key: keys[index].to_vec(), grpc, web }
}
