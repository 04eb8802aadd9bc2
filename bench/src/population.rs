//! A state with many accounts and generators for its log entries, used by the `apply` and
//! `snapshot` benchmarks.
//!
//! Entries are real `LogEntry` bytes. Their envelopes carry dummy signatures of the right length,
//! because `State::apply` does not verify them. Accounts are sampled uniformly, which is the worst
//! case for caches.

use matrixai_proto::{
    envelope::COMMANDS,
    v1::{self, command::Kind},
};
use matrixai_protocol::sha256;
use matrixai_state::{
    Effect, EnvelopeResult, Outcome, State,
    ids::{AccountId, MachineId, derive_object_id},
};
use prost::Message;
use std::collections::BTreeSet;

/// The ledger time at which a benchmark network starts.
const START_MS: u64 = 1_800_000_000_000;
/// The lifetime of an envelope in milliseconds, which is also how long it stays in the
/// deduplication window.
pub const LIFE_MS: u64 = 60_000;
/// The size in bytes of a single-transfer envelope, and of one transfer within a batch.
pub const TRANSFER_BYTES: usize = 256;
/// The size of the memo text on a hold (a reservation of funds), in bytes.
const HOLD_MEMO_BYTES: usize = 16;
/// The initial balance of each account, in minor units.
const ENDOWMENT: &str = "1000000000";
const ADMIN_KEY: [u8; 32] = [2; 32];

/// A state machine with funded accounts, and the counters needed to generate its next log entries.
#[derive(Debug, Clone)]
pub struct Population {
    /// The state machine.
    pub state: State,
    /// The public keys of the accounts.
    pub keys: Vec<[u8; 32]>,
    /// The IDs of the accounts.
    pub ids: Vec<AccountId>,
    rng_state: u64,
    now_ms: u64,
    command_id: u64,
}

/// An open hold (a reservation of funds) and the account that may post it, which completes the
/// payment.
#[derive(Debug)]
pub struct Posting {
    by: usize,
    hold: [u8; 20],
}

impl Population {
    /// Creates a network of `accounts` accounts, each opened and funded through the log.
    ///
    /// # Panics
    /// Panics if the state machine refuses a command.
    pub fn new(accounts: usize) -> Self {
        let genesis = v1::Genesis {
            format: 1,
            network: "bench".into(),
            test_network: true,
            nodes: vec![v1::GenesisNode {
                id: 1,
                key: vec![1; 32],
                grpc: "127.0.0.1:1".into(),
                web: "127.0.0.1:2".into(),
            }],
            admin_keys: vec![ADMIN_KEY.into()],
            faucet_daily: "1000000000000".into(),
            faucet_total: "1000000000000000000000".into(),
            fee_bp: 100,
            beat_ms: 1_000,
            r0: vec![3; 32],
            machine_timeout_ms: 5_000,
            epoch_beats: 60,
            created_ms: START_MS,
            ..v1::Genesis::default()
        };
        let state = State::genesis(&genesis.encode_to_vec()).expect("the genesis is sound");
        let mut all = Self {
            state,
            keys: Vec::new(),
            ids: Vec::new(),
            rng_state: 7,
            now_ms: START_MS,
            command_id: 0,
        };
        all.lift_budgets();
        for number in 0..accounts as u64 {
            let key = sha256(&[b"bench account", &number.to_le_bytes()]);
            all.ids.push(AccountId::of_key(all.state.cluster_id(), &key));
            all.keys.push(key);
        }
        for from in (0..accounts).step_by(1_024) {
            let envelopes = (from..accounts.min(from + 1_024))
                .map(|at| {
                    let open = Kind::CreateAccount(v1::CreateAccount::default());
                    let endow = Kind::FaucetDraw(v1::FaucetDraw { amount: ENDOWMENT.into() });
                    all.envelope(at, vec![command(open), command(endow)])
                })
                .collect();
            let entry = all.entry(envelopes, LIFE_MS);
            all.apply(&entry);
        }
        all
    }

    /// Raises the limits on the state, which the largest benchmarks would exceed.
    fn lift_budgets(&mut self) {
        let budgets = v1::Budgets {
            total_state_bytes: 1 << 40,
            funded_balance: ENDOWMENT.into(),
            ..v1::Budgets::default()
        };
        let kind = Some(v1::admin_action::Kind::SetBudgets(budgets));
        let (action, expires_ms) = (Some(v1::AdminAction { kind }), self.now_ms + 60_000);
        let proposal = command(Kind::Propose(v1::Propose { action, expires_ms }));
        let envelope = self.envelope_of(ADMIN_KEY, vec![proposal]);
        let entry = self.entry(vec![envelope], 0);
        self.apply(&entry);
    }

    /// Applies an entry, asserts that every command succeeds, and returns the number of commands.
    ///
    /// # Panics
    /// Panics if a command is refused.
    pub fn apply(&mut self, entry: &[u8]) -> usize {
        let applied = self.state.apply(self.state.index() + 1, entry);
        let outcomes = applied.results.iter().flat_map(|result| result.outcomes.iter());
        outcomes
            .inspect(|outcome| assert!(outcome.to_parts().0 == 0, "refused: {outcome:?}"))
            .count()
    }

    /// Returns the ledger time of the next entry, in milliseconds.
    pub const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Advances the ledger time of the next entry to at least `now_ms`.
    pub fn wait_until(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
    }

    /// Returns the index of a uniformly sampled account.
    pub fn random_account(&mut self) -> usize {
        // This is one step of the SplitMix64 generator.
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.rng_state;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^= word >> 31;
        ((u128::from(word) * self.keys.len() as u128) >> 64) as usize
    }

    /// Samples two distinct accounts.
    pub fn pair(&mut self) -> (usize, usize) {
        let from = self.random_account();
        loop {
            let to = self.random_account();
            if to != from {
                return (from, to);
            }
        }
    }

    /// Builds an entry of `count` single-transfer envelopes of [`TRANSFER_BYTES`] each, then
    /// advances time by `advance_ms`.
    pub fn singles(&mut self, count: usize, advance_ms: u64) -> Vec<u8> {
        // All fields of the envelope except the memo have fixed lengths.
        let overhead = self.envelope(0, vec![self.transfer(0, 1)]).len();
        let mut envelopes = Vec::with_capacity(count);
        for _ in 0..count {
            let (from, to) = self.pair();
            let transfer = self.transfer(to, 1 + TRANSFER_BYTES - overhead);
            envelopes.push(self.envelope(from, vec![transfer]));
        }
        self.entry(envelopes, advance_ms)
    }

    /// Builds an entry of `envelopes` envelopes with `batch` transfers of [`TRANSFER_BYTES`] each,
    /// then advances time by `advance_ms`.
    pub fn batches(&mut self, envelopes: usize, batch: usize, advance_ms: u64) -> Vec<u8> {
        // Above 127 bytes, the length prefixes of the memo, transfer and command each take one more
        // byte.
        let overhead = v1::Batch {
            commands: vec![self.transfer(0, 1)],
            linked: false,
            project: String::new(),
        }
        .encoded_len()
            + 3;
        let mut all = Vec::with_capacity(envelopes);
        for _ in 0..envelopes {
            let from = self.random_account();
            let mut commands = Vec::with_capacity(batch);
            while commands.len() < batch {
                let to = self.random_account();
                if to != from {
                    commands.push(self.transfer(to, 1 + TRANSFER_BYTES - overhead));
                }
            }
            all.push(self.envelope(from, commands));
        }
        self.entry(all, advance_ms)
    }

    /// Builds an entry with `count` new holds and a post for each hold in `open`, one command per
    /// envelope. The new holds replace the contents of `open`, and time advances by `advance_ms`.
    pub fn two_phase_singles(
        &mut self,
        count: usize,
        open: &mut Vec<Posting>,
        advance_ms: u64,
    ) -> Vec<u8> {
        let posts = std::mem::take(open);
        let mut envelopes = Vec::with_capacity(count + posts.len());
        for _ in 0..count {
            let (from, to) = self.pair();
            envelopes.push(self.envelope(from, vec![self.hold(to, HOLD_MEMO_BYTES)]));
            open.push(Posting { by: to, hold: self.created_hold_id(from, 0) });
        }
        for posting in posts {
            envelopes.push(self.envelope(posting.by, vec![post(&posting)]));
        }
        self.entry(envelopes, advance_ms)
    }

    /// Builds an entry of two-phase transfers with `batch` commands per envelope. All holds in an
    /// envelope are for one account, which posts them together.
    pub fn two_phase_batches(
        &mut self,
        envelopes: usize,
        batch: usize,
        open: &mut Vec<Posting>,
        advance_ms: u64,
    ) -> Vec<u8> {
        let posts = std::mem::take(open);
        let mut all = Vec::with_capacity(2 * envelopes);
        for _ in 0..envelopes {
            let (from, to) = self.pair();
            let commands = (0..batch).map(|_| self.hold(to, HOLD_MEMO_BYTES)).collect();
            all.push(self.envelope(from, commands));
            open.extend(
                (0..batch as u32)
                    .map(|position| Posting { by: to, hold: self.created_hold_id(from, position) }),
            );
        }
        for posts in posts.chunks(batch) {
            all.push(self.envelope(posts[0].by, posts.iter().map(post).collect()));
        }
        self.entry(all, advance_ms)
    }

    /// Returns the ID of the hold created by the command at a position in the latest envelope.
    fn created_hold_id(&self, from: usize, position: u32) -> [u8; 20] {
        derive_object_id("hold", &self.keys[from], &self.latest_command_id(), position)
    }

    fn hold(&self, to: usize, memo_bytes: usize) -> v1::Command {
        command(Kind::HoldFunds(v1::HoldFunds {
            to: self.ids[to].0.to_vec(),
            amount: (100 + self.command_id % 900).to_string(),
            duration_s: 600,
            memo: "m".repeat(memo_bytes),
        }))
    }

    /// Returns the latest command ID, which is hashed so that it is distributed like the random IDs
    /// of real clients.
    fn latest_command_id(&self) -> [u8; 16] {
        let hash = sha256(&[&self.command_id.to_le_bytes()]);
        std::array::from_fn(|at| hash[at])
    }

    /// Builds an envelope from an account, using the next command ID.
    pub fn envelope(&mut self, from: usize, commands: Vec<v1::Command>) -> Vec<u8> {
        self.envelope_of(self.keys[from], commands)
    }

    /// Builds an envelope with the given public key, the next command id and a dummy signature.
    pub fn envelope_of(&mut self, key: [u8; 32], commands: Vec<v1::Command>) -> Vec<u8> {
        self.command_id += 1;
        v1::Envelope {
            cluster_id: self.state.cluster_id().to_vec(),
            key: key.to_vec(),
            method: COMMANDS.into(),
            command_id: self.latest_command_id().to_vec(),
            expires_ms: self.now_ms + LIFE_MS,
            payload: v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec(),
            signature: vec![0x5a; 64],
        }
        .encode_to_vec()
    }

    /// Builds a log entry with the current timestamp, then advances time by `advance_ms`.
    pub fn entry(&mut self, envelopes: Vec<Vec<u8>>, advance_ms: u64) -> Vec<u8> {
        let entry = v1::LogEntry {
            now_ms: self.now_ms,
            rules_version: matrixai_state::rules::NEWEST,
            envelopes,
        }
        .encode_to_vec();
        self.now_ms += advance_ms;
        entry
    }

    fn transfer(&self, to: usize, memo_bytes: usize) -> v1::Command {
        let amount = (100 + self.command_id % 900).to_string();
        command(Kind::Transfer(v1::Transfer {
            to: self.ids[to].0.to_vec(),
            amount,
            memo: "m".repeat(memo_bytes),
            open: false,
        }))
    }
}

fn post(posting: &Posting) -> v1::Command {
    command(Kind::PostHold(v1::PostHold { hold: posting.hold.to_vec(), amount: String::new() }))
}

/// Returns the machines whose work assignments these effects may have changed.
pub(crate) fn affected_machines(effects: &[Effect]) -> BTreeSet<MachineId> {
    let machine =
        |effect: &Effect| if let Effect::Owed(machine) = effect { Some(*machine) } else { None };
    effects.iter().filter_map(machine).collect()
}

/// Wraps a command kind in a command message.
pub fn command(kind: Kind) -> v1::Command {
    v1::Command { kind: Some(kind) }
}

/// Returns the ID of what the first command of an envelope has created, if anything.
pub fn created_id(result: &EnvelopeResult) -> Option<[u8; 20]> {
    let Outcome::Done { id } = result.outcomes.first()? else { return None };
    *id
}
