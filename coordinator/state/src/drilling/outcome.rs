//! Explains a work unit's outcome to each member: what happened, who was at fault, and what the
//! machine earned or lost.

use crate::{
    ids::MachineId,
    rows::{
        drilling::{Replica, ReplicaState, UnitOrigin, UnitRow, UnitState},
        inquiries::{Inquiry, Judgement, Method, Party},
    },
};

const MICRO_PER_UT: u128 = 1_000_000;

impl UnitRow {
    /// Returns the credit that a machine earned for this benchmark work unit, in millionths of a
    /// unit of computing power (micro-ut).
    pub fn earned_micro_ut(&self, replica: &Replica) -> u128 {
        let right = || {
            let inquiry = self.inquiry.as_ref().filter(|inquiry| inquiry.credited);
            inquiry
                .is_some_and(|inquiry| inquiry.judgement(replica.machine) == Some(Judgement::Right))
        };
        let credited = replica.state == ReplicaState::Revealed
            && (self.state == UnitState::Accepted || right());
        // Benchmark work units that a machine computes alone add to its weight in block elections,
        // not to its computing power.
        if credited && !matches!(self.source, UnitOrigin::Own(_)) {
            self.workload.credit_micro_ut()
        } else {
            0
        }
    }

    /// Returns a sentence that describes the status or outcome of one machine's work on this
    /// benchmark work unit.
    pub fn describe_outcome(&self, replica: &Replica) -> String {
        let credit = format_ut(self.workload.credit_micro_ut());
        if let UnitOrigin::Own(one_in) = self.source {
            let found = match self
                .inquiry
                .as_ref()
                .and_then(|inquiry| inquiry.judgement(replica.machine))
            {
                None | Some(Judgement::Open) => "is being checked".to_owned(),
                Some(Judgement::Right) => {
                    format!(
                        "was correct, so {one_in} times {credit} ut count towards the machine's \
                         weight"
                    )
                }
                Some(Judgement::Wrong) => {
                    "was wrong. The machine is at fault and is suspended".to_owned()
                }
            };
            return format!("The machine computed this unit alone, and a sampled row {found}.");
        }
        match (replica.state, self.state) {
            (ReplicaState::Forfeited, _) if replica.commitment.is_some() => {
                format!(
                    "The machine committed to a result but did not reveal it in time. It is at \
                     fault and lost {credit} ut."
                )
            }
            (ReplicaState::Forfeited, _) => {
                format!(
                    "The machine did not deliver in time and was replaced. It is at fault and \
                     lost {credit} ut."
                )
            }
            (ReplicaState::Waiting, UnitState::Open) => {
                "The unit is queued until the machine is free.".to_owned()
            }
            (ReplicaState::Leased, UnitState::Open) => {
                "The machine is computing the unit.".to_owned()
            }
            (_, UnitState::Open) => "The machine has committed to a result and is waiting for the \
                                     other machines."
                .to_owned(),
            (_, UnitState::Revealing) => "All machines have committed to their results and are \
                                          now revealing them."
                .to_owned(),
            (_, UnitState::Checking) => "The network has too few machines to compare results, so \
                                         the coordinators are recomputing the unit."
                .to_owned(),
            (_, UnitState::Accepted) if self.unconfirmed => {
                format!("The coordinators found the same result. The machine earned {credit} ut.")
            }
            (_, UnitState::Accepted) => {
                match self.inquiry.as_ref().and_then(|inquiry| inquiry.judgement(replica.machine)) {
                    None => format!("All results were equal. The machine earned {credit} ut."),
                    Some(Judgement::Open) => {
                        format!(
                            "All results were equal. The machine earned {credit} ut. A spot check \
                             of the results is in progress."
                        )
                    }
                    Some(Judgement::Right) => {
                        format!(
                            "All results were equal, and a spot check confirmed them. The machine \
                             earned {credit} ut."
                        )
                    }
                    Some(Judgement::Wrong) => "All results were equal, but a spot check found \
                                               them wrong. The machine is at fault and is \
                                               suspended."
                        .to_owned(),
                }
            }
            (_, UnitState::Void) => {
                format!(
                    "Too few other machines delivered, or the result was not confirmed. The \
                     machine is not at fault, but lost {credit} ut."
                )
            }
            (_, UnitState::Rejected) => match &self.inquiry {
                Some(inquiry) => self.describe_dispute(replica, inquiry, &credit),
                None => format!("The results differed. The machine lost {credit} ut."),
            },
        }
    }

    /// Describes the outcome for one machine of a benchmark work unit whose machines reported
    /// different results.
    fn describe_dispute(&self, replica: &Replica, inquiry: &Inquiry, credit: &str) -> String {
        let wrong = |party: &&Party| party.judgement == Judgement::Wrong;
        let wrong: Vec<MachineId> =
            inquiry.parties.iter().filter(wrong).map(|party| party.machine).collect();
        let wrong = wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
        let row =
            inquiry.row.map_or_else(String::new, |row| format!(" (row {row} was recomputed)"));
        let party = inquiry.parties.iter().find(|party| party.machine == replica.machine);
        match party.map(|party| (party.judgement, party.rows)) {
            Some((Judgement::Wrong, _)) => {
                format!(
                    "The machine's result was wrong{row}. It is at fault, is suspended and lost \
                     {credit} ut."
                )
            }
            Some((Judgement::Right, _)) if self.earned_micro_ut(replica) > 0 => {
                format!(
                    "The result of machine {wrong} was wrong{row}. This machine's result was \
                     correct, and it earned {credit} ut."
                )
            }
            Some((Judgement::Right, _)) => {
                format!(
                    "The result of machine {wrong} was wrong{row}. This machine is not at fault \
                     and lost only this unit's {credit} ut."
                )
            }
            Some((Judgement::Open, None)) if inquiry.method == Method::Rows => {
                format!(
                    "The results differed, and the machine has not uploaded the row digests \
                     behind its result. It lost {credit} ut and gets no new work until it uploads \
                     them."
                )
            }
            Some((Judgement::Open, _)) | None => {
                format!(
                    "The results differed, and the coordinators are determining which machine was \
                     wrong. This machine lost {credit} ut."
                )
            }
        }
    }
}

/// Formats an amount of computing power, given in millionths of the unit ut, as ut with six
/// decimals.
fn format_ut(micro: u128) -> String {
    let (whole, rest) = (micro.checked_div(MICRO_PER_UT), micro.checked_rem(MICRO_PER_UT));
    format!("{}.{:06}", whole.unwrap_or(0), rest.unwrap_or(0))
}
