//! Trains a language model on a cluster, from planning to writing the model and its proof.

use super::{
    PreparedTraining, output_directory, prepare,
    rental::{RentalPlan, with_shared_batch},
    selection::{Candidate, MachineSelection},
    work::{self, TrainingCost},
};
use crate::{
    args::{MarketOptions, TrainArgs},
    commands::{CliContext, market::display::split_speed, progress},
    confirm, output, proof, result,
};
use matrixai_client::{
    Client, Error, Result, ask,
    format::{count, short_id},
    money, transfer,
};
use matrixai_language::rounds::delta;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::language::LanguageSpec;
use matrixai_views as views;
use serde_json::json;
use std::{path::Path, sync::LazyLock};

/// The number of offers from which machines are selected, taken in order of price per unit of
/// speed.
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

/// Runs `matrixai train` without `--here`.
pub(crate) async fn train(context: &CliContext, args: TrainArgs) -> Result<()> {
    // Connect first, so that a connection error appears before a download that may take minutes.
    let (client, signer) = (context.client().await?, context.signer()?);
    let mut prepared = tokio::task::block_in_place(|| prepare(&args.wishes))?;
    prepared.name = args.market.name.clone().unwrap_or(prepared.name);
    run(context, (&client, &signer), &prepared, &args.market, args.out.as_deref()).await
}

/// Prints the plan and its cost, asks for confirmation, runs the training job and writes the output
/// directory.
pub(crate) async fn run(
    context: &CliContext,
    (client, signer): (&Client, &Signer),
    prepared: &PreparedTraining,
    options: &MarketOptions,
    out: Option<&Path>,
) -> Result<()> {
    let rental = plan(client, signer, prepared, options).await?;
    let summary =
        [prepared.summary.clone(), rental.summary_lines(options.public)].concat().join("\n");
    if options.plan {
        let mut value = rental.to_json();
        value["name"] = json!(prepared.name);
        value["summary"] = json!(summary);
        value["examples"] = json!(prepared.tokens.training_len());
        value["tokens"] = json!(prepared.tokens.tokens());
        output::show(context.format, &value, || summary);
        return Ok(());
    }
    let directory = (!options.detach).then(|| output_directory(out, &prepared.name)).transpose()?;
    directory.iter().try_for_each(|directory| prepared.metadata.check(directory))?;
    confirm::announce(&summary, options.yes)?;
    follow_job(
        context,
        client,
        &submit(client, signer, prepared, &rental, options.public).await?,
        directory.as_deref(),
    )
    .await
}

/// Follows a submitted training job and writes its output directory. Without a directory, it only
/// prints the job id.
pub(crate) async fn follow_job(
    context: &CliContext,
    client: &Client,
    id: &[u8],
    directory: Option<&Path>,
) -> Result<()> {
    let (full_id, short) = (hex::encode(id), short_id(id));
    let Some(directory) = directory else {
        output::show(context.format, &json!({ "job": full_id }), || {
            format!("submitted job {full_id}")
        });
        return Ok(());
    };
    output::note(&format!(
        "Job {short} keeps running if you close this terminal.\n  matrixai stop {short}\n  \
         matrixai proof make {} --job {short}   # once it is done",
        directory.display()
    ));
    save_results(context, client, &progress::watch_progress(client, id).await?, directory).await
}

/// Writes the model and proof of a finished training job, and prints the receipt.
pub(crate) async fn save_results(
    context: &CliContext,
    client: &Client,
    job: &v1::Job,
    directory: &Path,
) -> Result<()> {
    if job.state != "settled" {
        let refusal =
            Error::refused(format!("there is no model, since {}", progress::describe_end(job)));
        return context.print_result(
            result::receipt(job),
            Err(refusal.named(job.state.clone())),
            || result::receipt_text(job),
        );
    }
    let mut proven = proof::make(client, job, directory).await?;
    proven.value["model_path"] = json!(directory);
    let diverged = views::diverged_at_step(job).map(|step| {
        let text = format!(
            "training diverged at step {step}, so the model is the previous checkpoint: lower \
             --learning-rate"
        );
        Error::refused(text).named("diverged")
    });
    let next = match job.spec.as_ref().is_some_and(|spec| spec.language.is_some()) {
        true => format!("generate {directory:?} \"PROMPT\""),
        false => format!("predict {:?} FILE.csv", directory.join("model.safetensors")),
    };
    context.print_result(proven.value, diverged.map_or(Ok(()), Err), || {
        let (page, conditions) = (result::receipt_text(job), proven.conditions.trim_end());
        format!("{page}{conditions}\nModel     {}\nNext      matrixai {next}", directory.display())
    })
}

/// Selects machines from those currently offered to this buyer and plans their rental.
pub(crate) async fn plan(
    client: &Client,
    buyer: &Signer,
    prepared: &PreparedTraining,
    options: &MarketOptions,
) -> Result<RentalPlan> {
    let language = prepared.spec.language().expect("a language model is prepared");
    let account = client.own_account(buyer).await?;
    let mut requirements = requirements(language, prepared.spec.dataset_bytes);
    if let Some(price) = &options.price_limit {
        requirements.push_str(&format!(" && price <= {}", money::mai(money::parse_mai(price)?)));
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
             with {requirements}: see `matrixai market list`, or train on this machine with --here"
        ))
        .named("no_machines")
    })?;
    let options = MarketOptions { query: Some(requirements), ..options.clone() };
    let policy = ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?;
    let single_machine = match prepared.uses_default_steps {
        true => with_shared_batch(&prepared.spec, selection.machines),
        false => prepared.spec.clone(),
    };
    let work = TrainingCost::of(language, work::counted_share(&prepared.tokens));
    RentalPlan::of(&single_machine, &work, selection, &options, policy.fee_bp)
}

/// Uploads the dataset, the model metadata and any weights that are not on the Hugging Face Hub,
/// then submits the job and returns its id.
pub(crate) async fn submit(
    client: &Client,
    buyer: &Signer,
    prepared: &PreparedTraining,
    rental: &RentalPlan,
    public: bool,
) -> Result<Vec<u8>> {
    let readers = transfer::Readers::of_training(client, public).await?;
    let store = transfer::Uploader { client, signer: buyer, readers };
    store.put(&prepared.tokens.to_bytes()).await?;
    for path in &prepared.files {
        let bytes = std::fs::read(path)
            .map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
        store.put(&bytes).await?;
    }
    let mut spec = v1::TrainingSpec::from(&rental.spec);
    spec.language.get_or_insert_default().papers =
        store.put(&prepared.metadata.to_bytes()).await?.into();
    let command = v1::SubmitTraining {
        name: prepared.name.clone(),
        spec: Some(spec),
        order: Some(rental.order.clone()),
        vault: readers.vault(),
    };
    client.submit_one(buyer, Kind::SubmitTraining(command)).await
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
