//! Computes the queryable attributes of an offer, or of a machine without an offer, from the
//! state's rows. An attribute that has not been measured yet is undefined.

use super::{
    class::class,
    gpus::PlausibleGpus,
    preemptible::{PreemptionCost, preemption_cost},
    query::{
        Query,
        attributes::{Attribute, Attributes, NumberAttribute, Provenance, TextAttribute},
        condition::Condition,
        eval::{AttributeSource, Truth},
        number::Number,
    },
};
use crate::{
    command::arrays::{Abilities, Features, Programs},
    ids::{MachineId, OfferId},
    money::Money,
    outcome::Detail,
    pools::tables::Pools,
    rows::{
        machines::{MachineRow, Quality, QualitySource},
        market::{Interruption, OfferRow, OfferStatus},
        power::PowerRow,
    },
    state::State,
    table::Table,
};
use matrixai_protocol::{
    drilling::Kernel,
    power::{UT, ops_per_s},
};
use std::borrow::Cow;

const BYTES_PER_GIB: u128 = 1 << 30;
const MICRO: u128 = 1_000_000;

/// The values of the `rent` attribute, by which queries select offers according to their kind of
/// rental.
const ON_DEMAND: &str = "on-demand";
const INTERRUPTIBLE: &str = "interruptible";

/// The attributes that offers have and machines do not.
const OFFER_ONLY: [Attribute; 7] = [
    Attribute::Text(TextAttribute::Billing),
    Attribute::Number(NumberAttribute::Price),
    Attribute::Number(NumberAttribute::RentMin),
    Attribute::Number(NumberAttribute::RentMax),
    Attribute::Number(NumberAttribute::Reserve),
    Attribute::Number(NumberAttribute::Grace),
    Attribute::Text(TextAttribute::Rent),
];

/// Checks that a query over machines uses no attribute that only offers have.
///
/// # Errors
/// Names the first such attribute.
pub(crate) fn check_unoffered(query: &Query) -> Result<(), Detail> {
    match OFFER_ONLY.into_iter().find(|attribute| query.condition().mentions(*attribute)) {
        Some(attribute) => Err(Detail::new(format_args!(
            "only an offer has {attribute}, so it cannot be used to select machines for listings or pools"
        ))),
        None => Ok(()),
    }
}

/// A machine, offered or not, with the rows that hold its attributes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineRows<'a> {
    machine: Option<&'a MachineRow>,
    power: Option<&'a PowerRow>,
    /// The features of all machines. Few queries need them, so a machine's entry is looked up on
    /// demand.
    features: &'a Table<MachineId, Features, 64>,
    step_sync: &'a Table<MachineId, (), 64>,
    decoder_features: &'a Table<MachineId, (), 64>,
    abilities: &'a Table<MachineId, Abilities, 64>,
    pools: &'a Pools,
}

impl<'a> MachineRows<'a> {
    /// Whether the machine may run the tasks of a job with this query. Conditions on an offer, such
    /// as its price, bind only the job's order, so they exclude no machine here.
    pub(crate) fn suits_tasks(&self, query: &Query) -> bool {
        self.can_be(query.condition(), Truth::True)
    }

    /// Whether a condition can have a truth value if its tests of an offer may have any.
    fn can_be(&self, condition: &Condition, wanted: Truth) -> bool {
        let is_true = wanted == Truth::True;
        match condition {
            Condition::Not(inner) => {
                self.can_be(inner, if is_true { Truth::False } else { Truth::True })
            }
            Condition::And(parts) | Condition::Or(parts) => {
                let needs_all = matches!(condition, Condition::And(_)) == is_true;
                let can_be = |part| self.can_be(part, wanted);
                if needs_all { parts.iter().all(can_be) } else { parts.iter().any(can_be) }
            }
            Condition::Const(_)
            | Condition::Compare(_)
            | Condition::In { .. }
            | Condition::Defined(_)
            | Condition::Provenance { .. } => {
                condition.truth(self) == wanted
                    || OFFER_ONLY.into_iter().any(|attribute| condition.mentions(attribute))
            }
        }
    }

    /// Collects the table rows from which a machine's queryable attributes are computed.
    pub(crate) fn of(state: &'a State, machine: &'a MachineRow) -> Self {
        Self {
            machine: Some(machine),
            power: state.power.get(&machine.id),
            features: state.machines.features(),
            step_sync: state.machines.step_sync(),
            decoder_features: state.machines.decoder_features(),
            abilities: state.machines.abilities(),
            pools: &state.pools,
        }
    }

    fn has(&self, ability: Abilities) -> Option<Cow<'static, str>> {
        let abilities = self.abilities.get(&self.machine?.id);
        Some(yes_or_no(abilities.is_some_and(|all| all.contains(ability))))
    }

    fn features(&self) -> Option<&'a Features> {
        self.features.get(&self.machine?.id)
    }

    fn gpus(&self) -> Option<PlausibleGpus<'a>> {
        PlausibleGpus::of(self.features()?, self.power)
    }

    /// Returns one of the machine's access policies as text: which accounts may run containers, or
    /// reach the internet.
    fn access_policy(&self, of: fn(&Features) -> Programs) -> Cow<'_, str> {
        self.features().map_or(Programs::None, of).as_str().into()
    }

    /// Returns the value of one of the machine's resources, and the source of that value.
    fn quality(&self, quality: Quality) -> Option<(u64, QualitySource)> {
        self.machine?.quality(self.power, quality)
    }

    /// Returns a numeric attribute's value and its provenance, such as whether it was claimed or
    /// measured.
    fn number_with_provenance(&self, attribute: NumberAttribute) -> Option<(Number, Provenance)> {
        let whole = |value| Some(Number::whole(value));
        let gib = |bytes: u64| Number::ratio(bytes.into(), BYTES_PER_GIB);
        let mb = |bytes: u64| Number::ratio(bytes.into(), MICRO);
        let quality = |quality, number: fn(u64) -> Option<Number>| {
            let (value, source) = self.quality(quality)?;
            Some((number(value)?, provenance(source)))
        };
        let speed = |kernel| {
            let speed = self.power?.speeds.get(&kernel).filter(|speed| !speed.provisional())?;
            Some((Number::whole(speed.median()), Provenance::Measured))
        };
        let of_ledger = match attribute {
            NumberAttribute::Cores => return quality(Quality::Cores, whole),
            NumberAttribute::Ram => return quality(Quality::Ram, gib),
            NumberAttribute::Disk => return quality(Quality::Disk, gib),
            NumberAttribute::DiskSpeed => return quality(Quality::DiskSpeed, mb),
            NumberAttribute::Network => return quality(Quality::Network, mb),
            NumberAttribute::GpuRam => {
                let claimed = || Some((Number::whole(self.gpus()?.ram_gib?), Provenance::Claimed));
                return quality(Quality::GpuRam, gib).or_else(claimed);
            }
            NumberAttribute::Gpus => {
                return Some((Number::whole(self.features()?.gpus.into()), Provenance::Claimed));
            }
            NumberAttribute::Int8Speedup => {
                let percent = self.abilities.get(&self.machine?.id)?.int8_speedup()?.percent();
                return Some((Number::ratio(percent.into(), 100)?, Provenance::Claimed));
            }
            NumberAttribute::SpeedIgemm => return speed(Kernel::Igemm),
            NumberAttribute::SpeedFgemm => return speed(Kernel::Fgemm),
            NumberAttribute::SpeedMemwalk => return speed(Kernel::Memwalk),
            NumberAttribute::SpeedQmlp => return speed(Kernel::Qmlp),
            NumberAttribute::Power => {
                Number::ratio(self.power?.effective_power(self.machine).into(), UT.into())?
            }
            NumberAttribute::Cps => {
                Number::whole(ops_per_s(self.power?.effective_power(self.machine)))
            }
            NumberAttribute::TotalPower => Number::ratio(self.power?.total_micro_ut(), MICRO)?,
            NumberAttribute::Reliability => self.machine?.reliability.share()?,
            NumberAttribute::PoolReliability => {
                self.pools.listed(self.machine?)?.listed_reliability.share()?
            }
            NumberAttribute::Price
            | NumberAttribute::RentMin
            | NumberAttribute::RentMax
            | NumberAttribute::Reserve
            | NumberAttribute::Grace
            | NumberAttribute::Age => return None,
        };
        Some((of_ledger, Provenance::Ledger))
    }
}

impl AttributeSource for MachineRows<'_> {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        self.number_with_provenance(attribute).map(|(value, _)| value)
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        match attribute {
            TextAttribute::Owner => Some(self.machine?.owner.to_string().into()),
            TextAttribute::Machine => Some(self.machine?.id.to_string().into()),
            TextAttribute::Rent | TextAttribute::Billing => None,
            TextAttribute::Pool => Some(self.pools.listed(self.machine?)?.name.as_str().into()),
            TextAttribute::GpuModel => Some(self.gpus()?.model.into()),
            TextAttribute::Containers => Some(self.access_policy(|of| of.containers)),
            TextAttribute::Internet => Some(self.access_policy(|of| of.internet)),
            TextAttribute::Arch => Some(self.features()?.arch.as_str().into()),
            TextAttribute::Limits => Some(yes_or_no(self.features()?.limits)),
            TextAttribute::Privacy => Some(yes_or_no(self.features().is_some())),
            TextAttribute::StepSync => Some(yes_or_no(self.step_sync.contains(&self.machine?.id))),
            TextAttribute::DecoderFeatures => {
                Some(yes_or_no(self.decoder_features.contains(&self.machine?.id)))
            }
            TextAttribute::Streams => self.has(Abilities::STREAMS),
            TextAttribute::PrivateNetworks => self.has(Abilities::PRIVATE_NETWORKS),
            TextAttribute::Inference => self.has(Abilities::INFERENCE),
            TextAttribute::VerifiedPrograms => self.has(Abilities::VERIFIED_PROGRAMS),
            TextAttribute::Disputes => self.has(Abilities::DISPUTES),
            TextAttribute::Storage => self.has(Abilities::STORAGE),
            TextAttribute::Encryption => self.has(Abilities::ENCRYPTION),
            TextAttribute::SharesInputs => self.has(Abilities::SHARES_INPUTS),
            TextAttribute::TrainingOptions => self.has(Abilities::TRAINING_OPTIONS),
            TextAttribute::MarkedAnswers => self.has(Abilities::MARKED_ANSWERS),
            TextAttribute::DelegatedKeys => self.has(Abilities::DELEGATED_KEYS),
            TextAttribute::BuyerRewards => self.has(Abilities::BUYER_REWARDS),
            TextAttribute::ExtendedModels => self.has(Abilities::EXTENDED_MODELS),
            TextAttribute::Device => {
                let abilities = self.abilities.get(&self.machine?.id);
                let is_gpu = abilities.is_some_and(|all| all.contains(Abilities::MODELS_ON_GPU));
                Some(if is_gpu { "cuda" } else { "cpu" }.into())
            }
            TextAttribute::Class => class(self.power?).map(Into::into),
            TextAttribute::Cpu => Some(self.machine?.inventory.cpu_model.as_str().into()),
            TextAttribute::Fma => Some(yes_or_no(self.machine?.inventory.has_fma())),
            TextAttribute::Os => Some(self.machine?.inventory.os.as_str().into()),
            TextAttribute::Programs => Some(self.machine?.programs.as_str().into()),
            TextAttribute::Region => {
                let region = self.machine?.inventory.region.as_str();
                (!region.is_empty()).then(|| region.into())
            }
        }
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        match attribute {
            Attribute::Number(attribute) => {
                self.number_with_provenance(attribute).map(|(_, from)| from)
            }
            Attribute::Text(attribute) => self.text(attribute).map(|_| text_provenance(attribute)),
        }
    }
}

/// An offer with the rows that hold its attributes.
#[derive(Debug)]
pub(crate) struct OfferRows<'a> {
    pub(super) offer: &'a OfferRow,
    of: MachineRows<'a>,
    /// The cost of preempting the machine, if it is rented and preemptible.
    pub(super) preemption: Option<PreemptionCost>,
    by_second: &'a Table<OfferId, (), 64>,
}

impl<'a> OfferRows<'a> {
    /// Collects the table rows from which an offer's queryable attributes are computed.
    pub(crate) fn of(state: &'a State, offer: &'a OfferRow) -> Self {
        let of: MachineId = offer.machine;
        Self::new(
            state,
            offer,
            state.machines.get(&of),
            state.power.get(&of),
            preemption_cost(state, offer),
        )
    }

    /// Wraps rows that the caller has already looked up.
    pub(super) const fn new(
        state: &'a State,
        offer: &'a OfferRow,
        machine: Option<&'a MachineRow>,
        power: Option<&'a PowerRow>,
        back: Option<PreemptionCost>,
    ) -> Self {
        let (features, step_sync) = (state.machines.features(), state.machines.step_sync());
        let (decoder_features, abilities) =
            (state.machines.decoder_features(), state.machines.abilities());
        let of = MachineRows {
            machine,
            power,
            features,
            step_sync,
            decoder_features,
            abilities,
            pools: &state.pools,
        };
        Self { offer, of, preemption: back, by_second: state.market.by_second() }
    }

    /// Prefetches the heap data that conditions most often read. In a loop over many offers, these
    /// loads overlap.
    pub(super) fn prefetch(&self) -> u64 {
        let region = self.of.machine.and_then(|row| row.inventory.region.as_bytes().first());
        let measured = self.of.power.is_some_and(PowerRow::has_fgemm);
        u64::from(region.copied().unwrap_or(0)) ^ u64::from(measured)
    }

    /// Whether the machine can be rented under this offer: it is online, measured, and either free
    /// or preemptible.
    pub(crate) fn available(&self) -> bool {
        let free = self.offer.status == OfferStatus::Open
            && self.of.machine.is_some_and(|row| row.may_be_hired())
            && self.of.power.is_some_and(PowerRow::has_fgemm);
        free || self.preemption.is_some()
    }

    /// Returns the current price in minor units per hour.
    pub(crate) fn price(&self) -> Money {
        self.preemption.map_or(self.offer.price_per_hour, |back| back.price)
    }

    /// Returns the terms on which the next renter could be preempted.
    pub(super) fn interruption(&self) -> Option<Interruption> {
        self.offer.interruption.filter(|_| self.preemption.is_none())
    }

    /// Returns the machine's memory in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.of.machine.map_or(0, |row| row.inventory.ram_bytes)
    }

    /// Returns a numeric attribute's value and its provenance, such as whether it was claimed or
    /// measured.
    fn number_with_provenance(&self, attribute: NumberAttribute) -> Option<(Number, Provenance)> {
        let of_ledger = match attribute {
            NumberAttribute::Price => Number::money(self.price()),
            NumberAttribute::RentMin => Number::whole(self.offer.duration_min_s),
            NumberAttribute::RentMax => Number::whole(self.offer.duration_max_s),
            NumberAttribute::Reserve => Number::money(self.interruption()?.reserve_price),
            NumberAttribute::Grace => Number::whole(self.interruption()?.grace_s()),
            NumberAttribute::Disk => {
                let (whole_disk, from) = self.of.number_with_provenance(attribute)?;
                let offered = self.offer.disk_gib.map(|gib| Number::whole(gib.into()));
                return Some((offered.unwrap_or(whole_disk), from));
            }
            NumberAttribute::Cores
            | NumberAttribute::Ram
            | NumberAttribute::DiskSpeed
            | NumberAttribute::Network
            | NumberAttribute::GpuRam
            | NumberAttribute::Gpus
            | NumberAttribute::SpeedIgemm
            | NumberAttribute::SpeedFgemm
            | NumberAttribute::SpeedMemwalk
            | NumberAttribute::SpeedQmlp
            | NumberAttribute::Power
            | NumberAttribute::Cps
            | NumberAttribute::TotalPower
            | NumberAttribute::Reliability
            | NumberAttribute::PoolReliability
            | NumberAttribute::Int8Speedup
            | NumberAttribute::Age => return self.of.number_with_provenance(attribute),
        };
        Some((of_ledger, Provenance::Ledger))
    }
}

const fn yes_or_no(yes: bool) -> Cow<'static, str> {
    Cow::Borrowed(if yes { "yes" } else { "no" })
}

/// Converts the source of a value to the provenance that queries use.
const fn provenance(source: QualitySource) -> Provenance {
    match source {
        QualitySource::Measured => Provenance::Measured,
        QualitySource::Attested(_) => Provenance::Attested,
        QualitySource::Claimed => Provenance::Claimed,
    }
}

impl AttributeSource for OfferRows<'_> {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        self.number_with_provenance(attribute).map(|(value, _)| value)
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        match attribute {
            TextAttribute::Rent => {
                Some(if self.interruption().is_some() { INTERRUPTIBLE } else { ON_DEMAND }.into())
            }
            TextAttribute::Billing => {
                Some(if self.by_second.contains(&self.offer.id) { "second" } else { "hour" }.into())
            }
            TextAttribute::Owner => Some(self.offer.owner.to_string().into()),
            TextAttribute::Machine => Some(self.offer.machine.to_string().into()),
            TextAttribute::Class
            | TextAttribute::Cpu
            | TextAttribute::Fma
            | TextAttribute::GpuModel
            | TextAttribute::Containers
            | TextAttribute::Internet
            | TextAttribute::Arch
            | TextAttribute::Limits
            | TextAttribute::Privacy
            | TextAttribute::StepSync
            | TextAttribute::Streams
            | TextAttribute::PrivateNetworks
            | TextAttribute::Inference
            | TextAttribute::Disputes
            | TextAttribute::TrainingOptions
            | TextAttribute::VerifiedPrograms
            | TextAttribute::Storage
            | TextAttribute::SharesInputs
            | TextAttribute::Encryption
            | TextAttribute::MarkedAnswers
            | TextAttribute::BuyerRewards
            | TextAttribute::ExtendedModels
            | TextAttribute::DelegatedKeys
            | TextAttribute::Device
            | TextAttribute::DecoderFeatures
            | TextAttribute::Os
            | TextAttribute::Region
            | TextAttribute::Pool
            | TextAttribute::Programs => self.of.text(attribute),
        }
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        match attribute {
            Attribute::Number(attribute) => {
                self.number_with_provenance(attribute).map(|(_, from)| from)
            }
            Attribute::Text(attribute) => self.text(attribute).map(|_| text_provenance(attribute)),
        }
    }
}

/// Returns the provenance, such as claimed or measured, of a text attribute that has a value.
const fn text_provenance(attribute: TextAttribute) -> Provenance {
    match attribute {
        TextAttribute::Owner
        | TextAttribute::Machine
        | TextAttribute::Rent
        | TextAttribute::Pool
        | TextAttribute::Billing => Provenance::Ledger,
        TextAttribute::Class => Provenance::Measured,
        TextAttribute::Cpu
        | TextAttribute::Fma
        | TextAttribute::GpuModel
        | TextAttribute::Containers
        | TextAttribute::Internet
        | TextAttribute::Arch
        | TextAttribute::Limits
        | TextAttribute::Privacy
        | TextAttribute::StepSync
        | TextAttribute::Streams
        | TextAttribute::PrivateNetworks
        | TextAttribute::Inference
        | TextAttribute::Disputes
        | TextAttribute::TrainingOptions
        | TextAttribute::VerifiedPrograms
        | TextAttribute::Storage
        | TextAttribute::SharesInputs
        | TextAttribute::Encryption
        | TextAttribute::MarkedAnswers
        | TextAttribute::BuyerRewards
        | TextAttribute::ExtendedModels
        | TextAttribute::DelegatedKeys
        | TextAttribute::Device
        | TextAttribute::DecoderFeatures
        | TextAttribute::Os
        | TextAttribute::Region
        | TextAttribute::Programs => Provenance::Claimed,
    }
}

/// Collects all attributes of an offer and its machine.
pub(crate) fn attributes(state: &State, offer: &OfferRow) -> Attributes {
    let (rows, mut found) = (OfferRows::of(state, offer), Attributes::default());
    for attribute in NumberAttribute::ALL {
        if let Some((value, from)) = rows.number_with_provenance(*attribute) {
            found.set_number(*attribute, value, from);
        }
    }
    for attribute in TextAttribute::ALL {
        if let Some(value) = rows.text(*attribute) {
            found.set_text(*attribute, value.into(), text_provenance(*attribute));
        }
    }
    found
}
