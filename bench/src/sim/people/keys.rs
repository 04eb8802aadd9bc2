//! Wanderers are simulated accounts that repeatedly change their key, using either the current key
//! or the recovery key. Revoked keys keep signing commands, and machine owners redirect their
//! payouts.

use super::{BUYERS, SimulatedUsers};
use crate::sim::{bootstrap, client::Request};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{State, accounts::AccountRow, ids::Key, money::MAI};

/// The number of accounts that change their key.
pub(super) const WANDERERS: u64 = 3;
/// The number of keys per wanderer. The number is small, so that revoked keys are proposed again.
const KEYS: u64 = 64;

/// Returns one of a wanderer's keys. Number 0 is its initial key.
fn key(wanderer: u64, number: u64) -> Key {
    bootstrap::key("wanderer", wanderer * KEYS + number)
}

/// Returns one of a wanderer's recovery keys. Number 0 is set when the account is opened.
fn recovery_key(wanderer: u64, number: u64) -> Key {
    bootstrap::key("rescuer", wanderer * KEYS + number)
}

impl SimulatedUsers {
    /// Returns the requests that open and fund the accounts that repeatedly change their key (the
    /// wanderers).
    pub(super) fn wanderers(now_ms: u64) -> Vec<Request> {
        let open = |at| {
            let create = v1::CreateAccount { recovery_key: recovery_key(at, 0).to_vec() };
            let draw = v1::FaucetDraw { amount: (50 * MAI).to_string() };
            Self::plain(
                key(at, 0),
                vec![Kind::CreateAccount(create), Kind::FaucetDraw(draw)],
                now_ms,
            )
        };
        (0..WANDERERS).map(open).collect()
    }

    /// Generates a key change, a command that may use a revoked key, or a change of an owner's
    /// payout account.
    pub(super) fn wandering(&mut self, state: &State) -> Request {
        let now_ms = state.now_ms();
        let wanderer = self.rng.below(WANDERERS);
        let account = self.account(&key(wanderer, 0));
        let row = state.account(account);
        let present = row.and_then(|row| row.key).unwrap_or(key(wanderer, 0));
        let any = key(wanderer, self.rng.below(KEYS));
        // Occasionally sign with a revoked key or one that was never valid.
        let signer = if self.rng.one_in(4) { any } else { present };
        let next = self.next_key(wanderer);
        let possession = vec![0; if self.rng.one_in(12) { 63 } else { 64 }];
        let (signer, command) = match self.rng.below(8) {
            0 | 1 => (
                signer,
                Kind::RotateKey(v1::RotateKey {
                    former_key: None,
                    new_key: next.to_vec(),
                    possession,
                }),
            ),
            2 | 3 => {
                let recovery = self.recovery(row, wanderer);
                let successor = recovery_key(wanderer, self.rng.below(KEYS));
                let successor = if self.rng.one_in(3) { successor.to_vec() } else { Vec::new() };
                let account = account.0.to_vec();
                let new_key = if self.rng.one_in(4) { present } else { next }.to_vec();
                let recover =
                    v1::RecoverAccount { account, new_key, possession, recovery_key: successor };
                (recovery, Kind::RecoverAccount(recover))
            }
            4 => self.payout(),
            5 => (signer, Kind::FaucetDraw(v1::FaucetDraw { amount: self.amount() })),
            _ => {
                let buyer = bootstrap::key("buyer", self.rng.below(BUYERS));
                let to = self.account(&buyer).0.to_vec();
                let amount = self.rng.between(1, 1 << 30).to_string();
                (signer, Kind::Transfer(v1::Transfer { to, amount, ..Default::default() }))
            }
        };
        // A key change takes effect immediately, so a second command in the same envelope is signed
        // by a revoked key.
        let mut commands = vec![command];
        if self.rng.one_in(4) {
            commands.push(Kind::FaucetDraw(v1::FaucetDraw { amount: "1".to_owned() }));
        }
        Self::plain(signer, commands, now_ms)
    }

    fn next_key(&mut self, wanderer: u64) -> Key {
        match self.rng.below(12) {
            0 => bootstrap::key("buyer", 0),
            1 => recovery_key(wanderer, 0),
            _ => key(wanderer, self.rng.below(KEYS)),
        }
    }

    /// Returns the account's valid recovery key most of the time, and a random one otherwise.
    fn recovery(&mut self, row: Option<&AccountRow>, wanderer: u64) -> Key {
        let known = row.and_then(|row| row.recovery_key.as_deref().copied());
        known.filter(|_| !self.rng.one_in(4)).unwrap_or(recovery_key(wanderer, self.rng.below(4)))
    }

    fn payout(&mut self) -> (Key, Kind) {
        let owner = bootstrap::key("owner", self.rng.below(self.machines));
        let to = match self.rng.below(5) {
            0 => Vec::new(),
            1 => self.account(&owner).0.to_vec(),
            2 => vec![9; 20],
            _ => {
                let wanderer = key(self.rng.below(WANDERERS), 0);
                self.account(&wanderer).0.to_vec()
            }
        };
        (owner, Kind::SetPayout(v1::SetPayout { to }))
    }
}
