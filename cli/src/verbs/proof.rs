//! Proofs of trainings: make, show, verify.

use super::{Desk, ids::Of};
use crate::{
    args::ProofVerb,
    error::{CliError, Result},
    output,
    proof::{self, ReplayDepth, TrustAnchor, Verification},
    result, transfer,
};
use std::path::Path;

pub(crate) async fn run(desk: &Desk, verb: ProofVerb) -> Result<()> {
    match verb {
        ProofVerb::Make { folder, job } => make(desk, &folder, job.as_deref()).await,
        ProofVerb::Show { folder } => proof::show(existing(&folder)?, desk.format),
        ProofVerb::Verify { folder, quick, all, cluster_id, coordinators } => {
            let depth = match (quick, all) {
                (true, _) => ReplayDepth::Nothing,
                (_, true) => ReplayDepth::Everything,
                _ => ReplayDepth::Challenged,
            };
            let (found, verdict) =
                Verification::of(existing(&folder)?, &TrustAnchor { cluster_id, coordinators }, depth);
            desk.conclude(found.value(), verdict, || found.text())
        }
    }
}

async fn make(desk: &Desk, folder: &Path, job: Option<&str>) -> Result<()> {
    let (held, name) = (proof::job_of(folder), folder.display());
    let id = match (job, &held) {
        (Some(job), _) => desk.id(Of::Job, job).await?,
        (None, Some(held)) => held.clone(),
        (None, None) => return Err(CliError::usage(format!("{name} has no receipt that names a job: give --job"))),
    };
    if let Some(other) = held.filter(|held| *held != id) {
        let other = output::short(&other);
        return Err(CliError::usage(format!("{name} holds the model of job {other}: name another folder")));
    }
    let client = desk.client().await?;
    let job = transfer::job(&client, &id).await?;
    let proven = proof::make(&client, &job, folder).await?;
    output::show(desk.format, &proven.value, || format!("{}{}Folder    {name}", result::page(&job), proven.conditions));
    Ok(())
}

/// A mistyped name is wrong usage, not a forgery.
fn existing(folder: &Path) -> Result<&Path> {
    if folder.is_dir() { Ok(folder) } else { Err(CliError::usage(format!("{} is no folder", folder.display()))) }
}
