//! Lists disputes, whether their jobs are in the state or have retired.

use super::{
    disputes::dispute,
    ids::prefix_range,
    paging::{self, Paged},
    requests::optional_id,
};
use crate::records::{List, Lookup, Order, Reader};
use matrixai_proto::v1;
use matrixai_state::{
    disputes::DisputeRow,
    ids::{AccountId, JobId, MachineId},
    records::Content,
};
use tonic::Status;

/// The maximum number of disputes in one response.
const LISTED_MAX: usize = 200;

impl Paged for DisputeRow {
    fn order(&self) -> Order {
        Order::of_dispute(self)
    }

    fn of(content: Content) -> Option<Self> {
        if let Content::Dispute(row) = content { Some(*row) } else { None }
    }
}

/// Returns the newest disputes that a request selects.
///
/// # Errors
/// Fails for an invalid id or cursor, and while this coordinator is fetching records.
pub(crate) fn dispute_list(
    reader: &Reader<'_>,
    request: &v1::ListDisputesRequest,
) -> Result<v1::ListDisputesReply, Status> {
    let job = optional_id("job", &request.job)?.map(JobId);
    let machine = optional_id("machine", &request.machine)?.map(MachineId);
    let account = optional_id("account", &request.account)?.map(AccountId);
    let (view, prefix) = (reader.view(), request.id_prefix.to_ascii_lowercase());
    let is_selected = |row: &DisputeRow| {
        let mut accounts = row.parties.iter().map(|party| party.owner).chain([row.buyer]);
        job.is_none_or(|job| row.job == job)
            && machine.is_none_or(|machine| row.machines().any(|of| of == machine))
            && account.is_none_or(|account| accounts.any(|of| of == account))
            && (prefix.is_empty() || hex::encode(row.id.0).starts_with(&prefix))
    };
    if let Some(machine) = machine.filter(|_| request.at_stake) {
        let rows = view.disputes_of(machine).filter(|row| is_selected(row)).take(LISTED_MAX);
        return Ok(v1::ListDisputesReply {
            disputes: rows.map(|row| dispute(view, row)).collect(),
            openings: view.openings(machine).into_iter().map(|opening| opening.key).collect(),
            next_cursor: Vec::new(),
        });
    }
    // A job or a prefix selects a few retired jobs, whose disputes then count as resident ones.
    let (mut state, mut list) = (view.clone(), None);
    if let Some(job) = job {
        reader.restore_job(&mut state, job)?;
    } else if prefix.is_empty() {
        list = Some(List::Disputes(machine.map(|of| of.0).or(account.map(|of| of.0))));
    } else if let Some(ids) = prefix_range(&prefix) {
        reader.is_complete()?;
        for found in reader.find(Lookup::Dispute, &ids, None).take(LISTED_MAX) {
            reader.restore_job(&mut state, JobId(reader.subject_at(found?.1)?))?;
        }
    }
    let resident = state.disputes().filter(|row| list.is_none() || !view.is_recalled(row.job));
    let page = paging::page(reader, (resident, list), is_selected, (&request.cursor, LISTED_MAX))?;
    for row in page.rows.iter().filter(|_| list.is_some()) {
        reader.restore_job(&mut state, row.job)?;
    }
    Ok(v1::ListDisputesReply {
        disputes: page.rows.iter().map(|row| dispute(&state, row)).collect(),
        openings: Vec::new(),
        next_cursor: page.next_cursor,
    })
}
