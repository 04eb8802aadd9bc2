//! Views of the catalog's listings and of the royalties of jobs.

use super::common::mai;
use matrixai_proto::{catalog::REFERENCE_PREFIX, v1};
use matrixai_protocol::money::{exact, units};
use serde_json::{Value, json};

/// A listing with its terms at hand.
#[derive(Debug, Clone, PartialEq)]
pub struct CatalogListing {
    /// The listing's id, owner and status.
    pub entry: v1::CatalogEntry,
    /// The terms, which have been moved out of `entry`.
    pub terms: v1::PublishListing,
}

impl From<v1::CatalogEntry> for CatalogListing {
    fn from(mut entry: v1::CatalogEntry) -> Self {
        Self { terms: entry.terms.take().unwrap_or_default(), entry }
    }
}

impl CatalogListing {
    /// Returns the name by which commands and job files refer to the listing.
    pub fn reference(&self) -> String {
        format!("{REFERENCE_PREFIX}{}/{}", hex::encode(&self.entry.owner), self.terms.name)
    }

    /// Returns the unit to which the price refers.
    pub fn price_unit(&self) -> &'static str {
        match (self.terms.by_use, self.terms.kind.as_str()) {
            (false, _) => "purchase",
            (true, "model") => "million tokens",
            (true, _) => "task",
        }
    }

    /// Returns the price with its unit.
    pub fn price_text(&self) -> String {
        format!("{} MAI per {}", mai(&self.terms.price), self.price_unit())
    }

    /// Returns the words that follow "sold".
    pub const fn sale_text(&self) -> &'static str {
        if self.terms.by_use { "by use" } else { "for download" }
    }

    /// Returns an example of a command that uses the listing.
    pub fn usage(&self) -> String {
        let name = self.reference();
        match (self.terms.by_use, self.terms.kind.as_str()) {
            (false, _) => format!("matrixai catalog download {name}"),
            (true, "model") => format!("matrixai infer --model {name} --input FILE --out answers"),
            (true, "data") => format!("matrixai run --budget 1 --wasm APPLICATION --input {name}"),
            (true, _) => format!("matrixai run --budget 1 --wasm {name}"),
        }
    }

    /// Returns the JSON view of the listing.
    pub fn json(&self) -> Value {
        let Self { entry, terms } = self;
        json!({
            "id": hex::encode(&entry.id),
            "reference": self.reference(),
            "owner": hex::encode(&entry.owner),
            "name": terms.name,
            "kind": terms.kind,
            "by_use": terms.by_use,
            "description": terms.description,
            "licence": terms.licence,
            "price": mai(&terms.price),
            "price_unit": self.price_unit(),
            "sha256": hex::encode(&terms.manifest),
            "bytes": terms.bytes,
            "hosts": terms.hosts,
            "allows_training": terms.allows_training,
            "applications": terms.applications.iter().map(hex::encode).collect::<Vec<_>>(),
            "training": (!terms.training.is_empty()).then(|| hex::encode(&terms.training)),
            "published_ms": entry.published_ms,
            "withdrawn_ms": entry.withdrawn_ms,
        })
    }
}

/// Returns the amount that a job's royalties have cost or still reserve, in minor units, including
/// the fee.
pub fn royalty_cost(job: &v1::Job) -> u128 {
    let royalties = job.array.iter().flat_map(|array| &array.royalties);
    royalties.flat_map(|of| [&of.reserved, &of.paid, &of.fees]).map(|amount| units(amount)).sum()
}

/// Returns a sentence on a job's royalties, or `None` if it uses no listing that is sold by use.
pub fn royalty_text(job: &v1::Job) -> Option<String> {
    let royalties = job.array.as_ref()?.royalties.as_ref()?;
    let bound = if units(&royalties.reserved) > 0 { "at most " } else { "" };
    Some(format!("The royalties cost {bound}{} MAI, fees included.", exact(royalty_cost(job))))
}

/// Returns the field that only a job with listings has.
pub(crate) fn royalties(job: &v1::Job) -> Value {
    let Some(royalties) = job.array.as_ref().and_then(|of| of.royalties.as_ref()) else {
        return Value::Null;
    };
    json!({ "royalties": {
        "listings": royalties.listings.iter().map(hex::encode).collect::<Vec<_>>(),
        "units": royalties.units,
        "reserved": mai(&royalties.reserved),
        "paid": mai(&royalties.paid),
        "fees": mai(&royalties.fees),
    } })
}
