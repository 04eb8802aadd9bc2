//! The wording for a training on its organisation's own machines. Those machines are not independent of each
//! other, so no page calls such a job verified.

use matrixai_proto::v1;

/// The explanation of the checks, for the job's proof.
pub(super) const CHECKS: &str = "The organisation's own machines recompute randomly sampled parts of each other's work, and compare the \
     results bit for bit. This finds faulty hardware, but the machines are not independent.";
/// The explanation of the shares, for the table of machines.
pub(super) const SHARES: &str = "The work is divided among the account's own and borrowed machines in proportion to their speed. \
     Nobody is paid.";

/// Describes the status of a job that has its machines.
pub(super) fn status_text(job: &v1::Job) -> String {
    let samples = || job.proof.iter().flat_map(|proof| &proof.replayed);
    let checks = match samples().filter(|sample| sample.state == "unchecked").count() {
        0 => "which checked each other",
        unchecked if unchecked < samples().count() => {
            "which checked only part of each other's work"
        }
        _ => "and no second machine checked it",
    };
    match job.state.as_str() {
        "seeding" => "The job is about to start on the organisation's own machines.".to_owned(),
        "training" => "The job is running on the organisation's own machines.".to_owned(),
        "challenging" | "verifying" => {
            "Training has finished. The organisation's own machines are checking each other."
                .to_owned()
        }
        "settled" => {
            format!("The job is complete. It ran on the organisation's own machines, {checks}.")
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{status_text, training};
    use crate::html::Html;
    use matrixai_proto::v1;

    fn job(state: &str, samples: &[&str]) -> v1::Job {
        let sample = |state: &&str| v1::Replay { state: (*state).to_owned(), ..Default::default() };
        let replayed = samples.iter().map(sample).collect();
        let proof = Some(v1::Proof { replayed, ..Default::default() });
        v1::Job { in_house: true, state: state.to_owned(), proof, ..Default::default() }
    }

    #[test]
    fn an_in_house_training_is_never_called_verified() {
        for state in ["seeding", "training", "challenging", "verifying", "settled"] {
            for steps in [None, Some(v1::StepState { rollbacks: 1, ..Default::default() })] {
                let job = v1::Job { steps, ..job(state, &["equal"]) };
                let page = training::content(&job, None, None, Html::default()).into_string();
                let text = status_text(&job) + &page;
                assert!(text.contains("own machines"), "{text}");
                for word in ["verified", "Verification", "another owner", "is paid its"] {
                    assert!(!text.contains(word), "{word}: {text}");
                }
            }
        }
    }

    #[test]
    fn the_status_says_how_much_was_checked() {
        let status = |samples| status_text(&job("settled", samples));
        assert!(status(&["equal"]).ends_with("which checked each other."));
        assert!(status(&["equal", "unchecked"]).contains("only part"));
        assert!(status(&["unchecked"]).contains("no second machine"));
    }
}
