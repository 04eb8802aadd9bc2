//! A language model's training on a cluster, from the plan to the folder with the model and its proof.

use super::{
    Prepared,
    crew::{Candidate, Crew},
    out_folder, prepare,
    rental::{Rental, with_shared_batch},
    work::{self, Work},
};
use crate::{
    args::{MarketWishes, TrainArgs},
    client::{Client, ask},
    error::{CliError, Result},
    money, output, proof, question, result, transfer,
    verbs::{Desk, market::shown::split_speed, own_account, progress},
};
use matrixai_coordinator::views;
use matrixai_language::rounds::delta;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::language::LanguageSpec;
use serde_json::json;
use std::{path::Path, sync::LazyLock};

/// Offers that a crew is chosen from: those whose speed costs least.
const OFFERS_SEEN: u32 = 100;
/// Rounds whose checkpoints and deltas a member must have room for: about as many as a long training has.
const ROUNDS_KEPT: u64 = 34;
/// The longest round trip of a machine in the coordinators' own network, in microseconds. Home connections take several times as long.
const NEARBY_US: u64 = 2_000;

/// The gain of this computer's processor, which is timed when the first machine with the same processor is offered.
static LOCAL_GAIN: LazyLock<Option<f64>> = LazyLock::new(work::measure_gain);

/// `matrixai train` without `--here`.
pub(crate) async fn train(desk: &Desk, args: TrainArgs) -> Result<()> {
    // Before a model is fetched for minutes.
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let mut prepared = tokio::task::block_in_place(|| prepare(&args.wishes))?;
    prepared.name = args.market.name.clone().unwrap_or(prepared.name);
    run(desk, (&client, &signer), &prepared, &args.market, args.out.as_deref()).await
}

/// Says what it will do and cost, asks, trains, and writes the folder.
pub(crate) async fn run(
    desk: &Desk,
    (client, signer): (&Client, &Signer),
    prepared: &Prepared,
    wishes: &MarketWishes,
    out: Option<&Path>,
) -> Result<()> {
    let rental = plan(client, signer, prepared, wishes).await?;
    let summary = [prepared.summary.clone(), rental.lines(wishes.public)].concat().join("\n");
    if wishes.plan {
        let mut value = rental.value();
        value["name"] = json!(prepared.name);
        value["summary"] = json!(summary);
        value["examples"] = json!(prepared.tokens.trained_on());
        value["tokens"] = json!(prepared.tokens.tokens());
        output::show(desk.format, &value, || summary);
        return Ok(());
    }
    let folder = (!wishes.detach).then(|| out_folder(out, &prepared.name)).transpose()?;
    folder.iter().try_for_each(|folder| prepared.papers.check(folder))?;
    question::announce(&summary, wishes.yes)?;
    attend(desk, client, &submit(client, signer, prepared, &rental, wishes.public).await?, folder.as_deref()).await
}

/// Follows a training that was submitted, and writes its folder; without a folder it only names the job.
pub(crate) async fn attend(desk: &Desk, client: &Client, id: &[u8], folder: Option<&Path>) -> Result<()> {
    let (whole, short) = (hex::encode(id), output::short(id));
    let Some(folder) = folder else {
        output::show(desk.format, &json!({ "job": whole }), || format!("submitted job {whole}"));
        return Ok(());
    };
    output::note(&format!(
        "Job {short} goes on without this terminal.\n  matrixai stop {short}\n  matrixai proof make {} --job {short}   # once it is done",
        folder.display()
    ));
    deliver(desk, client, &progress::watched(client, id).await?, folder).await
}

/// Writes the model of a closed training with its proof, and prints the receipt.
pub(crate) async fn deliver(desk: &Desk, client: &Client, job: &v1::Job, folder: &Path) -> Result<()> {
    if job.state != "settled" {
        let refusal = CliError::refused(format!("there is no model, since {}", progress::closed(job)));
        return desk.conclude(result::receipt(job), Err(refusal.named(job.state.clone())), || result::page(job));
    }
    let mut proven = proof::make(client, job, folder).await?;
    proven.value["model_path"] = json!(folder);
    let diverged = views::diverged_at_step(job).map(|step| {
        let text = format!("it diverged at step {step}, and the model is the checkpoint before: lower --learning-rate");
        CliError::refused(text).named("diverged")
    });
    let next = match job.spec.as_ref().is_some_and(|spec| spec.language.is_some()) {
        true => format!("generate {folder:?} \"PROMPT\""),
        false => format!("predict {:?} FILE.csv", folder.join("model.safetensors")),
    };
    desk.conclude(proven.value, diverged.map_or(Ok(()), Err), || {
        let (page, conditions) = (result::page(job), proven.conditions.trim_end());
        format!("{page}{conditions}\nModel     {}\nNext      matrixai {next}", folder.display())
    })
}

/// Chooses machines among those that are offered to this buyer now.
pub(crate) async fn plan(
    client: &Client,
    buyer: &Signer,
    prepared: &Prepared,
    wishes: &MarketWishes,
) -> Result<Rental> {
    let language = prepared.spec.language().expect("a language model is prepared");
    let account = own_account(client, buyer).await?;
    let mut needs = needs(language, prepared.spec.dataset_bytes);
    if let Some(price) = &wishes.price_limit {
        needs.push_str(&format!(" && price <= {}", money::mai(money::parse_mai(price)?)));
    }
    if let Some(query) = &wishes.query {
        needs = format!("({query}) && {needs}");
    }
    let query = format!("{needs} && fma == \"yes\" && owner != \"{}\"", hex::encode(&account));
    let search = v1::SearchOffersRequest { query, per_page: OFFERS_SEEN, buyer: account, ..Default::default() };
    let listings = ask!(client, market_client::MarketClient.search_offers, search.clone())?.listings;
    let offered: Vec<Candidate> = listings.iter().filter_map(candidate).collect();
    let found = output::count(offered.len() as u64, "measured machine");
    let crew = Crew::of(offered, wishes.machines).ok_or_else(|| {
        let wanted = output::count(wishes.machines.unwrap_or(2).max(2).into(), "machine");
        CliError::refused(format!(
            "it needs {wanted} of at least two other owners, and the market has {found} with {needs}: \
             see `matrixai market list`, or train on this machine with --here"
        ))
        .named("no_machines")
    })?;
    let wishes = MarketWishes { query: Some(needs), ..wishes.clone() };
    let policy = ask!(client, cluster_client::ClusterClient.get_policy, v1::GetPolicyRequest {})?;
    let alone = match prepared.are_steps_ours {
        true => with_shared_batch(&prepared.spec, crew.machines),
        false => prepared.spec.clone(),
    };
    let work = Work::of(language, work::counted_share(&prepared.tokens));
    Rental::of(&alone, &work, crew, &wishes, policy.fee_bp)
}

/// Stores data, papers and what no hub has, then submits; answers the job's id.
pub(crate) async fn submit(
    client: &Client,
    buyer: &Signer,
    prepared: &Prepared,
    rental: &Rental,
    public: bool,
) -> Result<Vec<u8>> {
    let readers = transfer::Readers::of_training(client, public).await?;
    let store = transfer::Store { client, signer: buyer, readers };
    store.put(&prepared.tokens.to_bytes()).await?;
    for path in &prepared.files {
        let bytes = std::fs::read(path).map_err(|error| CliError::local(&format!("read {}", path.display()), error))?;
        store.put(&bytes).await?;
    }
    let mut spec = v1::TrainingSpec::from(&rental.spec);
    spec.language.get_or_insert_default().papers = store.put(&prepared.papers.to_bytes()).await?.into();
    let command = v1::SubmitTraining {
        name: prepared.name.clone(),
        spec: Some(spec),
        order: Some(rental.order.clone()),
        vault: readers.vault(),
    };
    client.submit_one(buyer, Kind::SubmitTraining(command)).await
}

/// Memory and disk of a member, as a query.
fn needs(language: &LanguageSpec, dataset_bytes: u64) -> String {
    let kept = ROUNDS_KEPT * (8 * language.trainable_parameters() + 3 * delta::bytes(language));
    let [ram, disk] = [language.memory_bytes(), language.start_bytes() + kept].map(|bytes| bytes + dataset_bytes);
    format!("ram >= {}GiB && disk >= {}GiB", ram.div_ceil(1 << 30), disk.div_ceil(1 << 30))
}

fn candidate(listing: &v1::Listing) -> Option<Candidate> {
    let (offer, machine) = (listing.offer.as_ref()?, listing.machine.as_ref()?);
    let speed = split_speed(machine)?;
    let is_like_ours =
        machine.inventory.as_ref().is_some_and(|inventory| work::is_local_processor(&inventory.cpu_model));
    let price = money::units(&offer.price_per_hour);
    (!speed.provisional && speed.ops_per_s > 0).then(|| Candidate {
        owner: offer.owner.clone(),
        price,
        speed: speed.ops_per_s,
        gain: is_like_ours.then(|| *LOCAL_GAIN).flatten().unwrap_or(work::USUAL_GAIN),
        is_nearby: (1..=NEARBY_US).contains(&machine.round_trip_us),
    })
}
