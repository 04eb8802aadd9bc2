//! What a unit's machines are told about it: one sentence each on what happened, whose fault it was and what it cost.

use super::{Inquiry, Judgement, Replica, ReplicaState, Source, UnitRow, UnitState};
use crate::ids::MachineId;

const MICRO_PER_UT: u128 = 1_000_000;

impl UnitRow {
    /// What a member was credited, micro-ut.
    pub fn earned_micro_ut(&self, replica: &Replica) -> u128 {
        let right = || {
            let inquiry = self.inquiry.as_ref().filter(|inquiry| inquiry.credited);
            inquiry.is_some_and(|inquiry| inquiry.judgement(replica.machine) == Some(Judgement::Right))
        };
        let credited = replica.state == ReplicaState::Revealed && (self.state == UnitState::Accepted || right());
        // What a machine has alone gives it weight, not power.
        if credited && !matches!(self.source, Source::Own(_)) { self.workload.credit_micro_ut() } else { 0 }
    }

    /// What became of a member's part.
    pub fn told(&self, replica: &Replica) -> String {
        let worth = ut(self.workload.credit_micro_ut());
        if let Source::Own(one_in) = self.source {
            let found = match self.inquiry.as_ref().and_then(|inquiry| inquiry.judgement(replica.machine)) {
                None | Some(Judgement::Open) => "is being checked".to_owned(),
                Some(Judgement::Right) => format!("was right: {one_in} times {worth} ut count for its weight"),
                Some(Judgement::Wrong) => "was wrong: its own fault, and it is suspended".to_owned(),
            };
            return format!("It had this unit alone, and a row of it {found}.");
        }
        match (replica.state, self.state) {
            (ReplicaState::Forfeited, _) if replica.commitment.is_some() => {
                format!(
                    "It committed to a result and did not reveal it in time: its own fault, and it lost {worth} ut."
                )
            }
            (ReplicaState::Forfeited, _) => {
                format!(
                    "It did not deliver in time and gave its place to others: its own fault, and it lost {worth} ut."
                )
            }
            (ReplicaState::Waiting, UnitState::Open) => "It waits until its machine is free.".to_owned(),
            (ReplicaState::Leased, UnitState::Open) => "It computes.".to_owned(),
            (_, UnitState::Open) => "It has committed to a result and waits for the others.".to_owned(),
            (_, UnitState::Revealing) => "Every result is committed to; they are being revealed.".to_owned(),
            (_, UnitState::Checking) => {
                "The network has too few machines to compare it with: the coordinators compute the unit too.".to_owned()
            }
            (_, UnitState::Accepted) if self.unconfirmed => {
                format!("The coordinators found the same result: it earned {worth} ut.")
            }
            (_, UnitState::Accepted) => match self.inquiry.as_ref().and_then(|inquiry| inquiry.judgement(replica.machine)) {
                None => format!("All results were equal: it earned {worth} ut."),
                Some(Judgement::Open) => {
                    format!("All results were equal: it earned {worth} ut. A spot check looks at what is behind them.")
                }
                Some(Judgement::Right) => {
                    format!("All results were equal, and a spot check found them right: it earned {worth} ut.")
                }
                Some(Judgement::Wrong) => {
                    "All results were equal, and a spot check found that nobody had computed them: its own fault, and it is suspended."
                        .to_owned()
                }
            },
            (_, UnitState::Void) => {
                format!(
                    "Too few others delivered, or nobody confirmed the result: not its fault, and it lost {worth} ut."
                )
            }
            (_, UnitState::Rejected) => match &self.inquiry {
                Some(inquiry) => self.disputed(replica, inquiry, &worth),
                None => format!("The results differed: it lost {worth} ut."),
            },
        }
    }

    /// Of a member of a unit whose results differed.
    fn disputed(&self, replica: &Replica, inquiry: &Inquiry, worth: &str) -> String {
        let wrong = |party: &&super::Party| party.judgement == Judgement::Wrong;
        let wrong: Vec<MachineId> = inquiry.parties.iter().filter(wrong).map(|party| party.machine).collect();
        let wrong = wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ");
        let row = inquiry.row.map_or_else(String::new, |row| format!(" (row {row} was computed again)"));
        let party = inquiry.parties.iter().find(|party| party.machine == replica.machine);
        match party.map(|party| (party.judgement, party.rows)) {
            Some((Judgement::Wrong, _)) => {
                format!("Its result was wrong{row}: its own fault, it is suspended, and it lost {worth} ut.")
            }
            Some((Judgement::Right, _)) if self.earned_micro_ut(replica) > 0 => {
                format!("The result of machine {wrong} was wrong{row}, and its own was right: it earned {worth} ut.")
            }
            Some((Judgement::Right, _)) => {
                format!(
                    "The result of machine {wrong} was wrong{row}: not its fault, and it lost {worth} ut, nothing else."
                )
            }
            Some((Judgement::Open, None)) if inquiry.method == super::Method::Rows => {
                format!(
                    "The results differed and it has not shown the rows behind its own: it lost {worth} ut, and its machine gets nothing new until it shows them."
                )
            }
            Some((Judgement::Open, _)) | None => {
                format!("The results differed, and whose fault it was is being found out: it lost {worth} ut.")
            }
        }
    }
}

/// Micro-ut as ut, with six decimals.
fn ut(micro: u128) -> String {
    let (whole, rest) = (micro.checked_div(MICRO_PER_UT), micro.checked_rem(MICRO_PER_UT));
    format!("{}.{:06}", whole.unwrap_or(0), rest.unwrap_or(0))
}
