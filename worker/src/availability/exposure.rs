//! Determines what the owner could lose if this machine slept or were switched off now.
//!
//! The facts come from one coordinator's public API. That is enough, because they decide only what the
//! owner is told and whether idle sleep is postponed.

use crate::{coordinators::Coordinators, disputes::CALL_TIMEOUT};
use matrixai_proto::{
    membership::MemberChannel,
    v1::{
        self, accounts_client::AccountsClient, jobs_client::JobsClient, market_client::MarketClient,
    },
};
use matrixai_protocol::calendar::format_utc;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tonic::{Code, Status};

/// The number of the owner's newest rentals in which this machine's locked pay is looked for.
const RENTALS_MAX: u32 = 200;
/// The maximum size of a job's description in bytes.
const JOB_BYTES_MAX: usize = 32 << 20;

type Id = [u8; 20];

/// The obligations that a machine cannot meet while it sleeps. Times are in ms since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// The number of disputes in which the machine may have to move.
    pub disputes: u32,
    /// The number of open training jobs for which the machine has worked.
    pub open_trainings: u32,
    /// The end of the machine's current rental.
    pub rented_until_ms: Option<u64>,
    /// The time until which a buyer can challenge a result of a rental or of a closed training.
    pub challengeable_until_ms: Option<u64>,
}

/// The ledger's records of one machine.
#[derive(Debug, Default)]
pub(super) struct Records {
    machine: Id,
    dispute_window_ms: u64,
    /// The machine's status, as in [`v1::Machine`].
    status: String,
    rentals: Vec<v1::Agreement>,
    /// Whether the owner has older rentals than those that were read.
    has_older_rentals: bool,
    trainings: Vec<v1::Job>,
    disputes: Vec<v1::Dispute>,
}

impl Exposure {
    /// Returns the time from which switching off costs nothing, unless the machine gets more paid work.
    /// The time is 0 if nothing is at stake, and `None` if it is not known yet.
    #[must_use]
    pub fn free_from_ms(&self) -> Option<u64> {
        let last_ms = self.rented_until_ms.max(self.challengeable_until_ms).unwrap_or(0);
        (self.disputes == 0 && self.open_trainings == 0).then_some(last_ms)
    }

    /// Returns whether switching off costs nothing at this time.
    #[must_use]
    pub fn is_free(&self, now_ms: u64) -> bool {
        self.free_from_ms().is_some_and(|from_ms| from_ms <= now_ms)
    }

    /// Explains to the owner what switching off at this time can cost.
    #[must_use]
    pub fn explain(&self, now_ms: u64) -> String {
        if self.is_free(now_ms) {
            return "Switching off costs nothing now.".to_owned();
        }
        let future = |time: Option<u64>| time.filter(|ms| *ms > now_ms).map(format_utc);
        let risks = [
            (self.disputes > 0).then(|| {
                "The machine is a party to a dispute. If it stays off for longer than its clock allows, it \
                 loses by silence and its deposit is frozen (see `matrixai dispute list --mine`)."
                    .to_owned()
            }),
            future(self.rented_until_ms).map(|until| {
                format!(
                    "The machine is rented until {until} UTC. If it is offline for longer than the buyer \
                     allows (5min by default), the rental ends as lost and its reliability drops."
                )
            }),
            (self.open_trainings > 0).then(|| {
                "A training for which the machine has worked is still open. Its sampled segments are paid \
                 only if the machine is on when they are verified."
                    .to_owned()
            }),
            future(self.challengeable_until_ms).map(|_| {
                "A buyer can still challenge the machine's results. If it is off then, it can lose that \
                 job's pay and the cost of the dispute."
                    .to_owned()
            }),
            future(self.free_from_ms()).map(|from| {
                format!("Without further paid work, switching off costs nothing from {from} UTC.")
            }),
        ];
        risks.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}

impl Records {
    /// Reads the records from the first coordinator that answers, with those of these training jobs.
    pub(super) async fn read(
        coordinators: &Coordinators,
        machine: Id,
        trainings: &BTreeSet<Id>,
    ) -> Option<Self> {
        for coordinator in coordinators.preferred_first() {
            let reading = Self::read_from(&coordinator.channel, machine, trainings);
            match tokio::time::timeout(CALL_TIMEOUT, reading).await {
                Ok(Ok(records)) => return Some(records),
                Ok(Err(status)) => tracing::debug!(%status, "failed to read what is at stake"),
                Err(_) => {}
            }
        }
        None
    }

    async fn read_from(
        channel: &MemberChannel,
        machine: Id,
        jobs: &BTreeSet<Id>,
    ) -> Result<Self, Status> {
        let mut market = MarketClient::new(channel.clone());
        let request = v1::ExplainMachineRequest { machine: machine.into() };
        let explained = market.explain_machine(request).await?.into_inner();
        let v1::Machine { owner: account, status, .. } = explained.machine.unwrap_or_default();
        // Earlier rentals are paid out before the current one, so they need not be listed.
        let (rentals, has_older_rentals) = if let Some(current) = explained.agreement {
            (vec![current], false)
        } else {
            let request = v1::ListOrdersRequest {
                account,
                all: true,
                limit: RENTALS_MAX,
                ..Default::default()
            };
            let page = market.list_orders(request).await?.into_inner();
            (page.agreements, !page.next_cursor.is_empty())
        };
        let mut client = JobsClient::new(channel.clone()).max_decoding_message_size(JOB_BYTES_MAX);
        let mut trainings = Vec::new();
        for job in jobs {
            match client.get_job(v1::GetJobRequest { job: job.to_vec(), claim: None }).await {
                Ok(job) => trainings.push(job.into_inner()),
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status),
            }
        }
        let request = v1::ListDisputesRequest {
            machine: machine.into(),
            at_stake: true,
            ..Default::default()
        };
        let disputes = client.list_disputes(request).await?.into_inner().disputes;
        let mut accounts = AccountsClient::new(channel.clone());
        let economy = accounts.get_economy(v1::GetEconomyRequest::default()).await?.into_inner();
        let dispute_window_ms = economy.dispute_s.saturating_mul(1_000);
        Ok(Self {
            machine,
            dispute_window_ms,
            status,
            rentals,
            has_older_rentals,
            trainings,
            disputes,
        })
    }

    /// Returns what is at stake. The deadline of the `earlier` reading stays in force if the rentals of
    /// the owner's other machines have displaced this machine's from the page that was read.
    pub(super) fn exposure(&self, now_ms: u64, earlier: Option<Exposure>) -> Exposure {
        let rentals = || self.rentals.iter().filter(|rental| rental.machine == self.machine);
        let rented_until_ms =
            rentals().filter(|rental| rental.closed.is_empty()).map(|rental| rental.end_ms).max();
        let earlier = earlier.filter(|_| self.has_older_rentals && rentals().next().is_none());
        // A rental's results can be challenged for as long as any of its pay is locked.
        let deadlines = rentals()
            .map(|rental| rental.pay_ms)
            .chain(earlier.and_then(|earlier| earlier.challengeable_until_ms))
            .chain(rented_until_ms.map(|end_ms| end_ms.saturating_add(self.dispute_window_ms)))
            .chain(self.trainings.iter().map(|job| self.challengeable_until_ms(job)));
        Exposure {
            disputes: self.disputes.iter().filter(|of| self.may_have_to_move(of)).count() as u32,
            open_trainings: self.trainings.iter().filter(|job| job.closed_ms == 0).count() as u32,
            rented_until_ms,
            challengeable_until_ms: deadlines.max().filter(|until_ms| *until_ms > now_ms),
        }
    }

    /// Returns whether a training that was read can still cost the machine anything.
    pub(super) fn is_at_stake(&self, training: &Id, now_ms: u64) -> bool {
        let matters =
            |job: &v1::Job| job.closed_ms == 0 || self.challengeable_until_ms(job) > now_ms;
        self.trainings.iter().any(|job| job.id == training && matters(job))
    }

    /// Returns whether the machine is working for a buyer or has to move, as opposed to waiting.
    pub(super) fn is_busy(&self) -> bool {
        let has_turn = |of| self.own_party(of).is_some_and(|party| party.due_ms > 0);
        ["rented", "working", "draining"].contains(&self.status.as_str())
            || self.disputes.iter().any(has_turn)
    }

    /// Only a settled training in rounds can be challenged after its end.
    fn challengeable_until_ms(&self, training: &v1::Job) -> u64 {
        let has_window = training.state == "settled" && training.steps.is_none();
        if has_window { training.closed_ms.saturating_add(self.dispute_window_ms) } else { 0 }
    }

    /// The winner over a silent party has no further obligation. A silent party must finish the game, and
    /// can be challenged again once it is vindicated.
    fn may_have_to_move(&self, dispute: &v1::Dispute) -> bool {
        let is_silent = self.own_party(dispute).is_some_and(|party| party.silent);
        let is_vindicated =
            dispute.escrow.as_ref().is_some_and(|of| of.vindicated && of.machine == self.machine);
        dispute.verdict.is_empty() || is_silent && dispute.stage != "closed" || is_vindicated
    }

    fn own_party<'a>(&self, dispute: &'a v1::Dispute) -> Option<&'a v1::DisputeParty> {
        let mut parties = [&dispute.defender, &dispute.challenger].into_iter().flatten();
        parties.find(|party| party.machine == self.machine)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: Id = [1; 20];
    const HOUR_MS: u64 = 3_600_000;

    fn records() -> Records {
        Records { machine: MACHINE, dispute_window_ms: HOUR_MS, ..Records::default() }
    }

    #[test]
    fn a_rental_is_at_stake_until_its_pay_is_unlocked() {
        let open =
            v1::Agreement { machine: MACHINE.into(), end_ms: 2 * HOUR_MS, ..Default::default() };
        let closed = v1::Agreement { closed: "buyer".into(), pay_ms: HOUR_MS, ..open.clone() };
        let paid = v1::Agreement { pay_ms: 0, ..closed.clone() };
        let foreign = v1::Agreement { machine: vec![2; 20], ..open.clone() };
        let exposure = |rental| Records { rentals: vec![rental], ..records() }.exposure(1, None);
        let all = [open, closed, paid, foreign].map(exposure);
        assert_eq!(all.map(|of| of.free_from_ms()), [3 * HOUR_MS, HOUR_MS, 0, 0].map(Some));
        let text = all[0].explain(1);
        assert!(text.contains("rented until 1970-01-01 02:00:00"), "{text}");
        assert!(text.contains("nothing from 1970-01-01 03:00:00"), "{text}");
        assert_eq!(all[0].explain(3 * HOUR_MS), "Switching off costs nothing now.");
    }

    #[test]
    fn a_rental_that_newer_ones_have_displaced_from_the_page_stays_at_stake() {
        let earlier = Exposure { challengeable_until_ms: Some(HOUR_MS), ..Exposure::default() };
        for (machine, has_older_rentals, free_from_ms) in
            [([2; 20], true, HOUR_MS), ([2; 20], false, 0), (MACHINE, true, 0)]
        {
            let paid = v1::Agreement {
                machine: machine.into(),
                closed: "buyer".into(),
                ..Default::default()
            };
            let records = Records { rentals: vec![paid], has_older_rentals, ..records() };
            assert_eq!(records.exposure(1, Some(earlier)).free_from_ms(), Some(free_from_ms));
        }
    }

    #[test]
    fn a_training_is_at_stake_until_one_window_after_its_settlement() {
        let job = |state: &str, closed_ms, steps| v1::Job {
            id: vec![7; 20],
            state: state.to_owned(),
            closed_ms,
            steps,
            ..Default::default()
        };
        for (job, now_ms, free_from_ms) in [
            (job("verifying", 0, None), 10, None),
            (job("settled", 5, None), 10, Some(HOUR_MS + 5)),
            (job("settled", 5, None), HOUR_MS + 5, Some(0)),
            (job("settled", 5, Some(Default::default())), 10, Some(0)),
            (job("cancelled", 5, None), 10, Some(0)),
        ] {
            let records = Records { trainings: vec![job], ..records() };
            assert_eq!(records.exposure(now_ms, None).free_from_ms(), free_from_ms);
            assert_eq!(records.is_at_stake(&[7; 20], now_ms), free_from_ms != Some(0));
        }
    }

    #[test]
    fn only_disputes_that_may_need_a_move_count() {
        for (stage, verdict, silent, vindicated, counts) in [
            ("queued", "", false, false, true),
            ("playing", "challenger_lost", false, false, false),
            ("playing", "defender_lost", true, false, true),
            ("closed", "defender_lost", true, false, false),
            ("closed", "defender_lost", false, true, true),
        ] {
            let machine = MACHINE.to_vec();
            let escrow =
                v1::DisputeEscrow { machine: machine.clone(), vindicated, ..Default::default() };
            let dispute = v1::Dispute {
                stage: stage.to_owned(),
                verdict: verdict.to_owned(),
                defender: Some(v1::DisputeParty { machine, silent, ..Default::default() }),
                escrow: Some(escrow),
                ..Default::default()
            };
            let exposure = Records { disputes: vec![dispute], ..records() }.exposure(0, None);
            assert_eq!(exposure.is_free(u64::MAX), !counts, "{stage} {verdict} {silent}");
        }
    }
}
