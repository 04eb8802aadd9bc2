//! The replies of the service `Reserve`, and the figures for metrics.

use super::{signatures, wire};
use crate::{
    ids::AccountId,
    rows::reserve::{Stage, Subject, WithdrawalRow},
    state::State,
};
use matrixai_proto::v1;

/// The maximum number of withdrawals in one reply, which is also the default.
const LISTED_MAX: u32 = 1_000;

impl State {
    /// Returns the number of open parts of withdrawals, and the number of unexplained ones among them.
    pub fn open_withdrawals(&self) -> (u64, u64) {
        (self.reserve.withdrawals.len(), self.reserve.unexplained.len())
    }

    /// Returns the release time, in ms, of the withdrawal that has waited longest for its request.
    pub fn oldest_unpaid_release_ms(&self) -> Option<u64> {
        let first = self.reserve.queue.first().map(|((release_ms, _), ())| *release_ms);
        first.filter(|release_ms| *release_ms <= self.now_ms())
    }

    /// Returns whether the current voters have reported different versions of the next event.
    pub fn reserve_reports_differ(&self) -> bool {
        let next = self.reserve_cursor().0.saturating_add(1);
        let mut votes = self.voters().filter_map(|node| self.reserve.votes.get(&(next, node.id)));
        votes.next().is_some_and(|first| votes.any(|other| other != first))
    }

    /// Returns the state of the reserve, if the network is backed.
    pub fn reserve_reply(&self) -> Option<v1::GetReserveReply> {
        let (backing, solvency) = (self.backing()?, self.solvency()?);
        let (reserve, head) = (&self.reserve, self.reserve.head());
        let wanted = [signatures::wanted_change(self), signatures::wanted_pause(self)];
        let signed = self
            .voters()
            .flat_map(|of| {
                [&reserve.change_signatures, &reserve.pause_signatures].map(|all| all.get(&of.id))
            })
            .flatten()
            .filter(|(subject, _)| wanted.iter().flatten().any(|wanted| wanted == subject));
        let reporter = |node| {
            let row = reserve.reporters.get(&node);
            v1::ChainReporter {
                node: node.0,
                signer: reserve.addresses.get(&node).map(|of| of.to_vec()).unwrap_or_default(),
                observation: row.and_then(|row| row.observation).map(wire::observation),
                reported_ms: row.map_or(0, |row| row.reported_ms),
            }
        };
        Some(v1::GetReserveReply {
            backing: Some(backing.to_wire()),
            now_ms: self.now_ms(),
            era: head.era.to_vec(),
            halts: self.reserve_halts().iter().map(|halt| halt.as_str().to_owned()).collect(),
            event_count: head.event_count,
            event_block: head.event_block,
            balance: solvency.balance.to_string(),
            supply: solvency.supply.to_string(),
            withdrawing: solvency.withdrawing.to_string(),
            surplus: solvency.surplus.to_string(),
            shortfall: solvency.shortfall.to_string(),
            paid_in: solvency.paid_in.to_string(),
            paid_out: solvency.paid_out.to_string(),
            signers: Some(head.signers.to_wire()),
            proposed_signers: head.proposal.as_ref().map(|(of, due_s)| wire::proposal(of, *due_s)),
            wanted_signers: signatures::needed_signers(self)
                .map(|signers| wire::signer_change(head.proposals, &signers)),
            signatures: signed.map(|(subject, made)| wire::signature(subject, made)).collect(),
            restoring_until_s: head.restoring_until_s.unwrap_or(0),
            reporters: self.voters().map(|node| reporter(node.id)).collect(),
        })
    }

    /// Returns the open withdrawals of one account or of all, if the network is backed. A `limit` of 0
    /// means the maximum.
    pub fn withdrawals_reply(
        &self,
        account: Option<AccountId>,
        after_sequence: u64,
        limit: u32,
    ) -> Option<v1::ListWithdrawalsReply> {
        let (reserve, head) = (&self.reserve, self.reserve.row.get(&())?);
        let limit = if limit == 0 { LISTED_MAX } else { limit.min(LISTED_MAX) } as usize;
        let (first, wanted) = (after_sequence.saturating_add(1), limit.saturating_add(1));
        let sequences: Vec<u64> = match account {
            Some(account) => reserve.of_account(account, first).take(wanted).collect(),
            None => reserve.withdrawals.range(first..).take(wanted).map(|(of, _)| *of).collect(),
        };
        let shows_signatures = self.reserve_halts().is_empty();
        let listed = sequences.iter().take(limit).filter_map(|sequence| {
            Some(self.withdrawal(*sequence, reserve.withdrawals.get(sequence)?, shows_signatures))
        });
        let automatic = account.and_then(|account| reserve.automatic.get(&account));
        Some(v1::ListWithdrawalsReply {
            withdrawals: listed.collect(),
            more: sequences.len() > limit,
            automatic: automatic.map(|row| v1::SetAutoWithdrawal {
                receiver: row.terms.receiver.to_vec(),
                threshold: row.terms.threshold.to_string(),
                keep: row.terms.keep.to_string(),
            }),
            now_ms: self.now_ms(),
            era: head.era.to_vec(),
        })
    }

    fn withdrawal(
        &self,
        sequence: u64,
        row: &WithdrawalRow,
        shows_signatures: bool,
    ) -> v1::Withdrawal {
        let (status, due_s, unexplained) = match row.stage {
            Stage::Unrequested if row.release_ms > self.now_ms() => ("queued", 0, None),
            Stage::Unrequested => ("signing", 0, None),
            Stage::Requested { due_s } => ("requested", due_s, None),
            Stage::Unexplained(of) => ("unexplained", of.due_s, Some(of)),
        };
        let subject = Subject::Withdrawal(row.terms);
        let signed = self.reserve.signatures_of(sequence).filter(|_| shows_signatures);
        v1::Withdrawal {
            sequence,
            terms: Some(row.terms.to_wire()),
            status: status.to_owned(),
            created_ms: row.created_ms,
            release_ms: row.release_ms,
            due_s,
            signatures: signed.map(|(_, made)| wire::signature(&subject, made)).collect(),
            held: unexplained.map(|of| of.held.to_string()).unwrap_or_default(),
            paid: unexplained.is_some_and(|of| of.is_paid),
        }
    }
}
