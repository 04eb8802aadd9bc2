//! Checks that rent is divided at the pool fee that applied when the machine was hired, and that
//! members of one pool never replay each other's training. The checker derives the pool's fee, offers
//! and members from the accepted commands. A simulation has at most one pool, and is shorter than the
//! day for which an affiliation outlasts a membership.

use super::{CheckResult, FirstApplication, ensure};
use crate::sim::{
    coverage::{Case, Coverage},
    entries::LoggedCommand,
};
use matrixai_proto::v1::{SegmentReplayed, command::Kind};
use matrixai_state::{
    State, Task,
    effect::{Cause, Reference},
    ids::{AccountId, AgreementId, MachineId},
};
use std::collections::{BTreeMap, BTreeSet};

const FEES: &str = "a pool's fee is exact and fixed at hiring";
pub(super) const INDEPENDENT: &str = "a verifier is of another party";

/// Tracks the pool and the work that was sold through it.
#[derive(Debug, Default)]
pub struct PoolChecker {
    operator: Option<AccountId>,
    fee_bp: u32,
    offers: BTreeSet<[u8; 20]>,
    /// The machines that have ever joined. Each simulated worker has an owner of its own.
    affiliated: BTreeSet<MachineId>,
    /// The fees that the pool had during the log entry in which each of its rentals was made.
    rentals: BTreeMap<AgreementId, Vec<u32>>,
    /// The machine that trained each segment, by job, round and virtual worker.
    trainers: BTreeMap<(Vec<u8>, u32, u32), MachineId>,
}

impl PoolChecker {
    /// Checks a newly applied entry, given the commands that it accepted.
    pub(super) fn applied(
        &mut self,
        first: FirstApplication<'_>,
        accepted: &[&LoggedCommand],
        coverage: &mut Coverage,
    ) -> CheckResult {
        let mut fees = vec![self.fee_bp];
        for command in accepted {
            let signer = || MachineId::of_key(first.after.cluster_id(), &command.key);
            match &command.kind {
                Kind::CreatePool(pool) => {
                    self.operator = first.after.account_of_key(&command.key);
                    fees.push(pool.fee_bp);
                }
                Kind::UpdatePool(update) => fees.extend(update.fee_bp),
                Kind::JoinPool(join) => {
                    self.offers.extend(command.created);
                    self.affiliated.extend(join.machine[..].try_into().map(MachineId));
                }
                Kind::TaskDone(done) => {
                    self.trainers
                        .insert((done.job.clone(), done.round, done.virtual_worker), signer());
                }
                Kind::SegmentReplayed(report) => self.replayed(first.before, signer(), report)?,
                _ => {}
            }
        }
        self.fee_bp = fees[fees.len() - 1];
        for row in first.new_agreements().filter(|row| self.offers.contains(&row.offer.0)) {
            self.rentals.insert(row.id, fees.clone());
        }
        self.check_fees(first, coverage)
    }

    /// Returns whether two machines are the same or belong to the pool's party.
    pub(super) fn are_one_party(&self, one: MachineId, other: MachineId) -> bool {
        one == other || self.is_affiliated(one) && self.is_affiliated(other)
    }

    pub(super) fn is_affiliated(&self, machine: MachineId) -> bool {
        self.affiliated.contains(&machine)
    }

    /// Returns whether a machine is in the pool, or still serves a rental that the pool sold.
    pub(super) fn sells(&self, state: &State, machine: MachineId) -> bool {
        let rental = state.machine(machine).and_then(|row| row.agreement);
        state.pool_of(machine).is_some() || rental.is_some_and(|id| self.rentals.contains_key(&id))
    }

    fn replayed(
        &self,
        before: &State,
        verifier: MachineId,
        report: &SegmentReplayed,
    ) -> CheckResult {
        for assignment in before.assignments(verifier) {
            if let Task::Replay { context, segment, round, virtual_worker, .. } = assignment.task
                && (&context.job.0[..], segment) == (&report.job[..], report.segment)
                && let Some(trainer) =
                    self.trainers.get(&(report.job.clone(), round, virtual_worker))
            {
                ensure(INDEPENDENT, !self.are_one_party(*trainer, verifier), || {
                    format!("{verifier} replays a segment of {trainer} in job {}", context.job)
                })?;
            }
        }
        Ok(())
    }

    fn check_fees(&self, first: FirstApplication<'_>, coverage: &mut Coverage) -> CheckResult {
        let mut payments: BTreeMap<AgreementId, (i128, i128)> = BTreeMap::new();
        for movement in first.seen.applied.movements.iter().filter(|of| of.balance_change > 0) {
            ensure(
                FEES,
                movement.cause != Cause::PoolFee || Some(movement.account) == self.operator,
                || format!("a pool fee does not go to the operator: {movement:?}"),
            )?;
            let Some(Reference::Agreement(id)) = movement.reference else { continue };
            match movement.cause {
                Cause::PayRent => payments.entry(id).or_default().0 += movement.balance_change,
                Cause::PoolFee => payments.entry(id).or_default().1 += movement.balance_change,
                _ => {}
            }
        }
        for (id, (rent, fee)) in payments {
            let rates = self.rentals.get(&id).map_or(&[0][..], Vec::as_slice);
            ensure(FEES, rates.iter().any(|bp| fee == rent * i128::from(*bp) / 10_000), || {
                format!("agreement {id} pays a fee of {fee} on {rent}, at {rates:?} basis points")
            })?;
            coverage
                .case(Case::PoolFeeChangedDuringRental, fee > 0 && !rates.contains(&self.fee_bp));
        }
        Ok(())
    }
}
