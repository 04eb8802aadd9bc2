//! The kind and the checks of an array job that runs a language model, as JSON and as text.

use matrixai_proto::v1;
use matrixai_protocol::array::Work;
use serde_json::{Value, json};

/// An array job that answers a batch of requests or serves a model.
#[derive(Debug, Clone, Copy)]
pub struct ModelJob<'a> {
    /// Whether the job answers requests from a stream instead of a batch.
    pub is_serving: bool,
    /// The progress of the checks of the job's answers.
    pub checks: &'a v1::VerificationSummary,
}

impl<'a> ModelJob<'a> {
    /// Returns `None` unless the array job runs a model.
    pub fn of(array: &'a v1::Array) -> Option<Self> {
        let is_serving = array.program.as_ref().is_some_and(|of| of.kind == Work::Serving.kind());
        array.verification.as_ref().map(|checks| Self { is_serving, checks })
    }

    /// Returns the job's kind, which is "inference" or "serving".
    pub fn kind(self) -> &'static str {
        if self.is_serving { Work::Serving.kind() } else { Work::Inference.kind() }
    }

    /// Returns the verb for a serving job's progress, which is "served" once `job` has ended.
    pub const fn serving_verb(job: &v1::Job) -> &'static str {
        if job.closed_ms == 0 { "serving" } else { "served" }
    }

    /// Returns whether a job has served a model until its buyer released the machine. The ledger records
    /// that as a cancellation, although it is the normal end of such a job, so it is shown as "ended".
    pub fn is_released(job: &v1::Job) -> bool {
        let program = job.array.as_ref().and_then(|array| array.program.as_ref());
        job.state == "cancelled" && program.is_some_and(|of| of.kind == Work::Serving.kind())
    }

    /// Returns whether machines of the answering machine's own owner may have confirmed answers. The ledger elects
    /// them only in a job that waits for no rented verifier.
    pub fn is_checked_in_house(self) -> bool {
        self.checks.equal > 0 && self.checks.terms.is_some_and(|terms| terms.verifier_wait_s == 0)
    }

    /// Summarises the checks, as in `8 sampled, 6 equal, 2 unchecked`.
    pub fn checks_text(self) -> String {
        let v1::VerificationSummary { checks, equal, open, unchecked, .. } = *self.checks;
        let machines = |ids: &[Vec<u8>], verdict| match ids.len() {
            0 => None,
            1 => Some(format!("1 machine {verdict}")),
            count => Some(format!("{count} machines {verdict}")),
        };
        let place = if self.is_checked_in_house() { " in-house" } else { "" };
        let parts = [
            Some(format!("{checks} sampled")),
            (checks > 0).then(|| format!("{equal} equal{place}")),
            (open > 0).then(|| format!("{open} open")),
            (unchecked > 0).then(|| format!("{unchecked} unchecked")),
            machines(&self.checks.rejected, "rejected"),
            machines(&self.checks.disputed, "disputed"),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    /// Returns the JSON view of the checks. `share` is the probability with which the beacon
    /// samples an answer of a batch.
    pub fn checks_json(self) -> Value {
        let ids = |ids: &[Vec<u8>]| ids.iter().map(hex::encode).collect::<Value>();
        let mut value = json!({
            "share": f64::from(self.checks.terms.unwrap_or_default().share_e6) / 1e6,
            "checks": self.checks.checks,
            "equal": self.checks.equal,
            "open": self.checks.open,
            "waiting": self.checks.waiting,
            "unchecked": self.checks.unchecked,
            "rejected": ids(&self.checks.rejected),
            "disputed": ids(&self.checks.disputed),
            "cpu_s": self.checks.cpu_us as f64 / 1e6,
        });
        if self.is_checked_in_house() {
            value["in_house"] = true.into();
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cancelled_serving_job_counts_as_released() {
        for (work, state, expected) in [
            (Work::Serving, "cancelled", true),
            (Work::Serving, "failed", false),
            (Work::Inference, "cancelled", false),
        ] {
            let program = Some(v1::Program { kind: work.kind().to_owned(), ..Default::default() });
            let array = Some(v1::Array { program, ..Default::default() });
            let job = v1::Job { state: state.to_owned(), array, ..Default::default() };
            assert_eq!(ModelJob::is_released(&job), expected, "{state}");
        }
    }
}
