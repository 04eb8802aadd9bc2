//! Plans the checks of a model's answers: which machines may verify them, and which must be rented
//! for that.
//!
//! The ledger elects verifiers among the machines that the buyer rents. A batch's order therefore
//! includes its verifiers, whereas a fleet rents one whenever a check is waiting.

use crate::market::{Buyer, Candidate, MarketTerms};
use matrixai_client::{
    Result,
    format::short_id,
    market::{OLDER_WORKER_VOTE, Owned, count_owners, further_verifiers},
};
use matrixai_protocol::money::{reserved_amount, rounded};

/// The machines that would check the answers of a placement.
#[derive(Debug, Clone, Default)]
pub(crate) struct Checking {
    /// The machines that a batch rents only to verify.
    pub(crate) verifiers: Vec<Candidate>,
    /// The machines that a fleet would rent for a check, and to repeat a contested one.
    on_demand: Vec<Candidate>,
    /// The machines that the account rents already and that could verify.
    held: Vec<Candidate>,
    /// The smallest number of other owners that could verify one of the placement's machines.
    independent_owners: usize,
    /// Whether the user has asked for a batch on a single machine.
    is_single: bool,
    /// Whether a vote would decide about the results of one of the placement's machines.
    has_older_worker: bool,
    /// Whether one of the placement's machines is unrented, and another machine of its owner could check it.
    pub(crate) is_in_house: bool,
}

impl Checking {
    pub(crate) fn has_only_current_workers(&self) -> bool {
        self.verifiers.iter().chain(&self.on_demand).chain(&self.held).all(|of| of.plays_disputes)
    }

    /// Plans the checks of these machines by verifiers with `ram_bytes` of memory.
    ///
    /// # Errors
    /// Fails if the user's query excludes every machine that could verify one of them.
    pub(crate) async fn of(
        buyer: &Buyer,
        terms: &MarketTerms,
        provers: &[Candidate],
        ram_bytes: u64,
        is_array_job: bool,
    ) -> Result<Self> {
        if terms.uses_own_machines {
            let others = buyer.held_machines(&terms.among_hosts(terms.verifiers.text())).await?;
            let may_check = |prover: &Candidate, other: &Candidate| {
                other.owner == prover.owner
                    && other.id != prover.id
                    && other.ram_bytes >= ram_bytes
                    && !(other.is_rented || prover.is_rented)
            };
            let has_sibling = |prover| others.iter().any(|other| may_check(prover, other));
            let is_in_house = terms.listing.is_none() && provers.iter().any(has_sibling);
            return Ok(Self { is_in_house, ..Self::default() });
        }
        let (query, is_listed) = (&terms.verifiers, terms.listing.is_some());
        let available = async |query: &str| -> Result<(Vec<Candidate>, Vec<Candidate>)> {
            let query = terms.among_hosts(query);
            let mut offered = buyer.offered(&[&query], ram_bytes).await?;
            offered.retain(|machine| machine.ram_bytes >= ram_bytes);
            offered.sort_by_key(|machine| !machine.plays_disputes);
            let mut held = buyer.held_machines(&query).await?;
            held.retain(|machine| machine.is_rented && machine.ram_bytes >= ram_bytes);
            Ok((offered, held))
        };
        let is_verified_by = |offered: &[Candidate], held: &[Candidate]| {
            provers.iter().all(|of| of.has_verifier_in(offered) || of.has_verifier_in(held))
        };
        let (offered, mut held) = available(query.text()).await?;
        let is_single = is_array_job && terms.machines == Some(1) && query.explicit().is_none();
        // A listing's verifiers are its hosts, and a single machine has none whatever the query says.
        // With a single trusted owner the answers stay unchecked, which the plan says.
        if query.is_restricted()
            && !terms.trust.encrypts()
            && !is_listed
            && !is_single
            && !is_verified_by(&offered, &held)
        {
            let (offered, held) = available("").await?;
            if is_verified_by(&offered, &held) {
                return Err(query.refusal());
            }
        }
        if !is_listed {
            query.warn_if_ignored(&buyer.client).await?;
        }
        let is_prover = |of: &&Candidate| provers.iter().any(|prover| prover.id == of.id);
        let (mut verifiers, mut on_demand) = (Vec::new(), Vec::new());
        if !is_array_job {
            on_demand = further_verifiers(provers, &offered);
        } else if query.explicit().is_some() {
            verifiers = further_verifiers(provers, &offered);
        }
        // A fleet can rent any offered machine, but a batch has only those of its order.
        let electable = offered.iter().filter(|of| !is_array_job || is_prover(of));
        let electable: Vec<&Candidate> = electable.chain(&verifiers).chain(&held).collect();
        let others = |prover: &Candidate| {
            count_owners(electable.iter().copied().filter(|of| of.owner != prover.owner))
        };
        let independent_owners = provers.iter().map(others).min().unwrap_or(0);
        held.retain(|machine| machine.has_verifier_in(provers));
        let has_older_worker = provers.iter().any(|prover| !prover.plays_disputes);
        Ok(Self {
            verifiers,
            on_demand,
            held,
            independent_owners,
            is_single,
            has_older_worker,
            is_in_house: false,
        })
    }

    /// Returns the lines of a plan on the checks, as labels and texts. `share` says what is sampled.
    pub(crate) fn describe(&self, share: &str, fee_bp: u32) -> Vec<(&'static str, String)> {
        let checks = match self.independent_owners {
            0 if self.is_single => {
                "none, because only one machine is rented; `--verifiers QUERY` adds verifiers"
                    .into()
            }
            0 => "none, because no machine of a second owner is available".to_owned(),
            1 if self.has_older_worker => {
                format!("{share}, by machines of other owners; too few owners are left for a vote")
            }
            _ => format!("{share}, by machines of other owners"),
        };
        let priced = |machine: &Candidate| {
            let hourly = rounded(reserved_amount(machine.price(), 3_600, fee_bp));
            format!("{} at {hourly} MAI an hour", short_id(&machine.id))
        };
        let mut texts: Vec<String> = self
            .verifiers
            .iter()
            .map(|machine| {
                format!("{}, which only verifies and is part of the price", priced(machine))
            })
            .collect();
        if !self.held.is_empty() {
            texts.push(format!("{}, which you rent already", short_ids(&self.held)));
        }
        if let Some((first, others)) = self.on_demand.split_first() {
            texts.push(format!(
                "checks rent another machine, now {}, for at least a minute each time",
                priced(first)
            ));
            texts.extend(
                others.iter().map(|of| format!("a repeated check also rents {}", priced(of))),
            );
            texts.push("this rent is within the limit, but not part of the price".to_owned());
        }
        let labels = std::iter::once("Verifiers").chain(std::iter::repeat(""));
        let vote = self.has_older_worker.then(|| ("Disputes", OLDER_WORKER_VOTE.to_owned()));
        std::iter::once(("Checks", checks)).chain(labels.zip(texts)).chain(vote).collect()
    }
}

/// Lists the first few of these machines by their short ids.
pub(crate) fn short_ids(machines: &[Candidate]) -> String {
    const NAMED_MAX: usize = 6;
    let named: Vec<String> = machines.iter().take(NAMED_MAX).map(|of| short_id(&of.id)).collect();
    match machines.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
