//! The preference for workers that take part in refereed disputes, and the sentences with which a
//! plan says what is decided by vote instead.

use super::OfferedMachine;
use matrixai_proto::v1;
use matrixai_protocol::{array::Work, money::reserved_amount, reruns::REPLAYED_FUEL_MAX};

/// The condition that a machine's worker takes part in refereed disputes.
pub const PLAYS_DISPUTES: &str = "disputes == \"yes\"";
/// The sentence of a plan that would rent a machine with an older worker.
pub const OLDER_WORKER_VOTE: &str = "A machine in this plan has an older worker, so a vote of \
    three owners decides a dispute about its results, and a vote never burns a deposit.";

/// Returns whether a machine's worker takes part in refereed disputes.
pub fn plays_disputes(machine: &v1::Machine) -> bool {
    machine.features.as_ref().is_some_and(|features| features.disputes)
}

/// Returns the sentences of a plan on disputes about a verified program, or `None` for any other job.
pub fn program_vote_text(job: &v1::SubmitArray) -> Option<String> {
    job.reruns?;
    Some(match job.program.as_ref().and_then(v1::Program::work) {
        Some(Work::Wasm) => format!(
            "The coordinators decide a dispute by replaying the task. A vote of three owners \
             decides only about tasks that use more than {REPLAYED_FUEL_MAX} fuel, and a vote \
             never burns a deposit."
        ),
        _ => "A vote of three owners decides a dispute about a native program, and a vote never \
              burns a deposit."
            .to_owned(),
    })
}

/// Returns whether a spending limit covers the rent of these machines for this many seconds, or for
/// their shortest rental if that is longer. A preference must not make an order unaffordable.
pub(crate) fn is_affordable<'a>(
    machines: impl IntoIterator<Item = &'a OfferedMachine>,
    (duration_s, fee_bp): (u64, u32),
    total_limit: u128,
) -> bool {
    let rent = |of: &OfferedMachine| {
        reserved_amount(of.price(), duration_s.max(of.offer.duration_min_s), fee_bp)
    };
    machines.into_iter().map(rent).fold(0, u128::saturating_add) <= total_limit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_says_which_disputes_about_a_program_are_decided_by_vote() {
        let text = |kind: &str, reruns| {
            let program = Some(v1::Program { kind: kind.to_owned(), ..Default::default() });
            program_vote_text(&v1::SubmitArray { program, reruns, ..Default::default() })
        };
        let reruns = Some(v1::RerunTerms::default());
        assert!(text(Work::Wasm.kind(), reruns).is_some_and(|of| of.contains("only about tasks")));
        assert!(text("", reruns).is_some_and(|of| of.contains("native program")));
        assert_eq!(text("", None), None);
    }
}
