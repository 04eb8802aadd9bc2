//! Plans a language model's training job on the machines that are on offer.

use super::{
    choice::{self, Choice, PredictedTimes},
    in_house::InHouseTerms,
    int8_gain::{self, Hardware, PrecisionSpeed},
    options::SyncMode,
    preparation::{LanguageJob, recomputing},
    proposal::SpendingLimits,
    rental::RentalPlan,
    requirements::{OPTIONS_RULES_VERSION, Requirement, disk_gib, no_machines},
    rounds::RoundsPlanner,
    selection::{Candidate, MachineSelection},
    steps::StepPlanner,
    summary,
    work::{self, TrainingCost},
};
use crate::{
    Client, Error, Result, ask,
    market::{
        OfferSearch, OfferedMachine, Owned as _, Ranking, Unmet, count_owners, first_unmet,
        plays_disputes,
    },
    money,
    training::{RentalOptions, split_speed},
};
use crate::{
    encryption::ModelEncryption,
    market::{EarlierRentals, VerifierQuery, in_house::refused_twice},
};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::{
    language::{BUYER_REWARDS_RULES_VERSION, MARKED_ANSWERS_RULES_VERSION},
    spec::TrainingSpec,
};
use std::sync::LazyLock;

/// The longest round-trip time, in microseconds, of a machine on the coordinators' own network.
/// Home connections take several times as long.
const NEARBY_ROUND_TRIP_US: u64 = 2_000;
/// The round-trip time that is assumed for a machine without a measurement, in microseconds.
const DEFAULT_ROUND_TRIP_US: u64 = 40_000;
/// The first rules version with step-synchronous training.
const STEP_RULES_VERSION: u32 = 5;

/// The ratio of training speed to `fgemm` speed on the local CPU. It is measured when the first
/// machine with the same CPU model is offered.
static LOCAL_GAIN: LazyLock<Option<f64>> = LazyLock::new(work::measure_gain);

/// The market as one buyer sees it.
struct Market<'a> {
    client: &'a Client,
    buyer: Vec<u8>,
    options: &'a RentalOptions,
    encryption: Option<&'a ModelEncryption>,

    rules_version: u32,
    /// Whether machines whose workers do not take part in disputes are left out.
    avoids_older_workers: bool,
    /// Whether the job's rewards need workers with the feature `marked_answers`.
    needs_marked_answers: bool,
}

/// The machines that meet the requirements of one mode.
struct Supply {
    demand: Demand,
    requirements: Vec<Requirement>,
    offered: Vec<OfferedMachine>,
    /// The offered machines as candidates for training.
    offers: Vec<Candidate>,
    /// For rounds, the machines that may verify the job without being members.
    verifiers: Vec<Candidate>,
}

/// The requirements that are known only once a job has been planned.
#[derive(Debug, Clone)]
struct Demand {
    disk_gib: u64,
    /// The rental times of the plans so far that some offer did not allow, in seconds.
    durations_s: Vec<u64>,
}

impl Demand {
    fn of(spec: &TrainingSpec) -> Self {
        Self { disk_gib: disk_gib(spec), durations_s: Vec::new() }
    }
}

impl LanguageJob {
    /// Selects machines from those currently offered to this buyer, and plans their rental. Unless
    /// the options select a synchronisation mode, the one that is predicted to reach the result
    /// soonest is chosen. Older workers are used only if the others cannot run the job within its
    /// limits, and activations are recomputed only if too few machines could hold them. Planning changes nothing on the cluster.
    ///
    /// The plan is for the account's own and borrowed machines if the options ask for them, or if they set no spending
    /// limit and renting is impossible.
    ///
    /// # Errors
    /// Fails with the name `no_machines` if too few suitable machines are offered or the queries
    /// leave no verifier, and with `total_too_low` if the spending limit does not cover the
    /// expected time. Also fails if the job exceeds a cluster's limits.
    pub async fn plan(
        &self,
        client: &Client,
        buyer: &Signer,
        options: &RentalOptions,
    ) -> Result<RentalPlan> {
        let mode = requested_mode(self.sync, options)?;
        options.check_in_house()?;
        let (signer, may_fall_back) = (buyer, options.may_fall_back());
        self.check_upload_sizes()?;
        options.trust_options().check_training(self.public)?;
        let encryption = ModelEncryption::of(client, buyer, &options.trust_options()).await?;
        let restricted = |of: &ModelEncryption| {
            let queries = options.verifier_query().among_trusted(of);
            RentalOptions {
                query: queries.placement().map(str::to_owned),
                verifiers: queries.explicit().map(str::to_owned),
                ..options.clone()
            }
        };
        let (options, encryption) =
            (&encryption.as_ref().map_or_else(|| options.clone(), restricted), encryption.as_ref());
        let buyer = client.own_account(buyer).await?;
        let policy =
            ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?;
        let rules_version = policy.rules_version;
        self.check_options(rules_version)?;
        let market = Market {
            client,
            buyer,
            options,
            encryption,
            rules_version,
            avoids_older_workers: false,
            needs_marked_answers: self.needs_marked_answers(),
        };
        options.verifier_query().warn_if_ignored(client).await?;
        let limits = SpendingLimits {
            total: options.total_limit.as_deref().map(money::parse_mai).transpose()?,
            duration_s: options.duration_s,
            fee_bp: policy.fee_bp,
        };
        let in_house = InHouseTerms { client, options, encryption, mode, rules_version };
        if options.is_in_house() {
            return self.plan_in_house(&client.in_house_machines(signer).await?, &in_house).await;
        }
        let mut rental = self.plan_rental(market, mode, &limits).await;
        let reserved = rental.as_mut().map(|plan| plan.reserved);
        let Some((own, obstacle)) = client.fallback(signer, reserved, may_fall_back).await else {
            return rental;
        };
        match self.plan_in_house(&own, &in_house).await {
            Ok(plan) => Ok(plan.because_of(obstacle)),
            Err(error) => rental.map_err(|refusal| refused_twice(refusal, &error)),
        }
    }

    async fn plan_rental(
        &self,
        market: Market<'_>,
        mode: Option<SyncMode>,
        limits: &SpendingLimits,
    ) -> Result<RentalPlan> {
        let Market { client, rules_version, .. } = market;
        let mut terms = (mode, false, limits);
        let plan = match self.plan_on(&market, terms).await {
            Err(error) if error.name() == "no_machines" && self.saves_memory(rules_version) => {
                terms.1 = true;
                self.plan_on(&market, terms).await
            }
            planned => planned,
        };
        let plan = match plan {
            Err(error) if error.name() == "no_machines" => {
                let earlier = EarlierRentals::of(client, &market.buyer).await?;
                let detail = earlier.describe().map(|text| format!("; {text}")).unwrap_or_default();
                let hint = earlier.waiting_hint().unwrap_or_default();
                return Err(error.with_detail(detail).with_hint(hint));
            }
            planned => planned?,
        };
        if !plan.has_older_worker {
            return Ok(plan);
        }
        let current = Market { avoids_older_workers: true, ..market };
        Ok(self.plan_on(&current, terms).await.unwrap_or(plan))
    }

    /// Refuses options that a cluster with this rules version does not know.
    ///
    /// # Errors
    /// Fails for int8, recomputation, DPO and GRPO before rules version 6, and for the reward `number`,
    /// the buyer's own rewards and decoders with extensions before version 7.
    pub fn check_options(&self, rules_version: u32) -> Result<()> {
        if self.language().decoder.is_extended() {
            crate::inference::check_extended_models(rules_version)?;
        }
        if self.language().options.buyer_rewards.is_some()
            && rules_version < BUYER_REWARDS_RULES_VERSION
        {
            return Err(Error::refused(format!(
                "rewards that run on your computer need rules version {BUYER_REWARDS_RULES_VERSION}, \
                 but the cluster runs version {rules_version}"
            ))
            .with_hint(": train with --here, or ask the operator to upgrade the cluster"));
        }
        let lacks_only_number = OPTIONS_RULES_VERSION..MARKED_ANSWERS_RULES_VERSION;
        if self.needs_marked_answers() && lacks_only_number.contains(&rules_version) {
            return Err(Error::refused(format!(
                "--reward number needs rules version {MARKED_ANSWERS_RULES_VERSION}, but the \
                 cluster runs version {rules_version}"
            ))
            .with_hint(": use --reward last-number, or ask the operator to upgrade the cluster"));
        }
        if rules_version >= OPTIONS_RULES_VERSION || self.language().options.is_default() {
            return Ok(());
        }
        let subject = match self.language().options.objective.is_sft() {
            true => "--precision int8 and --recompute",
            false => "DPO and GRPO",
        };
        Err(Error::refused(format!(
            "{subject} need rules version {OPTIONS_RULES_VERSION}, but the \
             cluster runs version {rules_version}"
        ))
        .with_hint(": omit them, or ask the operator to upgrade the cluster"))
    }

    pub(super) fn needs_marked_answers(&self) -> bool {
        self.tokens.reward_data().is_some_and(|data| data.rewards().needs_marked_answers())
    }

    /// Whether the planner may choose recomputation, and that would admit smaller machines.
    pub fn saves_memory(&self, rules_version: u32) -> bool {
        let gib = |spec: &TrainingSpec| Some(spec.language_needs()?.memory_bytes.div_ceil(1 << 30));
        let mut specs = std::iter::once(&self.spec).chain(&self.step_spec);
        self.may_recompute
            && rules_version >= OPTIONS_RULES_VERSION
            && specs.any(|spec| gib(&recomputing(spec)) < gib(spec))
    }

    async fn plan_on(
        &self,
        market: &Market<'_>,
        (mode, recomputes, limits): (Option<SyncMode>, bool, &SpendingLimits),
    ) -> Result<RentalPlan> {
        let chosen = if recomputes { recomputing } else { TrainingSpec::clone };
        let (spec, step_spec) = (chosen(&self.spec), self.step_spec.as_ref().map(chosen));
        let (options, language) = (market.options, spec.language().unwrap_or(self.language()));
        let work = TrainingCost::of(language, work::counted_share(&self.tokens))
            .with_reward_fuel(self.expected_fuel);
        let rounds =
            RoundsPlanner { spec: &spec, may_split_batch: self.uses_default_steps, work, options };
        if mode == Some(SyncMode::Rounds) {
            return market.plan_rounds(&rounds, Vec::new(), limits).await;
        }
        let steps = self.step_planner(
            step_spec.as_ref().map_err(|reason| Error::usage(*reason)),
            work,
            (options, market.rules_version),
        );
        if mode == Some(SyncMode::Step) {
            return market.plan_best(&steps?, None, limits).await;
        }
        let obstacle = match steps {
            Ok(steps) => match market.plan_best(&steps, Some(&rounds), limits).await {
                Err(error) if error.name() == "no_machines" => error,
                planned => return planned,
            },
            Err(error) => error,
        };
        let reason =
            vec!["rounds, because step is not possible".to_owned(), obstacle.message().to_owned()];
        market.plan_rounds(&rounds, reason, limits).await
    }

    /// Describes the job and its plan, as a user should see them before funds are reserved.
    pub fn summary_with(&self, plan: &RentalPlan) -> String {
        let steps_line = |spec: &TrainingSpec| {
            let schedule = &spec.language().expect("a language model's training").schedule;
            summary::steps_line(schedule, spec.batch, self.tokens.training_len())
        };
        let mut lines = self.summary.clone();
        // The planner may have chosen step-synchronous training, which has its own default batch.
        if plan.spec.sync.is_step() {
            let prepared = steps_line(&self.spec);
            let stale = lines.iter_mut().filter(|line| **line == prepared);
            stale.for_each(|line| *line = steps_line(&plan.spec));
        }
        let recomputes = plan.spec.language().is_some_and(|language| language.options.recompute);
        lines.extend((recomputes && self.may_recompute).then(|| summary::recomputation_line(true)));
        let int8_speedup = plan.int8_speedup();
        if let Some(general) = lines.iter_mut().find(|line| **line == summary::int8_hint_line())
            && let Some(specific) = int8_gain::advice_line(&plan.spec, int8_speedup)
        {
            *general = specific;
        }
        lines.extend(int8_gain::note(&plan.spec, int8_speedup, Hardware::Planned));
        [lines, plan.summary_lines(self.public)].concat().join("\n")
    }

    pub(super) fn step_planner<'a>(
        &self,
        spec: Result<&'a TrainingSpec>,
        work: TrainingCost,
        (options, rules_version): (&RentalOptions, u32),
    ) -> Result<StepPlanner<'a>> {
        if rules_version < STEP_RULES_VERSION {
            return Err(Error::refused(format!(
                "--sync step needs rules version {STEP_RULES_VERSION}, but the cluster runs \
                 version \
                 {rules_version}"
            ))
            .with_hint(": use --sync rounds, or ask the operator to upgrade the cluster"));
        }
        let lengths: Vec<usize> = (0..self.tokens.sample_len())
            .map(|index| self.tokens.example(index).ids.len())
            .collect();
        StepPlanner::new(spec?, (work, &lengths), options.machines, options.link_mbit)
            .map(|planner| planner.relaying(!options.trust.is_empty()).waiting(self.waiting_s()))
    }
}

/// Returns the mode that the options select, or `None` if they leave the choice to the planner.
pub(super) fn requested_mode(
    sync: Option<SyncMode>,
    options: &RentalOptions,
) -> Result<Option<SyncMode>> {
    match (sync, options.rounds_flag()) {
        (Some(SyncMode::Step), Some(flag)) => Err(Error::usage(format!(
            "{flag} applies only to --sync rounds, and cannot be used with --sync step"
        ))),
        (_, Some(_)) => Ok(Some(SyncMode::Rounds)),
        (sync, None) => Ok(sync),
    }
}

// The disk space and the rental time that a job needs depend on its machines. Both plans therefore
// start with a low demand, and search again whenever the planned job needs more. The disk space only
// grows and is limited, and each further duration excludes an offer, so the loops end.
impl Market<'_> {
    fn verifier_query(&self) -> VerifierQuery {
        let query = self.options.verifier_query();
        self.encryption.map_or(query.clone(), |of| query.among_trusted(of))
    }

    /// Plans training in rounds on machines of similar speed.
    async fn plan_rounds(
        &self,
        planner: &RoundsPlanner<'_>,
        reason: Vec<String>,
        limits: &SpendingLimits,
    ) -> Result<RentalPlan> {
        let mut supply = self.supply(planner.spec, Demand::of(planner.spec)).await?;
        loop {
            let (offers, machines) = (supply.offers.clone(), self.options.machines);
            let selection = MachineSelection::select(offers, &supply.verifiers, machines);
            let Some(selection) = selection else { return Err(self.shortage(&supply).await?) };
            let proposal = planner.propose(selection)?;
            let choice =
                Choice { proposal, reason: reason.clone(), predicted: PredictedTimes::default() };
            if let Some(plan) = self.conclude(choice, &mut supply, limits).await? {
                return Ok(plan);
            }
        }
    }

    /// Plans step-synchronous training, or training in rounds if `rounds` is given and is better.
    /// Fails with `no_machines` if the market cannot supply the former.
    async fn plan_best(
        &self,
        steps: &StepPlanner<'_>,
        rounds: Option<&RoundsPlanner<'_>>,
        limits: &SpendingLimits,
    ) -> Result<RentalPlan> {
        let mut for_steps = self.supply(steps.spec, Demand::of(steps.spec)).await?;
        let mut for_rounds = match rounds {
            Some(planner) => Some(self.supply(planner.spec, Demand::of(planner.spec)).await?),
            None => None,
        };
        loop {
            let choice = choice::choose(
                (steps, &for_steps.offers),
                rounds
                    .zip(for_rounds.as_ref())
                    .map(|(planner, supply)| (planner, &supply.offers[..], &supply.verifiers[..])),
                self.options.machines,
                limits,
            );
            let Some(choice) = choice.filter(|choice| choice.predicted.step_s.is_some()) else {
                return Err(self.shortage(&for_steps).await?);
            };
            let supply = match &mut for_rounds {
                Some(supply) if !choice.proposal.spec.sync.is_step() => supply,
                _ => &mut for_steps,
            };
            if let Some(plan) = self.conclude(choice, supply, limits).await? {
                return Ok(plan);
            }
        }
    }

    /// Returns the plan of a choice if all of the supply meets its demand. Otherwise the supply is
    /// narrowed, and the choice has to be made again.
    async fn conclude(
        &self,
        choice: Choice,
        supply: &mut Supply,
        limits: &SpendingLimits,
    ) -> Result<Option<RentalPlan>> {
        let (spec, mut demand) = (choice.proposal.spec.clone(), supply.demand.clone());
        if disk_gib(&spec) > demand.disk_gib {
            demand.disk_gib = disk_gib(&spec);
        } else {
            let verifiers = self.verifier_query();
            let mut plan = RentalPlan::of(choice, &supply.order_query(), verifiers, limits)?;
            plan.encryption = self.encryption.cloned();
            let duration_s = plan.order.duration_s;
            if supply.offered.iter().all(|offered| offered.allows(duration_s)) {
                let is_older = |id: &[u8]| {
                    supply.offered.iter().any(|of| of.id() == id && !plays_disputes(&of.machine))
                };
                plan.has_older_worker = plan.machines().iter().any(|(id, _)| is_older(id));
                return Ok(Some(plan));
            }
            demand.durations_s.push(duration_s);
        }
        *supply = self.supply(&spec, demand).await?;
        Ok(None)
    }

    async fn supply(&self, spec: &TrainingSpec, demand: Demand) -> Result<Supply> {
        let mut requirements =
            Requirement::all(spec, demand.disk_gib, (self.options, self.rules_version))?;
        requirements.extend(self.needs_marked_answers.then_some(Requirement::MarkedAnswers));
        requirements.extend(demand.durations_s.iter().copied().map(Requirement::Duration));
        requirements.extend(self.avoids_older_workers.then_some(Requirement::Disputes));
        let offered = self.search(&requirements).await?;
        let candidate = |offered: &OfferedMachine| candidate(offered, spec);
        let offers = offered.iter().filter_map(candidate).collect();
        let mut verifiers = Vec::new();
        if !spec.sync.is_step() {
            let query = self.verifier_query();
            let eligible = self.search_verifiers(&requirements, query.text()).await?;
            verifiers.extend(eligible.iter().filter_map(candidate));
            // The members would verify each other, but a buyer who names verifiers wants those.
            if let Some(named) = query.explicit().filter(|_| eligible.is_empty())
                && !offered.is_empty()
                && self.search(&[Requirement::Query(named.to_owned())]).await?.is_empty()
            {
                return Err(query.refusal());
            }
        }
        Ok(Supply { demand, requirements, offered, offers, verifiers })
    }

    /// Returns the best-value offers that meet the requirements, cheapest first.
    async fn search(&self, requirements: &[Requirement]) -> Result<Vec<OfferedMachine>> {
        let conditions = requirements.iter().map(Requirement::alone);
        let search = OfferSearch::new(&self.buyer, Ranking::Value, conditions);
        let mut offered = self.client.search_offers(&search).await?.machines;
        offered.sort_by_key(|of| (of.price(), of.offer.made_ms));
        Ok(offered)
    }

    /// Returns the offers that match `query` and could verify a job with these requirements.
    async fn search_verifiers(
        &self,
        requirements: &[Requirement],
        query: &str,
    ) -> Result<Vec<OfferedMachine>> {
        let needed = requirements.iter().filter(|each| each.binds_verifiers()).cloned();
        self.search(&needed.chain([Requirement::Query(query.to_owned())]).collect::<Vec<_>>()).await
    }

    /// Returns the refusal of a job whose machines have one owner, if only the user's queries keep
    /// other owners from verifying it.
    async fn lack_of_verifiers(&self, supply: &Supply) -> Result<Option<Error>> {
        let query = self.verifier_query();
        let Some(member) = supply.offered.first().filter(|_| count_owners(&supply.offered) == 1)
        else {
            return Ok(None);
        };
        let is_step = supply.requirements.contains(&Requirement::StepSync);
        if !member.has_verifier_in(&self.search_verifiers(&supply.requirements, "").await?) {
            return Ok(None);
        }
        if is_step && query.placement().is_some() {
            let reason = "with --sync step the machines verify each other, so --where must admit \
                          two owners, but it admits only one";
            return Ok(Some(Error::refused(reason).named("no_machines").with_hint(
                ": widen --where, or use --sync rounds and name other verifiers with \
                 `--verifiers QUERY`",
            )));
        }
        let eligible = self.search_verifiers(&supply.requirements, query.text()).await?;
        let is_excluded = query.is_restricted() && !is_step && !member.has_verifier_in(&eligible);
        Ok(is_excluded.then(|| query.refusal()))
    }

    /// Applies the requirements one after another, and returns a refusal that describes the first
    /// one that leaves too few owners or machines.
    async fn shortage(&self, supply: &Supply) -> Result<Error> {
        let needed = self.options.machines.unwrap_or(0).max(2) as usize;
        let owners = if supply.requirements.contains(&Requirement::StepSync) { 2 } else { needed };
        let requirements = &supply.requirements;
        let search = |index: usize| self.search(&requirements[..=index]);
        let suffices =
            |found: &Vec<OfferedMachine>| count_owners(found) >= owners && found.len() >= needed;
        if let Some(Unmet { index, without, with: passing }) =
            first_unmet(requirements.len(), search, suffices).await?
        {
            let requirement = &requirements[index];
            if count_owners(&passing) >= owners {
                let (machines, condition) = (passing.len(), Requirement::query([requirement]));
                return Ok(no_machines(format!(
                    "the job needs {needed} machines, but only {machines} offered machines remain \
                     with `{condition}`"
                )));
            }
            let offered = match without {
                Some(offered) => offered,
                None => self.search(&[]).await?,
            };
            let is_users = matches!(requirement, Requirement::Query(_));
            let lack = if is_users { self.lack_of_verifiers(supply).await? } else { None };
            return Ok(lack.unwrap_or_else(|| requirement.shortage(owners, &offered, &passing)));
        }
        let query = self.verifier_query();
        if self.options.machines == Some(1) && query.is_restricted() {
            return Ok(query.refusal());
        }
        Ok(no_machines(match self.options.machines {
            Some(0) => "a training job needs at least 1 machine".to_owned(),
            _ => "the offers changed while the job was being planned, so try again".to_owned(),
        }))
    }
}

impl Supply {
    fn order_query(&self) -> String {
        Requirement::query(self.requirements.iter().filter(|each| each.belongs_in_order()))
    }
}

pub(super) fn candidate(offered: &OfferedMachine, spec: &TrainingSpec) -> Option<Candidate> {
    let machine = &offered.machine;
    let speed = split_speed(machine)?;
    let has_local_cpu = machine
        .inventory
        .as_ref()
        .is_some_and(|inventory| work::is_local_cpu(&inventory.cpu_model));
    let is_gpu = machine.features.as_ref().is_some_and(|features| features.models_on_gpu);
    let round_trip_us =
        if machine.round_trip_us == 0 { DEFAULT_ROUND_TRIP_US } else { machine.round_trip_us };
    (!speed.provisional && speed.ops_per_s > 0).then(|| Candidate {
        id: machine.id.clone(),
        owner: offered.owner().to_vec(),
        price: offered.price(),
        speed: speed.ops_per_s,
        gain: match is_gpu {
            true => work::GPU_GAIN,
            false => has_local_cpu.then(|| *LOCAL_GAIN).flatten().unwrap_or(work::DEFAULT_GAIN),
        },
        precision: PrecisionSpeed::of(machine, spec),
        is_gpu,
        is_nearby: (1..=NEARBY_ROUND_TRIP_US).contains(&machine.round_trip_us),
        round_trip_s: 1e-6 * round_trip_us as f64,
    })
}
