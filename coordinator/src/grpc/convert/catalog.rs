//! Converts the catalog's listings and the royalties of jobs to protobuf messages.

use super::requests::{LIST_DEFAULT, id, optional_id};
use matrixai_proto::v1;
use matrixai_state::{
    State,
    catalog::ListingRow,
    ids::{AccountId, JobId, ListingId},
};
use tonic::Status;

/// Returns one page of the listings that are on sale.
pub(crate) fn catalog_page(
    state: &State,
    request: &v1::ListCatalogRequest,
) -> Result<v1::ListCatalogReply, Status> {
    let owner = optional_id("owner", &request.owner)?;
    let after = match optional_id("after", &request.after)? {
        Some(last) => find(state, last).map(|row| (row.owner, row.terms.name.clone()))?,
        None => (AccountId(owner.unwrap_or_default()), String::new()),
    };
    let rows =
        state.on_sale_after(after).take_while(|row| owner.is_none_or(|of| of == row.owner.0));
    let mut entries: Vec<_> = rows.take(LIST_DEFAULT + 1).map(|row| entry(state, row)).collect();
    let more = entries.len() > LIST_DEFAULT;
    entries.truncate(LIST_DEFAULT);
    Ok(v1::ListCatalogReply { entries, more })
}

/// Returns one listing, even if it was withdrawn.
pub(crate) fn catalog_entry(
    state: &State,
    request: &v1::GetCatalogEntryRequest,
) -> Result<v1::CatalogEntry, Status> {
    let row = find(state, id("listing", &request.listing)?)?;
    let account = optional_id("account", &request.account)?;
    let readable = account.is_some_and(|account| state.may_download(AccountId(account), row));
    Ok(v1::CatalogEntry { readable, ..entry(state, row) })
}

pub(super) fn royalties(state: &State, job: JobId) -> Option<v1::Royalties> {
    let (row, hold) = (state.royalties(job)?, state.hold(job)?);
    Some(v1::Royalties {
        listings: row.listings.iter().map(|id| id.0.into()).collect(),
        units: state.billed_units(job),
        reserved: hold.remaining().to_string(),
        paid: hold.paid.to_string(),
        fees: hold.fees.to_string(),
        settled: !hold.open,
        meter: state.meter(job).map(Vec::from).unwrap_or_default(),
        allowance: state.meter(job).map_or(0, |_| row.units_max),
    })
}

fn find(state: &State, id: [u8; 20]) -> Result<&ListingRow, Status> {
    state
        .catalog_entry(ListingId(id))
        .ok_or_else(|| Status::not_found("the catalog has no such listing"))
}

fn entry(state: &State, row: &ListingRow) -> v1::CatalogEntry {
    let terms = row.terms.clone();
    v1::CatalogEntry {
        id: row.id.0.into(),
        owner: row.owner.0.into(),
        terms: Some(v1::PublishListing {
            name: terms.name,
            kind: terms.kind.as_str().to_owned(),
            by_use: terms.hosts.is_some(),
            description: terms.description,
            licence: terms.licence,
            price: terms.price.to_string(),
            manifest: terms.manifest.into(),
            bytes: terms.bytes,
            vault: terms.vault.into(),
            hosts: terms.hosts.unwrap_or_default().to_string(),
            applications: terms.applications.iter().map(|id| id.0.into()).collect(),
            training: terms.training.map(|job| job.0.into()).unwrap_or_default(),
            allows_training: state.allows_training(row.id),
        }),
        published_ms: row.published_ms,
        withdrawn_ms: row.withdrawn_ms.unwrap_or(0),
        readable: false,
    }
}
