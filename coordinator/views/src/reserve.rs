//! JSON views and texts for the reserve of a backed network, its pay-ins and its withdrawals.
//!
//! Amounts of the token appear as MAI, because one token is one MAI. Addresses have their EIP-55 checksum.

use super::common::{list, mai};
use matrixai_chain::{Address, Units};
use matrixai_proto::v1;
use matrixai_protocol::money;
use serde_json::{Value, json};

/// Returns the JSON view of the contract and the token on which a network is founded.
pub fn backing(backing: &v1::Backing) -> Value {
    let amount = |tokens| tokens_as_mai(backing, tokens);
    json!({
        "chain_id": backing.chain_id,
        "contract": evm_address(&backing.contract),
        "token": evm_address(&backing.token),
        "symbol": backing.symbol,
        "decimals": backing.decimals,
        "first_block": backing.first_block,
        "delay_s": backing.delay_s,
        "daily_cap": amount(backing.daily_cap_tokens),
        "sweep_fee": amount(backing.sweep_fee_tokens),
        "sweep_min": amount(backing.sweep_min_tokens),
        "withdrawal_fee": amount(backing.withdrawal_fee_tokens),
        "signature_lifetime_s": backing.signature_lifetime_s,
        "storage_price_max": mai(&backing.storage_price_max),
    })
}

/// Returns the JSON view of the reserve's solvency, its signers and the coordinators' last reports.
pub fn reserve(reserve: &v1::GetReserveReply) -> Value {
    let terms = reserve.backing.clone().unwrap_or_default();
    let reporter = |of: &v1::ChainReporter| {
        let observation = of.observation.as_ref().map(|seen| {
            json!({
                "block": seen.block,
                "block_time_s": seen.block_time_s,
                "event_count": seen.event_count,
                "balance": tokens_as_mai(&terms, seen.balance_tokens),
            })
        });
        json!({
            "node": of.node,
            "signer": (!of.signer.is_empty()).then(|| evm_address(&of.signer)),
            "reported_ms": nonzero(of.reported_ms),
            "observation": observation,
        })
    };
    let proposed = reserve.proposed_signers.as_ref().map(|proposal| {
        let mut view = signers(proposal.signers.as_ref());
        view["due_s"] = json!(proposal.due_s);
        view
    });
    json!({
        "backing": backing(&terms),
        "now_ms": reserve.now_ms,
        "era": hex::encode(&reserve.era),
        "halts": reserve.halts,
        "event_count": reserve.event_count,
        "event_block": reserve.event_block,
        "balance": mai(&reserve.balance),
        "supply": mai(&reserve.supply),
        "withdrawing": mai(&reserve.withdrawing),
        "surplus": mai(&reserve.surplus),
        "shortfall": mai(&reserve.shortfall),
        "paid_in": mai(&reserve.paid_in),
        "paid_out": mai(&reserve.paid_out),
        "signers": signers(reserve.signers.as_ref()),
        "proposed_signers": proposed,
        "wanted_signers": reserve.wanted_signers.as_ref().map(|of| signers(of.signers.as_ref())),
        "restoring_until_s": nonzero(reserve.restoring_until_s),
        "reporters": list(&reserve.reporters, reporter),
    })
}

/// Returns the JSON view of one open part of a withdrawal. Its `amount` includes the `fee`.
pub fn withdrawal(withdrawal: &v1::Withdrawal, backing: &v1::Backing) -> Value {
    let terms = withdrawal.terms.clone().unwrap_or_default();
    json!({
        "sequence": withdrawal.sequence,
        "id": hex::encode(&terms.id),
        "account": hex::encode(&terms.account),
        "receiver": evm_address(&terms.receiver),
        "amount": tokens_as_mai(backing, terms.amount_tokens),
        "fee": tokens_as_mai(backing, backing.withdrawal_fee_tokens),
        "status": withdrawal.status,
        "created_ms": withdrawal.created_ms,
        "release_ms": withdrawal.release_ms,
        "due_s": nonzero(withdrawal.due_s),
        "signatures": withdrawal.signatures.len(),
        "held": mai(&withdrawal.held),
        "paid": withdrawal.paid,
    })
}

/// Returns the JSON view of a page of open withdrawals. `automatic` is null unless the account has a rule.
pub fn withdrawals(reply: &v1::ListWithdrawalsReply, backing: &v1::Backing) -> Value {
    let automatic = reply.automatic.as_ref().filter(|rule| !rule.receiver.is_empty()).map(|rule| {
        json!({
            "receiver": evm_address(&rule.receiver),
            "threshold": mai(&rule.threshold),
            "keep": mai(&rule.keep),
        })
    });
    json!({
        "withdrawals": list(&reply.withdrawals, |row| withdrawal(row, backing)),
        "more": reply.more,
        "automatic": automatic,
    })
}

/// Returns the JSON view of an account's pay-in address and of the tokens that are on their way. The amounts
/// `waiting` and `swept` are null if `unavailable` has a reason.
pub fn pay_in(
    backing: &v1::Backing,
    account: &[u8],
    address: &[u8],
    pending: &v1::GetPayInReply,
) -> Value {
    let known = |tokens| pending.unavailable.is_empty().then(|| tokens_as_mai(backing, tokens));
    json!({
        "account": hex::encode(account),
        "address": evm_address(address),
        "chain_id": backing.chain_id,
        "token": evm_address(&backing.token),
        "symbol": backing.symbol,
        "sweep_fee": tokens_as_mai(backing, backing.sweep_fee_tokens),
        "sweep_min": tokens_as_mai(backing, backing.sweep_min_tokens),
        "waiting": known(pending.waiting_tokens),
        "swept": known(pending.swept_tokens),
        "unavailable": (!pending.unavailable.is_empty()).then_some(&pending.unavailable),
    })
}

/// Explains one of the reasons for which the coordinators sign no withdrawal.
pub fn halt_text(halt: &str) -> &str {
    match halt {
        "no_tolerance" => {
            "The cluster tolerates no dishonest coordinator at the moment, so no money enters or \
             leaves."
        }
        "restoring" => {
            "The ledger has been restored from a backup. Withdrawals wait until all earlier \
             signatures have expired."
        }
        "unexplained_withdrawal" => {
            "The reserve contract has a withdrawal that the ledger lacks. Withdrawals wait until \
             the administrators have reviewed it."
        }
        "shortfall" => {
            "The reserve contract holds less than the network owes. Withdrawals wait until the \
             operators have funded the gap."
        }
        "paused" => {
            "The reserve contract is paused. Pay-ins and withdrawals wait until its guardians \
             resume it."
        }
        other => other,
    }
}

/// Describes what an open withdrawal is waiting for.
pub fn withdrawal_status_text(
    withdrawal: &v1::Withdrawal,
    reserve: &v1::GetReserveReply,
) -> String {
    let is_paused = reserve.halts.iter().any(|halt| halt == "paused");
    let is_due = withdrawal.due_s.saturating_mul(1_000) <= reserve.now_ms;
    let text = match withdrawal.status.as_str() {
        "queued" => "queued for the daily cap",
        "signing" | "requested" if is_paused => "waiting for the guardians to resume the contract",
        "signing" if !reserve.halts.is_empty() => "waiting for the halt of withdrawals to end",
        "signing" => return signing_text(withdrawal.signatures.len(), reserve),
        "requested" if is_due => {
            "due, and waiting for a transaction sender, the chain's finality or the daily cap, \
             which renews at midnight UTC"
        }
        "requested" => "waiting for the contract's delay",
        "unexplained" => "found on the chain but not in the ledger",
        other => other,
    };
    text.to_owned()
}

/// Describes a withdrawal whose request the ledger has not seen on the finalised chain yet.
fn signing_text(signatures: usize, reserve: &v1::GetReserveReply) -> String {
    let needed = reserve.signers.as_ref().map_or(1, |set| set.threshold as usize);
    let readers = reserve.reporters.iter().filter(|of| of.observation.is_some()).count();
    let stage = if signatures < needed {
        format!("waiting for the coordinators' signatures ({signatures} of {needed})")
    } else {
        "signed, and waiting for a transaction sender and the chain's finality".to_owned()
    };
    if readers < needed {
        format!("{stage}; too few coordinators can read the chain")
    } else {
        stage
    }
}

/// Formats an amount in the token's smallest units as exact decimal MAI.
pub fn tokens_as_mai(backing: &v1::Backing, tokens: u64) -> String {
    money::exact(Units::of(backing).map_or(0, |units| units.to_minor(tokens)))
}

/// Formats an address with its checksum, or returns an empty string if the bytes are not an address.
pub fn evm_address(bytes: &[u8]) -> String {
    Address::from_slice(bytes).map(|address| address.to_string()).unwrap_or_default()
}

/// Names a chain by its id, and by its common name if it is a well-known one.
pub fn chain_name(chain_id: u64) -> String {
    let name = match chain_id {
        1 => "Ethereum",
        10 => "OP Mainnet",
        137 => "Polygon PoS",
        8_453 => "Base",
        42_161 => "Arbitrum One",
        43_114 => "Avalanche C-Chain",
        11_155_111 => "the test chain Sepolia",
        _ => return format!("chain {chain_id}"),
    };
    format!("{name} (chain {chain_id})")
}

fn signers(set: Option<&v1::SignerSet>) -> Value {
    let addresses = set.iter().flat_map(|set| &set.signers).map(|signer| evm_address(signer));
    json!({
        "addresses": Vec::from_iter(addresses),
        "threshold": set.map_or(0, |set| set.threshold),
    })
}

fn nonzero(number: u64) -> Option<u64> {
    (number > 0).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_a_withdrawal_says_what_it_waits_for() {
        let text = |status: &str, signatures, due_s, readers, halts: &[&str]| {
            let withdrawal = v1::Withdrawal {
                status: status.to_owned(),
                signatures: vec![v1::ReserveSignature::default(); signatures],
                due_s,
                ..Default::default()
            };
            let observation = Some(v1::ChainObservation::default());
            let reserve = v1::GetReserveReply {
                now_ms: 10_000,
                halts: halts.iter().map(|halt| (*halt).to_owned()).collect(),
                signers: Some(v1::SignerSet { threshold: 3, ..Default::default() }),
                reporters: vec![v1::ChainReporter { observation, ..Default::default() }; readers],
                ..Default::default()
            };
            withdrawal_status_text(&withdrawal, &reserve)
        };
        assert!(text("signing", 2, 0, 4, &[]).ends_with("signatures (2 of 3)"));
        assert!(text("signing", 0, 0, 2, &[]).ends_with("can read the chain"));
        assert!(text("signing", 3, 0, 4, &[]).starts_with("signed, and waiting"));
        assert!(text("signing", 0, 0, 4, &["paused"]).contains("resume the contract"));
        assert!(text("signing", 0, 0, 4, &["shortfall"]).contains("halt"));
        assert!(text("requested", 0, 11, 4, &[]).ends_with("the contract's delay"));
        assert!(text("requested", 0, 10, 4, &[]).ends_with("renews at midnight UTC"));
    }
}
