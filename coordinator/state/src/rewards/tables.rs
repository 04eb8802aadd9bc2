//! The tables of rewards.

use crate::{
    ids::MachineId,
    part::{Singleton, subsystem},
    rows::time::{Rewards, UnpaidRewards},
    table::Table,
};

subsystem! {
    /// The drilling rewards that have been earned and not yet paid.
    RewardBooks {
        pub(super) budgets: Singleton<Rewards> = "rewards",
        /// Unpaid drilling credit, by epoch and machine.
        pub(super) drilled: Table<(u64, MachineId), u64> = "drilled",
        /// The unpaid reward and credit of each closed epoch.
        pub(super) epochs: Table<u64, UnpaidRewards> = "reward_epochs",
    }
}
