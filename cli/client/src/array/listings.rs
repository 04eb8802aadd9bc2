//! Completes a job that runs a listed application: its hosts, its memory and its royalties.

use super::{
    prepare::PreparedArray, requirements::enough_memory, spec::is_budget,
    verified::TEMPORARY_DIRECTORY,
};
use crate::{
    Client, Error, Result,
    catalog::lookup::royalty_limit,
    money::{mai, units},
};
use matrixai_protocol::reruns::host_memory_bytes;
use matrixai_vm::MEMORY_BYTES_MAX;
use std::collections::BTreeSet;

/// Applies the terms of a job's listings, if it has any. A budget includes the royalties.
pub(super) async fn apply_terms(client: &Client, array: &mut PreparedArray) -> Result<()> {
    let Some(used) = &array.command.listings else { return Ok(()) };
    let mut listings = Vec::new();
    for id in &used.listings {
        listings.push(client.listing(id, &[]).await?);
    }
    array.royalty_limit =
        royalty_limit(&listings, array.command.tasks, client.policy().await?.fee_bp);
    if let Some(pending) = &mut array.unsent
        && let Some(settings) = &mut pending.bundle.virtual_machine
    {
        // Workers refuse a job that has anything of its own under a listing's name.
        pending.adds_tmp &= listings.iter().all(|of| of.terms.name != TEMPORARY_DIRECTORY);
        let listed = listings.iter().map(|of| of.terms.bytes).fold(0, u64::saturating_add);
        let packed = pending.files.iter().map(|file| file.bytes).fold(listed, u64::saturating_add);
        if packed > MEMORY_BYTES_MAX {
            return Err(Error::usage(
                "the listings and the inputs exceed the virtual machine's 4 GiB",
            ));
        }
        settings.memory_bytes = (settings.memory_bytes + listed).min(MEMORY_BYTES_MAX);
        array.command.memory_bytes =
            host_memory_bytes(settings.memory_bytes, packed).next_multiple_of(1 << 20);
    }
    let Some(order) = &mut array.command.rent else { return Ok(()) };
    order.query += &format!(" && {}", enough_memory(array.command.memory_bytes));
    let hosts = BTreeSet::from_iter(listings.iter().map(|of| &of.terms.hosts));
    order.query.extend(
        hosts.into_iter().filter(|of| !of.is_empty()).map(|hosts| format!(" && ({hosts})")),
    );
    if is_budget(order) {
        let left = units(&order.total_limit).saturating_sub(array.royalty_limit);
        if left == 0 {
            let text =
                format!("the budget must exceed the royalties of {} MAI", mai(array.royalty_limit));
            return Err(Error::refused(text).named("total_too_low"));
        }
        order.total_limit = left.to_string();
    }
    Ok(())
}
