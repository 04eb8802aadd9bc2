//! Commands for the offers, orders and rental agreements of the machine market.

use crate::{
    ids::{AgreementId, MachineId, OfferId, OrderId},
    market::query::{Query, preference::Preference},
    money::Money,
    rows::market::OrderTerms,
};
use matrixai_protocol::{array::Vault, spec::TrainingSpec};
use serde::{Deserialize, Serialize};

/// Offers one of the signer's machines for rent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MakeOffer {
    /// The machine to offer.
    pub machine: MachineId,
    /// The price, in minor units per hour.
    pub price_per_hour: Money,
    /// The minimum rental duration, in seconds.
    pub duration_min_s: u64,
    /// The maximum rental duration, in seconds.
    pub duration_max_s: u64,
    /// The ledger time at which the offer expires, in ms.
    pub expires_ms: u64,
    /// The disk space that is included, in GiB, or `None` for the machine's whole disk.
    pub disk_gib: Option<u32>,
    /// The minimum price, in minor units per hour, at which another order may preempt the rental.
    /// `None` makes this an on-demand offer, which cannot be preempted.
    pub reserve_price: Option<Money>,
    /// The grace period that a preempted buyer gets, in minutes. It is 0 for an on-demand offer.
    pub grace_min: u32,
    /// The query that a buyer must satisfy.
    pub buyers: Query,
    /// Whether a rental that ends early is billed by the second instead of by the hour.
    pub by_second: bool,
}

/// Withdraws one of the signer's offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WithdrawOffer {
    /// The offer to withdraw.
    pub offer: OfferId,
}

/// Places an order for machines on behalf of the signer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceOrder {
    /// The number of machines wanted.
    pub machines: u32,
    /// The minimum number of machines to accept at once, or `None` for all of them.
    pub least: Option<u32>,
    /// The maximum price of one machine, in minor units per hour.
    pub price_limit: Money,
    /// The maximum total cost of the order's agreements, including fees. This amount is reserved
    /// immediately.
    pub total_limit: Money,
    /// The rental duration of each machine, in seconds.
    pub duration_s: u64,
    /// The ledger time until which the order waits for offers, in ms. It is 0 for an order that
    /// does not wait.
    pub expires_ms: u64,
    /// Whether the order takes only what is available now and then ends (immediate or cancel).
    pub immediate: bool,
    /// A specific offer that the order must take immediately or not at all.
    pub offer: Option<OfferId>,
    /// The time that a machine may take to start, in seconds. The default is 120.
    pub start_deadline_s: Option<u64>,
    /// The time that a rented machine may stay offline, in seconds. The default is 300.
    pub away_s: Option<u64>,
    /// The query that each machine must satisfy.
    pub query: Query,
    /// Whether the order also accepts preemptible machines.
    pub interruptible: bool,
    /// The expression by which machines are ranked. By default the cheapest come first.
    pub prefer: Option<Preference>,
}

/// Amends one of the signer's waiting orders. Fields that are `None` stay unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AmendOrder {
    /// The order to amend.
    pub order: OrderId,
    /// The new number of machines that the amended order still asks for.
    pub machines: Option<u32>,
    /// The maximum price of one machine, in minor units per hour.
    pub price_limit: Option<Money>,
    /// The maximum total cost of the rental agreements that the order will still create.
    pub total_limit: Option<Money>,
    /// The ledger time until which the order waits, in ms.
    pub expires_ms: Option<u64>,
}

/// Cancels one of the signer's waiting orders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelOrder {
    /// The order to cancel.
    pub order: OrderId,
}

/// Amends one of the signer's offers. The offer loses its time priority among the offers at its
/// price.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AmendOffer {
    /// The offer to amend.
    pub offer: OfferId,
    /// The new price, in minor units per hour.
    pub price_per_hour: Money,
    /// The ledger time at which the offer expires, in ms, or `None` to leave it unchanged.
    pub expires_ms: Option<u64>,
    /// The minimum price at which another order may preempt a rental, or `None` to leave it
    /// unchanged.
    pub reserve_price: Option<Money>,
}

/// Ends an agreement at the request of its buyer or its seller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndAgreement {
    /// The rental agreement to end.
    pub agreement: AgreementId,
}

/// Reports that a rented machine has started to serve its agreement. Billing starts now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgreementStarted {
    /// The rental agreement that has started on the machine.
    pub agreement: AgreementId,
}

/// Extends a rental at the agreement's existing price, at the buyer's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewAgreement {
    /// The rental agreement to extend.
    pub agreement: AgreementId,
    /// The time by which the rental is extended, in seconds.
    pub duration_s: u64,
    /// The most that the extension may cost, including the fee.
    pub cost_limit: Option<Money>,
}

/// Submits a training job together with its order for machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubmitTraining {
    /// The job's display name, of at most 64 bytes.
    pub name: String,
    /// The model and training parameters, not yet validated.
    pub spec: TrainingSpec,
    /// The terms on which machines may be rented for the job, not yet validated.
    pub order: OrderTerms,
    /// The vault of the job's data and models, or `None` if they are public.
    pub vault: Option<Vault>,
    /// The condition for verifiers that are not members of the job, or `None` to accept any.
    pub verifier_query: Option<Query>,
    /// The parties that may decrypt the job, if it is encrypted.
    pub trust: Option<super::encryption::JobTrust>,
    /// Whether the job runs on the account's own and borrowed machines instead of renting any.
    pub in_house: bool,
}

/// Reports that a rented machine spent time fetching images and inputs while no task was running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportFetching {
    /// The number of bytes that the rented machine downloaded.
    pub bytes: u64,
    /// The time that the rented machine spent downloading, in ms.
    pub took_ms: u64,
}
