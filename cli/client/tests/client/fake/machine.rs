//! The machines of a fake market with their offers, and the attributes that queries see.

use super::{BUYER, id, wire};
use matrixai_client::{money::units, training::split_speed, v1};
use matrixai_protocol::money::UNIT;
use matrixai_state::market::query::{
    Attribute, AttributeSource, Number, NumberAttribute, Provenance, TextAttribute,
};
use std::borrow::Cow;

const GIB: u64 = 1 << 30;

/// A machine and one offer of it. A market lists a machine twice to give it two offers.
#[derive(Debug, Clone)]
#[must_use]
pub(crate) struct Machine {
    pub(super) machine: v1::Machine,
    pub(super) offer: v1::Offer,
}

/// Describes the machine `OWNER-NUMBER`, which is offered at `price` MAI an hour.
///
/// The machine has 4 cores, 16 GiB of memory, 100 GiB of disk space and a measured speed of 40 Gop/s. Its
/// worker is current, and runs renters' programs and containers. The offer is on demand, is billed
/// by the second, and allows rentals from one second to one day.
pub(crate) fn machine(name: &str, price: &str) -> Machine {
    let owner = id(name.split_once('-').expect("a machine's name is OWNER-NUMBER").0);
    let inventory = v1::Inventory {
        // A plan would measure the local CPU if the models were equal.
        cpu_model: "Fake CPU".to_owned(),
        cores: 4,
        isa: vec!["fma".to_owned()],
        ram_bytes: 16 * GIB,
        disk_bytes: 100 * GIB,
        ..Default::default()
    };
    let features = v1::Features {
        containers: "renters".to_owned(),
        internet: "renters".to_owned(),
        arch: "amd64".to_owned(),
        step_sync: true,
        decoder_features: true,
        streams: true,
        inference: true,
        verified_programs: true,
        disputes: true,
        training_options: true,
        storage: true,
        marked_answers: true,
        buyer_rewards: true,
        extended_models: true,
        ..Default::default()
    };
    let speed = v1::Speed { kernel: "fgemm".to_owned(), samples: 5, ..Default::default() };
    let machine = v1::Machine {
        id: id(name),
        owner: owner.clone(),
        status: "idle".to_owned(),
        inventory: Some(inventory),
        speeds: vec![speed],
        programs: "renters".to_owned(),
        features: Some(features),
        ..Default::default()
    };
    let offer = v1::Offer {
        machine: id(name),
        owner,
        price_per_hour: wire(price),
        duration_min_s: 1,
        duration_max_s: 86_400,
        status: "open".to_owned(),
        by_second: true,
        ..Default::default()
    };
    Machine { machine, offer }.gops(40)
}

impl Machine {
    /// Sets the measured `fgemm` speed, in billions of operations per second.
    pub(crate) fn gops(mut self, gops: u64) -> Self {
        self.machine.speeds[0].ops_per_s = gops * 1_000_000_000;
        self
    }

    /// Makes the speed provisional, as it is until five work units have been verified.
    pub(crate) fn unmeasured(mut self) -> Self {
        (self.machine.speeds[0].samples, self.machine.speeds[0].provisional) = (1, true);
        self
    }

    /// Changes the hardware that the worker reports.
    pub(crate) fn hardware(mut self, change: impl FnOnce(&mut v1::Inventory)) -> Self {
        change(self.machine.inventory.as_mut().unwrap());
        self
    }

    /// Changes the features that the worker reports.
    pub(crate) fn features(mut self, change: impl FnOnce(&mut v1::Features)) -> Self {
        change(self.machine.features.as_mut().unwrap());
        self
    }

    /// Gives the machine a worker that does not take part in disputes.
    pub(crate) fn older_worker(self) -> Self {
        self.features(|features| features.disputes = false)
    }

    /// Lets renters run programs only in containers.
    pub(crate) fn containers_only(mut self) -> Self {
        "owner".clone_into(&mut self.machine.programs);
        self
    }

    /// Puts the machine into a pool, whose operator's account has the pool's name.
    pub(crate) fn pool(mut self, name: &str) -> Self {
        name.clone_into(&mut self.machine.pool);
        (self.machine.affiliation, self.offer.affiliation) = (id(name), id(name));
        self
    }

    /// Lets other orders preempt the rental for twice its price.
    pub(crate) fn interruptible(mut self) -> Self {
        self.offer.reserve_price = (2 * self.price()).to_string();
        self
    }

    /// Bills every started hour.
    pub(crate) fn hourly(mut self) -> Self {
        self.offer.by_second = false;
        self
    }

    /// Sets the shortest and the longest rental, in seconds.
    pub(crate) fn rentals_s(mut self, min_s: u64, max_s: u64) -> Self {
        (self.offer.duration_min_s, self.offer.duration_max_s) = (min_s, max_s);
        self
    }

    /// Rents the machine to another buyer, so that it is enrolled but not offered.
    pub(crate) fn rented(mut self) -> Self {
        (self.machine.status, self.offer.status) = ("rented".to_owned(), "rented".to_owned());
        self
    }

    /// Withdraws the machine's offer, so that only its owner and borrowers can use it.
    pub(crate) fn unoffered(mut self) -> Self {
        "withdrawn".clone_into(&mut self.offer.status);
        self
    }

    /// Sets the machine's status. One that is "rented" without an agreement is busy with a training.
    pub(crate) fn status(mut self, status: &str) -> Self {
        status.clone_into(&mut self.machine.status);
        self
    }

    pub(super) fn is_buyers(&self) -> bool {
        self.machine.owner == id(BUYER)
    }

    pub(super) fn price(&self) -> u128 {
        units(&self.offer.price_per_hour)
    }

    pub(super) fn measured_speed(&self) -> Option<u64> {
        split_speed(&self.machine).filter(|speed| !speed.provisional).map(|speed| speed.ops_per_s)
    }
}

/// The attributes follow `docs/use/queries.md`. One that is missing here fails the test, because an
/// undefined value would silently match no machine.
impl AttributeSource for Machine {
    fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        let (inventory, offer) = (self.machine.inventory.as_ref()?, &self.offer);
        let gib = |bytes: u64| Number::ratio(bytes.into(), GIB.into());
        match attribute {
            NumberAttribute::Price => Number::ratio(self.price(), UNIT),
            NumberAttribute::RentMin => Some(Number::whole(offer.duration_min_s)),
            NumberAttribute::RentMax => Some(Number::whole(offer.duration_max_s)),
            NumberAttribute::Cores => Some(Number::whole(inventory.cores.into())),
            NumberAttribute::Ram => gib(inventory.ram_bytes),
            NumberAttribute::Disk => gib(inventory.disk_bytes),
            NumberAttribute::Gpus => {
                Some(Number::whole(self.machine.features.as_ref()?.gpus.into()))
            }
            NumberAttribute::SpeedFgemm => self.measured_speed().map(Number::whole),
            other => panic!("the fake machines have no attribute `{}`", other.name()),
        }
    }

    fn text(&self, attribute: TextAttribute) -> Option<Cow<'_, str>> {
        let Self { machine, offer } = self;
        let (inventory, features) = (machine.inventory.as_ref()?, machine.features.as_ref()?);
        let yes_or_no = |yes| if yes { "yes" } else { "no" };
        let text: &str = match attribute {
            TextAttribute::Owner => return Some(hex::encode(&machine.owner).into()),
            TextAttribute::Machine => return Some(hex::encode(&machine.id).into()),
            TextAttribute::Rent if offer.reserve_price.is_empty() => "on-demand",
            TextAttribute::Rent => "interruptible",
            TextAttribute::Billing if offer.by_second => "second",
            TextAttribute::Billing => "hour",
            TextAttribute::Pool => &machine.pool,
            TextAttribute::Region => &inventory.region,
            TextAttribute::Programs => &machine.programs,
            TextAttribute::Containers => &features.containers,
            TextAttribute::Internet => &features.internet,
            TextAttribute::Arch => &features.arch,
            TextAttribute::Privacy => "yes",
            TextAttribute::Fma => yes_or_no(inventory.isa.iter().any(|name| name == "fma")),
            TextAttribute::StepSync => yes_or_no(features.step_sync),
            TextAttribute::DecoderFeatures => yes_or_no(features.decoder_features),
            TextAttribute::Streams => yes_or_no(features.streams),
            TextAttribute::Inference => yes_or_no(features.inference),
            TextAttribute::VerifiedPrograms => yes_or_no(features.verified_programs),
            TextAttribute::Disputes => yes_or_no(features.disputes),
            TextAttribute::TrainingOptions => yes_or_no(features.training_options),
            TextAttribute::Storage => yes_or_no(features.storage),
            TextAttribute::MarkedAnswers => yes_or_no(features.marked_answers),
            TextAttribute::BuyerRewards => yes_or_no(features.buyer_rewards),
            TextAttribute::ExtendedModels => yes_or_no(features.extended_models),
            TextAttribute::Device if features.models_on_gpu => "cuda",
            TextAttribute::Device => "cpu",
            other => panic!("the fake machines have no attribute `{}`", other.name()),
        };
        (!text.is_empty()).then_some(text.into())
    }

    fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        panic!("the fake machines have no provenance for `{attribute}`")
    }
}
