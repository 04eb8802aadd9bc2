//! The tables of rewards.

use crate::{
    ids::MachineId,
    part::{Figure, room},
    rows::time::{Owing, Rewards},
    table::Table,
};

room! {
    /// The drilling rewards that have been earned and not yet paid.
    RewardBooks {
        pub(super) budgets: Figure<Rewards> = "rewards",
        /// Unpaid drilling credit, by epoch and machine.
        pub(super) drilled: Table<(u64, MachineId), u64> = "drilled",
        /// The unpaid reward and credit of each closed epoch.
        pub(super) epochs: Table<u64, Owing> = "reward_epochs",
    }
}
