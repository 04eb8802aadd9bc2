//! Relates the holders of artifacts to the jobs, listings and volumes in the ledger: which of them
//! still need their data, and how much each of them has.

use super::{ArtifactError, ArtifactStore, blocking, quota::Holder};
use crate::records::{Lookup, Reader, RecordError};
use matrixai_proto::v1::StoredItem;
use matrixai_protocol::{calendar::DAY_MS, storage};
use matrixai_state::{
    State,
    ids::{AccountId, JobId},
    storage::OVERDUE_MS_MAX,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
};

/// The number of an account's largest holders whose retired jobs a listing looks up. The others count as
/// one item.
const RETIRED_ITEMS_MAX: usize = 10_000;

/// The ledger's view of which data must be kept.
pub(super) struct Inventory<'a> {
    pub(super) state: &'a State,
    /// The ledger time before which a job or listing must have ended for its data to expire, in ms.
    pub(super) before_ms: u64,
    /// The closed jobs whose data something else needs, with the reason.
    needed: BTreeMap<JobId, &'static str>,
    /// The records of the retired jobs, if there can be any.
    records: Option<&'a Reader<'a>>,
}

impl<'a> Inventory<'a> {
    /// Examines the ledger. This reads all jobs in the state.
    pub(super) fn new(state: &'a State, before_ms: u64) -> Self {
        let open = state.newest_job_ids().filter(|job| state.closed_ms(*job).is_none());
        let sources = open
            .filter_map(|job| state.program(job))
            .flat_map(|of| of.files_of.iter().chain(&of.each_of));
        let mut needed: BTreeMap<_, _> =
            sources.map(|of| (JobId(of.job), "an open job needs its outputs")).collect();
        let listed = state
            .catalog_entries()
            .filter(|row| row.withdrawn_ms.is_none_or(|at_ms| at_ms >= before_ms));
        needed.extend(listed.filter_map(|row| Some((row.terms.training?, "a listing needs it"))));
        Self { state, before_ms, needed, records: None }
    }

    /// Makes the inventory cover the retired jobs too.
    pub(super) fn with_records(self, records: &'a Reader<'a>) -> Self {
        Self { records: Some(records), ..self }
    }

    /// Visits the jobs whose data must be kept, each with a state that has its rows, until `visit` breaks.
    /// A job may be visited twice.
    ///
    /// # Errors
    /// Fails if a record cannot be read, in which case nothing may be deleted.
    pub(super) fn visit_kept(
        &self,
        visit: &mut dyn FnMut(&State, JobId) -> ControlFlow<()>,
    ) -> Result<(), RecordError> {
        let mut resident = self.state.newest_job_ids().filter(|job| self.keeps(*job));
        let is_done = resident.try_for_each(|job| visit(self.state, job)).is_break();
        let Some(records) = self.records.filter(|_| !is_done) else { return Ok(()) };
        for job in self.needed.keys().filter(|job| !records.view().is_resident(**job)) {
            let mut state = records.view().clone();
            match records.restore_job(&mut state, *job) {
                Err(RecordError::Lost) => continue,
                restored => restored?,
            };
            if visit(&state, *job).is_break() {
                return Ok(());
            }
        }
        records.visit_jobs(self.before_ms, visit)
    }

    /// Returns the reason why a closed job's data must stay although its owner has deleted it.
    pub(super) fn obstacle(&self, job: JobId) -> Option<&'static str> {
        let is_leased = self.state.array_leases(job).next().is_some();
        (self.needed.get(&job).copied())
            .or_else(|| is_leased.then_some("a machine is still storing its results"))
            .or_else(|| self.state.is_disputable(job).then_some("its pay can still be disputed"))
    }

    /// Whether a job's data must be kept.
    pub(super) fn keeps(&self, job: JobId) -> bool {
        self.state.closed_ms(job).is_none_or(|at_ms| {
            at_ms >= self.before_ms && self.state.deletion(job.0).is_none()
                || self.obstacle(job).is_some()
        })
    }

    /// Removes the holders whose artifacts must be kept from a set.
    ///
    /// # Errors
    /// Fails like [`Self::visit_kept`].
    pub(super) fn exclude_live(&self, holders: &mut BTreeSet<Holder>) -> Result<(), RecordError> {
        let state = self.state;
        let listings = state
            .catalog_entries()
            .filter(|row| row.withdrawn_ms.is_none_or(|at_ms| at_ms >= self.before_ms));
        let listings = listings.map(|row| Holder::of_vault(row.owner, row.terms.vault));
        let volumes =
            state.volumes().map(|row| Holder::of_vault(row.owner, storage::vault(&row.id.0)));
        for holder in listings.chain(volumes) {
            holders.remove(&holder);
        }
        self.visit_kept(&mut |state, job| {
            for holder in holders_of(state, job) {
                holders.remove(&holder);
            }
            while_any(holders)
        })
    }
}

/// Continues a visit for as long as a set has anything to remove.
pub(super) fn while_any<T>(set: &BTreeSet<T>) -> ControlFlow<()> {
    if set.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Returns the holder of a job's outputs, and that of its inputs if it has a vault.
pub(super) fn holders_of(state: &State, job: JobId) -> impl Iterator<Item = Holder> + use<> {
    let vault = state.custody(job).map(|of| of.vault);
    state.owner_of(job).into_iter().flat_map(move |account| {
        [Holder { account, subject: job.0 }]
            .into_iter()
            .chain(vault.map(|vault| Holder::of_vault(account, vault)))
    })
}

/// Returns the view with the retired jobs to which an account's largest holders belong, and those jobs,
/// newest first.
fn with_retired_holders(
    records: &Reader<'_>,
    account: AccountId,
    sizes: &BTreeMap<Holder, u64>,
) -> Result<(State, Vec<JobId>), RecordError> {
    records.is_complete()?;
    let (view, mut positions) = (records.view(), BTreeSet::new());
    let mut holders: Vec<_> =
        sizes.iter().filter(|(of, _)| !view.is_resident(JobId(of.subject))).collect();
    holders.sort_by_key(|(_, bytes)| Reverse(**bytes));
    for (Holder { subject, .. }, _) in holders.into_iter().take(RETIRED_ITEMS_MAX) {
        for kind in [Lookup::Job, Lookup::Vault] {
            let newest = records.find(kind, &(*subject..=*subject), Some(account)).next();
            positions.extend(newest.transpose()?.map(|(_, position)| position));
        }
    }
    let (mut state, mut jobs) = (view.clone(), Vec::new());
    for position in positions.into_iter().rev() {
        match records.restore_job_at(&mut state, position) {
            Err(RecordError::Lost) => continue,
            restored => restored?,
        }
        jobs.push(JobId(records.subject_at(position)?));
    }
    Ok((state, jobs))
}

impl ArtifactStore {
    /// Returns the bytes that each of an account's holders has.
    pub(crate) async fn sizes(
        &self,
        account: AccountId,
    ) -> Result<BTreeMap<Holder, u64>, ArtifactError> {
        let quota = Arc::clone(&self.quota);
        blocking(move || quota.sizes(account)).await
    }

    /// Lists what this coordinator stores for an account, largest first. Inputs that several jobs
    /// share count for the newest of them. This reads all jobs in the state, and so blocks.
    ///
    /// # Errors
    /// Fails while this coordinator is fetching records.
    pub(crate) fn items(
        records: &Reader<'_>,
        (account, mut sizes): (AccountId, BTreeMap<Holder, u64>),
        keep_days: u32,
    ) -> Result<Vec<StoredItem>, RecordError> {
        let mut items = Vec::new();
        let (state, retired) = &with_retired_holders(records, account, &sizes)?;
        let kept_ms = u64::from(keep_days) * DAY_MS;
        let expiry = |ended_ms: Option<u64>| {
            ended_ms.filter(|_| keep_days > 0).map_or(0, |at_ms| at_ms + kept_ms)
        };
        let inventory = Inventory::new(
            state,
            if keep_days == 0 { 0 } else { state.now_ms().saturating_sub(kept_ms) },
        );
        let mut take = |holder| sizes.remove(&holder).unwrap_or(0);
        let item = |kind: &str, id: &[u8], name: &str, input_bytes, expires_ms| StoredItem {
            kind: kind.to_owned(),
            id: id.to_vec(),
            name: name.to_owned(),
            input_bytes,
            expires_ms,
            ..StoredItem::default()
        };
        let overdue_ms = state.storage_bill(account).and_then(|bill| bill.overdue_ms);
        for row in state.volumes_of(account) {
            let bytes = take(Holder::of_vault(account, storage::vault(&row.id.0)));
            items.push(item(
                "volume",
                &row.id.0,
                &row.name,
                bytes,
                overdue_ms.map_or(0, |at_ms| at_ms + OVERDUE_MS_MAX),
            ));
        }
        for row in state.catalog_entries().filter(|row| row.owner == account) {
            let bytes = take(Holder::of_vault(account, row.terms.vault));
            items.extend((bytes > 0).then(|| {
                item("listing", &row.id.0, &row.terms.name, bytes, expiry(row.withdrawn_ms))
            }));
        }
        let jobs = state.newest_job_ids().chain(retired.iter().copied());
        for job in jobs.filter(|job| state.owner_of(*job) == Some(account)) {
            let obstacle = state.deletion(job.0).map(|_| inventory.obstacle(job));
            let mut bytes = holders_of(state, job).map(&mut take);
            let output_bytes = bytes.next().unwrap_or(0);
            if obstacle == Some(None) {
                continue;
            }
            let input_bytes = bytes.next().unwrap_or(0);
            let name =
                state.array(job).map(|row| &row.name).or_else(|| Some(&state.job(job)?.name));
            items.extend((input_bytes + output_bytes > 0).then(|| StoredItem {
                output_bytes,
                kept_because: obstacle.flatten().unwrap_or_default().to_owned(),
                ..item(
                    "job",
                    &job.0,
                    name.map_or("", String::as_str),
                    input_bytes,
                    expiry(state.closed_ms(job)),
                )
            }));
        }
        // The data of deleted jobs and volumes is about to be removed.
        for (id, _) in state.deletions().filter(|(_, of)| of.owner == account) {
            take(Holder::of_vault(
                account,
                state.custody(JobId(id)).map_or(storage::vault(&id), |of| of.vault),
            ));
        }
        let other: u64 = sizes.into_values().sum();
        items.extend((other > 0).then(|| item("other", &[], "", other, 0)));
        items.sort_by_key(|item| Reverse(item.input_bytes + item.output_bytes));
        Ok(items)
    }
}
