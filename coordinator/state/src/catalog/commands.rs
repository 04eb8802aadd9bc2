//! Publishing, withdrawing and buying listings.

use super::royalties::{self, on_sale};
use crate::{
    command::catalog::CatalogCommand,
    context::Context,
    ids::{AccountId, ListingId},
    ledger::purchases,
    outcome::{Detail, Outcome, Refusal},
    rows::{
        catalog::{LISTINGS_PER_ACCOUNT_MAX, ListingKind, ListingRow, ListingTerms},
        jobs::JobState,
    },
    state::State,
};
use matrixai_proto::catalog::listing_id;

pub(crate) fn apply(
    state: &mut State,
    ctx: &mut Context,
    signer: AccountId,
    command: CatalogCommand,
) -> Result<Outcome, Refusal> {
    match command {
        CatalogCommand::Publish(terms, allows_training) => {
            publish(state, ctx, signer, *terms, allows_training)
        }
        CatalogCommand::Withdraw(name) => withdraw(state, ctx, signer, name),
        CatalogCommand::Buy(id) => buy(state, ctx, signer, id),
        CatalogCommand::ReserveTokens(job, meter, allowance, delivered) => {
            royalties::raise_allowance(state, ctx, signer, (job, meter), (allowance, delivered))
        }
    }
}

/// Publishes a listing. The checks are, in order: its name is unused, the account's limit, its
/// applications, and its training job.
fn publish(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    terms: ListingTerms,
    allows_training: bool,
) -> Result<Outcome, Refusal> {
    let bad = |reason| Err(Refusal::BadListing(Detail::new(reason)));
    let id = ListingId(listing_id(&owner.0, &terms.name));
    if state.catalog.listings.contains(&id) {
        return Err(Refusal::ListingExists);
    }
    let published = state.catalog.published.get(&owner).copied().unwrap_or(0);
    if published as usize >= LISTINGS_PER_ACCOUNT_MAX {
        return bad("the account has published 1,024 listings, which is the maximum");
    }
    for application in &terms.applications {
        let named = &on_sale(state, *application)?.terms;
        if named.kind != ListingKind::Application || named.hosts.is_none() {
            return bad("a data set can name only applications that are sold by use");
        }
    }
    if let Some(training) = terms.training {
        let job = state.jobs.get(&training).ok_or(Refusal::UnknownJob)?;
        if job.owner != owner {
            return Err(Refusal::NotYourJob);
        }
        if job.state != JobState::Settled || state.is_in_house(training) {
            return bad("its training job has not been verified and settled");
        }
    }
    ctx.event(
        "listing.published",
        id,
        format!("Account {owner} published the listing {}.", terms.name),
    );
    state.catalog.published.insert(owner, published.saturating_add(1));
    state.catalog.on_sale.insert((owner, terms.name.clone()), id);
    let row = ListingRow { id, owner, terms, published_ms: ctx.now_ms, withdrawn_ms: None };
    state.catalog.listings.insert(id, row);
    if allows_training {
        state.catalog.trainable.insert(id, ());
    }
    Ok(Outcome::created(id))
}

fn withdraw(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    name: String,
) -> Result<Outcome, Refusal> {
    let id = on_sale(state, ListingId(listing_id(&owner.0, &name)))?.id;
    ctx.event("listing.withdrawn", id, format!("Account {owner} withdrew the listing {name}."));
    state.catalog.on_sale.remove(&(owner, name));
    if let Some(row) = state.catalog.listings.get_mut(&id) {
        row.withdrawn_ms = Some(ctx.now_ms);
    }
    Ok(Outcome::DONE)
}

/// Buys a listing, unless the account can download it already. The checks are, in order: the
/// listing is on sale, it is sold for download, and the account can pay.
fn buy(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    id: ListingId,
) -> Result<Outcome, Refusal> {
    let row = on_sale(state, id)?.clone();
    if row.terms.hosts.is_some() {
        return Err(Refusal::ListingTerms(Detail::new(
            "it is sold by use, and cannot be downloaded",
        )));
    }
    if !state.may_download(buyer, &row) {
        purchases::pay(state, ctx, buyer, &row)?;
        state.catalog.purchases.insert((row.owner, row.terms.vault, buyer), ());
    }
    Ok(Outcome::DONE)
}
