//! The catalog of models, data sets and applications (`docs/decisions/0055-catalog.md`).
//!
//! A listing's contents are private artifacts in a vault of its seller. A purchase lets an account
//! read that vault. A listing that is sold by use is read only by the seller's chosen machines, its
//! *hosts*, while they work for a job that has reserved royalties (`catalog/royalties.rs`).

pub(crate) mod commands;
pub(crate) mod invariants;
pub(crate) mod royalties;
pub(crate) mod tables;

pub use crate::rows::catalog::{
    LISTINGS_PER_ACCOUNT_MAX, ListingKind, ListingRow, ListingTerms, RoyaltyRow,
};

use crate::{
    ids::{AccountId, JobId, ListingId, MachineId},
    market::attributes::MachineRows,
    rows::{machines::MachineRow, verification::CheckVerdict},
    state::State,
};
use matrixai_proto::catalog::{GrantedListing, MeterId};
use matrixai_protocol::{array::Vault, verification::AnswerCommitment};
use std::ops::Bound;

impl State {
    /// Returns a listing of the catalog, even if it was withdrawn.
    pub fn catalog_entry(&self, id: ListingId) -> Option<&ListingRow> {
        self.catalog.listings.get(&id)
    }

    /// Returns all listings that were ever published, in order of id.
    pub fn catalog_entries(&self) -> impl Iterator<Item = &ListingRow> {
        self.catalog.listings.iter().map(|(_, row)| row)
    }

    /// Returns the listings on sale that come after this owner and name, in that order.
    pub fn on_sale_after(&self, after: (AccountId, String)) -> impl Iterator<Item = &ListingRow> {
        let later = self.catalog.on_sale.range((Bound::Excluded(after), Bound::Unbounded));
        later.filter_map(|(_, id)| self.catalog_entry(*id))
    }

    /// Returns whether an account owns a listing or has bought it.
    pub fn may_download(&self, account: AccountId, row: &ListingRow) -> bool {
        account == row.owner || self.has_bought(account, row.owner, row.terms.vault)
    }

    pub(crate) fn has_bought(&self, buyer: AccountId, seller: AccountId, vault: Vault) -> bool {
        self.catalog.purchases.contains(&(seller, vault, buyer))
    }

    /// Returns whether buyers may train and run adapters of their own on a listed model.
    pub fn allows_training(&self, listing: ListingId) -> bool {
        self.catalog.trainable.contains(&listing)
    }

    /// Returns the meter that may spend a serving job's allowance, once it has one.
    pub fn meter(&self, job: JobId) -> Option<MeterId> {
        self.catalog.meters.get(&job).copied()
    }

    fn is_serving(&self, job: JobId) -> bool {
        self.verification(job).is_some_and(|row| row.is_serving)
    }

    /// Returns a job's use of listings, or `None` if it uses none.
    pub fn royalties(&self, job: JobId) -> Option<&RoyaltyRow> {
        self.catalog.royalties.get(&job)
    }

    /// Returns the listings that a job uses.
    pub fn listings_of(&self, job: JobId) -> impl Iterator<Item = &ListingRow> {
        let ids = self.royalties(job).into_iter().flat_map(|row| &row.listings);
        ids.filter_map(|id| self.catalog_entry(*id))
    }

    /// Returns the number of tokens or tasks for which a job owes royalties so far. Failed tasks
    /// count, because a buyer can make a task fail after it has printed its result.
    pub fn billed_units(&self, job: JobId) -> u64 {
        let Some((row, array)) = self.royalties(job).zip(self.arrays.get(&job)) else { return 0 };
        if self.is_serving(job) {
            let is_open = self.hold(job).is_some_and(|hold| hold.open);
            let mut verdicts = self.answer_checks(job).filter_map(|check| check.verdict);
            if is_open && verdicts.any(|verdict| verdict == CheckVerdict::Rejected) {
                return 0;
            }
            // A buyer can prevent the machine's report, so its absence lowers the bill only if the
            // machine has failed.
            if row.tokens == 0 {
                let delivery =
                    self.catalog.deliveries.get(&job).filter(|of| of.is_host_lost && is_open);
                return delivery.map_or(row.units_max, |of| of.tokens.min(row.units_max));
            }
        }
        let is_model = self.listings_of(job).any(|of| of.terms.kind == ListingKind::Model);
        let units = if is_model { row.tokens.try_into().unwrap_or(u64::MAX) } else { array.done };
        units.min(row.units_max)
    }

    /// Returns the number of tokens that a report of a batch bills, if its model is sold by use.
    pub(crate) fn claimed_tokens(&self, job: JobId, report: &AnswerCommitment) -> Option<u64> {
        self.catalog
            .claimed
            .get(&(job, MachineId(report.prover), report.first, report.root))
            .copied()
    }

    /// Returns whether a machine is a host of every listing that a job uses.
    pub(crate) fn may_host(&self, machine: &MachineRow, job: JobId) -> bool {
        let mut queries = self.listings_of(job).flat_map(|row| &row.terms.hosts);
        queries.all(|hosts| hosts.accepts(&MachineRows::of(self, machine)))
    }

    /// Returns the listings of a job in the form in which its machines are told about them.
    pub(crate) fn granted_listings(&self, job: JobId) -> Vec<GrantedListing> {
        let Some(&RoyaltyRow { units_max, .. }) = self.royalties(job) else { return Vec::new() };
        let granted = |row: &ListingRow| {
            let last = row.terms.training.and_then(|training| self.rounds_of(training).next_back());
            let checkpoint = last.map(|round| round.model.weights);
            GrantedListing {
                listing: row.id.0,
                manifest: row.terms.manifest,
                checkpoint,
                units_max,
                allows_training: self.allows_training(row.id),
            }
        };
        self.listings_of(job).map(granted).collect()
    }
}
