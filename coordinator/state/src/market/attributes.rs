//! What can be asked about an offer, or about a machine that nobody offers, from the rows that are there. What nothing measures
//! yet is undefined.

use super::{
    Interruption, OfferRow, OfferStatus,
    back::{Back, back},
    class::class,
    gpus::BelievedGpus,
    query::{Attribute, Attributes, Described, Number, NumberAttribute, Provenance, Query, TextAttribute},
};
use crate::{
    command::{Features, Programs},
    ids::{MachineId, OfferId},
    machines::{MachineRow, Quality, Source},
    money::Money,
    outcome::Detail,
    power::PowerRow,
    state::State,
    table::Table,
};
use matrixai_protocol::{
    drilling::Kernel,
    power::{UT, ops_per_s},
};
use std::borrow::Cow;

const BYTES_A_GIB: u128 = 1 << 30;
const MICRO: u128 = 1_000_000;

/// What the attribute `rent` says.
const ON_DEMAND: &str = "on-demand";
const INTERRUPTIBLE: &str = "interruptible";

/// What only offers have.
const OFFERED: [Attribute; 7] = [
    Attribute::Text(TextAttribute::Billing),
    Attribute::Number(NumberAttribute::Price),
    Attribute::Number(NumberAttribute::RentMin),
    Attribute::Number(NumberAttribute::RentMax),
    Attribute::Number(NumberAttribute::Reserve),
    Attribute::Number(NumberAttribute::Grace),
    Attribute::Text(TextAttribute::Rent),
];

/// Checks that a query asks a machine for nothing that only offers have.
///
/// # Errors
/// Says what that is.
pub(crate) fn check_unoffered(query: &Query) -> Result<(), Detail> {
    match OFFERED.into_iter().find(|attribute| query.condition().mentions(*attribute)) {
        Some(attribute) => Err(Detail::new(format_args!("only an offer has {attribute}, and tasks run on machines"))),
        None => Ok(()),
    }
}

/// A machine with the rows that its attributes are in, offered or not.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineRows<'a> {
    machine: Option<&'a MachineRow>,
    power: Option<&'a PowerRow>,
    /// Of all machines: few queries ask for them, so they are looked up only then.
    features: &'a Table<MachineId, Features, 64>,
}

impl<'a> MachineRows<'a> {
    /// Those of a machine.
    pub(crate) fn of(state: &'a State, machine: &'a MachineRow) -> Self {
        Self { machine: Some(machine), power: state.power.get(&machine.id), features: state.machines.features() }
    }

    fn features(&self) -> Option<&'a Features> {
        self.features.get(&self.machine?.id)
    }

    fn gpus(&self) -> Option<BelievedGpus<'a>> {
        BelievedGpus::of(self.features()?, self.power)
    }

    /// Whose containers it runs, or lets reach the internet.
    fn whose(&self, of: fn(&Features) -> Programs) -> Cow<'_, str> {
        self.features().map_or(Programs::None, of).as_str().into()
    }

    /// How much it has of something, and who says so.
    fn quality(&self, quality: Quality) -> Option<(u64, Source)> {
        self.machine?.quality(self.power, quality)
    }

    /// A number's value, and where it comes from.
    fn known(&self, attribute: NumberAttribute) -> Option<(Number, Provenance)> {
        let whole = |value| Some(Number::whole(value));
        let gib = |bytes: u64| Number::ratio(bytes.into(), BYTES_A_GIB);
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
            NumberAttribute::Gpus => return Some((Number::whole(self.features()?.gpus.into()), Provenance::Claimed)),
            NumberAttribute::SpeedIgemm => return speed(Kernel::Igemm),
            NumberAttribute::SpeedFgemm => return speed(Kernel::Fgemm),
            NumberAttribute::SpeedMemwalk => return speed(Kernel::Memwalk),
            NumberAttribute::SpeedQmlp => return speed(Kernel::Qmlp),
            NumberAttribute::Power => Number::ratio(self.power?.counted(self.machine).into(), UT.into())?,
            NumberAttribute::Cps => Number::whole(ops_per_s(self.power?.counted(self.machine))),
            NumberAttribute::TotalPower => Number::ratio(self.power?.total_micro_ut(), MICRO)?,
            NumberAttribute::Reliability => self.machine?.reliability.share()?,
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

impl Described for MachineRows<'_> {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        self.known(attribute).map(|(value, _)| value)
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        match attribute {
            TextAttribute::Owner => Some(self.machine?.owner.to_string().into()),
            TextAttribute::Machine => Some(self.machine?.id.to_string().into()),
            TextAttribute::Rent | TextAttribute::Billing => None,
            TextAttribute::GpuModel => Some(self.gpus()?.model.into()),
            TextAttribute::Containers => Some(self.whose(|of| of.containers)),
            TextAttribute::Internet => Some(self.whose(|of| of.internet)),
            TextAttribute::Arch => Some(self.features()?.arch.as_str().into()),
            TextAttribute::Limits => Some(yes_or_no(self.features()?.limits)),
            TextAttribute::Privacy => Some(yes_or_no(self.features().is_some())),
            TextAttribute::Class => class(self.power?).map(Into::into),
            TextAttribute::Cpu => Some(self.machine?.inventory.cpu_model.as_str().into()),
            TextAttribute::Fma => Some(yes_or_no(self.machine?.inventory.fuses())),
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
            Attribute::Number(attribute) => self.known(attribute).map(|(_, from)| from),
            Attribute::Text(attribute) => self.text(attribute).map(|_| of_text(attribute)),
        }
    }
}

/// An offer with the rows that its attributes are in.
#[derive(Debug)]
pub(crate) struct Rows<'a> {
    pub(super) offer: &'a OfferRow,
    of: MachineRows<'a>,
    /// What it takes to have the machine, if it is rented and may be taken back.
    pub(super) back: Option<Back>,
    by_second: &'a Table<OfferId, (), 64>,
}

impl<'a> Rows<'a> {
    /// Those of an offer.
    pub(crate) fn of(state: &'a State, offer: &'a OfferRow) -> Self {
        let of: MachineId = offer.machine;
        Self::new(state, offer, state.machines.get(&of), state.power.get(&of), back(state, offer))
    }

    /// Those that somebody has found.
    pub(super) const fn new(
        state: &'a State,
        offer: &'a OfferRow,
        machine: Option<&'a MachineRow>,
        power: Option<&'a PowerRow>,
        back: Option<Back>,
    ) -> Self {
        let of = MachineRows { machine, power, features: state.machines.features() };
        Self { offer, of, back, by_second: state.market.by_second() }
    }

    /// Fetches what its conditions are mostly about and is not in the rows themselves. In a loop over many these loads overlap.
    pub(super) fn touch(&self) -> u64 {
        let region = self.of.machine.and_then(|row| row.inventory.region.as_bytes().first());
        let measured = self.of.power.is_some_and(PowerRow::has_fgemm);
        u64::from(region.copied().unwrap_or(0)) ^ u64::from(measured)
    }

    /// Whether its machine can be had under it: there, measured, and free or to be taken back.
    pub(crate) fn available(&self) -> bool {
        let free = self.offer.status == OfferStatus::Open
            && self.of.machine.is_some_and(|row| row.may_be_hired())
            && self.of.power.is_some_and(PowerRow::has_fgemm);
        free || self.back.is_some()
    }

    /// What it costs now, minor units per hour.
    pub(crate) fn price(&self) -> Money {
        self.back.map_or(self.offer.price_per_hour, |back| back.price)
    }

    /// How it may be taken back from whoever gets it now.
    pub(super) fn interruption(&self) -> Option<Interruption> {
        self.offer.interruption.filter(|_| self.back.is_none())
    }

    /// Memory of its machine, bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.of.machine.map_or(0, |row| row.inventory.ram_bytes)
    }

    /// A number's value, and where it comes from.
    fn known(&self, attribute: NumberAttribute) -> Option<(Number, Provenance)> {
        let of_ledger = match attribute {
            NumberAttribute::Price => Number::money(self.price()),
            NumberAttribute::RentMin => Number::whole(self.offer.duration_min_s),
            NumberAttribute::RentMax => Number::whole(self.offer.duration_max_s),
            NumberAttribute::Reserve => Number::money(self.interruption()?.reserve_price),
            NumberAttribute::Grace => Number::whole(self.interruption()?.grace_s()),
            NumberAttribute::Disk => {
                let (whole_disk, from) = self.of.known(attribute)?;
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
            | NumberAttribute::Age => return self.of.known(attribute),
        };
        Some((of_ledger, Provenance::Ledger))
    }
}

const fn yes_or_no(yes: bool) -> Cow<'static, str> {
    Cow::Borrowed(if yes { "yes" } else { "no" })
}

/// Who says so, as queries ask for it.
const fn provenance(source: Source) -> Provenance {
    match source {
        Source::Measured => Provenance::Measured,
        Source::Attested(_) => Provenance::Attested,
        Source::Claimed => Provenance::Claimed,
    }
}

impl Described for Rows<'_> {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        self.known(attribute).map(|(value, _)| value)
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        match attribute {
            TextAttribute::Rent => Some(if self.interruption().is_some() { INTERRUPTIBLE } else { ON_DEMAND }.into()),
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
            | TextAttribute::Os
            | TextAttribute::Region
            | TextAttribute::Programs => self.of.text(attribute),
        }
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        match attribute {
            Attribute::Number(attribute) => self.known(attribute).map(|(_, from)| from),
            Attribute::Text(attribute) => self.text(attribute).map(|_| of_text(attribute)),
        }
    }
}

/// Where a text comes from that has a value.
const fn of_text(attribute: TextAttribute) -> Provenance {
    match attribute {
        TextAttribute::Owner | TextAttribute::Machine | TextAttribute::Rent | TextAttribute::Billing => {
            Provenance::Ledger
        }
        TextAttribute::Class => Provenance::Measured,
        TextAttribute::Cpu
        | TextAttribute::Fma
        | TextAttribute::GpuModel
        | TextAttribute::Containers
        | TextAttribute::Internet
        | TextAttribute::Arch
        | TextAttribute::Limits
        | TextAttribute::Privacy
        | TextAttribute::Os
        | TextAttribute::Region
        | TextAttribute::Programs => Provenance::Claimed,
    }
}

/// The attributes of an offer and its machine, put together.
pub(crate) fn attributes(state: &State, offer: &OfferRow) -> Attributes {
    let (rows, mut found) = (Rows::of(state, offer), Attributes::default());
    for attribute in NumberAttribute::ALL {
        if let Some((value, from)) = rows.known(*attribute) {
            found.set_number(*attribute, value, from);
        }
    }
    for attribute in TextAttribute::ALL {
        if let Some(value) = rows.text(*attribute) {
            found.set_text(*attribute, value.into(), of_text(*attribute));
        }
    }
    found
}
