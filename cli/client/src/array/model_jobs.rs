//! Keeps the operations for programs away from array jobs that run a language model, whose bundles
//! and task outputs have other formats.

use crate::{Error, Result};
use matrixai_proto::v1;
use matrixai_views::ModelJob;

/// Checks that an array job does not run a model. `consequence` completes the sentence "this is an
/// inference job, so ...".
///
/// # Errors
/// Fails for an inference job or a serving job, with a hint that names the command to use instead.
pub fn refuse_model_job(array: &v1::Array, consequence: &str) -> Result<()> {
    let Some(job) = ModelJob::of(array) else { return Ok(()) };
    let (kind, hint) = match job.is_serving {
        false => ("an inference job", ": "),
        true => ("a serving job", ": `matrixai serve` serves a model; for a batch in stages, "),
    };
    Err(Error::usage(format!("this is {kind}, so {consequence}")).with_hint(hint).with_hint(
        "`matrixai infer --out DIRECTORY` collects the answers and computes the missing ones, and \
         `matrixai proof verify DIRECTORY` checks them",
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_jobs_that_run_a_model_are_refused() {
        let array = |kind: &str| v1::Array {
            program: Some(v1::Program { kind: kind.to_owned(), ..Default::default() }),
            verification: (kind != "bundle").then(v1::VerificationSummary::default),
            ..Default::default()
        };
        assert!(refuse_model_job(&array("bundle"), "it has no log").is_ok());
        for (kind, start) in [
            ("inference", "this is an inference job, so it has no log: `matrixai infer --out "),
            ("serving", "this is a serving job, so it has no log: `matrixai serve` "),
        ] {
            let error = refuse_model_job(&array(kind), "it has no log").unwrap_err();
            assert!(error.message_with_hint().starts_with(start), "{error:#}");
        }
    }
}
