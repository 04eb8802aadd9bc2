//! Schedules this node's inquiries (recomputations of disputed drilling work units) one at a time,
//! and tracks the findings that the log does not contain yet.

use crate::referee::InquiryOutcome;
use matrixai_proto::v1::ReportFinding;
use matrixai_state::{
    State,
    drilling::InquiryCase,
    ids::{NodeId, UnitId},
    nodes::NodeMembership,
};
use std::collections::BTreeMap;

/// The delay before a lost finding is resent or an inconclusive inquiry is retried.
const RETRY_MS: u64 = 3_000;
/// The timeout after which the recomputation of a disputed benchmark work unit (an inquiry) is
/// abandoned.
const INQUIRY_TIMEOUT_MS: u64 = 60_000;

/// The next action in an inquiry, in which a coordinator recomputes a disputed benchmark work unit.
#[derive(Debug)]
pub(super) enum InquiryStep {
    /// The coordinator must recompute this disputed benchmark work unit.
    Recompute(Box<InquiryCase>),
    /// The coordinator must report this result of its recomputation to the log.
    Report(ReportFinding),
}

/// This coordinator's result from recomputing a disputed benchmark work unit, for a given number of
/// revealed result rows.
#[derive(Debug)]
struct InquiryResult {
    shown: u32,
    found: Option<InquiryOutcome>,
    since: u64,
}

/// This coordinator's running and completed recomputations of disputed benchmark work units
/// (inquiries).
#[derive(Debug)]
pub(super) struct Inquiries {
    me: NodeId,
    running: Option<(UnitId, u64)>,
    results: BTreeMap<UnitId, InquiryResult>,
}

impl Inquiries {
    pub(super) fn new(me: u64) -> Self {
        Self { me: NodeId(me), running: None, results: BTreeMap::new() }
    }

    /// Records the result of an inquiry, which is `None` if it was inconclusive.
    pub(super) fn record_result(
        &mut self,
        unit: UnitId,
        shown: u32,
        found: Option<InquiryOutcome>,
        now: u64,
    ) {
        self.running = self.running.filter(|(running, _)| *running != unit);
        // A finding is reported immediately, whereas an inconclusive inquiry is retried after a
        // delay.
        let since = if found.is_some() { now.saturating_sub(RETRY_MS) } else { now };
        self.results.insert(unit, InquiryResult { shown, found, since });
    }

    /// Returns the next actions. At most one inquiry runs at a time.
    pub(super) fn next(&mut self, state: &State, now: u64) -> Vec<InquiryStep> {
        let votes = state.node(self.me).is_some_and(|row| row.status == NodeMembership::Voter);
        let cases: BTreeMap<UnitId, InquiryCase> = if votes {
            state.pending_inquiries(self.me).map(|case| (case.unit, case)).collect()
        } else {
            BTreeMap::new()
        };
        self.results
            .retain(|unit, known| cases.get(unit).is_some_and(|case| case.shown == known.shown));
        self.running =
            self.running.filter(|(_, since)| now.saturating_sub(*since) < INQUIRY_TIMEOUT_MS);
        let mut steps = Vec::new();
        // The benchmark work units that a machine computes alone are rechecked last, because any
        // new key can create an unlimited number of them.
        let (own, others): (Vec<_>, Vec<_>) = cases.into_iter().partition(|(_, case)| case.own);
        for (unit, case) in others.into_iter().chain(own) {
            match self.results.get_mut(&unit) {
                Some(known) if now.saturating_sub(known.since) < RETRY_MS => {}
                Some(InquiryResult { found: Some(found), since, .. }) => {
                    *since = now;
                    let row = found.row.map_or(0, |row| row.saturating_add(1));
                    let finding = ReportFinding {
                        unit: unit.0.to_vec(),
                        shown: case.shown,
                        wrong: found.wrong.clone(),
                        row,
                    };
                    steps.push(InquiryStep::Report(finding));
                }
                Some(InquiryResult { found: None, .. }) | None if self.running.is_none() => {
                    self.running = Some((unit, now));
                    steps.push(InquiryStep::Recompute(Box::new(case)));
                }
                Some(InquiryResult { found: None, .. }) | None => {}
            }
        }
        steps
    }
}
