//! Submits a fleet's samples to the ledger, follows their checks, and rents verifiers for them.

use super::{Fleet, FleetEvent, TAKEOVER_TIME};
use crate::{
    fleet_store::{CheckCounts, Rental},
    market::checks_of,
    pipeline::Sample,
    plan::BILLED_S_MIN,
    rentals::find_job,
};
use matrixai_client::{ErrorKind, JobState, Result, format::short_id};
use matrixai_proto::v1::command::Kind;
use matrixai_protocol::money::reserved_amount;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// Samples that need a further machine are collected up to this number or age, because even the
/// shortest rental is billed for a minute.
const HELD_MAX: usize = 64;
const HELD_FOR: Duration = Duration::from_secs(300);

impl Fleet {
    /// Submits the samples that are due, follows their checks, and rents a verifier while they need
    /// one.
    pub(super) async fn advance_checks(&mut self) -> Result<()> {
        let owners: BTreeSet<_> = self.open.values().map(|rental| &rental.owner).collect();
        let is_due = |(since, sample): &(Instant, Sample)| {
            since.elapsed() > HELD_FOR
                || !self.checks.jobs.contains_key(&hex::encode(&sample.command.job))
        };
        // Without a machine, no further sample is coming to share a verifier's rent.
        if owners.len() != 1
            || self.terms.uses_own_machines
            || !self.settling.is_empty()
            || self.held.len() >= HELD_MAX
            || self.held.iter().any(is_due)
        {
            self.submit_samples().await?;
        }
        for (name, known) in self.checks.jobs.clone() {
            let id = hex::decode(&name).unwrap_or_default();
            let may_get_more = self.open.contains_key(id.as_slice())
                || self.held.iter().any(|(_, of)| of.command.job == id);
            let mut counts = known.counts;
            if counts.pending > 0 {
                counts = self.follow_checks(&id, known.memory_bytes, counts).await?;
            }
            self.checks.jobs.entry(name.clone()).or_default().counts = counts;
            if counts.pending == 0 && !may_get_more {
                self.checks.jobs.remove(&name);
                self.checks.earlier = self.checks.earlier + counts;
            }
        }
        if self.checks.jobs.values().all(|of| of.counts.pending == 0) {
            let may_release = self.store.is_none() || self.started.elapsed() > TAKEOVER_TIME;
            for job in self.jobs_where(|rental| may_release && self.spare.contains_key(&rental.job))
            {
                self.release(job, false).await?;
            }
            self.settling.drain(..).for_each(|reply| reply.send(()).unwrap_or(()));
        }
        Ok(())
    }

    /// Keeps a lasting fleet from spending the end of its budget on answers that it could then not have
    /// checked. The reserve pays for the shortest rental at twice the highest price so far.
    pub(super) fn reserve_for_checks(&mut self) {
        self.price_max =
            self.open.values().map(|rental| rental.price).fold(self.price_max, u128::max);
        let is_waiting =
            self.spare.is_empty() && self.checks.jobs.values().any(|of| of.counts.pending > 0);
        let is_needed = self.store.is_some() && (is_waiting || !self.held.is_empty());
        self.budget.borrow_mut().check_reserve = if is_needed {
            reserved_amount(2 * self.price_max, BILLED_S_MIN, self.rentals.fee_bp())
        } else {
            0
        };
    }

    /// Submits all held samples. A sample stays held until the ledger has accepted or refused it.
    async fn submit_samples(&mut self) -> Result<()> {
        while let Some((_, Sample { command, evidence })) = self.held.last() {
            let submitted = async {
                self.pinned.store(&self.buyer, evidence).await?;
                self.buyer
                    .client
                    .submit_one(&self.buyer.signer, Kind::SampleAnswer(command.clone()))
                    .await
            };
            let submitted = submitted.await.map(drop);
            if submitted.as_ref().is_err_and(|error| error.kind() != ErrorKind::Refused) {
                return submitted;
            }
            // A refusal may mean that the sample was submitted just before a restart, so its job is followed too.
            let checks = self.checks.jobs.entry(hex::encode(&command.job)).or_default();
            (checks.memory_bytes, checks.counts.pending) =
                (command.memory_bytes, checks.counts.pending + 1);
            let (sample, is_saved) = (self.held.pop(), self.save().is_ok());
            if let Some(((_, sample), (store, _))) =
                sample.zip(self.store.as_ref()).filter(|_| is_saved)
            {
                store.forget_sample(&sample);
            }
            submitted?;
        }
        Ok(())
    }

    /// Acts on the state of a job's checks, and returns their numbers.
    async fn follow_checks(
        &mut self,
        job: &[u8],
        memory_bytes: u64,
        known: CheckCounts,
    ) -> Result<CheckCounts> {
        let Some(job) = find_job(&self.buyer, job).await? else {
            return Ok(CheckCounts {
                pending: 0,
                unchecked: known.unchecked + known.pending,
                ..known
            });
        };
        let checks = checks_of(&job);
        checks.rejected.iter().chain(&checks.disputed).for_each(|machine| self.distrust(machine));
        if checks.open > 0 && checks.waiting > 0 && !self.terms.uses_own_machines {
            self.find_verifier(memory_bytes, &checks.involved_owners).await?;
        }
        let [all, pending, confirmed, unchecked] =
            [checks.checks, checks.open, checks.equal, checks.unchecked].map(u64::from);
        Ok(CheckCounts {
            pending,
            confirmed,
            unchecked,
            contradicted: all.saturating_sub(pending + confirmed + unchecked),
        })
    }

    /// Rents a machine for a waiting check, unless one that the ledger can elect is starting.
    async fn find_verifier(&mut self, memory_bytes: u64, involved: &[Vec<u8>]) -> Result<()> {
        // A machine that serves matches `--where`, but need not match `--verifiers`.
        let query = self.terms.among_hosts(self.terms.verifiers.text());
        let has_own_query = self.terms.verifiers.explicit().is_some();
        let eligible = match has_own_query && self.terms.verifiers.is_restricted() {
            true => Some(self.buyer.held_machines(&query).await?),
            false => None,
        };
        let suits = |of: &Rental| {
            let is_eligible = of.only_verifies
                || eligible
                    .as_ref()
                    .is_none_or(|all| all.iter().any(|other| other.id == of.machine));
            is_eligible && of.ram_bytes >= memory_bytes && !involved.contains(&of.owner)
        };
        for job in self.jobs_where(suits) {
            if JobState::of(&self.buyer.client.job(&job).await?).is_open() {
                return Ok(());
            }
            self.release(job, true).await?;
        }
        // Without a verifier the check ends as unchecked, which the ledger records.
        let mut candidates = self.buyer.offered(&[&query], memory_bytes).await?;
        candidates.retain(|machine| !involved.contains(&machine.owner));
        self.budget.borrow_mut().check_reserve = 0;
        if let Ok((job, requests)) = self.rent(candidates, memory_bytes, None).await
            && let Some(rental) = self.open.get_mut(&job)
        {
            rental.only_verifies = has_own_query;
            self.spare.insert(job, requests);
        }
        Ok(())
    }

    fn distrust(&mut self, machine: &[u8]) {
        if !self.checks.distrusted.insert(hex::encode(machine)) {
            return;
        }
        (self.buyer.notify)(&format!(
            "A check has contradicted machine {}, which is no longer used. Its earlier answers may \
             be wrong.",
            short_id(machine)
        ));
        for (job, _) in self.open.iter().filter(|(_, rental)| rental.machine == machine) {
            self.events.send(FleetEvent::Lost(*job, "its answers are not trusted".to_owned())).ok();
        }
        self.events.send(FleetEvent::Contradicted).ok();
    }
}
