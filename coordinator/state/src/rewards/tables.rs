//! The tables of rewards.

use crate::{
    ids::MachineId,
    part::{Singleton, subsystem},
    rows::{
        ledger::DailyRewards,
        time::{Rewards, UnpaidRewards},
    },
    table::Table,
};

subsystem! {
    /// The rewards for benchmark (drilling) work that have been earned and not yet paid.
    RewardBooks {
        pub(super) budgets: Singleton<Rewards> = "rewards",
        /// The credit for benchmark (drilling) work that has not been rewarded yet, by epoch and
        /// machine.
        pub(super) drilled: Table<(u64, MachineId), u64> = "drilled",
        /// The benchmark reward that remains to be paid for each closed epoch, and the machines'
        /// credit that it is still owed for.
        pub(super) epochs: Table<u64, UnpaidRewards> = "reward_epochs",
        /// The daily rewards of a backed network, and the ledger time in ms since which they accrue.
        pub(super) daily: Table<(), (DailyRewards, u64), 4> = "daily_rewards",
    }
}
