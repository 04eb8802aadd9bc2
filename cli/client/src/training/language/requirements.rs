//! The requirements that a training job places on its machines, and the explanation of a market
//! that does not meet them.

use crate::{
    Error, Result, duration,
    format::count,
    market::{self, OfferedMachine, Owned},
    money::{mai, parse_mai},
    training::{RentalOptions, split_speed},
};
use matrixai_language::rounds::delta;
use matrixai_protocol::{
    spec::{CPU_QUERY, EXTENDED_MODELS_QUERY, TrainingSpec},
    steps::UNVERIFIED_SEGMENTS_MAX,
};
use std::collections::BTreeSet;

const GIB: u64 = 1 << 30;
/// The first rules version with int8 and recomputation.
pub(super) const OPTIONS_RULES_VERSION: u32 = 6;
/// The number of segments whose totals a member of a step-synchronous job keeps. It also keeps the
/// checkpoints before and after each of them.
const SEGMENTS_KEPT: u32 = UNVERIFIED_SEGMENTS_MAX + 1;

/// A condition that every machine of a training job must meet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Requirement {
    /// The machine's speed has been measured.
    Measured,
    Fma,
    MemoryGib(u64),
    DiskGib(u64),
    /// The maximum price per hour, in minor units of money.
    Price(u128),
    /// The offer allows a rental of this many seconds.
    Duration(u64),
    /// The buyer's own query.
    Query(String),
    /// The buyer's query for verifiers, which binds all members of a step-synchronous job, because
    /// they verify each other.
    Verifier(String),
    /// The worker supports step-synchronous training.
    StepSync,
    /// The worker supports decoder features and GGUF files.
    DecoderFeatures,
    /// The condition under which the worker supports the job's options in the machine's memory.
    Version(String),
    /// The worker takes part in refereed disputes. The planner drops this if it cannot be met.
    Disputes,
    /// The worker trains with the buyer's rewards. Like the next requirement, this implies `Version`.
    BuyerRewards,
    /// The worker supports decoders with extensions.
    ExtendedModels,
    /// The machine's measured speed is that of its CPU.
    Cpu,
    /// The worker has the reward `number`. The ledger cannot see a job's rewards, so the order states
    /// this. The order also selects the verifiers, because GRPO is step-synchronous.
    MarkedAnswers,
}

impl Requirement {
    /// Returns the requirements of a job whose members store `disk_gib`, in the order in which a
    /// shortage is diagnosed.
    pub(super) fn all(
        spec: &TrainingSpec,
        disk_gib: u64,
        (options, rules_version): (&RentalOptions, u32),
    ) -> Result<Vec<Self>> {
        let language = spec.language().expect("a language model's training");
        let needs = spec.language_needs().expect("a language model's training");
        let is_current = rules_version >= OPTIONS_RULES_VERSION;
        let older_bytes = needs.older_worker_bytes.filter(|_| !is_current);
        let memory_gib = older_bytes.unwrap_or(needs.memory_bytes).div_ceil(GIB);
        let mut all =
            vec![Self::Measured, Self::Fma, Self::MemoryGib(memory_gib), Self::DiskGib(disk_gib)];
        all.extend(options.price_limit.as_deref().map(parse_mai).transpose()?.map(Self::Price));
        let queries = options.verifier_query();
        all.extend(queries.placement().map(|query| Self::Query(query.to_owned())));
        let binds_members = spec.sync.is_step() && queries.is_restricted();
        let verifiers = queries.explicit().filter(|_| binds_members);
        all.extend(verifiers.map(|query| Self::Verifier(query.to_owned())));
        all.extend(language.needs_current_workers().then_some(Self::DecoderFeatures));
        all.extend(spec.sync.is_step().then_some(Self::StepSync));
        all.extend(needs.has_extended_model.then_some(Self::ExtendedModels));
        all.extend(needs.has_buyer_rewards.then_some(Self::BuyerRewards));
        all.extend(needs.is_cpu_only.then_some(Self::Cpu));
        if is_current && !needs.has_extended_model && !needs.has_buyer_rewards {
            all.extend(needs.condition().map(Self::Version));
        }
        Ok(all)
    }

    /// Returns a market query for all of these requirements. The buyer's query comes first.
    pub(super) fn query<'a>(requirements: impl IntoIterator<Item = &'a Self>) -> String {
        let mut sorted: Vec<&Self> = requirements.into_iter().collect();
        sorted.sort_by_key(|requirement| !matches!(requirement, Self::Query(_)));
        sorted.into_iter().map(Self::condition).collect::<Vec<_>>().join(" && ")
    }

    /// Whether the order's query must state this requirement. The ledger adds the conditions on the
    /// worker and the duration itself, and the order's minimum speed implies a measurement.
    pub(super) const fn belongs_in_order(&self) -> bool {
        !matches!(
            self,
            Self::Measured
                | Self::Fma
                | Self::StepSync
                | Self::DecoderFeatures
                | Self::BuyerRewards
                | Self::ExtendedModels
                | Self::Cpu
                | Self::Version(_)
                | Self::Duration(_)
        )
    }

    /// Whether a machine must meet this requirement to verify a job in rounds without being a member.
    pub(super) const fn binds_verifiers(&self) -> bool {
        !matches!(self, Self::DiskGib(_) | Self::Duration(_) | Self::Query(_) | Self::Verifier(_))
    }

    /// Returns the requirement as a query of its own, in which the buyer's text is unchanged.
    pub(super) fn alone(&self) -> String {
        match self {
            Self::Query(query) | Self::Verifier(query) => query.clone(),
            _ => self.condition(),
        }
    }

    fn condition(&self) -> String {
        match self {
            Self::Duration(seconds) => market::allows_duration(*seconds),
            Self::Measured => "speed.fgemm > 0".to_owned(),
            Self::Fma => "fma == \"yes\"".to_owned(),
            Self::MemoryGib(gib) => format!("ram >= {gib}GiB"),
            Self::DiskGib(gib) => format!("disk >= {gib}GiB"),
            Self::Price(price) => format!("price <= {}", mai(*price)),
            Self::Query(query) | Self::Verifier(query) => format!("({query})"),
            Self::DecoderFeatures => "decoder_features == \"yes\"".to_owned(),
            Self::Version(condition) => condition.clone(),
            Self::Disputes => market::PLAYS_DISPUTES.to_owned(),
            Self::StepSync => "step_sync == \"yes\"".to_owned(),
            Self::BuyerRewards => "buyer_rewards == \"yes\"".to_owned(),
            Self::ExtendedModels => EXTENDED_MODELS_QUERY.to_owned(),
            Self::Cpu => CPU_QUERY.to_owned(),
            Self::MarkedAnswers => "marked_answers == \"yes\"".to_owned(),
        }
    }

    /// Explains that this requirement leaves machines of fewer than `needed` owners. `offered` are
    /// the offers that meet the earlier requirements, and `passing` those that also meet this one.
    pub(super) fn shortage(
        &self,
        needed: usize,
        offered: &[OfferedMachine],
        passing: &[OfferedMachine],
    ) -> Error {
        let owners: BTreeSet<&[u8]> = passing.iter().map(Owned::owner).collect();
        // Only a machine of a further owner would relieve the shortage.
        let others = offered.iter().filter(|of| !owners.contains(of.owner()));
        let all = count(offered.len() as u64, "offered machine");
        let nearest = |superlative: &str, value: String| match owners.len() {
            0 => format!("the {superlative} of the {all} {value}"),
            some => format!(
                "machines of only {} qualify, {needed} are needed, and the next {superlative} \
                 {value}",
                count(some as u64, "owner")
            ),
        };
        let too_few = match owners.len() {
            0 => format!("none of the {all} qualifies"),
            some => {
                format!(
                    "machines of only {} qualify, and {needed} are needed",
                    count(some as u64, "owner")
                )
            }
        };
        let reason = match self {
            Self::Measured => {
                let unmeasured = offered.iter().map(|of| &of.machine);
                let unmeasured = unmeasured
                    .filter(|machine| split_speed(machine).is_none_or(|speed| speed.provisional));
                let waiting = match unmeasured.count() {
                    0 => String::new(),
                    more => format!(", and {more} whose speed has not been measured yet"),
                };
                format!(
                    "the job needs machines of {needed} owners other than you, but the market has \
                     {} of {}{waiting}",
                    count(passing.len() as u64, "measured machine"),
                    count(owners.len() as u64, "owner")
                )
            }
            Self::Fma => format!("the job needs CPUs with fused multiply-add (FMA); {too_few}"),
            Self::MemoryGib(gib) => {
                let largest = others.map(OfferedMachine::ram_bytes).max().unwrap_or(0);
                // Rounding down keeps a size that is slightly too small from looking sufficient.
                let has =
                    format!("has {} GiB", (largest as f64 / GIB as f64 * 10.0).floor() / 10.0);
                format!("the job needs {gib} GiB of memory; {}", nearest("largest", has))
            }
            Self::DiskGib(gib) => {
                // An offer that states no disk space includes the whole disk.
                let sizes =
                    others.filter_map(|OfferedMachine { offer, machine }| match offer.disk_gib {
                        0 => Some(machine.inventory.as_ref()?.disk_bytes / GIB),
                        offered => Some(offered.into()),
                    });
                let largest = sizes.max().unwrap_or(0);
                let has = format!("has {largest} GiB");
                format!("the job needs {gib} GiB of disk space; {}", nearest("largest", has))
            }
            Self::Price(price) => {
                let lowest = others.map(OfferedMachine::price).min();
                let costs = format!("costs {} MAI", mai(lowest.unwrap_or(0)));
                let nearest = nearest("cheapest", costs);
                format!("the job may pay {} MAI an hour for a machine; {nearest}", mai(*price))
            }
            Self::Query(query) => format!("the job needs machines with `{query}`; {too_few}"),
            Self::Verifier(query) => format!(
                "with --sync step the machines verify each other, so all must match both --where \
                 and `--verifiers QUERY`, unlike with --sync rounds; with `{query}`, {too_few}"
            ),
            Self::Duration(seconds) => format!(
                "the job rents its machines for {}, which --for changes; {too_few}",
                duration::format_approx(*seconds)
            ),
            Self::DecoderFeatures | Self::ExtendedModels => {
                format!("the job needs workers of a version that supports this model; {too_few}")
            }
            Self::Cpu => format!(
                "GPUs cannot train this model's architecture, so the job needs machines with \
                 `{CPU_QUERY}`; {too_few}"
            ),
            Self::Version(condition) => format!(
                "older workers support neither --precision int8 nor recomputation, and need more \
                 memory, so the job needs machines with `{condition}`; {too_few}"
            ),
            Self::Disputes => {
                format!("the job needs workers that take part in disputes; {too_few}")
            }
            Self::BuyerRewards => format!(
                "rewards that run on your computer need workers of a version that supports them; \
                 {too_few}"
            ),
            Self::MarkedAnswers => format!(
                "--reward number needs workers of a version that supports it, unlike --reward \
                 last-number; {too_few}"
            ),
            Self::StepSync => format!(
                "--sync step needs workers of a version that supports it, unlike --sync rounds; \
                 {too_few}"
            ),
        };
        no_machines(reason)
    }
}

/// Returns the refusal of a job for which the market has too few machines.
pub(super) fn no_machines(reason: String) -> Error {
    Error::refused(reason)
        .with_hint(": see `matrixai market list`, or train on this machine with --here")
        .named("no_machines")
}

/// Returns the disk space that each member of a job needs, in GiB.
pub(super) fn disk_gib(spec: &TrainingSpec) -> u64 {
    let language = spec.language().expect("a language model's training");
    let parameters = language.trainable_parameters();
    let stored = if spec.sync.is_step() {
        // A checkpoint has the weights and two moments, and a coded total about 0.7 bytes a value.
        let segments = spec.rounds.min(SEGMENTS_KEPT);
        u64::from(segments + 1) * 12 * parameters
            + u64::from(spec.steps_before(segments)) * parameters * 7 / 10
    } else {
        // A member keeps the weights and outer momentum of every checkpoint, and every delta.
        (u64::from(spec.rounds) + 1) * 8 * parameters + spec.segments() * delta::bytes(language)
    };
    (language.start_bytes() + spec.dataset_bytes + stored).div_ceil(GIB)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_proto::v1;

    /// Builds an offer whose memory and disk in GiB, and whose price in MAI, are all `size`.
    fn offer(owner: u8, size: u32) -> OfferedMachine {
        let inventory = v1::Inventory { ram_bytes: u64::from(size) * GIB, ..Default::default() };
        OfferedMachine {
            offer: v1::Offer {
                owner: vec![owner],
                disk_gib: size,
                price_per_hour: parse_mai(&size.to_string()).unwrap().to_string(),
                ..Default::default()
            },
            machine: v1::Machine { inventory: Some(inventory), ..Default::default() },
        }
    }

    #[test]
    fn a_shortage_names_the_requirement_and_the_nearest_offer() {
        let offered = [offer(1, 8), offer(1, 6), offer(2, 4)];
        for (requirement, passing, expected) in [
            (
                Requirement::MemoryGib(19),
                0,
                "the job needs 19 GiB of memory; the largest of the 3 offered machines has 8 GiB",
            ),
            (
                Requirement::DiskGib(7),
                1,
                "the job needs 7 GiB of disk space; machines of only 1 owner qualify, 2 are \
                 needed, and the next largest has 4 GiB",
            ),
            (
                Requirement::Price(parse_mai("0.5").unwrap()),
                0,
                "the job may pay 0.5 MAI an hour for a machine; the cheapest of the 3 offered \
                 machines costs 4 MAI",
            ),
            (
                Requirement::Query("cores > 8".to_owned()),
                0,
                "the job needs machines with `cores > 8`; none of the 3 offered machines qualifies",
            ),
        ] {
            let error = requirement.shortage(2, &offered, &offered[..passing]);
            assert_eq!((error.name(), error.message()), ("no_machines", expected));
        }
    }
}
