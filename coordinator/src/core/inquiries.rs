//! What this node is to find out about units, one after another, and the findings that the log does not have yet.

use crate::referee::Found;
use matrixai_proto::v1::ReportFinding;
use matrixai_state::{
    State,
    drilling::InquiryCase,
    ids::{NodeId, UnitId},
    nodes::NodeMembership,
};
use std::collections::BTreeMap;

/// Time after which a finding that did not arrive is sent again, and a unit about which nothing could be said is looked at again.
const AGAIN_MS: u64 = 3_000;
/// Whoever looks into a unit must have said something by then.
const LOOK_MS_MAX: u64 = 60_000;

/// What is to be done next.
#[derive(Debug)]
pub(super) enum Step {
    /// Find out about this unit.
    Look(Box<InquiryCase>),
    /// Report this.
    Report(ReportFinding),
}

/// What this node found of a unit when so many rows were shown.
#[derive(Debug)]
struct Known {
    shown: u32,
    found: Option<Found>,
    since: u64,
}

/// The units that this node has looked into.
#[derive(Debug)]
pub(super) struct Inquiries {
    me: NodeId,
    looking: Option<(UnitId, u64)>,
    known: BTreeMap<UnitId, Known>,
}

impl Inquiries {
    pub(super) fn new(me: u64) -> Self {
        Self { me: NodeId(me), looking: None, known: BTreeMap::new() }
    }

    /// Something was found, or nothing could be.
    pub(super) fn found(&mut self, unit: UnitId, shown: u32, found: Option<Found>, now: u64) {
        self.looking = self.looking.filter(|(looking, _)| *looking != unit);
        // What is found is reported at once, what is not is tried again later.
        let since = if found.is_some() { now.saturating_sub(AGAIN_MS) } else { now };
        self.known.insert(unit, Known { shown, found, since });
    }

    /// The next steps; at most one unit is looked into at a time.
    pub(super) fn next(&mut self, state: &State, now: u64) -> Vec<Step> {
        let votes = state.node(self.me).is_some_and(|row| row.status == NodeMembership::Voter);
        let cases: BTreeMap<UnitId, InquiryCase> =
            if votes { state.pending_inquiries(self.me).map(|case| (case.unit, case)).collect() } else { BTreeMap::new() };
        self.known.retain(|unit, known| cases.get(unit).is_some_and(|case| case.shown == known.shown));
        self.looking = self.looking.filter(|(_, since)| now.saturating_sub(*since) < LOOK_MS_MAX);
        let mut steps = Vec::new();
        // Own units come without end, and any new key has them.
        let (own, others): (Vec<_>, Vec<_>) = cases.into_iter().partition(|(_, case)| case.own);
        for (unit, case) in others.into_iter().chain(own) {
            match self.known.get_mut(&unit) {
                Some(known) if now.saturating_sub(known.since) < AGAIN_MS => {}
                Some(Known { found: Some(found), since, .. }) => {
                    *since = now;
                    let row = found.row.map_or(0, |row| row.saturating_add(1));
                    let finding =
                        ReportFinding { unit: unit.0.to_vec(), shown: case.shown, wrong: found.wrong.clone(), row };
                    steps.push(Step::Report(finding));
                }
                Some(Known { found: None, .. }) | None if self.looking.is_none() => {
                    self.looking = Some((unit, now));
                    steps.push(Step::Look(Box::new(case)));
                }
                Some(Known { found: None, .. }) | None => {}
            }
        }
        steps
    }
}
