//! Selects what `up` trains on: the digits example, a table, or a job file.

use crate::{args::UpArgs, inputs, output};
use matrixai_client::{
    Client, Error, Result,
    training::{
        job_file_text,
        language::{LanguageFile, LanguageJob, SyncMode},
        table::TableJob,
    },
};
use matrixai_proto::envelope::Signer;

/// The minimum number of workers: one computes, another replays for the proof, and a drilling work
/// unit needs three.
const WORKERS_MIN: usize = 3;
/// The maximum number of workers. More would only share the same few cores.
const WORKERS_MAX: usize = 32;
/// The default cores per worker. An MLP and step-synchronous training demonstrate splitting work by
/// speed, whereas a language model that trains in rounds needs machines of similar speed.
const UNEQUAL_CORES: [f64; 3] = [1.0, 0.5, 0.25];
const EQUAL_CORES: [f64; 3] = [1.0; 3];

#[derive(Debug)]
pub(super) enum DemoJob {
    Perceptron(Box<TableJob>),
    Language(Box<LanguageFile>, Box<LanguageJob>),
}

impl DemoJob {
    /// Returns the training job that the arguments select, and the cores of each worker.
    pub(super) fn from_args(args: &UpArgs) -> Result<(Self, Vec<f64>)> {
        let reader = inputs::reader();
        let file = args
            .job
            .as_ref()
            .map(|path| job_file_text(path).map(|text| (path, text)))
            .transpose()?;
        if let Some((path, text)) = &file
            && let Some(mut file) = LanguageFile::parse(path, text, &reader)?
        {
            let is_step = file.language.sync == Some(SyncMode::Step);
            let workers = workers(args, if is_step { UNEQUAL_CORES } else { EQUAL_CORES })?;
            file.order.machines = file.order.machines.or(Some(workers.len() as u32));
            file.order.rounds = args.rounds.or(file.order.rounds);
            file.language.seed = args.seed.or(file.language.seed);
            let prepared = tokio::task::block_in_place(|| file.prepare(&reader))?;
            output::note(&prepared.summary());
            return Ok((Self::Language(Box::new(file), Box::new(prepared)), workers));
        }
        let workers = workers(args, UNEQUAL_CORES)?;
        let mut job = match (&file, &args.csv) {
            (Some((path, text)), _) => TableJob::from_job_file(path, text, &reader)?,
            (None, Some(path)) => TableJob::from_table(path, args.label.as_deref(), &reader)?,
            (None, None) => TableJob::digits_example()?,
        };
        // The summary describes the job as its file defines it, before the overrides below.
        let summary = job.summary();
        job.order.machines = workers.len() as u32;
        job.spec.seed = args.seed.unwrap_or(job.spec.seed);
        if let Some(rounds) = args.rounds {
            job.spec.rounds = rounds;
            job.validate()?;
        }
        summary.iter().for_each(|summary| output::note(summary));
        Ok((Self::Perceptron(Box::new(job)), workers))
    }

    /// Submits the job and returns its id.
    pub(super) async fn submit(&self, client: &Client, buyer: &Signer) -> Result<Vec<u8>> {
        match self {
            Self::Perceptron(perceptron) => perceptron.submit(client, buyer).await,
            Self::Language(file, prepared) => {
                let rental = prepared.plan(client, buyer, &file.order).await?;
                prepared.submit(client, buyer, &rental).await
            }
        }
    }
}

fn workers(args: &UpArgs, default: [f64; 3]) -> Result<Vec<f64>> {
    let workers = args.workers.clone().unwrap_or_else(|| default.to_vec());
    let count = workers.len();
    if !(WORKERS_MIN..=WORKERS_MAX).contains(&count) {
        return Err(Error::usage(format!(
            "--workers names {count} workers: {WORKERS_MIN} to {WORKERS_MAX} are needed, e.g. \
             1,0.5,0.25"
        )));
    }
    if let Some(limit) = workers.iter().find(|limit| !(**limit > 0.0 && **limit <= 1.0)) {
        return Err(Error::usage(format!(
            "--workers: a limit of {limit} is out of range; each must be above 0 and at most 1 \
             core"
        )));
    }
    Ok(workers)
}
