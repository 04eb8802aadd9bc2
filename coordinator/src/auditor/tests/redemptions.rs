//! Tests that a ledger which redeemed more than it had issued, as rules version 6 allowed, still
//! opens and passes the audit.

use super::log_builder::{genesis, signer};
use crate::{
    archive::ArchiveEntry,
    auditor::{Auditor, run},
    state_machine::{StateLoader, StateMachine},
};
use matrixai_proto::{
    envelope::COMMANDS,
    v1::{self, admin_action::Kind as Action, command::Kind as Command},
};
use matrixai_state::{State, rules, snapshot::Chunks};
use prost::Message as _;

/// The seeds of the administrator's key and of the issuer's key.
const ADMIN: u8 = 100;
const ISSUER: u8 = 101;

/// A log and the state machine that has applied it.
struct Ledger {
    genesis: v1::Genesis,
    entries: Vec<ArchiveEntry>,
    machine: StateMachine,
    /// The rules version that the next entry declares.
    rules_version: u32,
}

impl Ledger {
    /// Builds a ledger under rules version 6 that has issued 100 minor units and redeemed 160. The
    /// issuer has also drawn 100 from the faucet, so its balance is 40.
    fn with_excess_redemption() -> Self {
        let genesis = v1::Genesis {
            admin_keys: vec![signer(ADMIN).public_key().to_vec()],
            economy: Some(v1::Economy {
                issuer: signer(ISSUER).public_key().to_vec(),
                issue_max: "1000".to_owned(),
                ..v1::Economy::default()
            }),
            ..v1::Genesis::decode(genesis().as_slice()).unwrap()
        };
        let machine = State::genesis(&genesis.encode_to_vec()).unwrap().into();
        let mut ledger = Self { genesis, entries: Vec::new(), machine, rules_version: 6 };
        ledger.commit(ISSUER, Command::FaucetDraw(v1::FaucetDraw { amount: "100".to_owned() }));
        ledger.issue(100);
        ledger.redeem(160);
        assert!(ledger.machine.state().is_former());
        ledger
    }

    fn issue(&mut self, amount: u32) -> Option<&'static str> {
        let reference = format!("payment-{}", self.entries.len());
        self.propose(Action::Issue(v1::Issue { amount: amount.to_string(), reference }))
    }

    fn redeem(&mut self, amount: u32) -> Option<&'static str> {
        let reference = format!("payout-{}", self.entries.len());
        self.propose(Action::Redeem(v1::Redeem { amount: amount.to_string(), reference }))
    }

    fn propose(&mut self, action: Action) -> Option<&'static str> {
        let action = Some(v1::AdminAction { kind: Some(action) });
        let expires_ms = self.genesis.created_ms + 60_000;
        self.commit(ADMIN, Command::Propose(v1::Propose { action, expires_ms }))
    }

    /// Appends an entry with one command, and returns the name of its outcome. The module of an
    /// earlier release reports no outcomes.
    fn commit(&mut self, seed: u8, command: Command) -> Option<&'static str> {
        let index = self.entries.len() as u64 + 1;
        let now_ms = self.genesis.created_ms + index;
        let commands = vec![v1::Command { kind: Some(command) }];
        let payload = v1::Batch { commands, ..v1::Batch::default() }.encode_to_vec();
        let (cluster_id, id) =
            (*self.machine.state().cluster_id(), u128::from(index).to_le_bytes());
        let envelope = signer(seed).seal(cluster_id, COMMANDS, id, now_ms + 60_000, payload);
        let envelopes = vec![envelope.encode_to_vec()];
        let data =
            v1::LogEntry { now_ms, rules_version: self.rules_version, envelopes }.encode_to_vec();
        let applied = self.machine.apply(index, &data).applied;
        self.entries.push(ArchiveEntry { index, term: 1, data });
        Some(applied.results.first()?.outcomes.first()?.to_parts().1)
    }

    /// Audits the log from its genesis, and returns the money supply in minor units.
    fn audit(&self) -> u128 {
        let auditor = Auditor::genesis(&self.genesis.encode_to_vec()).unwrap();
        run(auditor, self.entries.iter().cloned().map(Ok), |_| {}).unwrap().money
    }
}

/// Loads a snapshot, checks the invariants of the current rules, and returns the totals issued and
/// redeemed.
fn totals_in(mut loader: StateLoader, chunks: impl IntoIterator<Item = Vec<u8>>) -> (u128, u128) {
    for chunk in chunks {
        loader.push(&chunk).unwrap();
    }
    let state = loader.finish().unwrap().into_current_state().unwrap();
    state.check_invariants().unwrap();
    (state.supply().issued.units(), state.supply().redeemed.units())
}

#[test]
fn snapshots_with_an_excess_redemption_open() {
    let mut ledger = Ledger::with_excess_redemption();
    let format_6 = ledger.machine.former_chunks();
    assert_eq!(totals_in(StateLoader::default(), format_6.clone()), (100, 160));
    assert_eq!(totals_in(StateLoader::converting(), format_6), (100, 160));
    let current = Chunks::new(ledger.machine.into_current_state().unwrap(), Vec::new());
    assert_eq!(totals_in(StateLoader::default(), current), (100, 160));
}

#[test]
fn an_excess_redemption_passes_the_audit_and_counts_against_later_issuance() {
    let mut ledger = Ledger::with_excess_redemption();
    assert_eq!(ledger.audit(), 40);

    ledger.rules_version = rules::NEWEST;
    assert_eq!(ledger.redeem(1), Some("redeem_cap"));
    assert_eq!(ledger.audit(), 40);

    // Of the next 70 units that are issued, 60 make up for the excess.
    assert_eq!(ledger.issue(70), Some("done"));
    assert_eq!(ledger.redeem(11), Some("redeem_cap"));
    assert_eq!(ledger.redeem(10), Some("done"));
    assert_eq!(ledger.audit(), 100);
}
