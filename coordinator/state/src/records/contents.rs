//! Reads from a record what the coordinators' indexes and their retention of artifacts need.

use super::recall::BadRecord;
use crate::{
    ids::{Hash, JobId, MachineId},
    part,
    rows::{
        accounting::{UsageKey, UsageTotals},
        agreements::AgreementRow,
        arrays::CheckpointRow,
        disputes::DisputeRow,
        market::OfferRow,
    },
};
use matrixai_proto::v1;
use matrixai_protocol::array::{Custody, Vault};
use serde::de::DeserializeOwned;

/// One fact in a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The record holds this offer.
    Offer(Box<OfferRow>),
    /// The record holds this agreement.
    Agreement(Box<AgreementRow>),
    /// The record holds this dispute of its job.
    Dispute(Box<DisputeRow>),
    /// The record's block has the receipt of this job.
    Receipt(JobId),
    /// The record's job has this vault.
    Vault(Vault),
    /// One machine has stored its results for the record's job in this vault.
    WithheldVault(Vault),
    /// The owner has deleted the record's job or volume.
    Deletion,
    /// A task of the record's job, given by its position, has a checkpoint with this manifest.
    Checkpoint(u64, Hash),
    /// The record lists machines on which its job's program did not work.
    Trials,
}

/// Returns the facts in a record.
///
/// # Errors
/// Fails if the record is not one that the state machine has written.
pub fn contents(record: &v1::Record) -> Result<Vec<Content>, BadRecord> {
    let mut all = Vec::new();
    for page in &record.tables {
        match page.table.as_str() {
            "offers" => all.extend(rows(page)?.map(Content::Offer)),
            "agreements" => all.extend(rows(page)?.map(Content::Agreement)),
            "disputes" => all.extend(rows(page)?.map(Content::Dispute)),
            "receipts" => all.extend(
                rows::<(u64, (JobId, Hash))>(page)?.map(|(_, (job, _))| Content::Receipt(job)),
            ),
            "custodies" => {
                all.extend(rows::<(JobId, Custody)>(page)?.map(|(_, of)| Content::Vault(of.vault)));
            }
            "withheld" => all.extend(
                rows::<(Vault, (JobId, MachineId))>(page)?.map(|of| Content::WithheldVault(of.0)),
            ),
            "checkpoints" => {
                for ((_, task), sets) in rows::<((JobId, u64), Vec<CheckpointRow>)>(page)? {
                    all.extend(sets.iter().map(|set| Content::Checkpoint(task, set.manifest)));
                }
            }
            "deletions" => all.push(Content::Deletion),
            "array_trials" => all.push(Content::Trials),
            _ => {}
        }
    }
    Ok(all)
}

/// Returns the rows of a record of usage.
///
/// # Errors
/// Fails like [`contents`].
pub fn usage(record: &v1::Record) -> Result<Vec<(UsageKey, UsageTotals)>, BadRecord> {
    let page = record.tables.iter().find(|page| page.table == "usage");
    page.map_or(Ok(Vec::new()), |page| rows(page).map(Iterator::collect))
}

fn rows<R: DeserializeOwned>(page: &v1::TableRows) -> Result<std::vec::IntoIter<R>, BadRecord> {
    part::decode::<Vec<R>>(&page.rows).map(Vec::into_iter).map_err(|of| BadRecord::new(page, of))
}
