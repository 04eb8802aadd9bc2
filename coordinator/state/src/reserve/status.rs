//! The condition of the reserve: its solvency, and the reasons for which no withdrawal is signed.

use super::{backing::Backing, limits::threshold};
use crate::{
    context::Context,
    ids::Hash,
    money::{InMai, Money},
    outcome::{Detail, Refusal},
    plants::{InjectedBug, is_injected},
    state::State,
};
use matrixai_proto::v1;
use matrixai_protocol::sha256;
use prost::Message;

/// A reason for which the voters sign no withdrawal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Halt {
    /// The cluster tolerates no dishonest coordinator.
    NoTolerance,
    /// The cluster was restored, and signatures of the lost time may still be valid.
    Restoring,
    /// The chain has a withdrawal that the ledger lacks.
    UnexplainedWithdrawal,
    /// The contract's balance does not cover the ledger's money.
    Shortfall,
    /// A signer has paused the contract.
    Paused,
}

impl Halt {
    /// All reasons, in the order in which they are reported.
    pub const ALL: [Self; 5] = [
        Self::NoTolerance,
        Self::Restoring,
        Self::UnexplainedWithdrawal,
        Self::Shortfall,
        Self::Paused,
    ];

    /// Returns the reason's name in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoTolerance => "no_tolerance",
            Self::Restoring => "restoring",
            Self::UnexplainedWithdrawal => "unexplained_withdrawal",
            Self::Shortfall => "shortfall",
            Self::Paused => "paused",
        }
    }
}

/// The comparison of the contract's balance with the money that it has to cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Solvency {
    /// The contract's balance after the applied events.
    pub balance: Money,
    /// The money in all accounts.
    pub supply: Money,
    /// The withdrawals that the contract has not paid yet.
    pub withdrawing: Money,
    /// The amount by which the balance exceeds the supply and those withdrawals.
    pub surplus: Money,
    /// The amount by which the balance falls short of them.
    pub shortfall: Money,
    /// The total of all pay-ins, after their fees.
    pub paid_in: Money,
    /// The total of all paid withdrawals, including their fees.
    pub paid_out: Money,
}

impl State {
    /// Returns whether the network's money is backed by a reserve contract.
    pub fn is_backed(&self) -> bool {
        self.genesis.backing.is_some()
    }

    /// Returns the reserve contract's parameters, if the network is backed.
    pub fn backing(&self) -> Option<&Backing> {
        self.genesis.backing.as_ref()
    }

    /// Returns the era that a quorum has reported last, which is all zeros until the first restore.
    pub fn reserve_era(&self) -> Hash {
        self.reserve.row.get(&()).map(|row| row.era).unwrap_or_default()
    }

    /// Returns the number of applied events, and the block of the last one or of the contract's creation.
    pub fn reserve_cursor(&self) -> (u64, u64) {
        self.reserve.row.get(&()).map_or((0, 0), |row| (row.event_count, row.event_block))
    }

    /// Returns the result of [`hash_events`] over all applied events.
    pub fn reserve_events_hash(&self) -> Hash {
        self.reserve.row.get(&()).map(|row| row.events_hash).unwrap_or_default()
    }

    /// Returns the number of voters that must report an event identically.
    pub fn reserve_quorum(&self) -> usize {
        if is_injected(InjectedBug::QuorumOfOne) {
            return 1;
        }
        self.majority().max(threshold(self.tolerates()) as usize)
    }

    /// Returns the reasons for which the voters sign no withdrawal.
    pub fn reserve_halts(&self) -> Vec<Halt> {
        Halt::ALL.into_iter().filter(|halt| self.is_halted_by(*halt)).collect()
    }

    /// Compares the contract's balance with the ledger's money, if the network is backed.
    pub fn solvency(&self) -> Option<Solvency> {
        let (backing, row) = (self.backing()?, self.reserve.row.get(&())?);
        let tokens = row.explained_tokens().saturating_add(row.offset_tokens);
        let balance = backing.money(u128::try_from(tokens).unwrap_or(0));
        let supply = self.minted().saturating_sub(self.burned());
        let withdrawing = backing.money(row.withdrawing_tokens);
        let owed = supply.checked_add(withdrawing).unwrap_or(Money::MAX);
        Some(Solvency {
            balance,
            supply,
            withdrawing,
            surplus: balance.saturating_sub(owed),
            shortfall: owed.saturating_sub(balance),
            paid_in: backing.money(row.paid_in_tokens),
            paid_out: backing.money(row.paid_out_tokens),
        })
    }

    pub(super) fn is_halted_by(&self, halt: Halt) -> bool {
        self.reserve.row.get(&()).is_some_and(|row| match halt {
            Halt::NoTolerance => self.tolerates() == 0,
            Halt::Restoring => row.restoring_until_s.is_some(),
            Halt::UnexplainedWithdrawal => !self.reserve.unexplained.is_empty(),
            Halt::Shortfall => self.solvency().is_some_and(|of| !of.shortfall.is_zero()),
            Halt::Paused => row.is_paused,
        })
    }
}

/// Extends the running hash of the contract's events, which starts as zeros, by one event.
pub fn hash_events(previous: &Hash, event: &v1::ReserveEvent) -> Hash {
    sha256(&[previous, &event.encode_to_vec()])
}

/// Returns the parameters of a network that the caller knows to be backed.
pub(super) fn backing_of(state: &State) -> &Backing {
    state.backing().expect("the caller has checked that the network is backed")
}

/// Checks that the ledger accepts new withdrawals. They are accepted during a pause, because the
/// ledger's balances are not in doubt then.
pub(super) fn check_accepts_withdrawals(state: &State) -> Result<(), Refusal> {
    let reason = Halt::ALL.into_iter().find(|halt| state.is_halted_by(*halt));
    let reason = match reason {
        None | Some(Halt::Paused) => return Ok(()),
        Some(Halt::NoTolerance) => "the cluster tolerates no dishonest coordinator",
        Some(Halt::Restoring) => "the cluster was restored, and waits for old signatures to expire",
        Some(Halt::UnexplainedWithdrawal) => "the chain has a withdrawal that the ledger lacks",
        Some(Halt::Shortfall) => "the reserve has a shortfall",
    };
    Err(Refusal::ReserveHalted(Detail::new(reason)))
}

/// Records an event when a shortfall begins or ends.
pub(super) fn announce_solvency(state: &mut State, ctx: &mut Context) {
    let shortfall = state.solvency().map(|of| of.shortfall).filter(|amount| !amount.is_zero());
    if shortfall.is_some() == state.reserve.head().was_short {
        return;
    }
    state.reserve.head_mut().was_short = shortfall.is_some();
    match shortfall {
        Some(amount) => {
            let text = format!("The reserve has a shortfall of {} MAI.", InMai(amount));
            ctx.event("reserve.shortfall", [0; 20], text);
        }
        None => ctx.event("reserve.solvent", [0; 20], "The reserve covers all money again."),
    }
}
