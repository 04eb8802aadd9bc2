//! Read-only access to rows, by id and in order. Rows are returned unfiltered; the wire conversion
//! must omit whatever may not be disclosed yet.

use crate::{
    access::lookups::KeyStatus,
    genesis::Genesis,
    ids::{AccountId, CampaignId, Hash, JobId, Key, MachineId, OfferId, OrderId, UnitId},
    money::Money,
    rows::{
        accounts::{AccountRow, KeyOwner},
        drilling::{CampaignRow, UnitRow},
        jobs::JobRow,
        ledger::HoldRow,
        machines::MachineRow,
        market::{OfferRow, OrderRow, TradeRow},
        power::PowerRow,
    },
    state::{Signer, State},
};

impl State {
    /// Returns the index of the last applied log entry.
    pub fn index(&self) -> u64 {
        self.head.index()
    }

    /// Returns the ledger time, in ms since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.head.now_ms()
    }

    /// Returns the number of movements so far, which is the sequence number of the newest.
    pub fn movements(&self) -> u64 {
        self.head.movements()
    }

    /// Returns the cluster's id.
    pub fn cluster_id(&self) -> &Hash {
        &self.cluster_id
    }

    /// Returns the genesis with which the cluster was bootstrapped. (The name `genesis` is taken by
    /// the constructor.)
    pub fn genesis_config(&self) -> &Genesis {
        &self.genesis
    }

    /// Returns the total money ever minted.
    pub fn minted(&self) -> Money {
        self.head.minted()
    }

    /// Returns the total money ever burned.
    pub fn burned(&self) -> Money {
        self.head.burned()
    }

    /// Returns the identity that signs with a key, or `None` if the key is unknown, was replaced or
    /// revoked, has expired, or belongs to a revoked machine or a removed node.
    pub fn key_role(&self, key: &Key) -> Option<Signer> {
        match self.accounts.keys().get(key)? {
            KeyOwner::Account(account, _) => Some(Signer::Account(*account)),
            KeyOwner::Machine(machine) => {
                let row = self.machines.get(machine).filter(|row| !row.revoked)?;
                Some(Signer::Machine(row.id, row.owner))
            }
            KeyOwner::Delegate(account, member) => {
                let is_valid = matches!(self.key_status(*member, key), KeyStatus::Valid(_));
                is_valid.then_some(Signer::Delegate(*account, *member))
            }
            KeyOwner::Retired(_) => None,
            KeyOwner::Node(node) => self.is_member(*node).then_some(Signer::Node(*node)),
        }
    }

    /// Returns the account that a key signs for, or signed for before it was replaced or revoked.
    pub fn account_of_key(&self, key: &Key) -> Option<AccountId> {
        match self.accounts.keys().get(key)? {
            KeyOwner::Account(account, _)
            | KeyOwner::Retired(account)
            | KeyOwner::Delegate(account, _) => Some(*account),
            KeyOwner::Machine(_) | KeyOwner::Node(_) => None,
        }
    }

    /// Returns the machines that have a live session, in order of id.
    pub fn online_machines(&self) -> impl Iterator<Item = MachineId> + '_ {
        self.machines.online().iter().map(|(machine, ())| *machine)
    }

    /// Returns the number and the random value of the latest beacon round.
    pub fn beacon(&self) -> (u64, Hash) {
        (self.beats.newest().number, self.beats.newest().r)
    }

    /// Returns the account with this id.
    pub fn account(&self, id: AccountId) -> Option<&AccountRow> {
        self.accounts.get(&id)
    }

    /// Returns all accounts, in the order in which they were opened.
    pub fn accounts(&self) -> impl DoubleEndedIterator<Item = &AccountRow> {
        self.accounts.rows().iter().map(|(_, row)| row)
    }

    /// Returns the accounts that were opened after this one, in order. The result is empty if the
    /// account does not exist.
    pub fn accounts_after(&self, id: AccountId) -> impl DoubleEndedIterator<Item = &AccountRow> {
        self.accounts.rows().after(&id).map(|(_, row)| row)
    }

    /// Returns the machine with this id.
    pub fn machine(&self, id: MachineId) -> Option<&MachineRow> {
        self.machines.get(&id)
    }

    /// Returns all machines in order of id.
    pub fn machines(&self) -> impl DoubleEndedIterator<Item = &MachineRow> {
        self.machines.rows().iter().map(|(_, row)| row)
    }

    /// Returns the machines whose ids are in a range, in order of id.
    pub fn machines_in(
        &self,
        ids: impl std::ops::RangeBounds<MachineId>,
    ) -> impl Iterator<Item = &MachineRow> {
        self.machines.rows().range(ids).map(|(_, row)| row)
    }

    /// Returns a machine's measured speeds and the computing power that it has earned by benchmarks
    /// (drilling) and training.
    pub fn power(&self, id: MachineId) -> Option<&PowerRow> {
        self.power.get(&id)
    }

    /// Returns the offer with this id.
    pub fn offer(&self, id: OfferId) -> Option<&OfferRow> {
        self.market.offers().get(&id)
    }

    /// Returns the offers that have not retired, including closed ones, in an arbitrary order.
    pub fn offers(&self) -> impl DoubleEndedIterator<Item = &OfferRow> {
        self.market.offers().iter().map(|(_, row)| row)
    }

    /// Returns the waiting orders, in an arbitrary order that is the same on every replica.
    pub fn orders(&self) -> impl Iterator<Item = &OrderRow> {
        self.market.orders().iter().map(|(_, row)| row)
    }

    /// Returns the waiting order with this id. A job's order has the job's id.
    pub fn order(&self, id: OrderId) -> Option<&OrderRow> {
        self.market.orders().get(&id)
    }

    /// Returns the number of trades so far, which is the sequence number of the newest.
    pub fn trade_count(&self) -> u64 {
        self.head.trades()
    }

    /// Returns the most recent trades, oldest first.
    pub fn trades(&self) -> impl DoubleEndedIterator<Item = &TradeRow> {
        self.market.trades().iter().map(|(_, row)| row)
    }

    /// Returns a training job's hold: the amounts reserved, paid, charged and refunded.
    pub fn hold(&self, job: JobId) -> Option<&HoldRow> {
        self.ledger.job_holds().get(&job)
    }

    /// Returns the benchmark (drilling) campaign with this id.
    pub fn campaign(&self, id: CampaignId) -> Option<&CampaignRow> {
        self.drilling.campaigns().get(&id)
    }

    /// Returns all benchmark (drilling) campaigns in order of id.
    pub fn campaigns(&self) -> impl DoubleEndedIterator<Item = &CampaignRow> {
        self.drilling.campaigns().iter().map(|(_, row)| row)
    }

    /// Returns the benchmark (drilling) work unit with this id.
    pub fn unit(&self, id: UnitId) -> Option<&UnitRow> {
        self.drilling.units().get(&id)
    }

    /// Returns all retained benchmark (drilling) work units in order of id.
    pub fn units(&self) -> impl DoubleEndedIterator<Item = &UnitRow> {
        self.drilling.units().iter().map(|(_, row)| row)
    }

    /// Returns the training job with this id.
    pub fn job(&self, id: JobId) -> Option<&JobRow> {
        self.jobs.get(&id)
    }

    /// Returns all training jobs in order of id.
    pub fn jobs(&self) -> impl DoubleEndedIterator<Item = &JobRow> {
        self.jobs.rows().iter().map(|(_, row)| row)
    }
}
