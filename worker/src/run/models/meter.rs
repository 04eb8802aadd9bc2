//! Counts the tokens that a serving task computes with a listed model, and follows the allowance
//! that its buyer has reserved in the ledger (`docs/decisions/0056-metered-streams.md`).

use crate::{
    coordinators::Coordinators,
    run::{failure::Failure, language::ledger_job},
};
use matrixai_proto::{catalog::MeterId, envelope::random};
use std::time::Duration;
use tokio::time::sleep;

/// The first and the longest pause between two queries for a higher allowance.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_secs(1);

/// The count of one run of a task, across all its streams.
#[derive(Debug, Clone, Copy)]
pub(in crate::run) struct TokenMeter {
    pub(in crate::run) id: MeterId,
    job: [u8; 20],
    used: u64,
    allowance: u64,
}

impl TokenMeter {
    pub(in crate::run) fn new(job: [u8; 20]) -> Result<Self, Failure> {
        Ok(Self { id: random().map_err(Failure::internal)?, job, used: 0, allowance: 0 })
    }

    pub(in crate::run) const fn add(&mut self, tokens: u64) {
        self.used = self.used.saturating_add(tokens);
    }

    pub(in crate::run) const fn is_overdrawn(&self) -> bool {
        self.used > self.allowance
    }

    /// Returns the number of tokens to report. It is 0 for a run that never had an allowance, whose
    /// report therefore cannot lower the bill of another run.
    pub(in crate::run) fn reading(&self) -> u64 {
        self.used.min(self.allowance)
    }

    /// Waits until the ledger has an allowance that covers the count, and returns the meter with it.
    pub(in crate::run) async fn replenished(self, coordinators: &Coordinators) -> Self {
        let mut pause = POLL_MIN;
        loop {
            let job = ledger_job(coordinators, self.job).await.ok();
            if let Some(reserved) = job.and_then(|job| job.array?.royalties)
                && reserved.meter == self.id
                && reserved.allowance >= self.used
            {
                return Self { allowance: reserved.allowance, ..self };
            }
            sleep(pause).await;
            pause = (pause * 3 / 2).min(POLL_MAX);
        }
    }
}
