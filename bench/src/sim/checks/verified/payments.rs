//! Checks the money that a verified job moves against the prices in the manual, which this file
//! computes without the ledger's formulas.

use super::job::WatchedJob;
use crate::sim::{
    bootstrap,
    checks::{CheckResult, FirstApplication, ensure},
    coverage::{Case, Coverage},
    entries::LoggedCommand,
    verified::{CORES, JobKind, tokens},
};
use matrixai_proto::v1::command::Kind;
use matrixai_protocol::reruns::REPLAYED_FUEL_MAX;
use matrixai_state::{
    State,
    agreements::AgreementRow,
    arrays::ProverStanding,
    closing::CloseReason,
    disputes::{Side, Subject},
    effect::{Cause, Reference},
    ids::{AccountId, AgreementId, MachineId},
};
use std::collections::BTreeMap;

const CONTINGENT: &str = "a caught machine is not paid";
const RENT: &str = "accepted work is paid at its price";
const ROYALTIES: &str = "royalties match the delivered work";
/// Three billion units of fuel cost as much as one second of one core.
const FUEL_PER_MACHINE_MS: u64 = 3_000_000 * CORES as u64;

/// Tracks the payments of one job.
#[derive(Debug, Default)]
pub(super) struct Payments {
    /// The rentals from the job's order and from its replacement orders.
    rentals: BTreeMap<AgreementId, Rental>,
    /// The royalties of each seller, and the treasury's fee on them.
    royalties: BTreeMap<AccountId, u128>,
}

#[derive(Debug, Default)]
struct Rental {
    paid: u128,
    /// The fuel of the reports and confirmed reruns that were certainly accepted during the rental.
    fuel_min: u64,
    /// The same fuel, plus that of the log entries in which the rental or the job began or ended.
    fuel_max: u64,
}

impl Payments {
    pub(super) fn applied(
        &mut self,
        job: &WatchedJob,
        first: FirstApplication<'_>,
        accepted: &[&LoggedCommand],
    ) -> CheckResult {
        for row in first.new_agreements() {
            if row.order.0 == job.id.0
                || self.rows(first.after).any(|(of, _)| of.reorder == Some(row.order))
            {
                self.rentals.insert(row.id, Rental::default());
            }
        }
        for (position, command) in accepted.iter().enumerate() {
            if !awaits_majority(first.after, command, &accepted[position + 1..]) {
                self.count_fuel(job, first, command);
            }
        }
        for movement in first.seen.applied.movements.iter().filter(|of| of.balance_change > 0) {
            let amount = movement.balance_change.unsigned_abs();
            match (movement.cause, movement.reference) {
                (Cause::PayRent, Some(Reference::Agreement(id))) => {
                    let Some(rental) = self.rentals.get_mut(&id) else { continue };
                    rental.paid += amount;
                    ensure(CONTINGENT, !job.is_program() || job.is_decided(first.after), || {
                        format!("agreement {id} is paid before the last verdict of {job}")
                    })?;
                }
                (Cause::Royalty | Cause::Fee, Some(Reference::Job(id))) if id == job.id => {
                    *self.royalties.entry(movement.account).or_default() += amount;
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn has_open_rental(&self, state: &State) -> bool {
        self.rows(state).any(|(row, _)| row.closed.is_none() || !row.locked.is_zero())
    }

    /// Checks the pay of every rental of a settled job.
    pub(super) fn check_rent(
        &self,
        job: &WatchedJob,
        state: &State,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let caught = job.caught(state);
        for (row, rental) in self.rows(state) {
            if caught.contains(&row.machine) {
                let is_forfeited = job.is_program() && job.is_all_rented;
                coverage.case(Case::PayForfeited, is_forfeited);
                ensure(CONTINGENT, !is_forfeited || rental.paid == 0, || {
                    format!("{job} pays {} under {row:?}", rental.paid)
                })?;
                continue;
            }
            // A conviction in any other job or in drilling also refunds all locked pay.
            if state.machine(row.machine).is_some_and(|machine| machine.proven_wrong()) {
                continue;
            }
            // A batch's rental also works for the buyer's other batches, whose checks can forfeit it.
            let is_rejected_by = |other| {
                state.owner_of(other) == Some(job.buyer)
                    && state.provers(other).any(|of| of == (row.machine, ProverStanding::Rejected))
            };
            if !job.is_program()
                && row.closed == Some(CloseReason::ProofRejected)
                && state.newest_job_ids().any(is_rejected_by)
            {
                continue;
            }
            let (online_ms, term_ms) = (row.online_ms, row.duration_s * 1_000);
            let bounds_ms = if job.script.kind == JobKind::Wasm {
                let fuel_ms =
                    [rental.fuel_min, rental.fuel_max].map(|of| of.div_ceil(FUEL_PER_MACHINE_MS));
                let billed_ms =
                    fuel_ms.map(|ms| ms.max(online_ms / 10).min(4 * online_ms).min(term_ms));
                coverage
                    .case(Case::PaidExactlyByFuel, rental.paid > 0 && billed_ms == [fuel_ms[0]; 2]);
                billed_ms
            } else {
                [online_ms, term_ms]
            };
            let [least, most] =
                bounds_ms.map(|ms| row.price_per_hour.units() * u128::from(ms) / 3_600_000);
            ensure(RENT, (least..=most).contains(&rental.paid), || {
                format!("{job} owes {least} to {most}, but has {rental:?} under {row:?}")
            })?;
        }
        Ok(())
    }

    /// Checks that a settled job has paid its sellers and the fee for exactly its final output.
    pub(super) fn check_royalties(
        &self,
        job: &WatchedJob,
        state: &State,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let reports = state.array_reports(job.id, 0).filter(|(_, of)| of.records.is_some());
        let tasks = reports.flat_map(|(first, report)| first..first + report.count);
        let (units, priced_units, case) = if job.is_program() {
            (tasks.count() as u64, 1, Case::RoyaltyByTask)
        } else {
            (tasks.map(tokens).sum::<u64>().min(job.tokens_max), 1_000_000, Case::RoyaltyByToken)
        };
        let mut owed = BTreeMap::new();
        for listing in job.script.listings() {
            let seller = AccountId::of_key(state.cluster_id(), &bootstrap::key(listing.kind, 0));
            owed.insert(seller, (listing.price * u128::from(units)).div_ceil(priced_units));
        }
        let total: u128 = owed.values().sum();
        owed.insert(AccountId::TREASURY, total * u128::from(job.fee_bp) / 10_000);
        owed.retain(|_, amount| *amount > 0);
        coverage.case(case, total > 0);
        coverage.case(Case::RoyaltyAfterRejection, total > 0 && !job.caught(state).is_empty());
        ensure(ROYALTIES, self.royalties == owed, || {
            format!("{job} owes {owed:?} for {units} units, but has paid {:?}", self.royalties)
        })
    }

    fn rows<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = (&'a AgreementRow, &'a Rental)> {
        self.rentals.iter().filter_map(|(id, rental)| Some((state.agreement(*id)?, rental)))
    }

    /// Adds the fuel of a report, or of a rerun that is confirmed or starts a dispute, to the rentals that have earned it.
    fn count_fuel(
        &mut self,
        job: &WatchedJob,
        first: FirstApplication<'_>,
        command: &LoggedCommand,
    ) {
        let (machines, fuel) = match &command.kind {
            Kind::BlocksDone(report) if report.job == job.id.0 => {
                let prover = MachineId::of_key(first.after.cluster_id(), &command.key);
                ([Some(prover), None], report.fuel.map_or(0, |of| of.total))
            }
            Kind::RerunCompared(of) if of.job == job.id.0 => {
                let Some(check) = first.after.answer_checks(job.id).nth(of.check as usize) else {
                    return;
                };
                let mut opened = first.after.disputes_in(job.id).filter(|row| {
                    row.subject == Subject::Check(of.check)
                        && first.before.dispute(row.id).is_none()
                });
                if let Some(dispute) = opened.next() {
                    ([dispute.machine(Side::Challenger), None], of.fuel.min(REPLAYED_FUEL_MAX))
                } else if of.finding.starts_with("confirms") {
                    let dissent = check.dissent.filter(|_| of.finding == "confirms_dissent");
                    let verifier = check.verifier.filter(|_| check.verdict.is_some());
                    ([verifier, verifier.and(dissent).map(|(machine, _)| machine)], of.fuel)
                } else {
                    return;
                }
            }
            _ => return,
        };
        let job_end = first.after.array(job.id).and_then(|row| row.closed);
        for (id, rental) in &mut self.rentals {
            let Some((before, after)) = first.before.agreement(*id).zip(first.after.agreement(*id))
            else {
                continue;
            };
            if before.closed.is_none() && machines.contains(&Some(before.machine)) {
                let is_in_time = matches!(
                    (after.closed, job_end),
                    (None, None) | (Some(CloseReason::Buyer), Some(CloseReason::Completed))
                );
                rental.fuel_min += if is_in_time && before.started_ms.is_some() { fuel } else { 0 };
                rental.fuel_max += fuel;
            }
        }
    }
}

/// Returns whether a command is a comparison that has not completed a majority. `later` lists the
/// commands that the same log entry accepted after it.
fn awaits_majority(after: &State, command: &LoggedCommand, later: &[&LoggedCommand]) -> bool {
    let rerun = |command: &LoggedCommand| match &command.kind {
        Kind::RerunCompared(of) => Some((of.job.clone(), of.check, of.attempt)),
        _ => None,
    };
    let Some(compared) = rerun(command) else { return false };
    later.iter().any(|other| rerun(other).as_ref() == Some(&compared))
        || after.comparisons().any(|due| (due.job.0.into(), due.check, due.attempt) == compared)
}
