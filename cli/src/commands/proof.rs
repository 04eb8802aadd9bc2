//! The `proof` subcommands, which download, show and verify proofs of training, and verify those of
//! inference. They also save and verify the receipts of the virtual machine.

use super::{CliContext, infer::open_source};
use crate::{
    args::ProofCommand,
    language::resources,
    output,
    proof::{self, wasm::WasmReceipt},
    terminal::Terminal,
};
use matrixai_client::{
    Error, Result,
    format::short_id,
    ids::IdKind,
    inference::InferenceSource,
    proof::{ReplayDepth, TrustAnchor, Verification},
};
use matrixai_infer::{
    Recomputation, is_batch_directory, is_staged_training_directory, save_training_records,
};
use matrixai_platform::console::quote;
use matrixai_views::VerifiedJob;
use serde_json::json;
use std::path::Path;

pub(crate) async fn run(context: &CliContext, subcommand: ProofCommand) -> Result<()> {
    match subcommand {
        ProofCommand::Make { folder, job: None } if is_staged_training_directory(&folder) => {
            complete_staged_training(context, &folder).await
        }
        ProofCommand::Show { folder } if is_staged_training_directory(&folder) => {
            let anchor = TrustAnchor::default();
            verify_staged_training(context, &folder, &anchor, ReplayDepth::Nothing, None)
        }
        ProofCommand::Verify { folder, quick, all, answers, model, cluster_id, coordinators }
            if answers.is_empty() && is_staged_training_directory(&folder) =>
        {
            let (anchor, depth) = (TrustAnchor { cluster_id, coordinators }, depth(quick, all));
            verify_staged_training(context, &folder, &anchor, depth, model.as_deref())
        }
        ProofCommand::Make { folder, job } => make(context, &folder, job.as_deref()).await,
        ProofCommand::Show { folder } if WasmReceipt(&folder).exists() => {
            let (found, verdict) =
                WasmReceipt(&folder).verify(&TrustAnchor::default(), ReplayDepth::Nothing);
            context.print_result(found.to_json(), verdict, || proof::verification_text(&found))
        }
        ProofCommand::Show { folder } if is_batch_directory(&folder) => {
            verify_batch(context, &folder, &TrustAnchor::default(), &Recomputation::Nothing, None)
        }
        ProofCommand::Show { folder } => proof::show(existing(&folder)?, context.format),
        ProofCommand::Verify { folder, quick, all, answers, model, cluster_id, coordinators }
            if is_batch_directory(&folder) =>
        {
            let recomputation = match (quick, all) {
                (true, _) => Recomputation::Nothing,
                (_, true) => Recomputation::Everything,
                _ if answers.is_empty() => Recomputation::Sample,
                _ => Recomputation::Requests(answers),
            };
            let anchor = TrustAnchor { cluster_id, coordinators };
            verify_batch(context, &folder, &anchor, &recomputation, model.as_deref())
        }
        ProofCommand::Verify { folder, answers, model, .. }
            if !answers.is_empty() || model.is_some() =>
        {
            let folder = existing(&folder)?.display();
            Err(Error::usage(format!("--answer and --model need a batch, and {folder} holds none")))
        }
        ProofCommand::Verify { folder, quick, all, cluster_id, coordinators, .. } => {
            let depth = depth(quick, all);
            let (anchor, receipt) =
                (TrustAnchor { cluster_id, coordinators }, WasmReceipt(&folder));
            let (found, verdict) = if receipt.exists() {
                receipt.verify(&anchor, depth)
            } else {
                Verification::of(existing(&folder)?, &anchor, depth, &Terminal)
            };
            context.print_result(found.to_json(), verdict, || proof::verification_text(&found))
        }
    }
}

const fn depth(quick: bool, all: bool) -> ReplayDepth {
    match (quick, all) {
        (true, _) => ReplayDepth::Nothing,
        (_, true) => ReplayDepth::Everything,
        _ => ReplayDepth::Challenged,
    }
}

/// Verifies an adapter that was trained in stages. Its base model is `model`, or else the one that
/// its configuration names.
fn verify_staged_training(
    context: &CliContext,
    folder: &Path,
    anchor: &TrustAnchor,
    depth: ReplayDepth,
    model: Option<&str>,
) -> Result<()> {
    let open = || {
        let name = model.map_or_else(|| folder.to_string_lossy(), Into::into);
        let source = InferenceSource::open(&name, None, &crate::inputs::reader());
        source.map(InferenceSource::without_adapter).map_err(|error| {
            error.with_hint("; --model names the base model's files, and --quick needs none")
        })
    };
    let thread_pool = || resources::thread_pool(None);
    let (found, verdict) =
        matrixai_infer::verify_training(folder, anchor, (depth, &thread_pool), open);
    context.print_result(found.to_json(), verdict, || proof::verification_text(&found))
}

/// Downloads the signed records that the proof of a training in stages lacks.
async fn complete_staged_training(context: &CliContext, folder: &Path) -> Result<()> {
    let jobs = save_training_records(&context.client().await?, folder).await?;
    let (jobs, name) = (jobs.iter().map(hex::encode).collect::<Vec<_>>(), folder.display());
    output::show(context.format, &json!({ "jobs": jobs, "folder": name.to_string() }), || {
        let name = name.to_string();
        format!("The proof is complete, and `matrixai proof verify {}` checks it.", quote(&name))
    });
    Ok(())
}

fn verify_batch(
    context: &CliContext,
    folder: &Path,
    anchor: &TrustAnchor,
    recomputation: &Recomputation,
    model: Option<&str>,
) -> Result<()> {
    let work = (recomputation, resources::thread_pool(None));
    let (found, verdict) = matrixai_infer::verify(folder, anchor, work, |settings| {
        open_source(settings, model, &crate::inputs::reader()).map_err(|error| {
            error.with_hint("; --model names the model's files, and --quick needs none")
        })
    });
    context.print_result(found.to_json(), verdict, || proof::verification_text(&found))
}

async fn make(context: &CliContext, folder: &Path, job: Option<&str>) -> Result<()> {
    let (existing_job, name) = (proof::job_of(folder), folder.display());
    let id = match (job, &existing_job) {
        (Some(job), _) => context.resolve_id(IdKind::Job, job).await?,
        (None, Some(existing_job)) => existing_job.clone(),
        (None, None) => {
            return Err(Error::usage(format!(
                "{name} has no receipt that names a job: give --job"
            )));
        }
    };
    if let Some(other) = existing_job.filter(|existing_job| *existing_job != id) {
        let other = short_id(&other);
        return Err(Error::usage(format!(
            "{name} holds the model of job {other}: choose another directory"
        )));
    }
    if is_staged_training_directory(folder) {
        return Err(Error::usage(format!(
            "{name} holds an adapter that was paid for: choose another directory"
        )));
    }
    let client = context.client().await?;
    let job = client.job(&id).await?;
    if job.array.as_ref().and_then(VerifiedJob::of).is_some_and(|of| of.is_wasm) {
        if job.array.as_ref().is_some_and(|array| array.royalties.is_some()) {
            let text =
                "this job has no receipt, because a replay needs listings that are sold by use";
            return Err(Error::refused(text).named("no_proof"));
        }
        let tasks = WasmReceipt(folder).save(&client, &id).await?;
        let value = json!({ "job": hex::encode(id), "folder": name.to_string(), "tasks": tasks });
        output::show(context.format, &value, || {
            let name = name.to_string();
            format!(
                "The receipt is saved, and `matrixai proof verify {}` replays it.",
                quote(&name)
            )
        });
        return Ok(());
    }
    let proven = proof::make(&client, &job, folder, folder, &[]).await?;
    output::show(context.format, &proven.value, || proven.text);
    Ok(())
}

/// Checks that the directory exists, so that a mistyped name is reported as a usage error instead
/// of a forgery.
fn existing(folder: &Path) -> Result<&Path> {
    if folder.is_dir() {
        Ok(folder)
    } else {
        Err(Error::usage(format!("{} is not a directory", folder.display())))
    }
}
