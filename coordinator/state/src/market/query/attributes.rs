//! The attributes that queries can refer to, and the attribute values of one offer.

use super::number::Number;
use std::{fmt, sync::Arc};

/// Defines an enum of attributes with their names in the query language.
macro_rules! attributes {
    ($(#[$doc:meta])* $list:ident { $($(#[$one:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $list {
            $($(#[$one])* $variant,)*
        }

        impl $list {
            /// All attributes of this kind.
            pub const ALL: &'static [$list] = &[$($list::$variant,)*];

            /// Returns the attribute's name in the query language.
            pub const fn name(self) -> &'static str {
                match self { $($list::$variant => $name,)* }
            }

            fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|attribute| attribute.name() == name)
            }
        }
    };
}

attributes! {
    /// The numeric attributes of a machine or offer that a query can refer to.
    NumberAttribute {
        /// The price, in MAI per hour.
        Price = "price",
        /// The minimum rental duration, in seconds.
        RentMin = "rent_min",
        /// The maximum rental duration, in seconds.
        RentMax = "rent_max",
        /// The number of cores that the worker may use.
        Cores = "cores",
        /// The price at which another order can preempt the rental, in MAI per hour; undefined for
        /// on-demand offers.
        Reserve = "reserve",
        /// The grace period before preemption, in seconds; undefined for on-demand offers.
        Grace = "grace",
        /// The machine's memory, in GiB.
        Ram = "ram",
        /// The offered disk space, in GiB.
        Disk = "disk",
        /// The memory of one GPU, in GiB.
        GpuRam = "gpu_ram",
        /// The disk's durable write throughput, in MB per second.
        DiskSpeed = "disk.speed",
        /// The network bandwidth, in MB per second; undefined until it is measured or attested.
        Network = "network",
        /// The machine's speed in the `igemm` integer matrix multiplication benchmark, in
        /// operations per second. Every speed is undefined until five benchmark work units have
        /// been verified.
        SpeedIgemm = "speed.igemm",
        /// The machine's speed in the `fgemm` floating-point matrix multiplication benchmark, in
        /// operations per second.
        SpeedFgemm = "speed.fgemm",
        /// The machine's speed in the `memwalk` memory benchmark, in reads per second.
        SpeedMemwalk = "speed.memwalk",
        /// The machine's speed in the `qmlp` neural network benchmark, in operations per second.
        SpeedQmlp = "speed.qmlp",
        /// The machine's effective computing power: the credit that it has recently earned for
        /// verified work, in credit units (ut) per day.
        Power = "power",
        /// The effective computing power, expressed in operations per second of the reference core.
        Cps = "cps",
        /// The total credit that the machine has ever earned for verified work, in units of
        /// computing power (ut).
        TotalPower = "power.total",
        /// The fraction of work completed, out of work completed or failed by its own fault;
        /// undefined without a record.
        Reliability = "reliability",
        /// The age of a buyer's account, in seconds. Machines have no age.
        Age = "age",
        /// The number of GPUs that tasks may use.
        Gpus = "gpus",
        /// The reliability of all work sold through the machine's pool; undefined without a pool or
        /// a record.
        PoolReliability = "pool.reliability",
        /// The speed of a training's products in int8 relative to f32, as the worker claims to have
        /// measured it; undefined for older workers.
        Int8Speedup = "int8_speedup",
    }
}

attributes! {
    /// The text attributes of a machine or offer that a query can refer to.
    TextAttribute {
        /// The owner's account id, in hexadecimal.
        Owner = "owner",
        /// The machine id in hexadecimal, with which an order can target one machine.
        Machine = "machine",
        /// The rental type: `on-demand`, or `interruptible` if the rental can be preempted.
        Rent = "rent",
        /// The performance class by measured speed: `laptop`, `workstation` or `accelerator`.
        Class = "class",
        /// The CPU model.
        Cpu = "cpu",
        /// The operating system.
        Os = "os",
        /// The region that the owner has declared; undefined if there is none.
        Region = "region",
        /// The accounts whose programs the machine runs: `none`, `owner` or `renters`.
        Programs = "programs",
        /// Whether the CPU has fused multiply-add: `yes` or `no`.
        Fma = "fma",
        /// The GPU model without vendor prefixes, such as `RTX 4090`.
        GpuModel = "gpu_model",
        /// The accounts whose containers the machine runs: `none`, `owner` or `renters`.
        Containers = "containers",
        /// The accounts whose containers may reach the internet: `none`, `owner` or `renters`.
        Internet = "internet",
        /// The CPU architecture: `amd64` or `arm64`.
        Arch = "arch",
        /// Whether the machine enforces memory and process limits on tasks: `yes` or `no`.
        Limits = "limits",
        /// Whether the machine's worker supports private jobs: `yes` or `no`.
        Privacy = "privacy",
        /// The billing increment for a buyer who ends the rental early: `second`, or `hour` (every
        /// started hour).
        Billing = "billing",
        /// Whether the machine's worker supports step-synchronous training: `yes` or `no`.
        StepSync = "step_sync",
        /// Whether the machine's worker supports decoders with features and GGUF base models: `yes`
        /// or `no`.
        DecoderFeatures = "decoder_features",
        /// Whether the machine's worker supports shells, forwarded ports and workspaces: `yes` or
        /// `no`.
        Streams = "streams",
        /// Whether the machine can give the containers of a gang a private network: `yes` or `no`.
        PrivateNetworks = "private_networks",
        /// Whether the machine's worker can answer requests to language models: `yes` or `no`.
        Inference = "inference",
        /// The device on which the machine runs language models: `cpu` or `cuda`.
        Device = "device",
        /// The name of the machine's pool; undefined if it is in none.
        Pool = "pool",
        /// Whether the machine's worker runs verified programs and the virtual machine: `yes` or `no`.
        VerifiedPrograms = "verified_programs",
        /// Whether the machine's worker plays in disputes: `yes` or `no`.
        Disputes = "disputes",
        /// Whether the machine's worker trains in int8 and with recomputation: `yes` or `no`.
        TrainingOptions = "training_options",
        /// Whether the machine's worker supports volumes and buckets: `yes` or `no`.
        Storage = "storage",
        /// Whether the machine exchanges a job's files with its other machines: `yes` or `no`.
        SharesInputs = "shares_inputs",
        /// Whether the machine can run encrypted jobs: `yes` or `no`.
        Encryption = "encryption",
        /// Whether the machine's worker has the reward `number` that honours marked answers: `yes` or `no`.
        MarkedAnswers = "marked_answers",
        /// Whether the worker supports delegated keys: `yes` or `no`.
        DelegatedKeys = "delegated_keys",
        /// Whether the worker trains with rewards that the job's buyer signs: `yes` or `no`.
        BuyerRewards = "buyer_rewards",
        /// Whether the worker supports the model architectures of data format 7: `yes` or `no`.
        ExtendedModels = "extended_models",
    }
}

/// The numbers of numeric and of text attributes that queries can refer to.
const NUMBERS: usize = NumberAttribute::ALL.len();
const TEXTS: usize = TextAttribute::ALL.len();

/// A numeric or text attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Attribute {
    /// A numeric attribute.
    Number(NumberAttribute),
    /// A text attribute.
    Text(TextAttribute),
}

impl Attribute {
    /// Returns the attribute's name in the query language.
    pub const fn name(self) -> &'static str {
        match self {
            Attribute::Number(attribute) => attribute.name(),
            Attribute::Text(attribute) => attribute.name(),
        }
    }

    /// Returns the attribute with the given name.
    pub fn named(name: &str) -> Option<Self> {
        NumberAttribute::named(name)
            .map(Attribute::Number)
            .or_else(|| TextAttribute::named(name).map(Attribute::Text))
    }

    const fn index(self) -> usize {
        match self {
            Attribute::Number(attribute) => attribute as usize,
            Attribute::Text(attribute) => NUMBERS.saturating_add(attribute as usize),
        }
    }
}

impl fmt::Display for Attribute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The source of an attribute's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Provenance {
    /// The attribute's value is recorded in the ledger, as prices, ids and rental terms are.
    Ledger,
    /// The attribute's value was measured by verified benchmarks (drilling).
    Measured,
    /// The attribute's value was attested by an independent auditor.
    Attested,
    /// The attribute's value was claimed by the machine or its owner, without verification.
    Claimed,
}

impl Provenance {
    pub(super) const ALL: [Provenance; 4] =
        [Provenance::Ledger, Provenance::Measured, Provenance::Attested, Provenance::Claimed];

    /// Returns the provenance's name in the query language.
    pub const fn name(self) -> &'static str {
        match self {
            Provenance::Ledger => "ledger",
            Provenance::Measured => "measured",
            Provenance::Attested => "attested",
            Provenance::Claimed => "claimed",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|provenance| provenance.name() == name)
    }
}

/// The attribute values of one offer. An attribute that was never set is undefined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attributes {
    numbers: [Option<Number>; NUMBERS],
    texts: [Option<Arc<str>>; TEXTS],
    provenance: [Option<Provenance>; NUMBERS + TEXTS],
}

impl Default for Attributes {
    fn default() -> Self {
        Self {
            numbers: [None; NUMBERS],
            texts: [const { None }; TEXTS],
            provenance: [None; NUMBERS + TEXTS],
        }
    }
}

impl Attributes {
    /// Sets a numeric attribute and its provenance.
    pub fn set_number(
        &mut self,
        attribute: NumberAttribute,
        value: Number,
        provenance: Provenance,
    ) {
        if let Some(entry) = self.numbers.get_mut(attribute as usize) {
            *entry = Some(value);
        }
        self.set_provenance(Attribute::Number(attribute), provenance);
    }

    /// Sets a text attribute and its provenance.
    pub fn set_text(&mut self, attribute: TextAttribute, value: Arc<str>, provenance: Provenance) {
        if let Some(entry) = self.texts.get_mut(attribute as usize) {
            *entry = Some(value);
        }
        self.set_provenance(Attribute::Text(attribute), provenance);
    }

    fn set_provenance(&mut self, attribute: Attribute, provenance: Provenance) {
        if let Some(entry) = self.provenance.get_mut(attribute.index()) {
            *entry = Some(provenance);
        }
    }

    /// Returns the value of a numeric attribute, if it is defined.
    pub fn number(&self, attribute: NumberAttribute) -> Option<Number> {
        self.numbers.get(attribute as usize).copied().flatten()
    }

    /// Returns the value of a text attribute, if it is defined.
    pub fn text(&self, attribute: TextAttribute) -> Option<&Arc<str>> {
        self.texts.get(attribute as usize)?.as_ref()
    }

    /// Returns the source of an attribute's value, or `None` if the attribute is undefined.
    pub fn provenance(&self, attribute: Attribute) -> Option<Provenance> {
        self.provenance.get(attribute.index()).copied().flatten()
    }

    /// Whether an attribute has a value.
    pub fn defines(&self, attribute: Attribute) -> bool {
        self.provenance(attribute).is_some()
    }
}
