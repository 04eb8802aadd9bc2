//! What `up` trains: the digits, a table, or what a job file names.

use crate::{
    args::UpArgs,
    client::Client,
    error::{CliError, Result},
    jobfile::{self, Job},
    language::{PreparedTraining, cluster, jobfile::LanguageFile},
    output,
    verbs::job,
};
use matrixai_proto::envelope::Signer;

/// Machines that a proof needs: one computes, another replays, and a unit of drilling goes to three.
const WORKERS_MIN: usize = 3;
/// More would only share the same few cores of one machine.
const WORKERS_MAX: usize = 32;
/// Cores of the workers: a perceptron shows how work is split by speed, and a language model wants machines of like speed.
const UNLIKE: [f64; 3] = [1.0, 0.5, 0.25];
const ALIKE: [f64; 3] = [1.0; 3];

#[derive(Debug)]
pub(super) enum FirstTraining {
    Perceptron(Box<Job>),
    Language(Box<LanguageFile>, Box<PreparedTraining>),
}

impl FirstTraining {
    /// The training, and the cores of each worker.
    pub(super) fn wanted(args: &UpArgs) -> Result<(Self, Vec<f64>)> {
        let file = args.job.as_ref().map(|path| jobfile::text(path).map(|text| (path, text))).transpose()?;
        if let Some((path, text)) = &file
            && let Some(mut file) = LanguageFile::read(path, text)?
        {
            let workers = workers(args, ALIKE)?;
            file.order.machines = file.order.machines.or(Some(workers.len() as u32));
            file.order.rounds = args.rounds.or(file.order.rounds);
            file.language.seed = args.seed.or(file.language.seed);
            let prepared = file.prepare()?;
            output::note(&prepared.summary.join("\n"));
            return Ok((Self::Language(Box::new(file), Box::new(prepared)), workers));
        }
        let workers = workers(args, UNLIKE)?;
        let mut job = match (&file, &args.csv) {
            (Some((path, text)), _) => jobfile::read(path, text)?,
            (None, Some(path)) => jobfile::of_csv(path, args.label.as_deref())?,
            (None, None) => jobfile::assemble(&jobfile::parse(jobfile::DIGITS_TOML)?, jobfile::DIGITS_CSV_GZ.to_vec())?,
        };
        job.order.machines = workers.len() as u32;
        job.spec.seed = args.seed.unwrap_or(job.spec.seed);
        if let Some(rounds) = args.rounds {
            job.spec.rounds = rounds;
            jobfile::check(&job.spec, &job.data)?;
        }
        job.summary.iter().for_each(|summary| output::note(summary));
        Ok((Self::Perceptron(Box::new(job)), workers))
    }

    /// Answers the job's id.
    pub(super) async fn submit(&self, client: &Client, buyer: &Signer) -> Result<Vec<u8>> {
        match self {
            Self::Perceptron(perceptron) => job::submit(client, buyer, perceptron).await,
            Self::Language(file, prepared) => {
                let rental = cluster::plan(client, buyer, prepared, &file.order).await?;
                cluster::submit(client, buyer, prepared, &rental, file.order.public).await
            }
        }
    }
}

fn workers(args: &UpArgs, usual: [f64; 3]) -> Result<Vec<f64>> {
    let workers = args.workers.clone().unwrap_or_else(|| usual.to_vec());
    let count = workers.len();
    if !(WORKERS_MIN..=WORKERS_MAX).contains(&count) {
        return Err(CliError::usage(format!(
            "--workers names {count} workers: {WORKERS_MIN} to {WORKERS_MAX} are needed, e.g. 1,0.5,0.25"
        )));
    }
    if let Some(limit) = workers.iter().find(|limit| !(**limit > 0.0 && **limit <= 1.0)) {
        return Err(CliError::usage(format!("--workers: a limit of {limit} is not above 0 and at most 1 core")));
    }
    Ok(workers)
}
