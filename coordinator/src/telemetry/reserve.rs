//! The metrics of a backed network's reserve and of this coordinator's chain node. Other networks export them as 0,
//! so that one set of alerts fits all networks.

use super::census::{Replicated, mai};
use crate::shared::Shared;
use matrixai_proto::v1;
use matrixai_protocol::money;
use matrixai_state::{State, reserve::Halt};
use matrixai_telemetry::MetricsPage;
use std::collections::BTreeSet;

/// The number of the oldest open withdrawals among which overdue ones are looked for.
const SCANNED_MAX: u32 = 1_000;

/// Returns the metrics that follow from the replicated state.
pub(super) fn replicated(state: &State) -> MetricsPage {
    let mut sheet = Replicated::default();
    let reserve = state.reserve_reply().unwrap_or_default();
    let help = "1 if the network is backed by a token";
    sheet.one("matrixai_reserve_backed", help, state.is_backed().into());
    for (name, help, minor) in [
        ("balance", "Tokens in the reserve contract after the applied events", &reserve.balance),
        ("withdrawing", "MAI in withdrawals that are not paid yet", &reserve.withdrawing),
        ("surplus", "MAI by which the reserve exceeds all claims on it", &reserve.surplus),
        ("shortfall", "MAI by which the claims on the reserve exceed it", &reserve.shortfall),
        ("paid_in", "Total MAI ever paid in", &reserve.paid_in),
        ("paid_out", "Total MAI ever paid out, including fees", &reserve.paid_out),
    ] {
        sheet.one(&format!("matrixai_reserve_{name}_mai"), help, mai(money::units(minor)));
    }
    let halts = state.reserve_halts();
    sheet.by(
        "matrixai_reserve_halted",
        "1 while no withdrawal is signed for this reason",
        "reason",
        Halt::ALL.map(|halt| (halt.as_str(), f64::from(halts.contains(&halt)))),
    );
    let help = "Number of the reserve contract's events that the ledger has applied";
    sheet.one("matrixai_reserve_events", help, reserve.event_count as f64);
    let help = "1 while the voters have reported different versions of the next event";
    sheet.one("matrixai_chain_reports_differ", help, state.reserve_reports_differ().into());
    let help = "Number of parts of withdrawals that are neither paid nor voided";
    sheet.one("matrixai_reserve_open_withdrawals", help, state.open_withdrawals().0 as f64);
    sheet.one(
        "matrixai_reserve_overdue_seconds",
        "Longest time for which an open withdrawal has been waiting for its request or its payment",
        overdue_s(state) as f64,
    );
    let (differ, is_foreign) = compare_signers(&reserve, state.voters().count());
    sheet.one(
        "matrixai_reserve_signers_differ",
        "1 if the contract's signers are not the voters, and no proposal is waiting for its delay",
        (state.is_backed() && differ).into(),
    );
    sheet.one(
        "matrixai_reserve_foreign_signers_proposed",
        "1 if a pending proposal would add a signer that is not a voter",
        is_foreign.into(),
    );
    sheet.0
}

/// Adds the metrics of this coordinator's own chain node.
pub(super) fn own(shared: &Shared, page: &mut MetricsPage) {
    let is_backed = shared.genesis().is_ok_and(|genesis| genesis.backing.is_some());
    let status = shared.chain().status();
    let finalised = status.observation.unwrap_or_default();
    page.add(
        "matrixai_chain_node_failing",
        "1 while the network is backed and this coordinator cannot read the chain",
        (is_backed && !status.is_readable).into(),
    );
    page.add(
        "matrixai_chain_finalised_time_seconds",
        "Time of the last finalised block that this coordinator has read, in seconds since the Unix \
         epoch; 0 if there is none",
        finalised.block_time_s as f64,
    );
    page.add(
        "matrixai_chain_finalised_events",
        "Number of the reserve contract's events up to that block",
        finalised.event_count as f64,
    );
}

fn overdue_s(state: &State) -> u64 {
    let oldest = state.withdrawals_reply(None, 0, SCANNED_MAX).unwrap_or_default().withdrawals;
    let requested = oldest.iter().filter(|row| row.status == "requested").map(|row| row.due_s);
    let released = state.oldest_unpaid_release_ms().map(|ms| ms / 1_000);
    let since_s = requested.chain(released).min();
    since_s.map_or(0, |since_s| (state.now_ms() / 1_000).saturating_sub(since_s))
}

/// Returns whether the signers differ from the voters without a proposal under way, and whether a proposal would add
/// an address that is not a voter's.
fn compare_signers(reserve: &v1::GetReserveReply, voters: usize) -> (bool, bool) {
    fn addresses(set: Option<&v1::SignerSet>) -> BTreeSet<&Vec<u8>> {
        set.into_iter().flat_map(|set| &set.signers).collect()
    }
    let members: BTreeSet<_> = reserve.reporters.iter().map(|voter| &voter.signer).collect();
    let signers = addresses(reserve.signers.as_ref());
    let proposal = reserve.proposed_signers.as_ref();
    let proposed = addresses(proposal.and_then(|proposal| proposal.signers.as_ref()));
    let is_under_way = proposal.is_some_and(|proposal| proposal.due_s > reserve.now_ms / 1_000);
    (
        (signers != members || signers.len() != voters) && !is_under_way,
        proposed.difference(&signers).any(|added| !members.contains(added)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signers_are_compared_with_the_voters_unless_a_change_is_under_way() {
        let set = |of: &[u8]| {
            Some(v1::SignerSet { signers: of.iter().map(|of| vec![*of]).collect(), threshold: 3 })
        };
        let compare = |voters: &[u8], proposal: Option<(&[u8], u64)>| {
            let reporter = |of: &u8| v1::ChainReporter { signer: vec![*of], ..Default::default() };
            let reserve = v1::GetReserveReply {
                now_ms: 100_000,
                signers: set(&[1, 2, 3, 4]),
                proposed_signers: proposal
                    .map(|(signers, due_s)| v1::SignersProposed { signers: set(signers), due_s }),
                reporters: voters.iter().map(reporter).collect(),
                ..Default::default()
            };
            compare_signers(&reserve, voters.len())
        };
        assert_eq!(compare(&[4, 3, 2, 1], None), (false, false));
        assert_eq!(compare(&[1, 2, 3, 5], None), (true, false));
        assert_eq!(compare(&[1, 2, 3, 5], Some((&[1, 2, 3, 5], 101))), (false, false));
        assert_eq!(compare(&[1, 2, 3, 5], Some((&[1, 2, 3, 5], 100))), (true, false));
        assert_eq!(compare(&[1, 2, 3, 4], Some((&[1, 2, 3, 9], 101))), (false, true));
    }
}
