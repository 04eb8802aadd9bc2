//! The events of a training job that its owner should be told about, which are derived from two
//! successive records of the job.

use crate::format::short_id;
use matrixai_proto::v1;
use std::fmt;

/// A change in a training job's machines, or a rollback. Its `Display` form is a sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TrainingEvent {
    /// The machine with this id has stopped responding or has left the job.
    MachineLost(Vec<u8>),
    /// The machine with this id has joined after the job started.
    MachineRecruited(Vec<u8>),
    /// The machine with this id has reported a false result.
    MachineConvicted(Vec<u8>),
    /// Training has returned to the last verified checkpoint.
    RolledBack {
        /// The number of steps before that checkpoint.
        step: u32,
    },
    /// A training in rounds has returned to the model before a convicted machine's first false segment.
    RoundsDiscarded {
        /// The number of rounds that it has kept.
        kept: u32,
    },
}

impl TrainingEvent {
    /// Returns the events that occurred between two records of the same job.
    pub fn between(before: &v1::Job, after: &v1::Job) -> Vec<Self> {
        let of_member = |share: &v1::Share| {
            let earlier = before.shares.iter().rfind(|earlier| earlier.machine == share.machine);
            let machine = share.machine.clone();
            // A machine that was recruited again may have several shares, of which the last counts.
            let latest = after.shares.iter().rfind(|latest| latest.machine == share.machine)?;
            match (earlier.map(|earlier| earlier.standing.as_str()), share.standing.as_str()) {
                _ if !std::ptr::eq(latest, share) => None,
                (Some(earlier), now) if earlier == now => None,
                (_, "guilty") if ["silent", "vindicated"].contains(&share.forfeiture.as_str()) => {
                    Some(Self::MachineLost(machine))
                }
                (_, "guilty") => Some(Self::MachineConvicted(machine)),
                (Some("active") | None, "lost" | "left") => Some(Self::MachineLost(machine)),
                (_, "active") if !before.shares.is_empty() => Some(Self::MachineRecruited(machine)),
                _ => None,
            }
        };
        let mut events: Vec<Self> = after.shares.iter().filter_map(of_member).collect();
        if let (Some(earlier), Some(now), Some(spec)) = (&before.steps, &after.steps, &after.spec)
            && now.rollbacks > earlier.rollbacks
        {
            let step = matrixai_views::steps_before(spec, now.verified_rounds);
            events.push(Self::RolledBack { step });
        }
        let rollbacks = after.rollback_rounds.iter().skip(before.rollback_rounds.len());
        events.extend(rollbacks.map(|&kept| Self::RoundsDiscarded { kept }));
        events
    }
}

impl fmt::Display for TrainingEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MachineLost(id) => write!(f, "Machine {} was lost.", short_id(id)),
            Self::MachineRecruited(id) => write!(f, "Machine {} has joined the job.", short_id(id)),
            Self::MachineConvicted(id) => write!(
                f,
                "Machine {} was convicted of reporting a false result, and was removed.",
                short_id(id)
            ),
            Self::RolledBack { step } => {
                write!(f, "Training has rolled back to the verified checkpoint at step {step}.")
            }
            Self::RoundsDiscarded { kept } => {
                write!(
                    f,
                    "Training has rolled back to the start of round {}.",
                    kept.saturating_add(1)
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{TrainingEvent::*, *};

    fn job(standings: &[&str], rollbacks: u32) -> v1::Job {
        let share = |(machine, standing): (u8, &&str)| v1::Share {
            machine: vec![machine],
            standing: (*standing).to_owned(),
            ..Default::default()
        };
        v1::Job {
            spec: Some(v1::TrainingSpec { steps_per_round: 16, ..Default::default() }),
            shares: (0..).zip(standings).map(share).collect(),
            steps: Some(v1::StepState { verified_rounds: 2, rollbacks, ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn each_change_is_reported_once() {
        let (before, after) = (job(&["active"; 2], 0), job(&["lost", "guilty", "active"], 1));
        assert_eq!(
            TrainingEvent::between(&before, &after),
            [
                MachineLost(vec![0]),
                MachineConvicted(vec![1]),
                MachineRecruited(vec![2]),
                RolledBack { step: 32 }
            ]
        );
        assert_eq!(TrainingEvent::between(&after, &after), []);
    }

    #[test]
    fn each_rollback_of_rounds_is_reported_once() {
        let with = |rollback_rounds| v1::Job { rollback_rounds, ..Default::default() };
        let events = TrainingEvent::between(&with(vec![3]), &with(vec![3, 1]));
        assert_eq!(events, [RoundsDiscarded { kept: 1 }]);
        assert_eq!(events[0].to_string(), "Training has rolled back to the start of round 2.");
    }

    #[test]
    fn the_first_machines_are_not_recruits() {
        assert_eq!(TrainingEvent::between(&job(&[], 0), &job(&["active"; 2], 0)), []);
    }
}
