//! Predicts whether the market would refuse a table training job, let it wait, or give it machines.
//!
//! The machines of a training job have different owners, and a segment is replayed by a machine
//! that belongs to neither its prover's owner nor the buyer. A training job therefore needs at
//! least two owners, however few machines it rents.

use super::{
    estimate::Rate,
    job::TableJob,
    options::TableJobOptions,
    spec::{DEFAULT_MACHINES, MIN_DURATION_S},
};
use crate::encryption::ModelEncryption;
use crate::{
    Client, Error, Result, Signer, ask, convert,
    format::count,
    market::{
        OfferSearch, OfferedMachine, Owned as _, Ranking, count_owners, is_affordable,
        plays_disputes,
    },
    money::{mai, units, wire_mai},
    text,
    training::split_speed,
};
use matrixai_proto::v1;
use matrixai_protocol::spec::TrainingSpec;
use std::{collections::BTreeSet, time::Duration};

const OWNERS_MIN: u32 = 2;
/// The number of enrolled machines that are examined for the prediction.
const MACHINES_MAX: u32 = 100;
/// How long to wait for a coordinator. The wait is short, because a table can also be planned
/// without a cluster.
const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// The ledger's limits on an order. The ledger decides; these copies only let a plan predict its
/// answer.
const ORDER_MACHINES_MAX: u32 = 64;
const DURATION_S_MAX: u64 = 30 * 86_400;
/// Memory that the ledger demands for each parameter: four copies of four bytes.
const PARAMETER_BYTES: u64 = 16;

/// The market as one buyer sees it now.
#[derive(Debug)]
pub struct MarketSnapshot {
    /// The offers whose machines satisfy the order's query.
    fitting: Offers,
    /// The offers whose machines may verify the job.
    verifiers: Offers,
    /// The offers regardless of any query.
    all: Offers,
    /// The owner and memory in bytes of each machine of other accounts that is in good standing;
    /// `None` if there are more machines than a coordinator lists.
    enrolled: Option<Vec<(Vec<u8>, u64)>>,
    /// The amount that the buyer can reserve for the job, in minor units of money.
    spendable: u128,
    pub(super) fee_bp: u32,
}

/// Other accounts' offers of machines whose speed has been measured, cheapest first.
#[derive(Debug, Clone)]
struct Offers {
    candidates: Vec<Candidate>,
    /// Whether the list holds all such offers, rather than only the first page of results.
    is_complete: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub(super) offered: OfferedMachine,
    pub(super) rate: Rate,
}

impl MarketSnapshot {
    /// Fetches the offers that match an order's query, and the buyer's balance. Returns `None` if
    /// no coordinator answers within five seconds, because a job can also be planned without a
    /// market. [`Self::for_job`] is more precise once the job is known.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the query.
    pub async fn fetch(client: &Client, signer: &Signer, query: &str) -> Result<Option<Self>> {
        Self::within_wait(async {
            Self::query(client, client.own_account(signer).await?, [query, query], None).await
        })
        .await
    }

    /// Fetches the market for [`TableJobOptions::fit_to_market`], before the table has been read. The
    /// offers allow the options' rental time, or else the shortest default one.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the query.
    pub async fn for_options(
        client: &Client,
        signer: &Signer,
        options: &TableJobOptions,
    ) -> Result<Option<Self>> {
        let (query, encryption) = (
            options.rental.query.as_deref().unwrap_or_default(),
            ModelEncryption::of(client, signer, &options.rental.trust_options()).await?,
        );
        let query = &encryption.map_or_else(|| query.to_owned(), |of| of.restricted(query));
        let duration_s = Some(options.rental.duration_s.unwrap_or(MIN_DURATION_S));
        Self::within_wait(async {
            Self::query(client, client.own_account(signer).await?, [query, query], duration_s).await
        })
        .await
    }

    /// Fetches the offers that could train or verify a job for its whole duration, and the buyer's
    /// balance. Returns `None` if no coordinator answers within five seconds.
    ///
    /// # Errors
    /// Fails if the coordinator rejects one of the job's queries.
    pub async fn for_job(client: &Client, signer: &Signer, job: &TableJob) -> Result<Option<Self>> {
        let (verifiers, duration_s) = (job.verifier_query(), Some(job.order.duration_s));
        Self::within_wait(async {
            verifiers.warn_if_ignored(client).await?;
            let queries = [job.order.query.as_str(), verifiers.text()];
            Self::query(client, client.own_account(signer).await?, queries, duration_s).await
        })
        .await
    }

    async fn within_wait(request: impl Future<Output = Result<Self>>) -> Result<Option<Self>> {
        match tokio::time::timeout(ANSWER_WAIT, request).await {
            Ok(Ok(market)) => Ok(Some(market)),
            Ok(Err(error)) if error.name() == "invalid_argument" => Err(error),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    async fn query(
        client: &Client,
        buyer: Vec<u8>,
        [placement, verifiers]: [&str; 2],
        duration_s: Option<u64>,
    ) -> Result<Self> {
        let fitting = Offers::query(client, &buyer, placement, duration_s).await?;
        // A verifier is paid for its replays, so the duration of its offer does not matter.
        let all = Offers::query(client, &buyer, "", None).await?;
        let verifiers = match verifiers {
            "" => all.clone(),
            query => Offers::query(client, &buyer, query, None).await?,
        };
        let policy =
            ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?;
        let balance = match client.account(&buyer).await {
            Ok(account) => units(&account.balance),
            Err(error) if error.name() == "not_found" => 0,
            Err(error) => return Err(error),
        };
        let request = v1::ListMachinesRequest { per_page: MACHINES_MAX, ..Default::default() };
        let listed = ask!(client, market_client::MarketClient.list_machines, request)?;
        let is_complete = listed.total as usize <= listed.machines.len();
        let counts = |machine: &v1::Machine| {
            machine.owner != buyer
                && !["revoked", "suspended", "silent"].contains(&machine.status.as_str())
        };
        let row = |machine: v1::Machine| {
            (machine.party().to_vec(), machine.inventory.map_or(0, |has| has.ram_bytes))
        };
        Ok(Self {
            fitting,
            verifiers,
            all,
            enrolled: is_complete
                .then(|| listed.machines.into_iter().filter(counts).map(row).collect()),
            spendable: balance.saturating_sub(units(&policy.minimum_balance)),
            fee_bp: policy.fee_bp,
        })
    }

    /// The number of owners whose offers fit the query, if all offers are known.
    fn owners(&self) -> Option<u32> {
        let owners = count_owners(self.fitting.candidates.iter().map(|of| &of.offered));
        self.fitting.is_complete.then_some(owners as u32)
    }

    /// The machines that the order would get now: the cheapest of each owner, without older workers
    /// if possible. There may be fewer than it needs.
    pub(super) fn machines(&self, spec: &TrainingSpec, order: &v1::OrderTerms) -> Vec<&Candidate> {
        let preferred = self.fitting.instead_of_older_workers(spec, order, self.fee_bp);
        preferred.unwrap_or_else(|| self.fitting.chosen(spec, order, |_| true))
    }

    /// Checks that a job's verifier query leaves a machine that could verify it.
    ///
    /// # Errors
    /// Fails with the name `no_machines` if the query excludes every machine that could verify one of
    /// the job's machines.
    pub fn check_verifiers(&self, job: &TableJob) -> Result<()> {
        if job.is_in_house() {
            return Ok(());
        }
        let (spec, order, query) = (convert::spec(&job.spec)?, &job.order, job.verifier_query());
        let members = self.machines(&spec, order);
        // The members of a job verify each other, but a buyer who names verifiers wants those.
        if members.len() > 1 && query.explicit().is_none() {
            return Ok(());
        }
        let is_possible =
            |offers: &Offers| members.iter().any(|member| offers.can_verify(member, &spec, order));
        if query.is_restricted() && !is_possible(&self.verifiers) && is_possible(&self.all) {
            return Err(query.refusal());
        }
        Ok(())
    }

    /// Predicts a refusal for lack of machines or money, using the ledger's name for it.
    pub(super) fn check(&self, spec: &TrainingSpec, order: &v1::OrderTerms) -> Result<()> {
        if let Some(enrolled) = &self.enrolled {
            let large = enrolled.iter().filter(|(_, ram_bytes)| *ram_bytes >= memory_bytes(spec));
            let capable = large.map(|(owner, _)| owner).collect::<BTreeSet<_>>().len() as u64;
            if capable < order.machines.into() {
                let (wanted, found) =
                    (count(order.machines.into(), "machine"), count(capable, "other owner"));
                let advice = if capable == 0 {
                    String::new()
                } else {
                    format!(": ask for at most {capable}")
                };
                let reason = format!(
                    "the job needs {wanted} of different owners, but the cluster has capable \
                     machines of only {found}"
                );
                return Err(refusal("no_capable_machine", &format!("{reason}{advice}")));
            }
        }
        if self.spendable < units(&order.total_limit) {
            let (limit, has) = (wire_mai(&order.total_limit), mai(self.spendable));
            let reason = format!(
                "the job reserves its spending limit of {limit} MAI, but the account has {has} MAI \
                 available"
            );
            return Err(refusal(
                "insufficient_funds",
                &format!("{reason}: lower the limit, or add money"),
            ));
        }
        Ok(())
    }

    /// Describes the obstacle that currently keeps an order from producing a proven model, if there
    /// is one.
    pub(super) fn obstacle(&self, spec: &TrainingSpec, order: &v1::OrderTerms) -> Option<String> {
        let members = self.machines(spec, order);
        let (then, offers, needed) = match members[..] {
            _ if members.len() < order.machines as usize => {
                ("It would wait", &self.fitting, order.machines)
            }
            [only] if !self.verifiers.can_verify(only, spec, order) => {
                ("Nobody could check it, so it would stay unproven", &self.verifiers, OWNERS_MIN)
            }
            _ => return None,
        };
        let (taking, price) = (members.len() as u64, wire_mai(&order.price_limit));
        offers.is_complete.then(|| {
            format!(
                "{then}: it needs machines of {} besides you, but machines of only {} are offered \
                 for up to {price} MAI an hour.",
                count(needed.into(), "owner"),
                count(taking, "owner")
            )
        })
    }
}

impl TableJobOptions {
    /// Lowers the default number of machines to the number of owners on a small market, so that the
    /// job does not wait for machines that do not exist.
    pub fn fit_to_market(&mut self, market: &MarketSnapshot) {
        // A query may select one owner on purpose, because the verifier need not be a member.
        let least = if self.rental.query.is_some() { 1 } else { OWNERS_MIN };
        let owners = market.owners().filter(|count| (least..DEFAULT_MACHINES).contains(count));
        self.rental.machines = self.rental.machines.or(owners);
    }
}

/// Returns whether a job's order should leave out older workers, by the same rule as its plan. This
/// is only a preference, so a market that cannot be read leaves the order as it is.
pub(super) async fn avoids_older_workers(client: &Client, signer: &Signer, job: &TableJob) -> bool {
    let (order, duration_s) = (&job.order, Some(job.order.duration_s));
    let decision = async {
        let (buyer, spec) = (client.own_account(signer).await?, convert::spec(&job.spec)?);
        let offers = Offers::query(client, &buyer, &order.query, duration_s).await?;
        let fee_bp = client.policy().await?.fee_bp;
        Ok::<_, Error>(offers.instead_of_older_workers(&spec, order, fee_bp).is_some())
    };
    matches!(tokio::time::timeout(ANSWER_WAIT, decision).await, Ok(Ok(true)))
}

/// Predicts a refusal of the job's name or order terms, which does not depend on the market.
pub(super) fn check_terms(job_name: &str, order: &v1::OrderTerms, is_paid: bool) -> Result<()> {
    let (name, reason) = if job_name.is_empty() || text::job_name(job_name, job_name) != job_name {
        ("bad_name", "a job's name has 1 to 64 bytes and no control characters".to_owned())
    } else if order.machines == 0 {
        ("zero_machines", "a training job needs at least 1 machine".to_owned())
    } else if order.machines > ORDER_MACHINES_MAX {
        (
            "too_many_wanted",
            format!("a training job can have at most {ORDER_MACHINES_MAX} machines"),
        )
    } else if is_paid && (units(&order.price_limit) == 0 || units(&order.total_limit) == 0) {
        ("zero_price", "the spending limit and the hourly price must be above 0".to_owned())
    } else if order.duration_s == 0 {
        ("zero_duration", "the rental must last at least 1 second".to_owned())
    } else if order.duration_s > DURATION_S_MAX {
        ("bad_duration", "the rental can last at most 30 days".to_owned())
    } else if order.start_deadline_s > DURATION_S_MAX {
        ("bad_start_deadline", "the start deadline can be at most 30 days".to_owned())
    } else {
        return Ok(());
    };
    Err(refusal(name, &reason))
}

impl Offers {
    async fn query(
        client: &Client,
        buyer: &[u8],
        query: &str,
        duration_s: Option<u64>,
    ) -> Result<Self> {
        let search = OfferSearch { duration_s, ..OfferSearch::new(buyer, Ranking::Price, [query]) };
        let found = client.search_offers(&search).await?;
        let measured = |offered: OfferedMachine| {
            let speed = split_speed(&offered.machine).filter(|speed| !speed.provisional)?;
            let rate = Rate { ops_per_s: speed.ops_per_s, price_per_hour: offered.price() };
            Some(Candidate { offered, rate })
        };
        let mut candidates: Vec<_> = found.machines.into_iter().filter_map(measured).collect();
        // Sort the offers in the order that the ledger uses when it matches them.
        candidates.sort_by_key(|of| (of.rate.price_per_hour, of.offered.offer.made_ms));
        Ok(Self { candidates, is_complete: found.is_complete })
    }

    /// Returns whether the ledger could elect one of these machines to verify a member.
    fn can_verify(&self, member: &Candidate, spec: &TrainingSpec, order: &v1::OrderTerms) -> bool {
        self.candidates.iter().any(|Candidate { offered, rate }| {
            offered.owner() != member.offered.owner()
                && rate.price_per_hour <= units(&order.price_limit)
                && offered.ram_bytes() >= memory_bytes(spec)
        })
    }

    /// Returns the machines that an order would get among the workers that take part in disputes, if
    /// it would otherwise get an older worker, and if they suffice within its limit.
    fn instead_of_older_workers(
        &self,
        spec: &TrainingSpec,
        order: &v1::OrderTerms,
        fee_bp: u32,
    ) -> Option<Vec<&Candidate>> {
        let has_older = self
            .chosen(spec, order, |_| true)
            .iter()
            .any(|of| !plays_disputes(&of.offered.machine));
        let current = self.chosen(spec, order, plays_disputes);
        let (offers, terms) = (current.iter().map(|of| &of.offered), (order.duration_s, fee_bp));
        let suffices = current.len() == order.machines as usize
            && is_affordable(offers, terms, units(&order.total_limit));
        (has_older && suffices).then_some(current)
    }

    /// Returns each owner's first admitted offer that would match the order, up to the number of
    /// machines that it needs.
    fn chosen(
        &self,
        spec: &TrainingSpec,
        order: &v1::OrderTerms,
        admits: fn(&v1::Machine) -> bool,
    ) -> Vec<&Candidate> {
        let (memory_bytes, price_limit, duration_s) =
            (memory_bytes(spec), units(&order.price_limit), order.duration_s);
        let mut owners = BTreeSet::new();
        let matching = self.candidates.iter().filter(|Candidate { offered, rate }| {
            admits(&offered.machine)
                && offered.allows(duration_s)
                && rate.price_per_hour <= price_limit
                && offered.ram_bytes() >= memory_bytes
                && owners.insert(offered.owner().to_vec())
        });
        matching.take(order.machines as usize).collect()
    }
}

pub(super) fn memory_bytes(spec: &TrainingSpec) -> u64 {
    spec.dataset_bytes.saturating_add(spec.parameters().saturating_mul(PARAMETER_BYTES))
}

fn refusal(name: &'static str, reason: &str) -> Error {
    Error::refused(format!("the training job cannot start ({name}): {reason}")).named(name)
}
