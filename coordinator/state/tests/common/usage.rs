//! Compares the costs in usage reports with the accounts' statements.

use super::World;
use matrixai_proto::v1::{self, RecordKind};
use matrixai_state::{
    Applied,
    accounting::{UsageKey, UsageTotals},
    effect::Cause,
    ids::AccountId,
    records::{self, Tile},
};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

/// The usage according to the movements and the tiles of all entries.
#[derive(Debug, Clone, Default)]
pub(super) struct Statements {
    /// The money that each account has lost to work, in minor units.
    spent: BTreeMap<AccountId, i128>,
    /// The accounts that have earned money, whose statements mix costs and income.
    sellers: BTreeSet<AccountId>,
    sealed: Vec<(UsageKey, UsageTotals)>,
}

fn usage_of(tile: &Tile) -> Vec<(UsageKey, UsageTotals)> {
    let all = tile.records.iter().map(|bytes| v1::Record::decode(&bytes[..]).unwrap());
    all.filter(|record| record.kind() == RecordKind::Usage)
        .flat_map(|record| records::usage(&record).unwrap())
        .collect()
}

impl Statements {
    pub(super) fn add(&mut self, applied: &Applied) {
        use Cause::*;
        self.sealed.extend(applied.tiles.iter().flat_map(usage_of));
        for movement in &applied.movements {
            let gain = movement.balance_change + movement.held_change;
            match movement.cause {
                Faucet | Transfer | HoldPlaced | HoldPosted | HoldVoided | HoldLapsed
                | Emission | Issue | Redeem | Burn | Grant | Subsidy | Campaign | Unspent
                | Stake | Slash | Reward | Funding | PayIn | Withdrawal | WithdrawalRefund
                | WithdrawalHold => {}
                PayTraining | PayVerification | PayRent | Earn | Royalty | PoolFee | Fee
                    if gain > 0 =>
                {
                    self.sellers.insert(movement.account);
                }
                _ => *self.spent.entry(movement.account).or_default() -= gain,
            }
        }
    }
}

impl World {
    /// Returns all usage, as a coordinator's report sums it.
    pub fn usage(&self) -> Vec<(UsageKey, UsageTotals)> {
        let recent = self.state.recent_usage().map(|(key, totals)| (key.clone(), *totals));
        let retired = self
            .statements
            .sealed
            .iter()
            .cloned()
            .chain(self.state.open_tile().iter().flat_map(usage_of))
            .collect::<Vec<_>>();
        retired.into_iter().chain(recent).chain(self.state.usage_in_progress()).collect()
    }

    /// Asserts that the usage of each account that only buys costs what its statement says.
    pub fn check_usage(&self) {
        let mut differences = self.statements.spent.clone();
        for (key, totals) in self.usage() {
            *differences.entry(key.account).or_default() -= totals.cost;
        }
        let is_system = |account: &AccountId| AccountId::SYSTEM.iter().any(|(id, _)| id == account);
        // The owner of a machine wins and loses money in disputes about other accounts' jobs.
        let sells = |account: &AccountId| {
            self.statements.sellers.contains(account)
                || self.state.machines().any(|row| row.owner == *account)
        };
        differences.retain(|account, difference| {
            *difference != 0 && !is_system(account) && !sells(account)
        });
        assert!(differences.is_empty(), "statements less usage reports: {differences:?}");
    }
}
