//! Commands about offers, orders and agreements.

use crate::{
    ids::{AgreementId, MachineId, OfferId, OrderId},
    market::query::{Preference, Query},
    money::Money,
    rows::market::OrderTerms,
};
use matrixai_protocol::{array::Vault, spec::TrainingSpec};
use serde::{Deserialize, Serialize};

/// Offers a machine of the signer for rent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MakeOffer {
    /// Which machine.
    pub machine: MachineId,
    /// Minor units per hour.
    pub price_per_hour: Money,
    /// Shortest rent, seconds.
    pub duration_min_s: u64,
    /// Longest rent, seconds.
    pub duration_max_s: u64,
    /// Ledger time at which the offer lapses.
    pub expires_ms: u64,
    /// Disk that goes with it, GiB; none for all that the machine has.
    pub disk_gib: Option<u32>,
    /// What an order pays at least for which the machine is taken back, minor units per hour; none on demand.
    pub reserve_price: Option<Money>,
    /// Notice that its buyer has then, minutes; 0 on demand.
    pub grace_min: u32,
    /// What a buyer must be.
    pub buyers: Query,
    /// Whether who ends the rent pays seconds instead of hours.
    pub by_second: bool,
}

/// Takes an offer back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WithdrawOffer {
    /// Which.
    pub offer: OfferId,
}

/// Orders machines for the signer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceOrder {
    /// Machines wanted.
    pub machines: u32,
    /// Machines that it takes at least at once; none for all.
    pub least: Option<u32>,
    /// Highest price of one machine, minor units per hour.
    pub price_limit: Money,
    /// Held from now on: what its agreements may cost, fees included.
    pub total_limit: Money,
    /// How long each machine is rented, seconds.
    pub duration_s: u64,
    /// Ledger time until which it waits, ms; 0 for one that does not wait.
    pub expires_ms: u64,
    /// It takes what is there now and ends.
    pub immediate: bool,
    /// This offer or nothing, now.
    pub offer: Option<OfferId>,
    /// How long a machine may take to begin, seconds; none for 120.
    pub start_deadline_s: Option<u64>,
    /// How long a machine may stay away, seconds; none for 300.
    pub away_s: Option<u64>,
    /// What each machine must be.
    pub query: Query,
    /// It takes machines that may be taken back, too.
    pub interruptible: bool,
    /// Which machines it likes best; none for the cheapest.
    pub prefer: Option<Preference>,
}

/// Changes a waiting order of the signer; what is none stays as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AmendOrder {
    /// Which.
    pub order: OrderId,
    /// Machines that it still wants.
    pub machines: Option<u32>,
    /// Highest price of one machine, minor units per hour.
    pub price_limit: Option<Money>,
    /// What its further agreements may cost.
    pub total_limit: Option<Money>,
    /// Ledger time until which it waits, ms.
    pub expires_ms: Option<u64>,
}

/// Takes a waiting order back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelOrder {
    /// Which.
    pub order: OrderId,
}

/// Changes an offer of the signer, which goes to the end of those at its price.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AmendOffer {
    /// Which.
    pub offer: OfferId,
    /// Minor units per hour.
    pub price_per_hour: Money,
    /// Ledger time at which it lapses, ms; none: as before.
    pub expires_ms: Option<u64>,
    /// What an order pays at least for which the machine is taken back; none: as before.
    pub reserve_price: Option<Money>,
}

/// The buyer or the seller ends an agreement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndAgreement {
    /// Which.
    pub agreement: AgreementId,
}

/// A machine that was rented has begun: its time counts from now on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgreementStarted {
    /// Which.
    pub agreement: AgreementId,
}

/// The buyer rents a machine for longer, at the agreement's own price.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewAgreement {
    /// Which.
    pub agreement: AgreementId,
    /// For how much longer, seconds.
    pub duration_s: u64,
}

/// Submits a training with its order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubmitTraining {
    /// Shown to people; at most 64 bytes.
    pub name: String,
    /// What to train; not yet validated.
    pub spec: TrainingSpec,
    /// What may be rented for it; not yet validated.
    pub order: OrderTerms,
    /// The vault of its data and models; none: anybody reads them.
    pub vault: Option<Vault>,
}

/// A machine that is rented has fetched images and inputs while no task ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportFetching {
    /// How much, bytes.
    pub bytes: u64,
    /// For how long, ms.
    pub took_ms: u64,
}
