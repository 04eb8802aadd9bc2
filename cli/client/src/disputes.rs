//! Reads disputes, and describes the results that a buyer can challenge (protocol.md §2.7).

use crate::{Client, Error, Result, ask};
use matrixai_model::WeightFile;
use matrixai_proto::v1::{self, dispute_case::Claim, open_dispute};
use matrixai_protocol::Hash;
use std::collections::BTreeMap;

/// The least number of hexadecimal digits that name a dispute.
const ID_DIGITS_MIN: usize = 4;

/// A result that differs when it is recomputed on this computer.
#[derive(Debug)]
pub struct Challenge {
    /// The id of the job to which the result belongs.
    pub job: [u8; 20],
    /// The result.
    pub result: open_dispute::Claim,
    /// The inputs of its computation that are on this computer, by their hashes.
    pub inputs: BTreeMap<Hash, WeightFile>,
    /// The inputs that the coordinators may lack, and that the buyer must therefore store first.
    pub uploads: Vec<WeightFile>,
}

/// The rank of a result in the search for a wrong one. The search draws a new sample each time, so
/// it needs the buyer's earlier challenges to return to the same dispute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchRank {
    /// The result's dispute has no verdict, and the buyer's clock may be running.
    Pending,
    /// The result is in the sample, and its machine has not lost a challenge.
    Sampled,
    /// The buyer has won the result's dispute, so only the verdict is left to report.
    Won,
}

impl SearchRank {
    /// The ranks in the order in which their results are recomputed.
    pub const ALL: [Self; 3] = [Self::Pending, Self::Sampled, Self::Won];

    /// Ranks a result, or returns `None` if it need not be recomputed. `earlier` holds the buyer's
    /// challenges of the machines that computed it, and `is_subject` recognises those of this result.
    pub fn of<'a>(
        earlier: impl IntoIterator<Item = &'a v1::Dispute>,
        is_sampled: bool,
        is_subject: impl Fn(&v1::Dispute) -> bool,
    ) -> Option<Self> {
        let mut rank = is_sampled.then_some(Self::Sampled);
        for dispute in earlier {
            match (dispute.verdict.as_str(), is_subject(dispute)) {
                ("", true) => return Some(Self::Pending),
                ("defender_lost", true) => return Some(Self::Won),
                // The machine has forfeited its pay, so the ledger would refuse another challenge.
                ("defender_lost", false) => rank = None,
                _ => {}
            }
        }
        rank
    }
}

/// Returns whether a machine is the defender of a dispute.
pub fn is_defender(dispute: &v1::Dispute, machine: &[u8]) -> bool {
    dispute.defender.as_ref().is_some_and(|party| party.machine == machine)
}

impl Challenge {
    /// Returns whether a dispute is the buyer's challenge of this result.
    pub fn is_subject_of(&self, dispute: &v1::Dispute) -> bool {
        use open_dispute::Claim as Challenged;
        let Some(v1::DisputeCase { claim: Some(claim), spec, .. }) = &dispute.case else {
            return false;
        };
        let workers = spec.as_ref().map_or(0, |spec| u64::from(spec.virtual_workers));
        let is_same = match (&self.result, claim) {
            (Challenged::Segment(segment), Claim::Segment(of)) => {
                *segment == u64::from(of.round) * workers + u64::from(of.virtual_worker)
            }
            (Challenged::Checkpoint(round), Claim::Reduction(of)) => *round == of.round,
            (Challenged::Task(task), Claim::Answer(of)) => *task == of.task,
            (Challenged::Task(task), Claim::Task(of)) => *task == of.task,
            (Challenged::Streamed(answer), Claim::Answer(of)) => answer.commitment == of.commitment,
            _ => false,
        };
        is_same
            && dispute.job == self.job
            && dispute.challenger.as_ref().is_some_and(|of| of.machine.is_empty())
    }
}

impl Client {
    /// Returns the newest disputes that a request selects, at most 200.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or too old.
    pub async fn disputes(&self, request: v1::ListDisputesRequest) -> Result<Vec<v1::Dispute>> {
        Ok(ask!(self, jobs_client::JobsClient.list_disputes, request.clone())?.disputes)
    }

    /// Returns the newest disputes in which an account has challenged a result of its own jobs.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or too old.
    pub async fn challenges_of(&self, account: &[u8]) -> Result<Vec<v1::Dispute>> {
        let request = v1::ListDisputesRequest { account: account.to_vec(), ..Default::default() };
        let mut disputes = self.disputes(request).await?;
        disputes.retain(|dispute| {
            dispute.buyer == account
                && dispute.challenger.as_ref().is_some_and(|party| party.machine.is_empty())
        });
        Ok(disputes)
    }

    /// Returns a challenge of a job's owner that a machine has lost, if there is one. An older cluster
    /// has none, and neither has one that cannot be reached.
    pub async fn upheld_challenge(&self, job: &[u8]) -> Option<v1::Dispute> {
        let request = v1::ListDisputesRequest { job: job.to_vec(), ..Default::default() };
        self.disputes(request).await.ok()?.into_iter().find(|dispute| {
            dispute.challenger.as_ref().is_some_and(|party| party.machine.is_empty())
                && ["defender_lost", "both_lost"].contains(&dispute.verdict.as_str())
        })
    }

    /// Returns the dispute whose id begins with these hexadecimal digits.
    ///
    /// # Errors
    /// Fails unless exactly one dispute matches.
    pub async fn dispute(&self, id_prefix: &str) -> Result<v1::Dispute> {
        if id_prefix.len() < ID_DIGITS_MIN
            || !id_prefix.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            return Err(Error::usage(format!("{id_prefix:?} is not a dispute's id")).with_hint(
                ": give at least four of the hexadecimal digits that `matrixai dispute list` shows",
            ));
        }
        let request =
            v1::ListDisputesRequest { id_prefix: id_prefix.to_owned(), ..Default::default() };
        match <[_; 1]>::try_from(self.disputes(request).await?) {
            Ok([dispute]) => Ok(dispute),
            Err(found) if found.is_empty() => {
                Err(Error::refused(format!("no dispute's id begins with {id_prefix}"))
                    .named("unknown_dispute"))
            }
            Err(_) => Err(Error::usage(format!(
                "the ids of several disputes begin with {id_prefix}: give more digits"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_search_returns_to_its_dispute_whatever_the_sample_is() {
        for (verdict, is_sampled, is_subject, expected) in [
            ("", false, true, Some(SearchRank::Pending)),
            ("", true, false, Some(SearchRank::Sampled)),
            ("defender_lost", false, true, Some(SearchRank::Won)),
            ("defender_lost", true, false, None),
            ("challenger_lost", true, true, Some(SearchRank::Sampled)),
            ("challenger_lost", false, true, None),
        ] {
            let dispute = v1::Dispute { verdict: verdict.to_owned(), ..Default::default() };
            let rank = SearchRank::of([&dispute], is_sampled, |_| is_subject);
            assert_eq!(rank, expected, "{verdict:?}, {is_sampled}, {is_subject}");
        }
    }
}
