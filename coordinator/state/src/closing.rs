//! The reasons for which jobs and agreements end, and who is at fault for each. Both use the same
//! closed list.
//!
//! The reason determines the payments (`agreements.rs`, `jobs/close.rs`), and the fault affects
//! reliability. If no party can be shown to have caused the end, nobody is at fault.

use serde::{Deserialize, Serialize};

/// The reason that a job or an agreement ended. Variants are stored by position, so add new ones
/// only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CloseReason {
    /// The job was settled, or the agreement ran for its full term.
    Completed,
    /// The buyer ended the job or agreement.
    Buyer,
    /// The seller ended the job or agreement.
    Seller,
    /// The machine, or every machine of the job, stayed offline.
    ProviderLost,
    /// One of the machine's results was proven wrong.
    ProofRejected,
    /// The machine never reported that it had started.
    NeverStarted,
    /// Time ran out: the job's order found no machines, or its rental ended before training
    /// finished.
    Expired,
    /// The machine was revoked by its owner.
    Revoked,
    /// The buyer's input is unusable.
    BadInput,
    /// Results differ, were not verified in time, or the job's files were unavailable, but no party
    /// was proven wrong.
    Undecided,
    /// Another order preempted the rental and took over the machine.
    Interrupted,
    /// Successive machines could not run the job, and reported that the fault was theirs.
    MachinesFailed,
    /// A job on which this job depends did not end as required.
    Prerequisite,
}

/// The party that caused a job or an agreement to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The provider of the machine is at fault.
    Provider,
    /// The buyer is at fault.
    Buyer,
    /// No party is at fault, or none can be shown to be.
    Nobody,
}

impl CloseReason {
    /// All reasons for which a job or a rental can end, in the order of their stored positions.
    pub const ALL: [CloseReason; 13] = [
        CloseReason::Completed,
        CloseReason::Buyer,
        CloseReason::Seller,
        CloseReason::ProviderLost,
        CloseReason::ProofRejected,
        CloseReason::NeverStarted,
        CloseReason::Expired,
        CloseReason::Revoked,
        CloseReason::BadInput,
        CloseReason::Undecided,
        CloseReason::Interrupted,
        CloseReason::MachinesFailed,
        CloseReason::Prerequisite,
    ];

    /// Returns the name of the party at fault as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            CloseReason::Completed => "completed",
            CloseReason::Buyer => "buyer",
            CloseReason::Seller => "seller",
            CloseReason::ProviderLost => "provider_lost",
            CloseReason::ProofRejected => "proof_rejected",
            CloseReason::NeverStarted => "never_started",
            CloseReason::Expired => "expired",
            CloseReason::Revoked => "revoked",
            CloseReason::BadInput => "bad_input",
            CloseReason::Undecided => "undecided",
            CloseReason::Interrupted => "interrupted",
            CloseReason::MachinesFailed => "machines_failed",
            CloseReason::Prerequisite => "prerequisite",
        }
    }

    /// Returns the party that is at fault for this reason.
    pub const fn fault(self) -> Fault {
        match self {
            CloseReason::Seller
            | CloseReason::ProviderLost
            | CloseReason::ProofRejected
            | CloseReason::NeverStarted
            | CloseReason::Revoked
            | CloseReason::MachinesFailed => Fault::Provider,
            CloseReason::Buyer | CloseReason::BadInput => Fault::Buyer,
            CloseReason::Completed
            | CloseReason::Expired
            | CloseReason::Undecided
            | CloseReason::Interrupted
            | CloseReason::Prerequisite => Fault::Nobody,
        }
    }
}

impl Fault {
    /// Returns the name of the party at fault as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Fault::Provider => "provider",
            Fault::Buyer => "buyer",
            Fault::Nobody => "nobody",
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Rows store reasons by position. A reason may be added, but none may move or change its name
    /// or its fault.
    #[test]
    fn reasons_keep_their_positions_names_and_faults() {
        let stored: Vec<String> = CloseReason::ALL
            .into_iter()
            .map(|reason| {
                let bytes = postcard::to_vec(&reason).unwrap();
                format!("{} {} {}", hex::encode(bytes), reason.as_str(), reason.fault().as_str())
            })
            .collect();
        let golden = "00 completed nobody, 01 buyer buyer, 02 seller provider, 03 provider_lost \
                      provider, 04 proof_rejected provider, 05 never_started provider, 06 expired \
                      nobody, 07 revoked provider, 08 bad_input buyer, 09 undecided nobody, 0a \
                      interrupted nobody, 0b machines_failed provider, 0c prerequisite nobody";
        assert_eq!(stored.join(", "), golden);
    }
}
