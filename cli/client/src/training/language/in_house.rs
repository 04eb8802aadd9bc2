//! Plans a language model's training on the account's own and borrowed machines.
//!
//! The planners of the market choose the mode and the number of machines. They see each machine as a free offer of an
//! owner of its own, so they minimise the time.

use super::{
    choice::{self, Choice, PredictedTimes},
    options::SyncMode,
    planning::candidate,
    preparation::{LanguageJob, recomputing},
    proposal::SpendingLimits,
    rental::RentalPlan,
    requirements::Requirement,
    rounds::RoundsPlanner,
    selection::{Candidate, MachineSelection},
    work::{self, TrainingCost},
};
use crate::{
    Client, Error, Result,
    encryption::ModelEncryption,
    market::{InHouseMachines, in_house::InHouseNeeds},
    training::RentalOptions,
};
use matrixai_protocol::spec::TrainingSpec;

/// The settings of an in-house plan.
pub(super) struct InHouseTerms<'a> {
    pub(super) client: &'a Client,
    pub(super) options: &'a RentalOptions,
    pub(super) encryption: Option<&'a ModelEncryption>,
    pub(super) mode: Option<SyncMode>,
    pub(super) rules_version: u32,
}

/// The machines that meet the requirements of one mode.
struct Supply {
    /// The candidates, fastest first. A single machine is followed by a stand-in without an id, because the planners
    /// consider only selections that have a verifier.
    candidates: Vec<Candidate>,
    /// The number of machines to plan for, or `None` if the planner chooses it.
    machines: Option<u32>,
    /// The conditions that the order must state.
    query: String,
}

impl LanguageJob {
    /// Plans the job in-house. Activations are recomputed only if no machine could hold them.
    pub(super) async fn plan_in_house(
        &self,
        own: &InHouseMachines,
        terms: &InHouseTerms<'_>,
    ) -> Result<RentalPlan> {
        if terms.options.machines == Some(0) {
            return Err(Error::usage("a training job needs at least 1 machine"));
        }
        match self.plan_in_house_with(own, terms, TrainingSpec::clone).await {
            Err(error)
                if error.name() == "no_machines" && self.saves_memory(terms.rules_version) =>
            {
                self.plan_in_house_with(own, terms, recomputing).await
            }
            planned => planned,
        }
    }

    async fn plan_in_house_with(
        &self,
        own: &InHouseMachines,
        terms: &InHouseTerms<'_>,
        variant: fn(&TrainingSpec) -> TrainingSpec,
    ) -> Result<RentalPlan> {
        let InHouseTerms { options, mode, rules_version, .. } = *terms;
        let (spec, step_spec) = (variant(&self.spec), self.step_spec.as_ref().map(variant));
        let language = spec.language().unwrap_or(self.language());
        let work = TrainingCost::of(language, work::counted_share(&self.tokens))
            .with_reward_fuel(self.expected_fuel);
        let rounds =
            RoundsPlanner { spec: &spec, may_split_batch: self.uses_default_steps, work, options };
        let limits = SpendingLimits { duration_s: options.duration_s, ..SpendingLimits::default() };
        let mut reason = Vec::new();
        if mode != Some(SyncMode::Rounds) {
            let step_spec = step_spec.as_ref().map_err(|reason| Error::usage(*reason));
            let planned = async {
                let steps = self.step_planner(step_spec, work, (options, rules_version))?;
                let supply = self.supply(own, steps.spec, terms).await?;
                // The machines that can train step-synchronously can also train in rounds.
                let all = &supply.candidates[..];
                let rounds = mode.is_none().then_some((&rounds, all, all));
                let choice = choice::choose((&steps, all), rounds, supply.machines, &limits);
                Ok::<_, Error>(supply.plan(choice.ok_or_else(no_selection)?, terms))
            };
            match planned.await {
                Err(obstacle) if mode.is_none() => {
                    reason = vec![
                        "rounds, because step is not possible".to_owned(),
                        obstacle.message().to_owned(),
                    ];
                }
                planned => return planned,
            }
        }
        let supply = self.supply(own, &spec, terms).await?;
        let selection = MachineSelection::select(
            supply.candidates.clone(),
            &supply.candidates,
            supply.machines,
        );
        let proposal = rounds.propose(selection.ok_or_else(no_selection)?)?;
        Ok(supply.plan(Choice { proposal, reason, predicted: PredictedTimes::default() }, terms))
    }

    async fn supply(
        &self,
        own: &InHouseMachines,
        spec: &TrainingSpec,
        terms: &InHouseTerms<'_>,
    ) -> Result<Supply> {
        let mut requirements = Requirement::all(spec, 0, (terms.options, terms.rules_version))?;
        requirements.extend(self.needs_marked_answers().then_some(Requirement::MarkedAnswers));
        // The ledger checks the speed and the memory itself, and only an offer promises disk space.
        requirements.retain(|each| {
            !matches!(
                each,
                Requirement::Measured | Requirement::MemoryGib(_) | Requirement::DiskGib(_)
            )
        });
        let conditions: Vec<String> = requirements.iter().map(Requirement::alone).collect();
        let memory_bytes = spec.language_needs().map_or(0, |needs| needs.memory_bytes);
        let cpu_only_model =
            requirements.contains(&Requirement::Cpu).then_some("a model of this architecture");
        let needs = InHouseNeeds { memory_bytes, cpu_only_model, conditions: &conditions };
        let suitable = own.suitable(terms.client, needs).await?;
        let mut candidates: Vec<Candidate> =
            suitable.iter().filter_map(|of| candidate(of, spec)).collect();
        let mut machines = terms.options.machines.map(|wanted| wanted.min(candidates.len() as u32));
        if let [only] = &candidates[..] {
            candidates.push(Candidate { id: Vec::new(), owner: Vec::new(), ..only.clone() });
            machines = Some(1);
        }
        let query = Requirement::query(requirements.iter().filter(|each| each.belongs_in_order()));
        Ok(Supply { candidates, machines, query })
    }
}

impl Supply {
    fn plan(&self, choice: Choice, terms: &InHouseTerms<'_>) -> RentalPlan {
        let mut plan = RentalPlan::in_house(choice, (&self.query, &self.candidates), terms.options);
        plan.encryption = terms.encryption.cloned();
        plan
    }
}

fn no_selection() -> Error {
    Error::refused("the account's own and borrowed machines cannot train this job together")
        .with_hint(": ask for fewer with --machines")
        .named("no_machines")
}
