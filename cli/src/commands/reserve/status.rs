//! `reserve status`, which shows the reserve as the ledger has it, and as a chain node has it.

use crate::{args::ChainUrl, commands::CliContext, output};
use matrixai_chain::{
    Address, Block, BlockTag, ChainError, ChainLog, ChainNode, Reserve, ReserveStatus, Signers,
    Units, decode_event,
};
use matrixai_client::{
    Result,
    duration::format_exact,
    money::{mai, units, wire_mai},
};
use matrixai_proto::v1::{self, reserve_event::Kind};
use matrixai_protocol::calendar::format_utc;
use matrixai_sender::chain_error;
use matrixai_views::{chain_name, evm_address, halt_text, tokens_as_mai};
use serde_json::{Value, json};
use std::{cell::Cell, collections::BTreeSet};

/// The most queries with which the contract's history is searched, and the blocks of the first and the largest.
const QUERIES_MAX: usize = 200;
const FIRST_QUERY_BLOCKS: u64 = 2_000;
const QUERY_BLOCKS_MAX: u64 = 1_000_000;

/// The contract at the latest block.
struct Contract {
    address: Address,
    chain_id: u64,
    units: Units,
    head: Block,
    status: ReserveStatus,
    /// The signer of the current pause, if the search has reached its event.
    paused_by: Option<Address>,
    guardians: Signers,
    /// The requests that are neither paid nor voided, oldest first.
    requests: Vec<v1::WithdrawalRequested>,
    /// The block at which the search for requests has stopped, unless it has seen all events.
    searched_from: Option<u64>,
}

pub(super) async fn run(
    context: &CliContext,
    url: Option<ChainUrl>,
    contract: Option<Address>,
) -> Result<()> {
    let node = url.map(|url| ChainNode::connect(&url.0)).transpose().map_err(chain_error)?;
    let (mut value, mut text) = (json!({}), String::new());
    let reserve = match (node, contract) {
        (Some(node), Some(contract)) => Some(Reserve::open(node, contract)),
        (node, _) => {
            let client = context.client().await?;
            let backing = client.require_backing().await?;
            // Unlike the coordinator's reply, the genesis is verified.
            let reply =
                v1::GetReserveReply { backing: Some(backing.clone()), ..client.reserve().await? };
            (value, text) = (matrixai_views::reserve(&reply), describe_ledger(&reply, &backing));
            node.map(|node| {
                let reserve = Reserve::new(node, &backing)?;
                reserve.verify(&backing).map(|()| reserve)
            })
        }
    };
    // The ledger's part is printed even if the chain node fails, which is when operators need it most.
    let contract =
        reserve.map(|reserve| Contract::read(&reserve?)).transpose().map_err(chain_error);
    match &contract {
        Ok(Some(contract)) => {
            value["chain"] = contract.to_json();
            text += &contract.describe();
        }
        Err(error) if text.is_empty() => return Err(error.clone()),
        Ok(None) | Err(_) => {}
    }
    context.print_result(value, contract.map(drop), || text)
}

fn describe_ledger(reply: &v1::GetReserveReply, backing: &v1::Backing) -> String {
    let amount = |tokens| tokens_as_mai(backing, tokens);
    let solvency = match units(&reply.shortfall) {
        0 => format!("solvent, with a surplus of {}", wire_mai(&reply.surplus)),
        shortfall => format!("A SHORTFALL OF {}", mai(shortfall)),
    };
    let mut lines = vec![
        format!("contract: {} on {}", evm_address(&backing.contract), chain_name(backing.chain_id)),
        format!("token: {} ({})", backing.symbol, evm_address(&backing.token)),
        format!(
            "terms: a delay of {}, a daily cap of {}, a withdrawal fee of {}, sweeps from {} for a fee of {}",
            format_exact(backing.delay_s),
            amount(backing.daily_cap_tokens),
            amount(backing.withdrawal_fee_tokens),
            amount(backing.sweep_min_tokens),
            amount(backing.sweep_fee_tokens),
        ),
        format!(
            "balance: {} for {} in accounts and {} in open withdrawals: {solvency}",
            wire_mai(&reply.balance),
            wire_mai(&reply.supply),
            wire_mai(&reply.withdrawing),
        ),
        format!(
            "history: {} paid in and {} paid out, in {} events",
            wire_mai(&reply.paid_in),
            wire_mai(&reply.paid_out),
            reply.event_count
        ),
    ];
    let set = |set: Option<&v1::SignerSet>| set.and_then(Signers::from_wire).unwrap_or_default();
    let signers = set(reply.signers.as_ref());
    lines.push(format!("signers: {}", list(&signers)));
    if let Some(proposal) = &reply.proposed_signers {
        let proposed = list(&set(proposal.signers.as_ref()));
        lines.push(format!("signers from {}: {proposed}", utc(proposal.due_s)));
    }
    if let Some(change) = &reply.wanted_signers {
        let wanted = list(&set(change.signers.as_ref()));
        lines.push(format!("signers that the cluster's members require: {wanted}"));
    }
    lines.extend(reply.halts.iter().map(|halt| format!("HALTED: {}", halt_text(halt))));
    if reply.halts.iter().any(|halt| halt == "paused") {
        lines.push("With --chain-url, this command names the signer of the pause.".to_owned());
    }
    let row = |of: &v1::ChainReporter| {
        let signs =
            Address::from_slice(&of.signer).is_some_and(|of| signers.addresses.contains(&of));
        let seen = of.observation.as_ref().map(|seen| {
            [seen.block.to_string(), seen.event_count.to_string(), amount(seen.balance_tokens)]
        });
        let reported = (of.reported_ms > 0).then(|| format_utc(of.reported_ms));
        let mut row = vec![of.node.to_string(), evm_address(&of.signer)];
        row.push(if signs { "yes" } else { "no" }.to_owned());
        row.extend(seen.unwrap_or_else(|| ["-"; 3].map(str::to_owned)));
        row.push(reported.unwrap_or_else(|| "never".to_owned()));
        row
    };
    let table = output::table(
        &["node", "address", "signer", "block", "events", "balance", "last report"],
        &Vec::from_iter(reply.reporters.iter().map(row)),
    );
    let has_old_report = (reply.reporters.iter())
        .any(|of| of.observation.is_some_and(|seen| seen.event_count < reply.event_count));
    let note = if has_old_report {
        "\nA coordinator does not report events that the ledger has already applied, so a report with \
         fewer events\nis not a sign of a fault. The coordinator's metrics show how far it has read the chain."
    } else {
        ""
    };
    format!("{}\n\n{}{note}\n\n", lines.join("\n"), table.trim_end())
}

/// Returns the number and the signer of a `Paused` event. The ledger's form of the event lacks the signer.
fn pause_of(log: &ChainLog) -> Option<(u64, Address)> {
    let event = decode_event(log).ok()?;
    // The event's data is the signer's address, padded to 32 bytes.
    let signer = Address::from_slice(log.data.get(12..)?)?;
    matches!(event.kind, Some(Kind::PauseChanged(v1::PauseChanged { paused: true })))
        .then_some((event.number, signer))
}

impl Contract {
    fn read(reserve: &Reserve) -> Result<Self, ChainError> {
        let node = &reserve.node;
        let units = Units::new(node.token_decimals(reserve.token)?).ok_or_else(|| {
            ChainError::WrongContract("its token has more than nine decimals".to_owned())
        })?;
        let head = node.block(BlockTag::Latest)?;
        let status = reserve.status(BlockTag::Number(head.number))?;
        let last_pause: Cell<Option<(u64, Address)>> = Cell::new(None);
        let (requests, searched_from) =
            unpaid_requests(head.number, status.event_count, |from, to| {
                let logs = node.logs(reserve.contract, &[], from, to)?;
                let pauses = logs.iter().filter_map(pause_of).chain(last_pause.get());
                last_pause.set(pauses.max_by_key(|(number, _)| *number));
                logs.iter().map(decode_event).collect()
            })?;
        let paused_by = last_pause.get().filter(|_| status.paused).map(|(_, signer)| signer);
        let (address, chain_id) = (reserve.contract, node.chain_id()?);
        let guardians = reserve.guardians()?;
        Ok(Self {
            address,
            chain_id,
            units,
            head,
            status,
            paused_by,
            guardians,
            requests,
            searched_from,
        })
    }

    fn mai(&self, tokens: u64) -> String {
        mai(self.units.to_minor(tokens))
    }

    fn to_json(&self) -> Value {
        let keys = |of: &Signers| {
            let addresses = Vec::from_iter(of.addresses.iter().map(Address::to_string));
            json!({ "addresses": addresses, "threshold": of.threshold })
        };
        let proposed = self.status.proposed.as_ref().map(|(signers, due_s)| {
            let mut view = keys(signers);
            view["due_s"] = json!(due_s);
            view
        });
        let request = |of: &v1::WithdrawalRequested| {
            let terms = of.terms.clone().unwrap_or_default();
            json!({
                "id": hex::encode(&terms.id), "account": hex::encode(&terms.account),
                "receiver": evm_address(&terms.receiver), "amount": self.mai(terms.amount_tokens),
                "due_s": of.due_s,
            })
        };
        let status = &self.status;
        json!({
            "contract": self.address.to_string(), "chain_id": self.chain_id,
            "block": self.head.number, "block_time_s": self.head.time_s,
            "paused": status.paused, "event_count": status.event_count,
            "paused_by": self.paused_by.map(|signer| signer.to_string()),
            "balance": self.mai(status.balance_tokens), "cap_left": self.mai(status.cap_left_tokens),
            "signers": keys(&status.signers), "proposed_signers": proposed,
            "guardians": keys(&self.guardians), "guardian_nonce": status.guardian_nonce,
            "requests": Vec::from_iter(self.requests.iter().map(request)),
            "searched_from_block": self.searched_from,
        })
    }

    fn describe(&self) -> String {
        let status = &self.status;
        let mut lines = vec![
            format!(
                "At block {} of {}, the contract is {} and has {} events.",
                self.head.number,
                utc(self.head.time_s),
                if status.paused { "PAUSED" } else { "not paused" },
                status.event_count
            ),
            format!(
                "balance: {}, and the daily cap leaves {} for today",
                self.mai(status.balance_tokens),
                self.mai(status.cap_left_tokens)
            ),
            format!("signers: {}", list(&status.signers)),
        ];
        if let Some((proposed, due_s)) = &status.proposed {
            lines.push(format!("signers from {}: {}", utc(*due_s), list(proposed)));
        }
        if let Some(signer) = self.paused_by {
            lines.push(format!("paused by the signer: {signer}"));
        }
        lines.push(format!("guardians: {}", list(&self.guardians)));
        lines.push(format!(
            "next approval: --contract {} --chain-id {} --nonce {}",
            self.address, self.chain_id, status.guardian_nonce
        ));
        // A guardian needs the full id, which a table might shorten.
        lines.extend(self.requests.iter().map(|of| {
            let terms = of.terms.clone().unwrap_or_default();
            format!(
                "unpaid request {}\n  {} from the account {} to {}, due at {}",
                hex::encode(&terms.id),
                self.mai(terms.amount_tokens),
                hex::encode(&terms.account),
                evm_address(&terms.receiver),
                utc(of.due_s)
            )
        }));
        if let Some(block) = self.searched_from {
            lines.push(format!("The blocks before {block} were not searched for unpaid requests."));
        }
        lines.join("\n")
    }
}

/// Searches the events backwards, and returns the open requests and the block at which an incomplete search
/// has stopped.
fn unpaid_requests(
    head: u64,
    event_count: u64,
    events: impl Fn(u64, u64) -> Result<Vec<v1::ReserveEvent>, ChainError>,
) -> Result<(Vec<v1::WithdrawalRequested>, Option<u64>), ChainError> {
    let (mut requests, mut closed) = (Vec::new(), BTreeSet::new());
    let (mut next, mut end) = (event_count, head.saturating_add(1));
    let (mut blocks, mut blocks_max) = (FIRST_QUERY_BLOCKS, QUERY_BLOCKS_MAX);
    for _ in 0..QUERIES_MAX {
        if next == 0 {
            break;
        }
        // A guardian must not overlook a request because the node has omitted it.
        let to = end.checked_sub(1).ok_or(ChainError::MissingEvent(next))?;
        let from = end.saturating_sub(blocks);
        let mut found = match events(from, to) {
            Err(error) if error.may_be_a_limit() && from < to => {
                blocks_max = (end - from) / 2;
                blocks = blocks_max;
                continue;
            }
            found => found?,
        };
        found.sort_by_key(|event| event.number);
        for event in found.into_iter().rev() {
            if next == 0 || event.number != next {
                return Err(ChainError::MissingEvent(next));
            }
            next -= 1;
            match event.kind {
                Some(Kind::Paid(v1::WithdrawalPaid { id }))
                | Some(Kind::Voided(v1::WithdrawalVoided { id, .. })) => drop(closed.insert(id)),
                Some(Kind::Requested(request))
                    if request.terms.as_ref().is_some_and(|terms| !closed.contains(&terms.id)) =>
                {
                    requests.push(request);
                }
                _ => {}
            }
        }
        (end, blocks) = (from, blocks_max.min(2 * blocks));
    }
    requests.reverse();
    Ok((requests, (next > 0).then_some(end)))
}

fn list(keys: &Signers) -> String {
    let lines = String::from_iter(keys.addresses.iter().map(|address| format!("\n  {address}")));
    format!("{} of{lines}", keys.threshold)
}

pub(super) fn utc(time_s: u64) -> String {
    format_utc(time_s.saturating_mul(1_000))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Searches a history of three requests, of which the first is paid, on a node that limits its queries and
    /// omits one event.
    fn search(blocks_max: u64, omitted: u64) -> Result<(Vec<u8>, Option<u64>), ChainError> {
        let requested = |id| {
            let terms = Some(v1::WithdrawalTerms { id: vec![id], ..Default::default() });
            Kind::Requested(v1::WithdrawalRequested { terms, ..Default::default() })
        };
        let paid = Kind::Paid(v1::WithdrawalPaid { id: vec![1] });
        let history = [(5, requested(1)), (6, requested(2)), (9_000, paid), (9_999, requested(3))];
        let (requests, searched_from) = unpaid_requests(9_999, 4, |from, to| {
            let all = history.iter().cloned().zip(1..).map(|((block, kind), number)| {
                v1::ReserveEvent { number, block, kind: Some(kind), ..Default::default() }
            });
            let served = all.filter(|of| (from..=to).contains(&of.block) && of.number != omitted);
            if to - from < blocks_max { Ok(served.collect()) } else { Err(ChainError::TooLarge) }
        })?;
        Ok((requests.into_iter().map(|of| of.terms.unwrap().id[0]).collect(), searched_from))
    }

    #[test]
    fn a_pause_names_its_signer() {
        let (signer, mut number) = (Address([7; 20]), [0; 32]);
        number[31] = 3;
        let log = |event: &str| ChainLog {
            address: Address::ZERO,
            topics: vec![matrixai_chain::keccak256(event.as_bytes()), number],
            data: signer.to_topic().to_vec(),
            block: 1,
            transaction: [0; 32],
        };
        assert_eq!(pause_of(&log("Paused(uint256,address)")), Some((3, signer)));
        assert_eq!(pause_of(&log("SignerRemoved(uint256,address)")), None);
    }

    #[test]
    fn a_report_with_fewer_events_than_the_ledger_is_explained() {
        let is_explained = |event_count| {
            let observation = Some(v1::ChainObservation { event_count, ..Default::default() });
            let reporters = vec![v1::ChainReporter { observation, ..Default::default() }];
            let reply = v1::GetReserveReply { event_count: 23, reporters, ..Default::default() };
            describe_ledger(&reply, &v1::Backing::default()).contains("not a sign of a fault")
        };
        assert!(is_explained(0) && !is_explained(23));
    }

    #[test]
    fn unpaid_requests_are_found_or_the_search_is_reported_as_incomplete() {
        assert_eq!(search(u64::MAX, 0), Ok((vec![2, 3], None)));
        assert_eq!(search(100, 0), Ok((vec![2, 3], None)));
        assert!(matches!(search(10, 0), Ok((found, Some(8_000..))) if found == [3]));
        for omitted in 1..=4 {
            assert_eq!(search(u64::MAX, omitted), Err(ChainError::MissingEvent(omitted)));
        }
    }
}
