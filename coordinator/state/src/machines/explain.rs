//! What a machine does and why it gets nothing, in sentences for the person who owns it.

use super::{Lease, MachineRow};
use crate::{
    arrays::trials,
    command::Programs,
    market::{OfferRow, OfferStatus},
    power::speeds,
    state::State,
};
use matrixai_protocol::calendar::format_utc;

impl State {
    /// What keeps a machine from work, or what it does; then what it could do besides.
    pub fn explain_machine(&self, row: &MachineRow) -> Vec<String> {
        if let Some(why) = out_of_work(row) {
            return vec![why];
        }
        let does = row.slot.map(|slot| match slot.lease {
            Lease::Drill { unit, .. } => format!("It computes drilling unit {unit}."),
            Lease::Train { job, .. } => format!("It trains a model for job {job}."),
            Lease::Replay { job, .. } => format!("It verifies a part of job {job}."),
            Lease::Array { job, .. } => format!("It runs tasks of array {job}."),
        });
        let silent = row.is_silent().then(|| {
            "It gets nothing new before it has shown the rows behind a drilling result, which its worker does beside whatever runs."
                .to_owned()
        });
        let rests = match (row.rest.by_owner, row.rest.by_worker) {
            (true, _) => Some("It gets nothing new until `machine resume`."),
            (false, true) => Some(
                "It gets nothing new: its worker was told so on the machine (`worker drain`, or hours in its configuration).",
            ),
            (false, false) => None,
        };
        let (rented, tasks) = (self.rented(row), Some(self.takes_tasks(row)));
        let said = [does, silent, rests.map(str::to_owned), self.not_drawn(row), rented, tasks].into_iter().flatten();
        said.chain(trials::outlook(self, row.id)).collect()
    }

    /// Why it gets no drilling for a while.
    fn not_drawn(&self, row: &MachineRow) -> Option<String> {
        let power = self.power.get(&row.id).filter(|power| power.eligible_from_ms() > self.head.now_ms())?;
        let (times, from) = (power.missed, format_utc(power.eligible_from_ms()));
        Some(format!(
            "It let others wait for its part of a drilling unit {times} times in a row, and gets none before {from} UTC."
        ))
    }

    /// Who has it, or what it takes to be rented.
    fn rented(&self, row: &MachineRow) -> Option<String> {
        if let Some(job) = row.job {
            return Some(format!("It is rented to training {job}."));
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
                "and its worker declines to drill (`drills` in its configuration)."
            } else if !self.drilling.has_open_campaigns() {
                "which drilling gives it. No campaign has units left: an administrator publishes them (`drill publish`)."
            } else {
                "which drilling gives it within minutes."
            };
            return Some(format!("Nobody can rent it before it has a speed, {drills}"));
        }
        let cheapest = self
            .market
            .offers_of(row.id)
            .filter(|offer| offer.status == OfferStatus::Open)
            .min_by_key(|offer: &&OfferRow| offer.price_per_hour);
        Some(match cheapest {
            Some(offer) => format!("It is offered: `offer explain {}` says who would take it.", offer.id),
            None => "Nobody can rent it: `offer make` offers it.".to_owned(),
        })
    }

    /// Whose programs it runs.
    fn takes_tasks(&self, row: &MachineRow) -> String {
        let capacity = self.capacity(row.id).filter(|capacity| capacity.room.cores > 0);
        let Some(capacity) = capacity else { return "It takes no tasks of arrays.".to_owned() };
        let containers = self.features(row.id).map_or(Programs::None, |(features, _)| features.containers);
        let whose = match row.programs {
            Programs::None if containers == Programs::Renters => {
                "containers of its owner and of whoever rents it, and no other programs,"
            }
            Programs::None if containers == Programs::Owner => "its owner's containers, and no other programs,",
            Programs::None => {
                return "It runs nobody's programs: `worker --programs owner` allows its owner's.".to_owned();
            }
            Programs::Owner => "its owner's programs",
            Programs::Renters => "the programs of its owner and of whoever rents it or is lent it,",
        };
        format!("It runs {whose} on {} cores.", capacity.room.cores)
    }
}

fn out_of_work(row: &MachineRow) -> Option<String> {
    Some(if row.revoked {
        "Its owner revoked it, for good: a worker with a new data folder makes the computer another machine.".to_owned()
    } else if row.proven_wrong() {
        "A result of it was proven wrong: it takes part in nothing any more. `drill explain UNIT` says what happened."
            .to_owned()
    } else if !row.online {
        format!(
            "No coordinator has heard of it since {} UTC: does its worker run, was it paused (`worker resume`), and does it reach the \
             coordinators?",
            format_utc(row.seen_ms)
        )
    } else {
        return None;
    })
}
