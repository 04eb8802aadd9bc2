//! Chooses the machines for a model, splits its layers among them if necessary, and estimates the
//! time and the cost.

use crate::{
    checking::{Checking, short_ids},
    market::{Buyer, Candidate, MarketTerms},
    shortage::shortage,
};
use matrixai_answers::{ModelShape, PinnedModel};
use matrixai_client::{
    Error, Result,
    catalog::{CatalogListing, royalty_limit},
    duration,
    format::{self, count, short_id},
    market::{
        EarlierRentals, OWNERS_WANTED, RentalObstacle, count_owners, owners_first,
        sole_verifying_owner,
    },
};
use matrixai_proto::v1;
use matrixai_protocol::{
    money::{at_most, reserved_amount, rounded},
    spec::E6,
};
use std::{cmp::Reverse, ops::Range};

/// The maximum number of stages, and of machines that a batch rents by default.
pub(crate) const STAGES_MAX: usize = 16;
const MACHINES_DEFAULT_MAX: usize = 16;
/// The time in seconds for which a further machine must have work, which is twice the shortest
/// billed time.
const MACHINE_WORK_S: f64 = 120.0;
pub(crate) const BILLED_S_MIN: u64 = 60;
/// The engine's speed on a batch, over the machine's benchmarked speed on matrix products.
const EFFICIENCY: f64 = 0.6;
/// The length that is expected of an answer whose limit is higher, in tokens.
const ANSWER_TOKENS_EXPECTED: u32 = 256;
/// The share of the tokens that pass through the output head, which prompts mostly skip.
const HEAD_SHARE: f64 = 0.6;
/// The time for sampling from one logit, in operations of a matrix product.
const SAMPLING_OPS: f64 = 600.0;
/// The share of the answers that is checked, in millionths.
pub const SHARE_E6: u32 = 50_000;
/// The least number of a batch's answers that is checked on average.
const CHECKS_MIN: u64 = 8;
/// The default budget pays for this multiple of the expected time, and for at least this many
/// seconds.
const BUDGET_FACTOR: u64 = 3;
const BUDGET_S_MIN: u64 = 600;
/// A training's default budget pays the royalty for this many further tokens, and for a tenth more.
const REPEATED_TOKENS: u64 = 2_048;

/// The size of a batch.
#[derive(Debug, Clone, Copy, Default)]
pub struct Workload {
    pub sequences: u64,
    /// The expected number of tokens of all prompts and answers.
    pub tokens: u64,
    /// The number of tokens if every answer reaches its limit.
    pub tokens_max: u64,
}

impl Workload {
    #[must_use]
    pub fn of(sequences: &[v1::InferenceRequest]) -> Self {
        let tokens = |of: &v1::InferenceRequest| {
            of.prompt.len() as u64 + u64::from(of.tokens_max.min(ANSWER_TOKENS_EXPECTED))
        };
        Self {
            sequences: sequences.len() as u64,
            tokens: sequences.iter().map(tokens).sum(),
            tokens_max: sequences.iter().map(v1::InferenceRequest::billable_tokens).sum(),
        }
    }

    /// Returns the probability with which each answer is checked, in millionths.
    #[must_use]
    pub fn share_e6(&self) -> u32 {
        let least = (CHECKS_MIN * u64::from(E6)).div_ceil(self.sequences.max(1));
        (least.min(E6.into()) as u32).max(SHARE_E6)
    }
}

/// The machines of a plan, and the layers that each runs.
#[derive(Debug, Clone)]
pub struct Placement {
    pub(crate) machines: Vec<Candidate>,
    /// The stages in order. If there is only one, every machine runs it.
    pub(crate) stages: Vec<Range<u32>>,
}

/// A placement with its expected time and cost.
#[derive(Debug, Clone)]
pub struct Plan {
    pub placement: Placement,
    pub workload: Workload,
    /// The expected number of tokens per second.
    pub tokens_per_s: f64,
    pub expected_s: u64,
    /// The expected cost and the budget, in minor units, including fees.
    pub expected_cost: u128,
    pub budget: u128,
    /// The part of the budget that is reserved for a listed model's royalty and its fee.
    pub royalty_limit: u128,
    /// The cost of a million tokens while all machines are busy, in minor units.
    pub price_per_million: u128,
    pub(crate) fee_bp: u32,
    /// The price of a listed model, with its unit.
    listed_price: Option<String>,
    pub(crate) checking: Checking,
    /// The only owner that may verify, whose machines must therefore not answer.
    pub(crate) verifying_owner: Option<Vec<u8>>,
    /// The account's other machines that may answer a part of a batch.
    helpers: Vec<Candidate>,
    earlier: EarlierRentals,
    /// The description of the readers, if the jobs are encrypted.
    readers: Option<String>,
    uses_own_machines: bool,
    obstacle: Option<RentalObstacle>,
}

impl Placement {
    /// Returns whether the model must be split, because the terms say so or all machines are too small.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn needs_stages(
        buyer: &Buyer,
        terms: &MarketTerms,
        model: &PinnedModel,
    ) -> Result<bool> {
        if let Some(stages) = terms.stages {
            return Ok(stages > 1);
        }
        let needed = model.memory_bytes(&model.all_layers());
        let fits = buyer.candidates(terms, needed).await?.iter().any(|of| of.ram_bytes >= needed);
        if fits || !matches!(model.shape, ModelShape::Decoder(_)) {
            return Ok(false);
        }
        Ok(are_too_small(&buyer.candidates(terms, 0).await?, needed))
    }

    #[must_use]
    pub fn is_staged(&self) -> bool {
        self.stages.len() > 1
    }

    #[must_use]
    pub fn stage_count(&self) -> usize {
        self.stages.len()
    }

    /// Iterates over the layers of each stage.
    pub fn stage_layers(&self) -> impl Iterator<Item = Range<usize>> {
        self.stages.iter().map(|layers| layers.start as usize..layers.end as usize)
    }

    #[must_use]
    pub fn machine_count(&self) -> usize {
        self.machines.len()
    }

    /// Returns the sum of the machines' prices, in minor units per hour.
    #[must_use]
    pub fn price_per_hour(&self) -> u128 {
        self.machines.iter().map(Candidate::price).sum()
    }

    fn whole(
        model: &PinnedModel,
        mut all: Vec<Candidate>,
        wanted: Option<u32>,
        work: Workload,
    ) -> Option<Self> {
        all.retain(|machine| machine.ram_bytes >= model.memory_bytes(&model.all_layers()));
        let seconds = work.tokens as f64 * operations(model, &model.all_layers())
            / EFFICIENCY
            / all.first()?.speed as f64;
        let least = OWNERS_WANTED.min(count_owners(&all));
        let useful = ((seconds / MACHINE_WORK_S) as usize).clamp(least, MACHINES_DEFAULT_MAX);
        let default = if all[0].offer.is_some() { useful } else { all.len() };
        let machines = owners_first(&all, wanted.map_or(default, |wanted| wanted as usize));
        Some(Self { machines, stages: vec![model.all_layers()] })
    }

    /// Splits the model over as few machines as possible, trying the best value before the largest.
    fn staged(model: &PinnedModel, all: &[Candidate], wanted: Option<u32>) -> Option<Self> {
        let mut by_memory = all.to_vec();
        by_memory.sort_by_key(|machine| Reverse(machine.ram_bytes));
        let counts = wanted.map_or(2..=STAGES_MAX, |wanted| wanted as usize..=wanted as usize);
        let costs = StageCosts::of(model);
        counts.take_while(|count| *count <= all.len()).find_map(|count| {
            costs
                .best_order(owners_first(all, count))
                .or_else(|| costs.best_order(by_memory[..count].to_vec()))
        })
    }

    /// Returns the time of a batch's checks relative to that of its answers, for the owner whose
    /// answers are hardest to check. It exceeds 1 if CPUs must check a much faster GPU.
    fn checking_time(&self, share: f64) -> f64 {
        let total: f64 = self.machines.iter().map(|machine| machine.speed as f64).sum();
        let of_owner = |prover: &Candidate| {
            let own = self.machines.iter().filter(|machine| machine.owner == prover.owner);
            let own: f64 = own.map(|machine| machine.speed as f64).sum();
            if own < total && !self.is_staged() { share * own / (total - own) } else { 0.0 }
        };
        self.machines.iter().map(of_owner).fold(0.0, f64::max)
    }

    /// Returns the time in seconds for a workload's answers and their checks.
    fn expected_s(&self, model: &PinnedModel, workload: Workload) -> u64 {
        let share = f64::from(workload.share_e6()) / f64::from(E6);
        let checked = (1.0 + share).max(self.checking_time(share));
        (workload.tokens as f64 * checked / self.tokens_per_s(model)).ceil() as u64
    }

    fn tokens_per_s(&self, model: &PinnedModel) -> f64 {
        let rate = |machine: &Candidate, layers| {
            EFFICIENCY * machine.speed as f64 / operations(model, layers)
        };
        match &self.stages[..] {
            [all] => self.machines.iter().map(|machine| rate(machine, all)).sum(),
            stages => self
                .machines
                .iter()
                .zip(stages)
                .map(|(of, layers)| rate(of, layers))
                .fold(f64::MAX, f64::min),
        }
    }
}

/// Whether each machine has less than `ram_bytes`. An empty market says nothing about a model's size.
fn are_too_small(machines: &[Candidate], ram_bytes: u64) -> bool {
    machines.iter().map(|of| of.ram_bytes).max().is_some_and(|largest| largest < ram_bytes)
}

impl Plan {
    /// Plans a workload on the current market. A model with pieces is split, unless the terms ask
    /// for one stage. Older workers are rented only if the others cannot do the work, verify each
    /// other and stay within the budget.
    ///
    /// # Errors
    /// Fails if too few machines can hold the model, if the user's query leaves no verifier, or if
    /// the budget cannot pay for the shortest rental of the machines.
    pub async fn of(
        buyer: &Buyer,
        terms: &MarketTerms,
        model: &PinnedModel,
        workload: Workload,
    ) -> Result<Self> {
        let plan = Self::among(buyer, terms, model, workload, |_| true).await?;
        let machines = &plan.placement.machines;
        if terms.uses_own_machines || machines.iter().all(|of| of.plays_disputes) {
            return Ok(plan);
        }
        let suffices = |current: &Self| {
            let others = &current.placement.machines;
            count_owners(others) >= count_owners(machines).min(2)
                && (terms.machines.is_none() || others.len() >= machines.len())
        };
        let current = Self::among(buyer, terms, model, workload, |of| of.plays_disputes).await;
        Ok(current.ok().filter(suffices).unwrap_or(plan))
    }

    /// Plans a workload on the machines that `admits` accepts.
    async fn among(
        buyer: &Buyer,
        terms: &MarketTerms,
        model: &PinnedModel,
        workload: Workload,
        admits: fn(&Candidate) -> bool,
    ) -> Result<Self> {
        if terms.listing.as_ref().is_some_and(|listing| listing.entry.withdrawn_ms > 0) {
            return Err(
                Error::refused("the seller has withdrawn this model").named("listing_withdrawn")
            );
        }
        let is_staged = !model.pieces.is_empty() && terms.stages != Some(1);
        if is_staged {
            crate::stage_evidence::check(model)?;
        }
        let needed = model.memory_bytes(&model.all_layers());
        let ram_bytes = if is_staged { needed / STAGES_MAX as u64 } else { needed };
        let all = buyer.candidates(terms, ram_bytes).await?;
        let mut verifying_owner = None;
        if let Some(query) = terms.verifiers.explicit().filter(|_| !terms.uses_own_machines) {
            let eligible = buyer.offered(&[&terms.among_hosts(query)], ram_bytes).await?;
            verifying_owner = sole_verifying_owner(&all, &eligible);
        }
        let place = |all: &[Candidate]| {
            let may_answer =
                |of: &&Candidate| admits(of) && verifying_owner.as_ref() != Some(&of.owner);
            let all: Vec<Candidate> = all.iter().filter(may_answer).cloned().collect();
            match is_staged {
                true => Placement::staged(model, &all, terms.stages),
                false => Placement::whole(model, all, terms.machines, workload),
            }
        };
        let Some(mut placement) = place(&all) else {
            let is_reserved = |of: &Candidate| verifying_owner.as_ref() == Some(&of.owner);
            let others: Vec<Candidate> = all.into_iter().filter(|of| !is_reserved(of)).collect();
            return Err(shortage(buyer, terms, model, &others).await?);
        };
        // A short offer would end the whole order early, so it is taken only if no other will do.
        let wanted_s = (BUDGET_FACTOR * placement.expected_s(model, workload)).max(BUDGET_S_MIN);
        if placement.machines.iter().flat_map(|of| &of.offer).any(|of| of.duration_max_s < wanted_s)
        {
            let lasts = format!("rent_max >= {wanted_s}");
            let queries =
                [terms.query.as_deref().unwrap_or_default(), terms.device_condition(), &lasts];
            let lasting = place(&buyer.offered(&queries, ram_bytes).await?);
            let owners = count_owners(&placement.machines).min(2);
            placement =
                lasting.filter(|of| count_owners(&of.machines) >= owners).unwrap_or(placement);
        }
        let is_batch = workload.sequences > 0 && model.training.is_none();
        let is_array_job = is_batch && !is_staged;
        let stage_bytes = placement.stages.iter().map(|layers| model.memory_bytes(layers)).max();
        let (provers, stage_bytes) = (&placement.machines, stage_bytes.unwrap_or(needed));
        let checking = Checking::of(buyer, terms, provers, stage_bytes, is_array_job).await?;
        let (mut helpers, mut earlier) = (Vec::new(), EarlierRentals::default());
        if !terms.uses_own_machines {
            earlier = EarlierRentals::of(&buyer.client, &buyer.account).await?;
            if is_array_job
                && terms.verifiers.placement().is_none()
                && checking.verifiers.is_empty()
            {
                helpers = buyer.held_machines(&terms.among_hosts("")).await?;
                helpers.retain(|machine| machine.ram_bytes >= needed);
            }
        }
        let fee_bp = buyer.client.policy().await?.fee_bp;
        let rented: Vec<&Candidate> = provers.iter().chain(&checking.verifiers).collect();
        let price_per_hour = rented.iter().map(|machine| machine.price()).sum();
        let cost = |seconds| reserved_amount(price_per_hour, seconds, fee_bp);
        let (tokens_per_s, expected_s) =
            (placement.tokens_per_s(model), placement.expected_s(model, workload));
        let offers = rented.iter().flat_map(|machine| &machine.offer);
        let least_s = offers.map(|offer| offer.duration_min_s).fold(BILLED_S_MIN, u64::max);
        let royalty = |tokens| royalty_limit(terms.listing.as_slice(), tokens, fee_bp);
        let royalty_limit = royalty(workload.tokens_max);
        // A training repeats the step in which it loses a machine, and pays its royalty again.
        let repeats =
            if is_batch { 0 } else { royalty(REPEATED_TOKENS + workload.tokens_max / 10) };
        let budget = terms.budget.unwrap_or_else(|| {
            royalty_limit
                + repeats
                + cost((BUDGET_FACTOR * expected_s).max(BUDGET_S_MIN).max(least_s))
        });
        // Each machine's share is rounded up separately.
        let least = cost(least_s + 1) + royalty_limit;
        if budget < least {
            let machines = count(rented.len() as u64, "machine");
            let royalty = if royalty_limit > 0 { " with the royalty" } else { "" };
            let text = format!(
                "the shortest rental of {machines}{royalty} needs a budget of {} MAI",
                at_most(least)
            );
            return Err(Error::refused(text).named("total_too_low"));
        }
        let price_per_million = (cost(3_600) as f64 / 3_600.0 * 1e6 / tokens_per_s) as u128;
        let expected_cost =
            cost(expected_s.max(BILLED_S_MIN)) + royalty(workload.tokens.min(workload.tokens_max));
        Ok(Self {
            placement,
            workload,
            tokens_per_s,
            expected_s,
            expected_cost,
            budget,
            royalty_limit,
            price_per_million,
            fee_bp,
            listed_price: terms.listing.as_ref().map(CatalogListing::price_text),
            checking,
            readers: terms.encryption.as_ref().map(|of| match terms.uses_own_machines {
                true => of.in_house_readers_text(),
                false => of.readers_text(),
            }),
            uses_own_machines: terms.uses_own_machines,
            obstacle: terms.obstacle,
            verifying_owner,
            helpers,
            earlier,
        })
    }

    /// Returns the id and the hourly price in minor units of each machine that is rented from the
    /// start. Those that answer come before those that only verify.
    #[must_use]
    pub fn rentals(&self) -> Vec<(&[u8], u128)> {
        let all = self.placement.machines.iter().chain(&self.checking.verifiers);
        all.filter(|of| of.offer.is_some()).map(|of| (of.id.as_slice(), of.price())).collect()
    }

    /// Returns whether the plan uses only machines that the account has already.
    #[must_use]
    pub const fn is_in_house(&self) -> bool {
        self.uses_own_machines
    }

    /// Returns the probability with which each answer is checked, in millionths.
    #[must_use]
    pub fn share_e6(&self) -> u32 {
        match self.workload.sequences {
            _ if self.uses_own_machines && !self.checking.is_in_house => 0,
            0 => SHARE_E6,
            _ => self.workload.share_e6(),
        }
    }

    /// Returns whether the model is sold by use.
    #[must_use]
    pub const fn has_royalty(&self) -> bool {
        self.listed_price.is_some()
    }

    /// Returns the lines that describe the machines, the price and the checks, as labels and texts.
    #[must_use]
    pub fn describe(&self, model: &PinnedModel) -> Vec<(&'static str, String)> {
        let Placement { machines, stages } = &self.placement;
        let (owners, is_rented) =
            (count_owners(machines), machines.iter().any(|of| of.offer.is_some()));
        // The workload of a training counts each token several times, so its rates are not shown.
        let answers = model.training.is_none();
        let only_answering = |text: String| if answers { text } else { String::new() };
        let rate = only_answering(format!(", about {:.0} tokens/s", self.tokens_per_s.max(1.0)));
        let all = format!("{} from {}{rate}", machines.len(), count(owners as u64, "owner"));
        let mut lines = vec![("Machines", all)];
        for (machine, layers) in machines.iter().zip(stages).filter(|_| stages.len() > 1) {
            let (id, memory) = (short_id(&machine.id), format::bytes(model.memory_bytes(layers)));
            lines.push((
                "",
                format!("layers {} to {} on {id}, in {memory}", layers.start + 1, layers.end),
            ));
        }
        lines.extend((stages.len() == 1).then(|| ("", short_ids(machines))));
        if !self.helpers.is_empty() {
            let ids = short_ids(&self.helpers);
            lines.push(("", format!("and {ids}, which you have already, at no further cost")));
        }
        lines.extend(self.earlier.describe().map(|text| ("Note", text)));
        if self.workload.sequences > 0 {
            let (time, tokens) = (duration::format_approx(self.expected_s), self.workload.tokens);
            let tokens = only_answering(format!(" for about {tokens} tokens"));
            lines.push(("Time", format!("about {time}{tokens}")));
        }
        if self.royalty_limit > 0 {
            let (limit, tokens) = (at_most(self.royalty_limit), self.workload.tokens_max);
            let text = match answers {
                true => format!("at most {limit} MAI, for up to {tokens} tokens"),
                false => format!("{limit} MAI for {tokens} tokens"),
            };
            lines.push(("Royalty", text));
        } else if let Some(price) = &self.listed_price {
            lines.push((
                "Royalty",
                format!("{price}, within the budget of {} MAI", at_most(self.budget)),
            ));
        }
        if !is_rented {
            let cost = if self.listed_price.is_some() { "only the royalty" } else { "nothing" };
            let results = if answers { "answers" } else { "steps" };
            lines.push(("Cost", cost.to_owned()));
            let checks = match self.share_e6() {
                0 if self.listed_price.is_some() => "none, because no machine is rented".to_owned(),
                0 => {
                    "none, because no second machine of the same owner can run the model".to_owned()
                }
                share_e6 => format!(
                    "{:.0} % of the {results}, in-house, by other machines of the same owner, which are not independent",
                    f64::from(share_e6) / 1e4
                ),
            };
            lines.push(("Checks", checks));
            lines.extend(self.readers.clone().map(|readers| ("Readers", readers)));
            lines.extend(self.obstacle.map(|obstacle| ("Note", obstacle.explanation())));
            return lines;
        }
        let price_per_hour = self.rentals().iter().map(|(_, price)| price).sum();
        let hourly = rounded(reserved_amount(price_per_hour, 3_600, self.fee_bp));
        let per_million = rounded(self.price_per_million);
        let per_token = format!(", or {per_million} MAI per million tokens at full load");
        lines.push(("Price", format!("{hourly} MAI an hour{}", only_answering(per_token))));
        if self.workload.sequences > 0 {
            lines.push(("Cost", format!("about {} MAI", rounded(self.expected_cost))));
        }
        lines.push((
            "Limit",
            format!("at most {} MAI; the unused part is refunded", at_most(self.budget)),
        ));
        let share_e6 = self.share_e6();
        let sampled = match answers {
            true if self.helpers.iter().any(|of| !of.is_rented) => {
                "answers, except those of machines that you own"
            }
            true => "answers",
            false => "steps",
        };
        let share = format!("{:.0} % of the {sampled}", f64::from(share_e6) / 1e4);
        lines.extend(self.checking.describe(&share, self.fee_bp));
        lines.push((
            "Readers",
            self.readers.clone().unwrap_or_else(|| {
                "you, the machines' owners and the coordinators' operators".to_owned()
            }),
        ));
        lines
    }
}

/// Returns the number of operations that a range of layers needs for one token.
fn operations(model: &PinnedModel, layers: &Range<u32>) -> f64 {
    let (products, head) = match &model.shape {
        ModelShape::Decoder(decoder) => {
            let range = layers.start as usize..layers.end as usize;
            // The context is unknown, so only the mixers whose cost does not depend on it are counted.
            let weights =
                (decoder.multiplied_in(range.clone()) + decoder.mixer_ops(range, 0) / 2) as f64;
            let per_logit = f64::from(decoder.width) + SAMPLING_OPS / 2.0;
            (weights, HEAD_SHARE * f64::from(decoder.vocabulary) * per_logit)
        }
        ModelShape::Encoder(config) => {
            let weights = f64::from(config.width) * f64::from(4 * config.width + 2 * config.inner);
            (layers.len() as f64 * weights, 0.0)
        }
    };
    2.0 * (products + if layers.end == model.all_layers().end { head } else { 0.0 })
}

/// The memory in bytes and the operations per token of every range of layers, by its end and start.
struct StageCosts(Vec<Vec<(u64, f64)>>);

impl StageCosts {
    fn of(model: &PinnedModel) -> Self {
        let of_range =
            |layers: Range<u32>| (model.memory_bytes(&layers), operations(model, &layers));
        Self(
            (0..=model.all_layers().end)
                .map(|end| (0..end).map(|start| of_range(start..end)).collect())
                .collect(),
        )
    }

    /// Tries each machine as the last stage, which has the output head, and returns the fastest.
    fn best_order(&self, mut machines: Vec<Candidate>) -> Option<Placement> {
        let orders = (0..machines.len()).filter_map(|_| {
            machines.rotate_left(1);
            let (seconds, stages) = self.split(&machines)?;
            Some((seconds, Placement { machines: machines.clone(), stages }))
        });
        orders.min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, placement)| placement)
    }

    /// Finds the split for which the slowest stage is fastest, by dynamic programming over the
    /// machines in order. Returns that stage's time per token, or `None` if the memory is too small.
    fn split(&self, machines: &[Candidate]) -> Option<(f64, Vec<Range<u32>>)> {
        // The best split of each number of layers over the machines so far.
        let mut best: Vec<Option<(f64, Vec<Range<u32>>)>> = vec![Some((0.0, Vec::new()))];
        for machine in machines {
            let extended = self.0.iter().enumerate().map(|(end, by_start)| {
                let fitting =
                    by_start.iter().zip(&best).enumerate().filter_map(|(start, (cost, before))| {
                        let (seconds, stages) =
                            before.as_ref().filter(|_| cost.0 <= machine.ram_bytes)?;
                        Some((seconds.max(cost.1 / machine.speed as f64), start, stages))
                    });
                let (seconds, start, stages) = fitting.min_by(|a, b| a.0.total_cmp(&b.0))?;
                let own = start as u32..end as u32;
                Some((seconds, stages.iter().cloned().chain([own]).collect()))
            });
            best = extended.collect();
        }
        best.pop().flatten()
    }
}

#[cfg(test)]
mod tests;
