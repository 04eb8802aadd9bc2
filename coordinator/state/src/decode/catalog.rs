//! Decodes the catalog's commands from their wire forms, and checks everything about a listing that
//! does not depend on the state.

use crate::{
    command::catalog::{CatalogCommand, RequestedListings},
    ids::{JobId, ListingId},
    market::{
        attributes,
        query::{
            Query,
            attributes::TextAttribute,
            condition::{Condition, Values},
        },
    },
    money::Money,
    outcome::{Detail, Refusal},
    rows::catalog::{ListingKind, ListingTerms},
};
use matrixai_proto::{
    catalog::is_listing_name,
    convert::{bytes, optional},
    v1,
};
use std::collections::BTreeSet;

const DESCRIPTION_BYTES_MAX: usize = 1_024;
const LICENCE_BYTES_MAX: usize = 128;
/// The maximum numbers of applications that a data set names, and of listings that a job uses.
const APPLICATIONS_MAX: usize = 16;
const LISTINGS_PER_JOB_MAX: usize = 8;

pub(super) fn publish(c: v1::PublishListing) -> Result<CatalogCommand, Refusal> {
    let kind = ListingKind::named(&c.kind)
        .ok_or_else(|| bad("its kind must be model, data or application"))?;
    check_terms(&c, kind).map_err(bad)?;
    Ok(CatalogCommand::Publish(
        Box::new(ListingTerms {
            kind,
            price: Money::parse(&c.price).ok_or_else(|| bad("its price is not an amount"))?,
            manifest: bytes("manifest", &c.manifest)?,
            bytes: c.bytes,
            vault: bytes("vault", &c.vault)?,
            hosts: c.by_use.then(|| hosts(&c.hosts)).transpose()?,
            applications: ids(&c.applications)?,
            training: optional("training", &c.training)?.map(JobId),
            name: c.name,
            description: c.description,
            licence: c.licence,
        }),
        c.allows_training,
    ))
}

pub(super) fn withdraw(c: v1::WithdrawListing) -> Result<CatalogCommand, Refusal> {
    is_listing_name(&c.name)
        .then_some(CatalogCommand::Withdraw(c.name))
        .ok_or(Refusal::UnknownListing)
}

pub(super) fn buy(c: &v1::BuyListing) -> Result<CatalogCommand, Refusal> {
    Ok(CatalogCommand::Buy(ListingId(bytes("listing", &c.listing)?)))
}

pub(super) fn reserve_tokens(c: &v1::ReserveTokens) -> Result<CatalogCommand, Refusal> {
    let (job, meter) = (JobId(bytes("job", &c.job)?), bytes("meter", &c.meter)?);
    Ok(CatalogCommand::ReserveTokens(job, meter, c.allowance, c.delivered))
}

pub(super) fn requested(wire: &v1::ListingUse) -> Result<RequestedListings, Refusal> {
    let count = wire.listings.len();
    if !(1..=LISTINGS_PER_JOB_MAX).contains(&count)
        || BTreeSet::from_iter(&wire.listings).len() < count
    {
        return Err(Refusal::BadArray(Detail::new(
            "a job can use 1 to 8 listings, and each only once",
        )));
    }
    Ok(RequestedListings { listings: ids(&wire.listings)?, tokens_max: wire.tokens_max })
}

fn check_terms(c: &v1::PublishListing, kind: ListingKind) -> Result<(), &'static str> {
    let is_line =
        |text: &str, bytes_max| text.len() <= bytes_max && !text.contains(char::is_control);
    let applications =
        if c.by_use && kind == ListingKind::Data { 1..=APPLICATIONS_MAX } else { 0..=0 };
    Err(if !is_listing_name(&c.name) {
        "its name must have 1 to 64 lowercase letters, digits, hyphens and dots, and start with a \
         letter"
    } else if !is_line(&c.description, DESCRIPTION_BYTES_MAX) {
        "its description must be one line of at most 1,024 bytes"
    } else if c.licence.is_empty() || !is_line(&c.licence, LICENCE_BYTES_MAX) {
        "its licence must be one line of 1 to 128 bytes"
    } else if !c.by_use && !c.hosts.is_empty() {
        "only a listing that is sold by use has hosts"
    } else if !applications.contains(&c.applications.len()) {
        "a data set that is sold by use must name 1 to 16 applications, and no other listing can \
         name any"
    } else if kind != ListingKind::Model && !c.training.is_empty() {
        "only a model can name a training job"
    } else if c.allows_training && !(c.by_use && kind == ListingKind::Model) {
        "only a model that is sold by use can allow training"
    } else {
        return Ok(());
    })
}

fn hosts(text: &str) -> Result<Query, Refusal> {
    let query = Query::parse(text).map_err(|error| Refusal::BadQuery(Detail::new(error)))?;
    attributes::check_unoffered(&query).map_err(Refusal::BadQuery)?;
    names_machines(query.condition()).then_some(query).ok_or_else(|| {
        bad("its hosts must be limited to named machines, owners or pools, because a buyer could \
             otherwise enrol a matching machine and copy the contents")
    })
}

/// Returns whether a condition can hold only for machines, owners or pools that it names.
fn names_machines(condition: &Condition) -> bool {
    match condition {
        Condition::In { values: Values::Texts(attribute, _), equal: true } => {
            [TextAttribute::Machine, TextAttribute::Owner, TextAttribute::Pool].contains(attribute)
        }
        Condition::And(all) => all.iter().any(names_machines),
        Condition::Or(any) => any.iter().all(names_machines),
        Condition::In { .. }
        | Condition::Const(_)
        | Condition::Compare(_)
        | Condition::Defined(_)
        | Condition::Provenance { .. }
        | Condition::Not(_) => false,
    }
}

fn ids(all: &[Vec<u8>]) -> Result<Vec<ListingId>, Refusal> {
    all.iter().map(|id| Ok(ListingId(bytes("listing", id)?))).collect()
}

fn bad(reason: &str) -> Refusal {
    Refusal::BadListing(Detail::new(reason))
}
