//! The model of an MLP training job: its weights, its evaluation, and its local recomputation.
//!
//! [`proof::make`](crate::proof::make) downloads the model of any settled training job, including a
//! language model, together with its proof.

mod evaluation;

pub use evaluation::{ClassCounts, Evaluation};

use crate::{Client, Error, Result, convert};
use matrixai_proto::v1;
use matrixai_training::{
    Context,
    dataset::Dataset,
    verify::{self, RecomputedTraining},
    weights::{Weights, to_safetensors},
};

/// Downloads the newest weights of an MLP, even while its job is running, and returns them as a
/// safetensors file.
///
/// # Errors
/// Fails if the job has no model yet or the client's key may not read it.
pub async fn download_safetensors(client: &Client, job: &v1::Job) -> Result<Vec<u8>> {
    if job.model.is_empty() {
        return Err(Error::refused(format!("job {} has no model yet", hex::encode(&job.id))));
    }
    let (client, job) = client.open_model_job(job).await?;
    let bytes = client.download(&job.model).await?;
    let spec = convert::spec(&job.spec.clone().unwrap_or_default())?;
    let weights = Weights::from_bytes(&spec, &bytes)
        .map_err(|error| Error::refused(format!("the model artifact cannot be read: {error}")))?;
    // A dataset encoded from a table contains the recipe that turns rows into inputs. Only such
    // datasets have a feature scale of 1.
    let table = match spec.perceptron().feature_scale {
        1 => matrixai_tables::recipe_of(&client.download(&spec.dataset).await?),
        _ => None,
    };
    let table = table.and_then(|recipe| serde_json::to_value(recipe).ok());
    to_safetensors(&spec, &weights, table).map_err(|error| {
        Error::refused(format!("the model does not fit its specification: {error}"))
    })
}

/// Repeats the training of an MLP on this machine, from the job's dataset and its logged beacon
/// value. The call blocks for as long as the training takes.
///
/// # Errors
/// Fails if the job has not been seeded yet or `data` is not its dataset.
pub fn recompute(job: &v1::Job, data: &[u8]) -> Result<RecomputedTraining> {
    let missing = |what: &str| Error::refused(format!("the job has no {what} yet"));
    let spec = convert::spec(&job.spec.clone().unwrap_or_default())?;
    let data = Dataset::parse(data, &spec).map_err(|error| Error::refused(error.to_string()))?;
    let context = Context {
        spec,
        job: job.id.as_slice().try_into().map_err(|_| missing("id"))?,
        beacon: job.beacon.as_slice().try_into().map_err(|_| missing("beacon"))?,
    };
    let keys = |round: u32, v: u32| {
        let row = job.rounds.iter().find(|row| row.round == round.saturating_add(1));
        let key = row.and_then(|row| row.machine_keys.get(v as usize));
        key.and_then(|key| key.as_slice().try_into().ok()).unwrap_or([0; 32])
    };
    verify::recompute(&context, &data, &keys, &mut || Ok(()))
        .map_err(|error| Error::refused(error.to_string()))
}
