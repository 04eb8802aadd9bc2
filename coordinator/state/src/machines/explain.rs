//! Explains to a machine's owner what the machine is doing and why it gets no work.

use crate::{
    arrays::trials,
    command::arrays::Programs,
    power::speeds,
    rows::{
        disputes::{DisputeStage, Player},
        machines::{Lease, MachineRow},
        market::{OfferRow, OfferStatus},
    },
    state::State,
};
use matrixai_protocol::calendar::format_utc;

impl State {
    /// Returns sentences that say why a machine cannot work, or else what it is doing and what
    /// other work it could take.
    pub fn explain_machine(&self, row: &MachineRow) -> Vec<String> {
        let disputes = self.explain_disputes(row);
        if let Some(reason) = unavailable_reason(row) {
            return [reason].into_iter().chain(disputes).collect();
        }
        let activity = row.slot.map(|slot| match slot.lease {
            Lease::Drill { unit, .. } => {
                format!("It is computing drilling (verified benchmarking) work unit {unit}.")
            }
            Lease::Train { job, .. } => format!("It is training a model for job {job}."),
            Lease::Replay { job, .. } => format!("It is verifying a segment of job {job}."),
            Lease::Array { job, .. } => format!("It is running tasks of array job {job}."),
        });
        let unresponsive = row.is_unresponsive().then(|| {
            "It gets no new work until it answers a row challenge for a drilling result, which its \
             worker does in the background."
                .to_owned()
        });
        let paused = match (row.pause.by_owner, row.pause.by_worker) {
            (true, _) => Some("It is paused, and gets no new work until `machine resume`."),
            (false, true) => Some(
                "It gets no new work, because its worker was paused on the machine (`worker \
                 drain`, or the hours in its configuration).",
            ),
            (false, false) => None,
        };
        let (rented, tasks) = (self.explain_rental(row), Some(self.explain_tasks(row)));
        let sentences = [
            activity,
            unresponsive,
            paused.map(str::to_owned),
            self.explain_drilling_backoff(row),
            rented,
            tasks,
        ]
        .into_iter()
        .flatten();
        disputes.chain(sentences).chain(trials::describe_machine(self, row.id)).collect()
    }

    /// Explains the disputes in which a machine still has something at stake.
    fn explain_disputes(&self, row: &MachineRow) -> impl Iterator<Item = String> {
        let (machine, is_excluded) = (row.id, row.proven_wrong());
        self.disputes.involving(machine).filter_map(move |dispute| {
            let (id, side) = (dispute.id, dispute.side_of(Player::Machine(machine))?);
            let is_frozen = dispute.party(side)?.is_silent && self.is_deposit_frozen(machine);
            let text = match dispute.verdict {
                _ if is_excluded || dispute.is_about_storage() => return None,
                None => "Its worker must keep running until the verdict of a dispute",
                Some(_) if !is_frozen => return None,
                Some(_) if dispute.stage == DisputeStage::Closed => {
                    "Its deposit is frozen for 30 days, because it did not move in a dispute"
                }
                Some(_) => {
                    "Its deposit is frozen until its worker runs and finishes a dispute, and is \
                     burned if that has not happened 30 days after the verdict"
                }
            };
            Some(format!("{text}: `dispute show {id}` explains it."))
        })
    }

    /// Explains why a machine is temporarily excluded from benchmark (drilling) work, if it is.
    fn explain_drilling_backoff(&self, row: &MachineRow) -> Option<String> {
        let power = self
            .power
            .get(&row.id)
            .filter(|power| power.eligible_from_ms() > self.head.now_ms())?;
        let (times, from) = (power.missed, format_utc(power.eligible_from_ms()));
        Some(format!(
            "It missed the deadline of a drilling work unit {times} times in a row, and gets no \
             more before {from} UTC."
        ))
    }

    /// Explains who rents a machine, or what is needed before it can be rented.
    fn explain_rental(&self, row: &MachineRow) -> Option<String> {
        if let Some(job) = row.job {
            return Some(format!("It is rented to training job {job}."));
        }
        if let Some(agreement) = row.agreement.and_then(|id| self.agreement(id)) {
            return Some(format!(
                "It is rented under agreement {} until {} UTC.",
                agreement.id,
                format_utc(agreement.end_ms)
            ));
        }
        if !speeds::has_fgemm(self, row.id) {
            let drills = if row.undrilled {
                "and its worker has opted out of the drilling that measures it (`drills` in its \
                 configuration)."
            } else if !self.drilling.has_open_campaigns() {
                "which drilling (verified benchmarking) measures. No campaign has work units left: \
                 an administrator must publish more (`drill publish`)."
            } else {
                "which drilling (verified benchmarking) measures within minutes."
            };
            return Some(format!("It cannot be rented until it has a verified speed, {drills}"));
        }
        let cheapest = self
            .market
            .offers_of(row.id)
            .filter(|offer| offer.status == OfferStatus::Open)
            .min_by_key(|offer: &&OfferRow| offer.price_per_hour);
        Some(match cheapest {
            Some(offer) => format!(
                "It is offered: `offer explain {}` shows which orders would take it.",
                offer.id
            ),
            None => "It is not offered for rent: use `offer make` to offer it.".to_owned(),
        })
    }

    /// Explains whose programs a machine runs.
    fn explain_tasks(&self, row: &MachineRow) -> String {
        let capacity = self.capacity(row.id).filter(|capacity| capacity.room.cores > 0);
        let Some(capacity) = capacity else {
            return "It accepts no tasks of array jobs.".to_owned();
        };
        let containers =
            self.features(row.id).map_or(Programs::None, |(features, _)| features.containers);
        let accepted = match row.programs {
            Programs::None if containers == Programs::Renters => {
                "containers of its owner and of whoever rents it, but no native programs,"
            }
            Programs::None if containers == Programs::Owner => {
                "its owner's containers, but no native programs,"
            }
            Programs::None => {
                return "It runs no programs: `worker --programs owner` allows its owner's \
                        programs, but only on Linux."
                    .to_owned();
            }
            Programs::Owner => "its owner's programs",
            Programs::Renters => {
                "the programs of its owner and of any account that rents or borrows it,"
            }
        };
        match capacity.room.cores {
            1 => format!("It runs {accepted} on 1 core."),
            cores => format!("It runs {accepted} on {cores} cores."),
        }
    }
}

fn unavailable_reason(row: &MachineRow) -> Option<String> {
    Some(if row.revoked {
        "Its owner revoked it permanently. To enrol the computer as a new machine, start a worker \
         with a new data directory."
            .to_owned()
    } else if row.proven_wrong() {
        "One of its results was proven wrong, so it is excluded from all work unless the \
         administrators pardon it (`admin pardon MACHINE`). `dispute list --machine MACHINE` shows \
         the dispute that it lost. If there is none, the result was from drilling, and `drill explain \
         UNIT` shows what happened."
            .to_owned()
    } else if !row.online {
        format!(
            "No coordinator has heard from it since {} UTC. Check that its worker is running, is \
             not paused (`worker resume`), and can reach the coordinators.",
            format_utc(row.seen_ms)
        )
    } else {
        return None;
    })
}
