//! Resolves the abbreviated ids that users type or copy from a web page to full ids.

use super::requests::optional_id;
use crate::records::{Lookup, Reader};
use matrixai_proto::v1::FindIdRequest;
use matrixai_state::ids::{AccountId, JobId, MachineId};
use std::{collections::BTreeSet, ops::RangeInclusive};
use tonic::Status;

/// Two ids are enough to show that a prefix is ambiguous.
const FOUND_MAX: usize = 2;

/// Returns the ids that start with these hexadecimal digits, or `None` if no id can.
pub(super) fn prefix_range(digits: &str) -> Option<RangeInclusive<[u8; 20]>> {
    let bound = |fill: &str| {
        let whole = format!("{digits}{}", fill.repeat(40_usize.checked_sub(digits.len())?));
        <[u8; 20]>::try_from(hex::decode(whole).ok()?).ok()
    };
    Some(bound("0")?..=bound("f")?)
}

/// Returns at most two ids of the requested kind that start with the requested digits.
///
/// # Errors
/// Returns INVALID_ARGUMENT for an unknown kind, or for a prefix that is not 4 to 40 hexadecimal
/// digits. Fails for a job that may be in a record that this coordinator lacks.
pub(crate) fn ids(reader: &Reader<'_>, request: &FindIdRequest) -> Result<Vec<Vec<u8>>, Status> {
    let (state, FindIdRequest { kind, digits, owner }) = (reader.view(), request);
    let range = prefix_range(digits)
        .filter(|_| digits.len() >= 4)
        .ok_or_else(|| Status::invalid_argument("an id prefix must be 4 to 40 hex digits"))?;
    let all: Box<dyn Iterator<Item = [u8; 20]>> = match kind.as_str() {
        "job" => {
            Box::new(jobs(reader, &range, optional_id("owner", owner)?.map(AccountId))?.into_iter())
        }
        "machine" => {
            let ids = MachineId(*range.start())..=MachineId(*range.end());
            Box::new(state.machines_in(ids).map(|row| row.id.0))
        }
        "account" => Box::new(state.accounts().map(|row| row.id.0)),
        _ => {
            return Err(Status::invalid_argument(
                "kind must be \"job\", \"machine\" or \"account\"",
            ));
        }
    };
    Ok(all.filter(|id| range.contains(id)).take(FOUND_MAX).map(Vec::from).collect())
}

/// Returns up to two jobs in a range of ids: those of `owner` if it has any there, and otherwise anybody's.
fn jobs(
    reader: &Reader<'_>,
    range: &RangeInclusive<[u8; 20]>,
    owner: Option<AccountId>,
) -> Result<BTreeSet<[u8; 20]>, Status> {
    let view = reader.view();
    let resident = view.job_ids_in(JobId(*range.start())..=JobId(*range.end()));
    let resident = resident.filter(|job| owner.is_none() || view.owner_of(*job) == owner);
    let mut found: BTreeSet<[u8; 20]> = resident.take(FOUND_MAX).map(|job| job.0).collect();
    // An open job must be reachable even while this coordinator fetches old ones.
    if !found.is_empty() && reader.is_complete().is_err() {
        return Ok(found);
    }
    reader.is_complete()?;
    for retired in reader.find(Lookup::Job, range, owner) {
        if found.len() >= FOUND_MAX {
            break;
        }
        found.insert(retired?.0);
    }
    match owner {
        _ if !found.is_empty() => Ok(found),
        Some(_) => jobs(reader, range, None),
        None => Ok(reader.check_absence().map(|()| found)?),
    }
}
