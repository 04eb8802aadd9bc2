//! Compares the reruns of verified programs with the original results (protocol.md §2.12).
//!
//! Every voter does this instead of the verifiers, so that no machine ever sees another's results.

mod results;
mod tolerance;

use crate::{
    findings::{Question, Unavailable},
    shared::Shared,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{
    State,
    arrays::Comparison,
    command::RerunFinding,
    ids::{JobId, NodeId},
};
use results::ResultReader;

impl Question for Comparison {
    type Key = (JobId, u32, u32);
    const CONCURRENT_MAX: usize = 4;

    fn due(state: &State, _: NodeId) -> impl Iterator<Item = Self> {
        state.comparisons()
    }

    fn key(&self) -> Self::Key {
        (self.job, self.check, self.attempt)
    }

    async fn answer(&self, shared: &Shared, state: &State) -> Result<Kind, Unavailable> {
        let Self { job, task, check, attempt, .. } = *self;
        let reader = ResultReader { artifacts: shared.artifacts(), state, job, task };
        let (finding, fuel) = compare(&reader, self).await?;
        let (job, finding) = (job.0.into(), finding.as_str().to_owned());
        Ok(Kind::RerunCompared(v1::RerunCompared { job, check, attempt, finding, fuel }))
    }
}

/// Returns the finding on a rerun, and the fuel that the rerun used.
async fn compare(
    reader: &ResultReader<'_>,
    due: &Comparison,
) -> Result<(RerunFinding, u64), Unavailable> {
    let Some(original) = reader.original(&due.original).await? else {
        return Ok((RerunFinding::BadOriginal, 0));
    };
    let Some(rerun) = reader.rerun(due.rerun).await? else {
        return Ok((RerunFinding::BadRerun, 0));
    };
    let confirms = reader.are_equal(&original, &rerun).await?;
    let confirms_dissent = match due.dissent {
        None => false,
        Some(dissent) => match reader.rerun(dissent).await? {
            Some(dissent) => reader.are_equal(&dissent, &rerun).await?,
            // The coordinators have lost a record that they once read, which is no machine's fault.
            None => confirms,
        },
    };
    let finding = match (confirms, confirms_dissent) {
        (true, false) => RerunFinding::Confirms,
        (false, true) => RerunFinding::ConfirmsDissent,
        (true, true) => RerunFinding::ConfirmsBoth,
        (false, false) => RerunFinding::Differs,
    };
    Ok((finding, rerun.fuel))
}
