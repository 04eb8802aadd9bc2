//! The buyer's dealings with the cluster: finding machines, submitting jobs, and adding up their
//! cost.

use futures::future::LocalBoxFuture;
use matrixai_answers::{GpuSupport, PinnedModel};
use matrixai_client::encryption::{ModelEncryption, TrustOptions};
use matrixai_client::{
    Client, Error, Result, Signer, ask,
    catalog::{CatalogListing, royalty_cost},
    inference::InferenceSource,
    jobs::{JobPage, JobSearch, merge},
    market::{
        OfferSearch, OfferedMachine, Owned, Ranking, RentalObstacle, VerifierQuery, all_of,
        plays_disputes,
    },
    money::units,
    training::{InputReader, language::Pretrained, split_speed},
    transfer::{self, Readers},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, array::Work, money::fee_paid, spec::CPU_QUERY};
use matrixai_streams::ResumableStream;
use prost::Message as _;
use std::{collections::BTreeMap, fmt, path::Path, sync::Arc};

/// The time for which a check waits for an eligible machine, in seconds. Renting one takes less.
const VERIFIER_WAIT_S: u32 = 20;
/// The time in which a machine that serves a listed model reports its tokens when it is stopped.
const REPORT_GRACE_S: u32 = 2;
/// The number of sequences in the smallest lease of a batch.
const AT_ONCE_MAX: u64 = 16;
/// The speed in operations per second that is assumed for a machine that has not been benchmarked.
const SPEED_DEFAULT: u64 = 10_000_000_000;
/// The number of the account's newest jobs that a search for a vault examines whatever their age.
const NEWEST_JOBS: u32 = 1_000;
/// A search by time starts this much earlier, in ms, because the local clock may have been wrong.
const CLOCK_MARGIN_MS: u64 = 600_000;

/// Opens a stream to the only task of a job, waiting for it to start.
pub type Connector =
    Arc<dyn Fn(Vec<u8>) -> LocalBoxFuture<'static, Result<ResumableStream>> + Send + Sync>;
/// Receives sentences for the user.
pub type Notifier = Arc<dyn Fn(&str) + Send + Sync>;

/// An account, and the means to act for it.
#[derive(Clone)]
pub struct Buyer {
    pub client: Client,
    pub signer: Arc<Signer>,
    pub account: Vec<u8>,
    pub connect: Connector,
    pub notify: Notifier,
}

impl fmt::Debug for Buyer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buyer")
            .field("account", &hex::encode(&self.account))
            .finish_non_exhaustive()
    }
}

/// The query that excludes the GPU machines whose workers lack the feature `extended_models`.
const CPU_OR_EXTENDED_QUERY: &str = r#"device == "cpu" || extended_models == "yes""#;

/// The buyer's conditions for machines.
#[derive(Debug, Clone, Default)]
pub struct MarketTerms {
    /// The name of the jobs, which everybody can see.
    pub name: String,
    /// The most that may be spent, in minor units, including fees.
    pub budget: Option<u128>,
    /// A query that each answering machine must match, including conditions that the client adds.
    pub query: Option<String>,
    /// The user's own queries, which bind the verifiers.
    pub verifiers: VerifierQuery,
    pub machines: Option<u32>,
    pub stages: Option<u32>,
    /// Whether to use the machines that the account owns, borrows or rents already, and rent none.
    pub uses_own_machines: bool,
    /// The reason why the account's own machines are used although the user has not asked for them.
    pub obstacle: Option<RentalObstacle>,
    /// The model's listing, if it is sold by use.
    pub listing: Option<CatalogListing>,
    /// The conditions on the workers of all machines, including the verifiers.
    pub worker_conditions: Vec<&'static str>,
    /// The machines with a GPU that would use it for the job.
    pub gpu_support: GpuSupport,
    /// Whether the cluster is known to evaluate the attribute `extended_models`, which
    /// [`Self::check_rules`] finds out.
    pub knows_extended_models: bool,
    /// The owners for whose machines the jobs are encrypted.
    pub trust: TrustOptions,
    /// Those owners' verified form and the jobs' key, which [`Self::admit_trust`] sets.
    pub encryption: Option<ModelEncryption>,
}

impl MarketTerms {
    /// Prepares for a model that is sold by use, or for an adapter on one. The terms are restricted
    /// to its hosts, and the returned reader can open it. Any other model changes nothing.
    ///
    /// # Errors
    /// Fails if the listing is unknown or is no such model, or if the terms ask for stages, whose
    /// hidden states would reveal the weights.
    pub async fn admit_listing(
        &mut self,
        client: &Client,
        (model, adapter): (Option<&str>, Option<&Path>),
        reader: InputReader,
    ) -> Result<InputReader> {
        let Some(name) = Pretrained::base_listing(model, adapter, &reader) else {
            return Ok(reader);
        };
        if self.trust.encrypts() {
            return Err(Error::usage(
                "--trust cannot be combined with a listing that is sold by use, because only its seller's machines may read it",
            ));
        }
        if self.stages.replace(1).is_some_and(|stages| stages > 1) {
            return Err(Error::usage("a model that is sold by use cannot be split into stages"));
        }
        let listing = self.listing.insert(client.find_listing(&name, &[]).await?);
        let wanted = self.query.take().map(|query| format!(" && ({query})")).unwrap_or_default();
        self.query = Some(format!("({}){wanted}", listing.terms.hosts));
        Ok(reader.with_listed_model(client.open_listed_model(listing).await?))
    }

    /// Admits only machines whose workers meet this condition.
    pub fn require(&mut self, condition: &'static str) {
        if !self.worker_conditions.contains(&condition) {
            self.worker_conditions.push(condition);
            self.query = Some(all_of(&[self.query.as_deref().unwrap_or_default(), condition]));
        }
    }

    /// Returns the condition that keeps the buyer from paying for a GPU that would not be used, or an
    /// empty text. The buyer's own machines cost nothing, and a listing may have no other hosts.
    pub(crate) const fn device_condition(&self) -> &'static str {
        match self.gpu_support {
            _ if self.uses_own_machines || self.listing.is_some() => "",
            GpuSupport::All => "",
            GpuSupport::WithExtendedModels if self.knows_extended_models => CPU_OR_EXTENDED_QUERY,
            GpuSupport::WithExtendedModels | GpuSupport::None => CPU_QUERY,
        }
    }

    /// Returns the condition that the client places on all machines, or an empty text.
    pub(crate) fn machine_condition(&self) -> String {
        all_of(&[all_of(&self.worker_conditions).as_str(), self.device_condition()])
    }

    /// Restricts a query to the workers that can run the model, which are the hosts of its listing
    /// if it has one.
    pub(crate) fn among_hosts(&self, query: &str) -> String {
        let hosts = self.listing.as_ref().map_or("", |listing| listing.terms.hosts.as_str());
        all_of(&[hosts, &self.machine_condition(), query])
    }
}

/// A model with the salt and the vault that all its jobs share.
#[derive(Debug, Clone)]
pub struct PinnedBundle {
    /// The bundle without any requests.
    pub(crate) bundle: v1::InferenceBundle,
    pub model: Arc<PinnedModel>,
    pub(crate) vault: [u8; 16],
    /// The key of the jobs, if they are encrypted. Its fingerprint is the vault.
    pub(crate) encryption: Option<ModelEncryption>,
}

impl PinnedBundle {
    /// Pins a model with a new salt.
    ///
    /// # Errors
    /// Fails if the model exceeds a limit.
    pub fn new(model: v1::InferenceModel, vault: [u8; 16]) -> Result<Self> {
        let salt = transfer::random()?.into();
        Self::of(v1::InferenceBundle { salt, model: Some(model), parts: Vec::new() }, vault)
    }

    pub(crate) fn of(bundle: v1::InferenceBundle, vault: [u8; 16]) -> Result<Self> {
        let model = PinnedModel::of(&bundle).map_err(|error| Error::usage(error.to_string()))?;
        Ok(Self { bundle, model: Arc::new(model), vault, encryption: None })
    }

    /// Divides the model into pieces unless it has them, which changes its key.
    ///
    /// # Errors
    /// Fails for an embedding model.
    pub fn divide(&mut self, source: &InferenceSource) -> Result<()> {
        if self.model.pieces.is_empty() {
            let mut bundle = self.bundle.clone();
            bundle.model.get_or_insert_default().pieces = source.pieces()?;
            *self = Self { encryption: self.encryption.take(), ..Self::of(bundle, self.vault)? };
        }
        Ok(())
    }

    /// Uploads the model's files that machines cannot get from the Hub.
    ///
    /// # Errors
    /// Fails if an upload fails.
    pub async fn upload(&self, buyer: &Buyer, source: &InferenceSource) -> Result<()> {
        let sender = (&self.client(buyer), &*buyer.signer);
        source.upload(sender, Readers::Vault(self.vault), &self.model.pieces).await
    }

    pub(crate) async fn store(&self, buyer: &Buyer, bytes: &[u8]) -> Result<Hash> {
        self.client(buyer).upload(&buyer.signer, bytes, Readers::Vault(self.vault)).await
    }

    /// Uploads the bundle with these parts, and returns the command that submits its job.
    pub(crate) async fn job(
        &self,
        buyer: &Buyer,
        terms: &MarketTerms,
        parts: Vec<v1::RequestPart>,
    ) -> Result<v1::SubmitArray> {
        let tasks = parts.iter().map(|part| part.positions.len() as u64).sum();
        let tokens_max = parts.iter().map(|part| part.tokens_max).sum();
        let bundle = v1::InferenceBundle { parts, ..self.bundle.clone() }.encode_to_vec();
        let mut job = job_of(terms, self.vault, self.store(buyer, &bundle).await?, tasks);
        if let Some(listing) = &terms.listing {
            job.listings =
                Some(v1::ListingUse { listings: vec![listing.entry.id.clone()], tokens_max });
            if tasks == 0 {
                (job.no_notice, job.grace_s) = (false, REPORT_GRACE_S);
            }
        }
        Ok(job)
    }
}

/// Returns a job with this many requests, or one that serves the model if there are none.
fn job_of(terms: &MarketTerms, vault: [u8; 16], bundle: Hash, requests: u64) -> v1::SubmitArray {
    let work = if requests == 0 { Work::Serving } else { Work::Inference };
    let at_once = requests.clamp(1, AT_ONCE_MAX) as u32;
    v1::SubmitArray {
        name: terms.name.clone(),
        tasks: requests.max(1),
        program: Some(v1::Program { kind: work.kind().to_owned(), ..Default::default() }),
        custody: Some(v1::Custody {
            vault: vault.into(),
            bundle: bundle.into(),
            ..Default::default()
        }),
        verification: Some(v1::VerificationTerms {
            share_e6: 0,
            at_once,
            // Without a wait, the ledger lets the unrented machines of one owner check each other.
            verifier_wait_s: match &terms.encryption {
                _ if terms.uses_own_machines && terms.listing.is_none() => 0,
                Some(encryption) if !encryption.allows_checks() => 0,
                _ => VERIFIER_WAIT_S,
            },
        }),
        query: terms.query.clone().filter(|_| terms.uses_own_machines).unwrap_or_default(),
        verifier_query: match terms.machine_condition().as_str() {
            "" => terms.verifiers.text().to_owned(),
            condition => all_of(&[terms.verifiers.text(), condition]),
        },
        no_copies: requests == 0,
        // An answer takes seconds, so nothing is gained by waiting for a machine or for its tasks.
        no_notice: true,
        away_s: Some(0),
        ..Default::default()
    }
}

/// A machine that could run a model.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Candidate {
    pub(crate) id: Vec<u8>,
    pub(crate) key: Vec<u8>,
    /// The machine's owner, or the operator of the owner's pool, which counts as one owner.
    pub(crate) owner: Vec<u8>,
    pub(crate) ram_bytes: u64,
    /// The machine's measured speed on matrix products, in operations per second.
    pub(crate) speed: u64,
    /// The machine's offer, or `None` if the buyer may use it without renting it.
    pub(crate) offer: Option<v1::Offer>,
    /// Whether the buyer rents the machine already.
    pub(crate) is_rented: bool,
    /// Whether the machine's worker takes part in refereed disputes.
    pub(crate) plays_disputes: bool,
    /// Whether the machine's worker has the feature `extended_models`.
    pub(crate) has_extended_models: bool,
    /// Whether the machine's measured speed is that of a GPU.
    pub(crate) is_gpu: bool,
}

impl Owned for Candidate {
    fn id(&self) -> &[u8] {
        &self.id
    }

    fn owner(&self) -> &[u8] {
        &self.owner
    }
}

impl Candidate {
    fn of(machine: v1::Machine, offer: Option<v1::Offer>) -> Self {
        let measured = machine.speeds.iter().find(|of| of.kernel == "fgemm" && of.ops_per_s > 0);
        let speed = measured.map_or(SPEED_DEFAULT, |of| of.ops_per_s);
        let (owner, is_rented) = (machine.party().to_vec(), !machine.agreement.is_empty());
        let plays_disputes = plays_disputes(&machine);
        let ram_bytes = machine.inventory.map_or(0, |inventory| inventory.ram_bytes);
        let features = machine.features.unwrap_or_default();
        Self {
            id: machine.id,
            key: machine.key,
            owner,
            ram_bytes,
            speed,
            offer,
            is_rented,
            plays_disputes,
            has_extended_models: features.extended_models,
            is_gpu: features.models_on_gpu,
        }
    }

    /// Returns whether the machine is measured as a GPU, but would compute on its CPU.
    pub(crate) const fn has_unused_gpu(&self, support: GpuSupport) -> bool {
        match support {
            GpuSupport::All => false,
            GpuSupport::WithExtendedModels => self.is_gpu && !self.has_extended_models,
            GpuSupport::None => self.is_gpu,
        }
    }

    /// Returns the machine's price in minor units per hour.
    pub(crate) fn price(&self) -> u128 {
        self.offer.as_ref().map_or(0, |offer| units(&offer.price_per_hour))
    }

    pub(crate) fn condition(&self) -> String {
        format!("machine == \"{}\"", hex::encode(&self.id))
    }
}

impl Buyer {
    /// Returns the machines that the terms allow, best value first. Offers of machines with less
    /// than about `ram_bytes` may be left out.
    pub(crate) async fn candidates(
        &self,
        terms: &MarketTerms,
        ram_bytes: u64,
    ) -> Result<Vec<Candidate>> {
        let query = terms.query.as_deref().unwrap_or_default();
        let mut all = match terms.uses_own_machines {
            true => self.held_machines(query).await?,
            false => self.offered(&[query, terms.device_condition()], ram_bytes).await?,
        };
        // The CPU of such a machine has not been benchmarked.
        for machine in all.iter_mut().filter(|of| of.has_unused_gpu(terms.gpu_support)) {
            machine.speed = machine.speed.min(SPEED_DEFAULT);
        }
        Ok(all)
    }

    /// Returns the machines that can be rented and match all queries, best value first. Those with
    /// less than about `ram_bytes` may be left out.
    pub(crate) async fn offered(&self, queries: &[&str], ram_bytes: u64) -> Result<Vec<Candidate>> {
        let found = self.search(queries, ram_bytes).await?.into_iter().filter(is_measured);
        Ok(found.map(|of| Candidate::of(of.machine, Some(of.offer))).collect())
    }

    /// Returns whether a machine that is on offer or already held has this much memory.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn has_machine_with(&self, terms: &MarketTerms, ram_bytes: u64) -> Result<bool> {
        let held = self.held_machines(terms.query.as_deref().unwrap_or_default()).await?;
        let offered = self.candidates(terms, ram_bytes).await?;
        Ok(held.iter().chain(&offered).any(|of| of.ram_bytes >= ram_bytes))
    }

    /// Counts the offered machines that match a query, but cannot be rented until they are measured.
    pub(crate) async fn count_unmeasured(&self, query: &str) -> Result<usize> {
        Ok(self.search(&[query], 0).await?.iter().filter(|of| !is_measured(of)).count())
    }

    async fn search(&self, queries: &[&str], ram_bytes: u64) -> Result<Vec<OfferedMachine>> {
        let able = format!("inference == \"yes\" && ram >= {}GiB", ram_bytes >> 30);
        let conditions = queries.iter().copied().chain([able.as_str()]);
        let search = OfferSearch::new(&self.account, Ranking::Value, conditions);
        Ok(self.client.search_offers(&search).await?.machines)
    }

    /// Returns the machines that the account owns, borrows or rents and that match a query. Idle ones come
    /// first, because a server would wait for a busy one, and then the fastest.
    pub(crate) async fn held_machines(&self, query: &str) -> Result<Vec<Candidate>> {
        let terms = MarketTerms { name: "plan".to_owned(), ..MarketTerms::default() };
        let job = job_of(&terms, [0; 16], [0; 32], 0);
        let arrays = vec![v1::SubmitArray { query: query.to_owned(), ..job }];
        let request = v1::PlanArraysRequest { account: self.account.clone(), arrays };
        let planned = ask!(self.client, jobs_client::JobsClient.plan_arrays, request)?;
        if let Some(refusal) = planned.refusal.filter(|outcome| outcome.code != 0) {
            return Err(matrixai_client::rpc::refusal(&refusal));
        }
        let places: Vec<_> = planned.plans.into_iter().flat_map(|plan| plan.places).collect();
        if places.is_empty() {
            return Ok(Vec::new());
        }
        let usable = |machine: &v1::Machine| places.iter().any(|place| place.machine == machine.id);
        let machines = self.client.list_machines().await?.into_iter().filter(usable);
        let mut all: Vec<_> = machines.map(|machine| Candidate::of(machine, None)).collect();
        let is_idle = |id: &[u8]| places.iter().any(|place| place.idle && place.machine == id);
        all.sort_by_cached_key(|of| std::cmp::Reverse((is_idle(&of.id), of.speed)));
        Ok(all)
    }

    /// Returns the refusal that every command would get because the buyer's key was revoked or has
    /// expired. Returns `None` if the key is valid, or if the cluster cannot tell.
    pub(crate) async fn key_refusal(&self) -> Option<Error> {
        let (name, fate) = match self.client.account(&self.signer.public_key()).await {
            Ok(account) if account.key_status == "revoked" => ("key_revoked", "was revoked"),
            Ok(account) if account.key_status == "expired" => ("key_expired", "has expired"),
            // A closed network refuses the read itself.
            read => return read.err().filter(matrixai_client::rpc::is_denied),
        };
        Some(Error::refused(format!("refused ({name}): this delegated key {fate}")).named(name))
    }

    /// Ends a job and its rentals, unless it has ended already.
    pub(crate) async fn cancel(&self, job: &[u8]) -> Result<()> {
        match self
            .client
            .submit_one(&self.signer, Kind::CancelJob(v1::CancelJob { job: job.into() }))
            .await
        {
            Err(error) if !["job_closed", "unknown_job"].contains(&error.name()) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the account's jobs with this vault, oldest first. The result has every job that is open
    /// or was submitted since `since_ms`, a time of the local clock, and may have older ones too.
    pub(crate) async fn jobs_of(&self, vault: &[u8; 16], since_ms: u64) -> Result<Vec<v1::Job>> {
        let has_vault = |job: &v1::Job| {
            job.array.iter().flat_map(|array| &array.custody).any(|of| of.vault == vault)
        };
        let all = JobSearch::owned_by(&self.account);
        let newest = JobSearch { limit: Some(NEWEST_JOBS), ..all.clone() };
        let JobPage { mut jobs, next, .. } = self.client.search_jobs(&newest).await?;
        if next.is_some() {
            let local_ms = chrono::Utc::now().timestamp_millis().cast_unsigned();
            let lag_ms = local_ms.saturating_sub(self.client.ledger_ms().await?);
            let since_ms = since_ms.saturating_sub(lag_ms + CLOCK_MARGIN_MS);
            if jobs.last().is_some_and(|oldest| oldest.submitted_ms >= since_ms) {
                let recent = JobSearch { since_ms, ..all.clone() };
                jobs = merge(self.client.search_jobs_where(&recent, has_vault).await?.jobs, jobs);
            }
            jobs = merge(jobs, self.client.open_jobs(&all).await?);
        }
        jobs.retain(has_vault);
        jobs.sort_by_key(|job| job.submitted_ms);
        Ok(jobs)
    }

    /// Downloads a job's bundle.
    pub(crate) async fn bundle_of(&self, job: &v1::Job) -> Result<Vec<u8>> {
        let custody =
            job.array.as_ref().and_then(|array| array.custody.clone()).unwrap_or_default();
        let (client, _) = self.client.open_model_job(job).await?;
        client.download(&client.mask().removed(custody.bundle)).await
    }

    /// Returns the agreements of these jobs, including closed ones, by job.
    pub(crate) async fn rentals(
        &self,
        jobs: &[Vec<u8>],
    ) -> Result<BTreeMap<Vec<u8>, Vec<v1::Agreement>>> {
        matrixai_client::market::rentals_by_job(&self.client, &self.account, jobs).await
    }

    /// Returns what these jobs' royalties have cost or still reserve, in minor units including fees,
    /// and the number of tokens that are billed.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn royalties(&self, jobs: &[Vec<u8>]) -> Result<(u128, u64)> {
        let (mut cost, mut tokens) = (0, 0);
        for id in jobs {
            let job = self.client.job(id).await?;
            cost += royalty_cost(&job);
            tokens += job.array.and_then(|array| array.royalties).map_or(0, |of| of.units);
        }
        Ok((cost, tokens))
    }

    /// Returns what these jobs' rentals have cost or still reserve, in minor units, including fees.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn committed(&self, jobs: &[Vec<u8>]) -> Result<u128> {
        let (rentals, fee_bp) = (self.rentals(jobs).await?, self.client.policy().await?.fee_bp);
        Ok(jobs.iter().filter_map(|job| rentals.get(job)).map(|of| rent_of(of, fee_bp)).sum())
    }

    /// Returns the time until any rent of these jobs is next paid out, in seconds, or `None` if no
    /// payment is pending. A machine's answers can be challenged only while some of its rent is locked.
    pub(crate) async fn challenge_s(&self, jobs: &[Vec<u8>]) -> Result<Option<u64>> {
        let rentals = self.rentals(jobs).await?;
        let of_jobs = jobs.iter().filter_map(|job| rentals.get(job)).flatten();
        let payments = of_jobs.map(|rental| rental.pay_ms).filter(|pay_ms| *pay_ms > 0);
        let Some(pay_ms) = payments.min() else { return Ok(None) };
        Ok(Some(pay_ms.saturating_sub(self.client.ledger_ms().await?) / 1_000))
    }
}

/// Whether a machine's speed is known. A search also lists the others, but no order can rent them.
fn is_measured(offered: &OfferedMachine) -> bool {
    split_speed(&offered.machine).is_some_and(|speed| !speed.provisional)
}

/// Returns what agreements have cost or still reserve, in minor units, including fees.
pub(crate) fn rent_of(agreements: &[v1::Agreement], fee_bp: u32) -> u128 {
    let cost = |agreement: &v1::Agreement| match units(&agreement.earned) {
        _ if agreement.closed.is_empty() => units(&agreement.held),
        earned => earned.saturating_add(fee_paid(earned, fee_bp).unwrap_or(0)),
    };
    agreements.iter().map(cost).sum()
}

/// Returns the progress of a job's checks.
pub(crate) fn checks_of(job: &v1::Job) -> v1::VerificationSummary {
    job.array.as_ref().and_then(|array| array.verification.clone()).unwrap_or_default()
}
