//! The plan of a training job: its duration, the order that rents its machines, and the summary
//! that the buyer sees.

use super::{
    choice::{Choice, PredictedTimes},
    estimate::replayed_segments,
    proposal::SpendingLimits,
    selection::{Candidate, MachineSelection},
    steps, summary,
};
use crate::encryption::ModelEncryption;
use crate::{
    Error, Result, duration,
    format::{count, short_id, speed},
    market::{OLDER_WORKER_VOTE, RentalObstacle, VerifierQuery, all_of, in_house},
    money::{mai, parse_mai},
    training::RentalOptions,
};
use matrixai_proto::v1;
use matrixai_protocol::spec::TrainingSpec;

/// The rental lasts this many times the estimate for [`MachineSelection::worst_case`], and at least
/// `RENTAL_S_MIN` seconds. If the rental expires, the training job ends early.
const DURATION_FACTOR: u64 = 3;
const RENTAL_S_MIN: u64 = 600;
/// An in-house job waits for busy machines rather than take one that is this many times slower than the planned ones.
const IN_HOUSE_SLOWDOWN_MAX: u64 = 4;
/// The maximum number of machines that a line of the summary names.
const NAMED_MAX: usize = 4;

/// The mode, machines, time and cost of a language model's training job, as planned by
/// [`LanguageJob::plan`](super::LanguageJob::plan).
#[derive(Debug, Clone)]
pub struct RentalPlan {
    /// The specification, with the steps distributed over the machines and rounds.
    pub spec: TrainingSpec,
    /// The terms of the order that rents the machines.
    pub order: v1::OrderTerms,
    /// The expected duration, in seconds.
    pub expected_s: u64,
    /// The expected cost in minor units, including fees.
    pub expected_cost: u128,
    /// The amount that submitting the job reserves, in minor units. The unused part is refunded.
    pub reserved: u128,
    /// The predicted times of the alternatives that the planner compared.
    pub predicted: PredictedTimes,
    /// The conditions for the machines that verify the job.
    pub verifiers: VerifierQuery,
    reason: Vec<String>,
    selection: MachineSelection,
    /// Whether the order would rent a machine whose worker does not take part in disputes.
    pub(super) has_older_worker: bool,
    /// The job's key and its trusted owners, if it is encrypted.
    pub(super) encryption: Option<ModelEncryption>,
    /// For an in-house job, the number of machines that could train or check it.
    in_house_machines: Option<usize>,
    /// The reason why the job runs in-house although the user has not asked for that.
    obstacle: Option<RentalObstacle>,
}

impl RentalPlan {
    /// Builds the order for the chosen proposal. `query` holds the job's requirements, apart from
    /// the speed.
    pub(super) fn of(
        choice: Choice,
        query: &str,
        verifiers: VerifierQuery,
        limits: &SpendingLimits,
    ) -> Result<Self> {
        let Choice { proposal, reason, predicted } = choice;
        let expected_s = proposal.expected.seconds as u64;
        let worst_s = expected_s.max(proposal.worst_s as u64);
        let usual_s = worst_s.saturating_mul(DURATION_FACTOR).max(RENTAL_S_MIN);
        let mut duration_s =
            limits.duration_s.unwrap_or(usual_s.saturating_add(reward_wait_s(&proposal.spec)));
        if let Some(total) = limits.total {
            let needed = proposal.total_needed(limits);
            if total < needed {
                let (total, needed, time) =
                    (mai(total), rounded_up(needed), duration::format_approx(expected_s));
                let text = format!(
                    "{total} MAI is not enough to rent the machines for {time}: allow {needed}, \
                     or use fewer steps"
                );
                return Err(Error::refused(text).named("total_too_low"));
            }
            let per_second = limits.with_fee(proposal.hourly_price_max(), 1).max(1);
            let paid_for = (total - proposal.hold(0, limits)) / per_second;
            duration_s = duration_s.min(u64::try_from(paid_for).unwrap_or(u64::MAX));
        }
        let reserved = proposal.hold(duration_s, limits);
        let expected_cost = limits.with_fee(proposal.expected.price_seconds, 1);
        let (spec, selection) = (proposal.spec, proposal.selection);
        let order = v1::OrderTerms {
            machines: selection.machines,
            price_limit: selection.price_limit.to_string(),
            total_limit: reserved.to_string(),
            duration_s,
            start_deadline_s: 0,
            query: format!("{query} && speed.fgemm >= {}", selection.required_speed),
        };
        Ok(Self {
            spec,
            order,
            expected_s,
            expected_cost,
            reserved,
            predicted,
            verifiers,
            reason,
            selection,
            has_older_worker: false,
            encryption: None,
            in_house_machines: None,
            obstacle: None,
        })
    }

    /// Builds the order of an in-house job, whose machines are among `candidates` and must match `query`.
    pub(super) fn in_house(
        Choice { proposal, reason, predicted }: Choice,
        (query, candidates): (&str, &[Candidate]),
        options: &RentalOptions,
    ) -> Self {
        let (spec, mut selection) = (proposal.spec, proposal.selection);
        let required_speed = selection.slowest / IN_HOUSE_SLOWDOWN_MAX;
        let qualifies =
            |machine: &Candidate| !machine.id.is_empty() && machine.speed >= required_speed;
        selection.non_members.retain(qualifies);
        let expected_s = proposal.expected.seconds as u64;
        let duration_s =
            in_house::duration_s(expected_s.max(proposal.worst_s as u64), selection.machines);
        let order = v1::OrderTerms {
            machines: selection.machines,
            price_limit: "0".to_owned(),
            total_limit: "0".to_owned(),
            duration_s: options
                .duration_s
                .unwrap_or(duration_s.saturating_add(reward_wait_s(&spec))),
            start_deadline_s: in_house::WAIT_S,
            query: all_of(&[query, &format!("speed.fgemm >= {required_speed}")]),
        };
        Self {
            spec,
            order,
            expected_s,
            expected_cost: 0,
            reserved: 0,
            predicted,
            verifiers: options.verifier_query(),
            reason,
            selection,
            has_older_worker: false,
            encryption: None,
            in_house_machines: Some(candidates.iter().filter(|machine| qualifies(machine)).count()),
            obstacle: None,
        }
    }

    /// Records why the plan has fallen back to in-house work.
    pub(super) fn because_of(self, obstacle: RentalObstacle) -> Self {
        Self { obstacle: Some(obstacle), ..self }
    }

    /// Returns whether the job runs free of charge on the account's own and borrowed machines.
    pub const fn is_in_house(&self) -> bool {
        self.in_house_machines.is_some()
    }

    /// Returns the id and the hourly price in minor units of each machine that would train now.
    pub fn machines(&self) -> Vec<(&[u8], u128)> {
        self.selection.members.iter().map(|member| (member.id.as_slice(), member.price)).collect()
    }

    /// Returns the same for the further machines that may be paid to verify the job.
    pub fn verifying_machines(&self) -> Vec<(&[u8], u128)> {
        self.selection.non_members.iter().map(|other| (other.id.as_slice(), other.price)).collect()
    }

    /// Names the machines that would be paid.
    fn payee_lines(&self) -> Vec<String> {
        let list = |machines: Vec<(&[u8], u128)>| {
            let named = machines.iter().take(NAMED_MAX);
            let named: Vec<String> =
                named.map(|(id, price)| format!("{} at {}", short_id(id), mai(*price))).collect();
            let more = machines.len() - named.len();
            let more = if more > 0 { format!(", and {more} more") } else { String::new() };
            format!("{} MAI an hour{more}", named.join(", "))
        };
        let mut lines = vec![summary::line("Trainers", &list(self.machines()))];
        let others = self.verifying_machines();
        let mut verifiers =
            if others.is_empty() { "the trainers themselves".to_owned() } else { list(others) };
        if !self.spec.sync.is_step() {
            verifiers += &match self.verifiers.is_restricted() {
                true => format!(", or other offered machines with `{}`", self.verifiers.text()),
                false => ", or any other offered machine".to_owned(),
            };
        }
        lines.push(summary::line("Verifiers", &verifiers));
        lines.extend(self.has_older_worker.then(|| summary::line("Disputes", OLDER_WORKER_VOTE)));
        lines
    }

    /// Explains why the planner chose this mode and number of machines. Returns `None` if the
    /// options left it no choice.
    pub fn reason(&self) -> Option<String> {
        (!self.reason.is_empty()).then(|| self.reason.join("; "))
    }

    /// Returns the summary of the rental that the user sees before funds are reserved.
    pub(super) fn summary_lines(&self, public: bool) -> Vec<String> {
        let (time, rent) = (
            duration::format_approx(self.expected_s),
            duration::format_approx(self.order.duration_s),
        );
        let (cost, reserved) = (roughly(self.expected_cost), rounded_up(self.reserved));
        let (work, kept) = match self.spec.sync.is_step() {
            true => (self.step_lines(), "verified segments"),
            false => (self.rounds_lines(), "completed rounds"),
        };
        let labels = std::iter::once("Sync").chain(std::iter::repeat(""));
        let reason = labels.zip(&self.reason).map(|(label, text)| summary::line(label, text));
        if let Some(machines) = self.in_house_machines {
            return reason.chain(self.in_house_lines(machines, public)).collect();
        }
        let terms = [
            format!("Time      about {time}; after {rent} the job stops and keeps its {kept}"),
            format!("Cost      about {cost} MAI"),
            format!(
                "Limit     at most {reserved} MAI, which is reserved; the unused part is refunded"
            ),
            format!("Readers   {};", self.readers_text(public)),
            "          `train --here` keeps data and model on this machine".to_owned(),
        ];
        reason.chain(work).chain(self.payee_lines()).chain(terms).collect()
    }

    /// Returns the speed of the planned machines' products in int8 relative to f32.
    pub(super) fn int8_speedup(&self) -> f64 {
        self.selection.int8_speedup(self.spec.sync.is_step())
    }

    fn readers_text(&self, public: bool) -> String {
        match &self.encryption {
            Some(encryption) if self.is_in_house() => encryption.in_house_readers_text(),
            Some(encryption) => encryption.readers_text(),
            None if public => "everybody who reaches the cluster".to_owned(),
            None => "you, the machines' owners and the coordinators' operators".to_owned(),
        }
    }

    /// Describes an in-house job that this many machines could train or check.
    fn in_house_lines(&self, suitable: usize, public: bool) -> Vec<String> {
        let Self { selection, order, .. } = self;
        let named: Vec<String> =
            selection.members.iter().take(NAMED_MAX).map(|of| short_id(&of.id)).collect();
        let more = if selection.members.len() > NAMED_MAX { " and others" } else { "" };
        let [time, longest] = [self.expected_s, order.duration_s].map(duration::format_approx);
        let lines = [
            (
                "Machines",
                format!(
                    "up to {} of your own and borrowed ones, preferably {}{more}",
                    order.machines,
                    named.join(", ")
                ),
            ),
            ("Checks", in_house::checks_text(suitable).to_owned()),
            (
                "Time",
                format!(
                    "about {time} once machines are free; after {longest} the job stops and keeps its progress"
                ),
            ),
            ("Cost", "nothing".to_owned()),
            ("Readers", self.readers_text(public)),
        ];
        let note = self.obstacle.map(|obstacle| ("Note", obstacle.explanation()));
        lines.into_iter().chain(note).map(|(label, text)| summary::line(label, &text)).collect()
    }

    /// Describes the machines and the proof of a step-synchronous job.
    fn step_lines(&self) -> [String; 2] {
        let Self { spec, selection, .. } = self;
        let fastest = selection.members.iter().map(|member| member.speed).max().unwrap_or(0);
        let (slowest, fastest) = (speed(selection.slowest), speed(fastest));
        let speeds = if slowest == fastest { slowest } else { format!("{slowest} to {fastest}") };
        let roles = match selection.machines {
            1 => "and a second one that only verifies",
            _ => "which divide every batch among themselves",
        };
        [
            format!("Machines  {} of {speeds}, {roles}", selection.machines),
            format!(
                "Proof     other owners' machines recompute {} of {} while the job runs",
                steps::checked_steps(spec),
                count(spec.steps().into(), "step")
            ),
        ]
    }

    /// Describes the machines and the proof of a job that trains in rounds.
    fn rounds_lines(&self) -> [String; 2] {
        let Self { spec, selection, .. } = self;
        let (rounds, steps) =
            (count(spec.rounds.into(), "round"), count(spec.steps_per_round.into(), "step"));
        [
            format!(
                "Machines  {} of {} or more; each: {rounds} of {steps} of {}",
                selection.machines,
                speed(selection.slowest),
                count(spec.batch.into(), "example")
            ),
            format!(
                "Proof     other owners' machines replay {} of {}",
                replayed_segments(spec),
                count(spec.segments(), "segment")
            ),
        ]
    }

    /// Returns the number of segments that other owners' machines replay for the proof of training.
    /// In a step-synchronous job, they recompute sampled steps of every segment.
    pub fn replayed_segments(&self) -> u64 {
        if self.spec.sync.is_step() { self.spec.segments() } else { replayed_segments(&self.spec) }
    }
}

/// Returns the time in seconds for which a job may wait for its buyer's rewards before it ends.
fn reward_wait_s(spec: &TrainingSpec) -> u64 {
    let terms = spec.language().and_then(|language| language.options.buyer_rewards);
    terms.map_or(0, |terms| terms.wait_s.into())
}

/// Formats an amount rounded up to two significant digits, which is the precision of an estimate.
fn roughly(units: u128) -> String {
    mai(units.next_multiple_of(10u128.pow(units.max(10).ilog10() - 1)))
}

/// Formats an amount rounded up to hundredths of a MAI.
fn rounded_up(units: u128) -> String {
    mai(units.next_multiple_of(parse_mai("0.01").unwrap_or(1)))
}
