//! Plans a language model's training job on the machines that are on offer, and submits it.

use super::{
    preparation::LanguageJob,
    rental::{RentalPlan, with_shared_batch},
    selection::{Candidate, MachineSelection},
    work::{self, TrainingCost},
};
use crate::{
    Client, Error, Result, ask,
    format::count,
    money,
    training::{RentalOptions, split_speed},
    transfer,
};
use matrixai_language::rounds::delta;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::language::LanguageSpec;
use std::sync::LazyLock;

/// The number of market offers from which training machines are selected, taken in order of price
/// per unit of speed.
const OFFERS_CONSIDERED: u32 = 100;
/// The number of rounds whose checkpoints and deltas must fit on a member's disk. A long training
/// job has about this many rounds.
const ROUNDS_STORED: u64 = 34;
/// The longest round-trip time, in microseconds, of a machine on the coordinators' own network.
/// Home connections take several times as long.
const NEARBY_ROUND_TRIP_US: u64 = 2_000;

/// The ratio of training speed to `fgemm` speed on the local CPU. It is measured when the first
/// machine with the same CPU model is offered.
static LOCAL_GAIN: LazyLock<Option<f64>> = LazyLock::new(work::measure_gain);

impl LanguageJob {
    /// Selects machines from those currently offered to this buyer, and plans their rental.
    /// Planning changes nothing on the cluster.
    ///
    /// # Errors
    /// Fails with the name `no_machines` if too few suitable machines are offered, and with
    /// `total_too_low` if the spending limit does not cover the expected time. Also fails if the
    /// job exceeds a cluster's limits.
    pub async fn plan(
        &self,
        client: &Client,
        buyer: &Signer,
        options: &RentalOptions,
    ) -> Result<RentalPlan> {
        let language = self.language();
        let account = client.own_account(buyer).await?;
        let mut requirements = requirements(language, self.spec.dataset_bytes);
        if let Some(price) = &options.price_limit {
            requirements
                .push_str(&format!(" && price <= {}", money::mai(money::parse_mai(price)?)));
        }
        if let Some(query) = &options.query {
            requirements = format!("({query}) && {requirements}");
        }
        let query =
            format!("{requirements} && fma == \"yes\" && owner != \"{}\"", hex::encode(&account));
        let search = v1::SearchOffersRequest {
            query,
            per_page: OFFERS_CONSIDERED,
            buyer: account,
            ..Default::default()
        };
        let listings =
            ask!(client, market_client::MarketClient.search_offers, search.clone())?.listings;
        let offered: Vec<Candidate> = listings.iter().filter_map(candidate).collect();
        let found = count(offered.len() as u64, "measured machine");
        let selection = MachineSelection::select(offered, options.machines).ok_or_else(|| {
            let wanted = count(options.machines.unwrap_or(2).max(2).into(), "machine");
            Error::refused(format!(
                "the job needs {wanted} from at least two other owners, but the market has {found} \
             with {requirements}"
            ))
            .with_hint(": see `matrixai market list`, or train on this machine with --here")
            .named("no_machines")
        })?;
        let options = RentalOptions { query: Some(requirements), ..options.clone() };
        let policy =
            ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?;
        let single_machine = match self.uses_default_steps {
            true => with_shared_batch(&self.spec, selection.machines),
            false => self.spec.clone(),
        };
        let work = TrainingCost::of(language, work::counted_share(&self.tokens));
        RentalPlan::of(&single_machine, &work, selection, &options, policy.fee_bp)
    }

    /// Describes the job and its plan, as a user should see them before funds are reserved.
    pub fn summary_with(&self, plan: &RentalPlan) -> String {
        [self.summary.clone(), plan.summary_lines(self.public)].concat().join("\n")
    }

    /// Uploads the dataset, the model metadata and any weights that are not on the Hugging Face
    /// Hub, then submits the job and returns its id. `plan` must be a plan of this job.
    ///
    /// # Errors
    /// Fails if an upload fails or the cluster refuses the job. After an error of the kind
    /// [`Unknown`](crate::ErrorKind::Unknown), the job may exist.
    pub async fn submit(
        &self,
        client: &Client,
        buyer: &Signer,
        plan: &RentalPlan,
    ) -> Result<Vec<u8>> {
        let readers = transfer::Readers::of_training(client, self.public).await?;
        let uploader = transfer::Uploader { client, signer: buyer, readers };
        uploader.put(&self.tokens.to_bytes()).await?;
        for path in &self.uploads {
            uploader.put_model_file(path).await?;
        }
        let mut spec = v1::TrainingSpec::from(&plan.spec);
        spec.language.get_or_insert_default().papers =
            uploader.put(&self.metadata.to_bytes()).await?.into();
        let command = v1::SubmitTraining {
            name: self.name.clone(),
            spec: Some(spec),
            order: Some(plan.order.clone()),
            vault: readers.vault(),
        };
        client.submit_one(buyer, Kind::SubmitTraining(command)).await
    }
}

/// Returns a market query for the memory and disk space that each member needs.
fn requirements(language: &LanguageSpec, dataset_bytes: u64) -> String {
    let kept = ROUNDS_STORED * (8 * language.trainable_parameters() + 3 * delta::bytes(language));
    let [ram, disk] =
        [language.memory_bytes(), language.start_bytes() + kept].map(|bytes| bytes + dataset_bytes);
    format!("ram >= {}GiB && disk >= {}GiB", ram.div_ceil(1 << 30), disk.div_ceil(1 << 30))
}

fn candidate(listing: &v1::Listing) -> Option<Candidate> {
    let (offer, machine) = (listing.offer.as_ref()?, listing.machine.as_ref()?);
    let speed = split_speed(machine)?;
    let has_local_cpu = machine
        .inventory
        .as_ref()
        .is_some_and(|inventory| work::is_local_cpu(&inventory.cpu_model));
    let price = money::units(&offer.price_per_hour);
    (!speed.provisional && speed.ops_per_s > 0).then(|| Candidate {
        owner: offer.owner.clone(),
        price,
        speed: speed.ops_per_s,
        gain: has_local_cpu.then(|| *LOCAL_GAIN).flatten().unwrap_or(work::DEFAULT_GAIN),
        is_nearby: (1..=NEARBY_ROUND_TRIP_US).contains(&machine.round_trip_us),
    })
}
