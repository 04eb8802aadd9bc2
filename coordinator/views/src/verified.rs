//! The checks of a verified program, as JSON and as text.

use crate::inference::ModelJob;
use matrixai_proto::v1;
use matrixai_protocol::{array::Work, reruns::TOLERANCE_ONE};
use serde_json::Value;

/// An array job whose tasks other machines rerun.
#[derive(Debug, Clone, Copy)]
pub struct VerifiedJob<'a> {
    /// Whether the job runs in the virtual machine.
    pub is_wasm: bool,
    /// The job's terms and status.
    pub reruns: &'a v1::RerunSummary,
    checks: &'a v1::VerificationSummary,
}

impl<'a> VerifiedJob<'a> {
    /// Returns `None` unless the array job is a verified program.
    pub fn of(array: &'a v1::Array) -> Option<Self> {
        let is_wasm = array.program.as_ref().is_some_and(|of| of.kind == Work::Wasm.kind());
        let reruns = array.reruns.as_ref()?;
        Some(Self { is_wasm, reruns, checks: reruns.checks.as_ref()? })
    }

    /// Returns sentences on what the checks have found. There are none if nothing was sampled.
    pub fn findings(self) -> Vec<String> {
        let v1::VerificationSummary { checks, equal, unchecked, ref rejected, .. } = *self.checks;
        let mut findings = Vec::new();
        if checks > 0 {
            findings.push(format!("Other machines confirmed {equal} of {checks} sampled results."));
        }
        findings.extend(rejected.iter().map(|id| {
            format!("The results of machine {:.10} were rejected and discarded.", hex::encode(id))
        }));
        if self.reruns.not_reproducible {
            findings
                .push("The program is not reproducible, so its results are not verified.".into());
        } else if unchecked > 0 {
            findings.push(format!(
                "The results are not fully verified: for {unchecked} of the checks, no independent \
                 machine was available or could get the job's inputs."
            ));
        }
        findings
    }

    /// Summarises the checks, as in `8 sampled, 8 equal`, unless nothing was sampled.
    pub fn checks_text(self) -> Option<String> {
        (self.checks.checks > 0)
            .then(|| ModelJob { is_serving: false, checks: self.checks }.checks_text())
    }

    /// Returns the JSON view of the checks, which extends that of an inference job.
    pub fn checks_json(self) -> Value {
        let mut value = ModelJob { is_serving: false, checks: self.checks }.checks_json();
        let tolerance_e15 = self.reruns.terms.unwrap_or_default().tolerance_e15;
        value["tolerance"] = (tolerance_e15 as f64 / TOLERANCE_ONE as f64).into();
        value["withheld"] = self.reruns.withheld.into();
        value["reproducible"] = (!self.reruns.not_reproducible).into();
        value["fuel"] = self.is_wasm.then_some(self.reruns.fuel).into();
        value
    }
}
