//! Plans, starts and retries the array jobs of the pages, as `run --plan`, `run --detach` and
//! `job retry` do.

use crate::commands::dry_run::DryRunReport;
use matrixai_client::{
    Client, Result, Signer,
    array::{ArraySpec, PreparedArray, RentalSpec, Verify},
    money::mai,
};
use matrixai_pages::{ArrayRequest, JobPlan};
use std::num::NonZeroU32;

/// Returns the plan of a job, or the refusal that starting it would get.
pub(super) async fn plan(
    client: &Client,
    signer: &Signer,
    request: ArrayRequest,
) -> Result<JobPlan> {
    describe(client, signer, prepare(client, request)?).await
}

async fn describe(client: &Client, signer: &Signer, array: PreparedArray) -> Result<JobPlan> {
    let dry_run = client.dry_run(signer, array).await?;
    let summary = DryRunReport::of(&dry_run).summary();
    dry_run.placement.map(|_| JobPlan { name: Some(dry_run.array.command.name), summary })
}

/// Starts a job and returns its id.
pub(super) async fn start(
    client: &Client,
    signer: &Signer,
    request: ArrayRequest,
) -> Result<Vec<u8>> {
    let mut array = prepare(client, request)?;
    array.save_changed_files();
    submit(client, signer, array).await
}

/// Reruns the unsuccessful tasks of a job under its project, and returns the id of the new job.
pub(super) async fn retry(
    client: &Client,
    signer: &Signer,
    job: &[u8],
    budget: Option<u128>,
) -> Result<Vec<u8>> {
    let client = &client.clone().with_project(&client.job(job).await?.project)?;
    submit(client, signer, prepare_retry(client, signer, job, budget).await?).await
}

/// Returns the plan of the job that [`retry`] would start.
pub(super) async fn plan_retry(
    client: &Client,
    signer: &Signer,
    job: &[u8],
    budget: Option<u128>,
) -> Result<JobPlan> {
    describe(client, signer, prepare_retry(client, signer, job, budget).await?).await
}

async fn prepare_retry(
    client: &Client,
    signer: &Signer,
    job: &[u8],
    budget: Option<u128>,
) -> Result<PreparedArray> {
    let mut array = client.prepare_retry(signer, &client.job(job).await?).await?;
    if let Some(budget) = budget {
        array.rent_within(mai(budget))?;
    }
    Ok(array)
}

async fn submit(client: &Client, signer: &Signer, array: PreparedArray) -> Result<Vec<u8>> {
    let plan = client.plan_arrays(signer, vec![array]).await?;
    Ok(plan.submit(client, signer).await?.remove(0).id)
}

fn prepare(client: &Client, request: ArrayRequest) -> Result<PreparedArray> {
    let inputs = Vec::from_iter(request.needs_directory_as_input().then(|| ".".into()));
    let module_name =
        request.wasm.as_ref().map(|of| ArraySpec::new([of.display().to_string()]).name);
    let defaults = ArraySpec::new(request.command);
    let spec = ArraySpec {
        // Names are public, so an encrypted job is not named after its program.
        name: request.name.or(module_name).unwrap_or(if request.trust.is_empty() {
            defaults.name
        } else {
            "job".to_owned()
        }),
        trust: request.trust,
        image: request.image,
        wasm: request.wasm,
        seed: request.seed,
        verify: request.verify.map(Verify::Share),
        tolerance: request.tolerance,
        requirements: request.requirements,
        no_folder: !request.uploads_directory,
        inputs,
        outputs: request.outputs,
        tasks: request.tasks,
        cores: request.cores.map_or(defaults.cores, NonZeroU32::get),
        gpus: request.gpus.unwrap_or(defaults.gpus),
        rent: request.budget.map(|budget| RentalSpec::with_budget(mai(budget))),
        query: request.query,
        ..defaults
    };
    spec.prepare(&request.directory, client.observer())
}
