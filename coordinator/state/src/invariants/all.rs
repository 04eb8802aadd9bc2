//! The check of all of the state's invariants. Tests and the simulator run it after each log entry.

use crate::{
    access, accounts, agreements, arrays, blocks, budgets, catalog, disputes, drilling, earning,
    ids::AccountId,
    invariants, jobs, ledger,
    money::Money,
    pools, power, records, reserve, rewards,
    rows::{
        accounts::{AccountRole, KeyOwner},
        admin::ProposalRow,
        machines::MachineRow,
        market::{OfferStatus, OrderRow},
        time::Timer,
    },
    stakes,
    state::State,
    steps,
};
use std::collections::BTreeMap;

impl State {
    /// Checks every invariant. This scans the whole state.
    ///
    /// # Errors
    /// Returns a sentence that describes the first violated invariant.
    pub fn check_invariants(&self) -> Result<(), String> {
        records::invariants::check(self)?;
        budgets::recount::check(self)?;
        records::invariants::without_recalled_jobs(self).as_ref().unwrap_or(self).check_subsystems()
    }

    fn check_subsystems(&self) -> Result<(), String> {
        self.check_money()?;
        self.check_holds()?;
        ledger::two_phase::check(self)?;
        self.check_keys()?;
        self.check_book()?;
        self.check_windows()?;
        self.check_administration()?;
        self.check_open_counts()?;
        drilling::check(self)?;
        agreements::check(self)?;
        earning::check(self)?;
        earning::locked::check(self)?;
        pools::invariants::check(self)?;
        power::effective::check(self)?;
        stakes::check(self)?;
        rewards::check(self)?;
        blocks::check::check(self)?;
        jobs::views::check(self)?;
        steps::invariants::check(self)?;
        disputes::views::check(self)?;
        catalog::invariants::check(self)?;
        crate::storage::volumes::check(self)?;
        access::invariants::check(self)?;
        reserve::invariants::check(self)?;
        arrays::invariants::check(self)
    }

    /// Checks that minted − burned equals the sum of all balances and holds.
    fn check_money(&self) -> Result<(), String> {
        let all = self.accounts().try_fold(Money::ZERO, |sum, row| {
            sum.checked_add(row.balance).and_then(|sum| sum.checked_add(row.held))
        });
        invariants::ensure(
            all.is_some() && all == self.minted().checked_sub(self.burned()),
            || {
                format!(
                    "minted {} - burned {} is not the sum of accounts {all:?}",
                    self.minted(),
                    self.burned()
                )
            },
        )?;
        ledger::supply::check_supply(self)
    }

    /// Checks that each account's held funds equal its remaining holds, deposits and locked
    /// earnings, and that a closed hold has nothing left.
    fn check_holds(&self) -> Result<(), String> {
        let mut held = BTreeMap::new();
        for (_, hold) in self.ledger.job_holds().iter() {
            let parts = [hold.paid, hold.fees, hold.refunded]
                .into_iter()
                .try_fold(Money::ZERO, Money::checked_add);
            invariants::ensure(
                parts.is_some_and(
                    |parts| if hold.open { parts <= hold.held } else { parts == hold.held },
                ),
                || format!("hold of job {}: {hold:?}", hold.job),
            )?;
            let sum: &mut Money = held.entry(hold.payer).or_default();
            *sum = sum.checked_add(hold.remaining()).ok_or("holds overflow")?;
        }
        for (_, order) in self.market.orders().iter().filter(|(_, order)| order.job.is_none()) {
            let sum: &mut Money = held.entry(order.buyer).or_default();
            *sum = sum.checked_add(order.money).ok_or("holds overflow")?;
        }
        for row in self.agreements() {
            for (account, amount) in [(row.buyer, row.on_hold()), (row.seller, row.locked)] {
                let sum: &mut Money = held.entry(account).or_default();
                *sum = sum.checked_add(amount).ok_or("holds overflow")?;
            }
        }
        for party in
            self.disputes().filter(|row| row.verdict.is_none()).flat_map(|row| &row.parties)
        {
            let sum: &mut Money = held.entry(party.owner).or_default();
            *sum = sum.checked_add(party.bond).ok_or("holds overflow")?;
        }
        for (account, amount) in self.escrows().flat_map(|(_, row)| [row.pay, row.cost]) {
            let sum: &mut Money = held.entry(account).or_default();
            *sum = sum.checked_add(amount).ok_or("holds overflow")?;
        }
        for (_, payment) in self.earnings.all_locked() {
            let sum: &mut Money = held.entry(payment.owner).or_default();
            *sum = sum.checked_add(payment.amount).ok_or("holds overflow")?;
        }
        for stake in self.stakes() {
            let sum: &mut Money = held.entry(stake.owner).or_default();
            *sum = sum.checked_add(stake.locked).ok_or("holds overflow")?;
        }
        for (machine, row) in self.weights() {
            let owner = self.machine(machine).ok_or("an unknown machine has a weight")?.owner;
            let sum: &mut Money = held.entry(owner).or_default();
            *sum = sum.checked_add(row.deposit).ok_or("holds overflow")?;
        }
        for (account, amount) in self.reserve.holds() {
            let sum: &mut Money = held.entry(account).or_default();
            *sum = sum.checked_add(amount).ok_or("holds overflow")?;
        }
        for hold in self.held_transfers() {
            let sum: &mut Money = held.entry(hold.payer).or_default();
            *sum = sum.checked_add(hold.amount).ok_or("holds overflow")?;
        }
        self.accounts().try_for_each(|row| {
            let wanted = held.get(&row.id).copied().unwrap_or_default();
            invariants::ensure(row.held == wanted, || {
                format!(
                    "account {} has {} on hold, but its holds add up to {wanted}",
                    row.id, row.held
                )
            })
        })
    }

    /// Checks that every key maps to an owner that has this key.
    fn check_keys(&self) -> Result<(), String> {
        for (key, owner) in self.accounts.keys().iter() {
            let known = match owner {
                KeyOwner::Account(id, place) => self
                    .accounts
                    .at(*place)
                    .is_some_and(|row| row.id == *id && row.key == Some(*key)),
                KeyOwner::Machine(id) => self.machine(*id).is_some_and(|row| row.key == *key),
                KeyOwner::Retired(id) => {
                    self.account(*id).is_some_and(|row| row.key.is_some_and(|now| now != *key))
                }
                KeyOwner::Delegate(id, _) => self.account(*id).is_some(),
                KeyOwner::Node(id) => self.node(*id).is_some_and(|node| node.key == *key),
            };
            invariants::ensure(known, || {
                format!("the owner of a key does not have it: {owner:?}")
            })?;
        }
        let held = self.accounts().filter(|row| row.key.is_some()).count() as u64;
        let retired = self
            .accounts
            .keys()
            .iter()
            .filter(|(_, owner)| matches!(owner, KeyOwner::Retired(_) | KeyOwner::Delegate(..)))
            .count() as u64;
        let keys = held
            .saturating_add(self.machines.rows().len())
            .saturating_add(self.nodes().count() as u64)
            .saturating_add(retired);
        accounts::keys::check(self)?;
        invariants::ensure(self.accounts.keys().len() == keys, || {
            format!("{} keys for {keys} owners", self.accounts.keys().len())
        })
    }

    /// Checks that the order book holds exactly the open offers, that the rental and online counts
    /// agree with the machines, and that every order has a timer.
    fn check_book(&self) -> Result<(), String> {
        let open = self.offers().filter(|row| row.status == OfferStatus::Open).count() as u64;
        let in_book =
            self.open_offers().filter(|row| row.status == OfferStatus::Open).count() as u64;
        let (places, rentals) = self.market.counts();
        invariants::ensure(places == open && in_book == open, || {
            format!("the order book has {places} entries for {open} open offers")
        })?;
        let is_in_house = |row: &MachineRow| row.job.is_some_and(|job| self.is_in_house(job));
        let rented =
            self.machines().filter(|row| !row.is_free() && !is_in_house(row)).count() as u64;
        invariants::ensure(rentals == rented, || {
            format!("there are {rentals} rentals, but {rented} rented machines")
        })?;
        let online = self.machines().filter(|row| row.online).count() as u64;
        invariants::ensure(self.machines.online().len() == online, || {
            format!(
                "{} machines are indexed as online, but {online} are online",
                self.machines.online().len()
            )
        })?;
        let has_timer = |row: &OrderRow| self.timers.is_set(row.due_ms, Timer::Order(row.id));
        invariants::ensure(self.orders().all(has_timer), || {
            "an order has no expiry timer".to_owned()
        })
    }

    /// Checks that there is a voter, that the approval threshold is reachable, that privileged
    /// accounts are indexed, and that proposals expire.
    fn check_administration(&self) -> Result<(), String> {
        invariants::ensure(self.voters().next().is_some(), || "there is no voter".to_owned())?;
        let admins = self.accounts().filter(|row| row.role == AccountRole::Admin).count();
        invariants::ensure(self.administration.policy().admins as usize == admins, || {
            format!(
                "the policy counts {} admins, but there are {admins}",
                self.administration.policy().admins
            )
        })?;
        let threshold = self.administration.policy().admin_threshold as usize;
        invariants::ensure((1..=admins.max(1)).contains(&threshold), || {
            format!("{admins} admins cannot reach the threshold of {threshold}")
        })?;
        let staff = self.accounts().filter(|row| {
            matches!(row.role, AccountRole::Admin | AccountRole::Operator | AccountRole::Auditor)
        });
        let listed = staff
            .filter(|row| self.administration.staff().get(&row.id) == Some(&row.role))
            .count() as u64;
        invariants::ensure(self.administration.staff().len() == listed, || {
            format!("{} are listed as staff, {listed} are", self.administration.staff().len())
        })?;
        invariants::ensure(self.usage.all_buckets_expire(), || {
            "a rate limit bucket has no expiry".to_owned()
        })?;
        let has_timer =
            |row: &ProposalRow| self.timers.is_set(row.expires_ms, Timer::Proposal(row.id));
        invariants::ensure(self.proposals().all(has_timer), || {
            "a proposal has no expiry timer".to_owned()
        })
    }

    /// Checks each account's count of open offers, orders and jobs.
    fn check_open_counts(&self) -> Result<(), String> {
        let mut open: BTreeMap<AccountId, u32> = BTreeMap::new();
        let offers = self
            .offers()
            .filter(|row| matches!(row.status, OfferStatus::Open | OfferStatus::Rented));
        let jobs = self.jobs().filter(|row| !row.state.closed());
        let orders = self.orders().filter(|row| row.job.is_none());
        let arrays = self
            .arrays
            .rows()
            .iter()
            .map(|(_, row)| row)
            .filter(|row| !row.state.closed())
            .map(|row| row.owner);
        for owner in offers
            .map(|row| row.owner)
            .chain(arrays)
            .chain(jobs.map(|row| row.owner))
            .chain(orders.map(|row| row.buyer))
        {
            let count = open.entry(owner).or_default();
            *count = count.saturating_add(1);
        }
        self.accounts().try_for_each(|row| {
            let wanted = open.get(&row.id).copied().unwrap_or(0);
            invariants::ensure(row.open == wanted, || {
                format!(
                    "account {} has {wanted} open offers, orders and jobs, but counts {}",
                    row.id, row.open
                )
            })
        })
    }

    /// Checks that each envelope in the deduplication windows is indexed and counted once.
    fn check_windows(&self) -> Result<(), String> {
        self.windows.check()
    }
}
