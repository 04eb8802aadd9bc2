//! Records for whom this coordinator stores each artifact, and counts each account's bytes. The
//! limit comes from the replicated state. An artifact counts once for every account that holds it.
//! All queries block.

use super::{
    catalog::{Catalog, unsigned},
    error::DiskError,
};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, array::Vault};
use matrixai_state::ids::AccountId;
use rusqlite::{Connection, OptionalExtension as _, params};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// An account for which an artifact is stored, and the job or vault that needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    pub(crate) account: AccountId,
    pub(crate) subject: [u8; 20],
}

impl Holder {
    /// The holder of an artifact whose first uploader is unknown. Nobody can release it.
    pub(super) const UNKNOWN: Self = Self::loose(AccountId([0; 20]));

    /// Returns the holder of an account's uploads that name no vault.
    pub(crate) const fn loose(account: AccountId) -> Self {
        Self { account, subject: [0; 20] }
    }

    /// Returns the holder of a vault's inputs and checkpoints.
    pub(crate) fn of_vault(account: AccountId, vault: Vault) -> Self {
        let mut subject = [0; 20];
        subject[..vault.len()].copy_from_slice(&vault);
        Self { account, subject }
    }

    pub(crate) fn from_wire(wire: &v1::Holder) -> Option<Self> {
        let account = AccountId(wire.account.as_slice().try_into().ok()?);
        Some(Self { account, subject: wire.subject.as_slice().try_into().ok()? })
    }

    pub(crate) fn to_wire(self) -> v1::Holder {
        v1::Holder { account: self.account.0.into(), subject: self.subject.into() }
    }
}

/// The holders of all artifacts and the usage of each account, shared through an `Arc`.
#[derive(Debug)]
pub(crate) struct Quota {
    catalog: Arc<Catalog>,
    /// The bytes of each account's uploads in progress.
    reserved: Mutex<BTreeMap<AccountId, u64>>,
}

/// Quota that is reserved for an upload until this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    quota: Arc<Quota>,
    account: AccountId,
    bytes: u64,
}

impl Quota {
    pub(super) fn new(catalog: Arc<Catalog>) -> Arc<Self> {
        Arc::new(Self { catalog, reserved: Mutex::default() })
    }

    /// Takes one holder from an artifact that stays stored. If a crash undoes this, the holder only
    /// counts until it is released again.
    pub(super) fn release(&self, hash: &Hash, holder: Holder) -> Result<(), DiskError> {
        self.catalog.write(|catalog| Ok(remove(catalog, hash, holder)?))
    }

    /// Reserves room for an artifact that an account uploads, unless it holds that one already. A
    /// `limit` of 0 means unlimited. The inner error is the account's usage, if the upload would exceed
    /// the limit.
    pub(super) fn reserve(
        self: &Arc<Self>,
        account: AccountId,
        (hash, size): (&Hash, u64),
        limit: u64,
    ) -> Result<Result<Reservation, u64>, DiskError> {
        let is_held = self.catalog.read(|catalog| {
            let query = "SELECT 1 FROM holders WHERE hash = ?1 AND account = ?2";
            catalog.prepare_cached(query)?.exists(params![hash, account.0])
        })?;
        let bytes = if is_held { 0 } else { size };
        // The usage is read after the reservations, so an upload that ends in between is not missed.
        let others = {
            let mut reserved = self.reserved();
            let sum = reserved.entry(account).or_default();
            std::mem::replace(sum, sum.saturating_add(bytes))
        };
        let reservation = Reservation { quota: Arc::clone(self), account, bytes };
        let used = self.usage(account)?.saturating_add(others);
        let is_exceeded = limit != 0 && bytes > 0 && used.saturating_add(bytes) > limit;
        Ok(if is_exceeded { Err(used) } else { Ok(reservation) })
    }

    /// Returns the total size of the distinct artifacts that an account holds.
    pub(crate) fn usage(&self, account: AccountId) -> Result<u64, DiskError> {
        self.catalog.read(|catalog| {
            let mut query = catalog.prepare_cached("SELECT bytes FROM usage WHERE account = ?1")?;
            Ok(query.query_row([account.0], |row| row.get(0)).optional()?.map_or(0, unsigned))
        })
    }

    /// Returns the usage of all accounts that hold anything.
    pub(super) fn usages(&self) -> Result<BTreeMap<AccountId, u64>, DiskError> {
        self.catalog.read(|catalog| {
            let mut query = catalog.prepare_cached("SELECT account, bytes FROM usage")?;
            query
                .query_map([], |row| Ok((AccountId(row.get(0)?), unsigned(row.get(1)?))))?
                .collect()
        })
    }

    pub(crate) fn holders(&self, hash: &Hash) -> Result<Vec<Holder>, DiskError> {
        self.catalog.read(|catalog| {
            let mut query = catalog.prepare_cached(
                "SELECT account, subject FROM holders WHERE hash = ?1 ORDER BY account, subject",
            )?;
            let holder = |row: &rusqlite::Row<'_>| {
                Ok(Holder { account: AccountId(row.get(0)?), subject: row.get(1)? })
            };
            query.query_map([hash], holder)?.collect()
        })
    }

    pub(super) fn held_by(&self, holder: Holder) -> Result<BTreeSet<Hash>, DiskError> {
        self.catalog.read(|catalog| {
            let mut query = catalog
                .prepare_cached("SELECT hash FROM holders WHERE account = ?1 AND subject = ?2")?;
            query.query_map([holder.account.0, holder.subject], |row| row.get(0))?.collect()
        })
    }

    /// Returns the bytes that each of an account's holders has.
    pub(super) fn sizes(&self, account: AccountId) -> Result<BTreeMap<Holder, u64>, DiskError> {
        self.catalog.read(|catalog| {
            let mut query = catalog.prepare_cached(
                "SELECT subject, sum(size) FROM holders WHERE account = ?1 GROUP BY subject",
            )?;
            let size = |row: &rusqlite::Row<'_>| {
                Ok((Holder { account, subject: row.get(0)? }, unsigned(row.get(1)?)))
            };
            query.query_map([account.0], size)?.collect()
        })
    }

    /// Locks the reservations, ignoring poisoning, because a panic can leave only a count inaccurate.
    fn reserved(&self) -> MutexGuard<'_, BTreeMap<AccountId, u64>> {
        self.reserved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut reserved = self.quota.reserved();
        match reserved.get(&self.account).map_or(0, |sum| sum.saturating_sub(self.bytes)) {
            0 => reserved.remove(&self.account),
            left => reserved.insert(self.account, left),
        };
    }
}

/// Adds holders to a durable artifact, and returns the new ones. `was_stored` says that others have
/// uploaded it before. If they are not recorded, the new holders' deletion must not take it from them.
pub(super) fn hold(
    catalog: &Connection,
    hash: &Hash,
    holders: &[Holder],
    was_stored: bool,
) -> rusqlite::Result<Vec<Holder>> {
    let is_unrecorded = was_stored && !holders.is_empty() && !is_held(catalog, hash)?;
    let mut insert = catalog.prepare_cached(
        "INSERT OR IGNORE INTO holders SELECT hash, ?2, ?3, size FROM objects WHERE hash = ?1 AND area = 0",
    )?;
    let mut new = Vec::new();
    for holder in holders.iter().copied().chain(is_unrecorded.then_some(Holder::UNKNOWN)) {
        let added = insert.execute(params![hash, holder.account.0, holder.subject])?;
        new.extend((added > 0).then_some(holder));
    }
    Ok(new)
}

pub(super) fn is_held(catalog: &Connection, hash: &Hash) -> rusqlite::Result<bool> {
    catalog.prepare_cached("SELECT 1 FROM holders WHERE hash = ?1")?.exists([hash])
}

pub(super) fn remove(catalog: &Connection, hash: &Hash, holder: Holder) -> rusqlite::Result<()> {
    catalog
        .prepare_cached("DELETE FROM holders WHERE hash = ?1 AND account = ?2 AND subject = ?3")?
        .execute(params![hash, holder.account.0, holder.subject])
        .map(drop)
}
