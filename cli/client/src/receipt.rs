//! The receipt of a training job: what was computed, by which machines and at what cost.
//!
//! A receipt is a JSON object, because it is saved to files that other programs read. With the
//! proof that [`add_block`] adds, [`verify_block`] can check it without a cluster. [`add_signatures`] and
//! [`verify_signatures`] do the same for a job of any kind, without waiting for a block.

mod block;
mod signatures;

pub use block::{COVERED_FIELDS, add_block, verify_block};
pub use matrixai_state::blocks::light::ProvenReceipt;
pub use signatures::{SignedReceipt, add_signatures, verify_signatures};

use matrixai_proto::v1;
use matrixai_views as views;
use serde_json::Value;

/// Returns the receipt of a job as JSON.
pub fn to_json(job: &v1::Job) -> Value {
    let mut value = views::job(job);
    // Three keys differ from the web API, and programs may rely on either form. Here `rounds` is
    // the number of completed rounds instead of a list, `accuracy` is zero instead of null before
    // anything is counted, and `speed` is the speed that determined the share instead of the
    // machine's latest (`speed_now`).
    value["rounds"] = job.rounds_done.into();
    value["accuracy"] = views::accuracy(&job.accuracy.unwrap_or_default());
    let shares = value["shares"].as_array_mut().into_iter().flatten();
    shares.zip(&job.shares).for_each(|(value, share)| value["speed"] = split_speed(share).into());
    // The receipts of earlier releases lack these fields, and must still match their proofs.
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, field| {
            !["member", "project"].contains(&name.as_str()) || !(field.is_null() || *field == "")
        });
    }
    if job.in_house {
        value["in_house"] = true.into();
        value["checked"] = InHouseChecks::of(job).as_str().into();
    }
    value
}

/// The extent to which other machines of the same owner have checked an in-house training. They are not independent,
/// so even complete checks do not verify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InHouseChecks {
    /// Another machine has confirmed every sample.
    Complete,
    /// Another machine has confirmed some of the samples.
    Partial,
    /// No other machine has confirmed any sample.
    Absent,
}

impl InHouseChecks {
    /// Classifies the checks of a job.
    pub fn of(job: &v1::Job) -> Self {
        let samples = || job.proof.iter().flat_map(|proof| &proof.replayed);
        let is_confirmed = |check: &v1::Replay| {
            ["equal", "unopened"].contains(&check.state.as_str()) && check.verifier != check.prover
        };
        match samples().any(is_confirmed) {
            true if samples().all(is_confirmed) => Self::Complete,
            true => Self::Partial,
            false => Self::Absent,
        }
    }

    /// Returns the value of `checked` in a receipt.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Complete => "in-house",
            Self::Partial => "partly in-house",
            Self::Absent => "no",
        }
    }
}

/// Returns the speed that determined a machine's share: the mean of its speeds over the rounds.
pub fn split_speed(share: &v1::Share) -> u64 {
    let speeds: Vec<u64> =
        share.speed_per_round.iter().copied().filter(|speed| *speed > 0).collect();
    speeds.iter().sum::<u64>().checked_div(speeds.len() as u64).unwrap_or(share.speed_matched)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `proof verify` rejects a saved receipt that lacks a field, so this list must not grow.
    #[test]
    fn a_job_in_rounds_has_exactly_the_fields_of_earlier_releases() {
        let released = "accuracy array beacon closed closed_ms dataset digest drilling escrow \
            fault \
            id job matched_ms model name order owner private proof readers reason rounds \
            rounds_done rounds_wanted seconds shares state steps_per_round submitted_ms target_e6 \
            tasks_done virtual_workers";
        let receipt = to_json(&v1::Job::default());
        let mut fields: Vec<_> =
            receipt.as_object().into_iter().flat_map(|all| all.keys()).collect();
        fields.sort();
        assert_eq!(fields, Vec::from_iter(released.split(' ')));
    }
}
