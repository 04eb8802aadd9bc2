//! `account withdraw`, `account withdrawals` and `account auto-withdraw`.

use super::{
    pay_in::{POLL_INTERVAL, note_new_halts},
    selection::select_account,
    statement,
};
use crate::{
    args::{AutoWithdrawArgs, WithdrawArgs},
    commands::CliContext,
    confirm, output,
};
use matrixai_client::{
    Client, Error, ErrorKind, Result,
    format::{count, short_id},
    money::{mai, parse_mai, units, wire_mai},
    reserve::{AutoWithdrawalSpec, Receiver, WithdrawalAmount, WithdrawalPlan},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::calendar::format_utc;
use matrixai_views::{
    self as views, evm_address, halt_text, tokens_as_mai, withdrawal_status_text,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The most pages of a statement that `--wait` searches for the start of its withdrawal.
const STATEMENT_PAGES_MAX: usize = 1_000;
/// The bounds on the time for which a status may last before `--wait` calls that unusual, in seconds.
const USUAL_WAIT_MIN_S: u64 = 60;
const USUAL_WAIT_MAX_S: u64 = 3_600;

/// The result of the voided parts of a withdrawal, in minor units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct WithdrawalRefunds {
    refunded: u128,
    /// The fees that were not refunded. The contract keeps one only if the token refuses the receiver.
    fees_kept: u128,
}

pub(super) async fn withdraw(context: &CliContext, args: WithdrawArgs) -> Result<()> {
    let amount = WithdrawalAmount::parse(&args.amount)?;
    let receiver = Receiver::parse(&args.address, args.allow_no_checksum)?;
    let (client, signer) = (context.client().await.map_err(before_submission)?, context.signer()?);
    let plan =
        client.plan_withdrawal(&signer, amount, receiver).await.map_err(before_submission)?;
    let mut value = plan_value(&plan);
    if args.dry_run {
        output::show(context.format, &value, || plan.summary());
        return Ok(());
    }
    confirm::announce(&plan.summary(), args.yes)?;
    let id = client.submit_one(&signer, plan.command()).await?;
    (value["result"], value["id"]) = (json!("done"), json!(hex::encode(&id)));
    let name = short_id(&id);
    if !args.wait {
        output::show(context.format, &value, || {
            format!(
                "withdrawal {name} has started; `matrixai account withdrawals` shows its status"
            )
        });
        return Ok(());
    }
    output::note(&format!("withdrawal {name} has started; Ctrl-C leaves it running"));
    // A script must not take a failure of the wait for one of the withdrawal, and repeat it.
    let voided = match wait_until_closed(&client, &plan, &id).await {
        Ok(voided) => voided,
        Err(error) => {
            let error = Error::refused(format!(
                "withdrawal {name} has started, but its status cannot be confirmed: {error}"
            ))
            .with_hint(". Do not repeat it: `matrixai account withdrawals` shows its status")
            .named("withdrawal_unconfirmed");
            return context.print_result(value, Err(error), String::new);
        }
    };
    let WithdrawalRefunds { refunded, fees_kept } = voided;
    (value["refunded"], value["fees_kept"]) = (json!(mai(refunded)), json!(mai(fees_kept)));
    if refunded > 0 {
        let mut error = voided_error(&name, fees_kept, plan.fee);
        if plan.has_automatic_rule {
            error = error.with_detail(
                ". The refund has also ended your automatic withdrawals to this address",
            );
        }
        return context.print_result(value, Err(error.named("withdrawal_voided")), || {
            format!("{} MAI have been refunded", mai(refunded))
        });
    }
    output::show(context.format, &value, || {
        format!("{} {} paid to {}", mai(plan.received()), plan.backing.symbol, plan.receiver)
    });
    Ok(())
}

/// Tells the user that an unreachable cluster has stopped the command before it submitted anything.
fn before_submission(error: Error) -> Error {
    if error.kind() == ErrorKind::Unreachable {
        error.context("nothing was withdrawn")
    } else {
        error
    }
}

/// Names the cause of a refund, which the kept fees reveal unless the network charges no fee.
fn voided_error(name: &str, fees_kept: u128, fee: u128) -> Error {
    Error::refused(match (fees_kept, fee) {
        (0, 0) => format!(
            "the token has refused the receiver, or the guardians have cancelled withdrawal {name}"
        ),
        (0, _) => format!(
            "the guardians have cancelled withdrawal {name}, and the refund includes the fee. The \
             network's operators can tell you why"
        ),
        _ => format!(
            "the token has refused the receiver of withdrawal {name}, and the fee of {} MAI was \
             kept. You need another address to withdraw this money",
            mai(fees_kept)
        ),
    })
}

fn plan_value(plan: &WithdrawalPlan) -> Value {
    json!({
        "account": hex::encode(&plan.account),
        "receiver": plan.receiver.to_string(),
        "chain_id": plan.backing.chain_id,
        "token": evm_address(&plan.backing.token),
        "symbol": plan.backing.symbol,
        "amount": mai(plan.amount),
        "fee": mai(plan.fee),
        "received": mai(plan.received()),
        "parts": plan.parts,
        "wait_s": plan.wait_s(),
        "may_wait_for_cap": plan.may_wait_for_cap,
        "paused": plan.is_paused,
    })
}

/// Waits until every part is paid or voided, and returns the refunds.
async fn wait_until_closed(
    client: &Client,
    plan: &WithdrawalPlan,
    first: &[u8],
) -> Result<WithdrawalRefunds> {
    // A stale reply that lacks the parts would look as if they had been paid.
    let client = &client.clone().with_consistency("linearizable")?;
    let (account, first) = (&plan.account, &hex::encode(first));
    // The list of open withdrawals cannot name the parts, because some may have closed already.
    let ids = part_ids(&movements_since(client, account, first).await?, plan.parts);
    let is_part = |part: &&v1::Withdrawal| {
        part.terms.as_ref().is_some_and(|terms| ids.contains(&hex::encode(&terms.id)))
    };
    let (mut reported, mut halts) = (String::new(), Vec::new());
    // The lag is measured once, because it keeps growing if the chain's finality stalls.
    let usual = usual_wait(&client.reserve().await?);
    let (mut since, mut has_hinted) = (Instant::now(), false);
    loop {
        let open = client.withdrawals(account).await?.withdrawals;
        let Some(part) = open.iter().find(is_part) else { break };
        let reserve = client.reserve().await?;
        let status = status_text(part, &reserve);
        if status != reported {
            output::note(&status);
            (reported, since) = (status, Instant::now());
        }
        if !has_hinted
            && since.elapsed() > usual
            && let Some(hint) = delay_hint(part, &reserve)
        {
            output::note(hint);
            has_hinted = true;
        }
        note_new_halts(client, &mut halts, |_| true).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    refunds(&movements_since(client, account, first).await?, &ids)
}

/// Returns the time after which a step is unusually slow, which depends on how far the chain's
/// finalised block lags behind.
fn usual_wait(reserve: &v1::GetReserveReply) -> Duration {
    let lag_s = |of: &v1::ChainReporter| {
        Some((of.reported_ms / 1_000).saturating_sub(of.observation.as_ref()?.block_time_s))
    };
    let finality_s = reserve.reporters.iter().filter_map(lag_s).min().unwrap_or(0);
    Duration::from_secs(finality_s.saturating_mul(2).clamp(USUAL_WAIT_MIN_S, USUAL_WAIT_MAX_S))
}

/// Returns advice for a part that is unusually slow, unless a halt or its schedule explains that.
fn delay_hint(part: &v1::Withdrawal, reserve: &v1::GetReserveReply) -> Option<&'static str> {
    match part.status.as_str() {
        _ if !reserve.halts.is_empty() => None,
        "signing" => Some(
            "This takes unusually long. Do not repeat the withdrawal, and check the receiver's \
             wallet, which may have the tokens already. `matrixai reserve status` shows how far the \
             coordinators have read the chain. If no transaction sender is running, tell the \
             operators, or run `matrixai reserve send` with a wallet that has ether.",
        ),
        "requested" if is_due(part, reserve) => Some(
            "This takes unusually long. Do not repeat the withdrawal. If today's cap is used up, the \
             payment follows after midnight UTC. If no transaction sender is running, tell the \
             operators, or run `matrixai reserve send` with a wallet that has ether.",
        ),
        _ => None,
    }
}

const fn is_due(part: &v1::Withdrawal, reserve: &v1::GetReserveReply) -> bool {
    part.due_s.saturating_mul(1_000) <= reserve.now_ms
}

/// Fetches an account's withdrawals and refunds, oldest first, starting with the part whose id
/// begins with `first`.
async fn movements_since(
    client: &Client,
    account: &[u8],
    first: &str,
) -> Result<Vec<v1::Movement>> {
    let (mut found, mut before, mut complete_from) = (Vec::new(), 0, 0);
    for _ in 0..STATEMENT_PAGES_MAX {
        let page = statement::page(client, account, before).await?;
        let Some(oldest) = page.movements.last() else { break };
        before = oldest.sequence;
        complete_from = page.complete_from_index.max(complete_from);
        for movement in page.movements {
            // A gap in the coordinator's history could hide a refund.
            if movement.index < complete_from {
                return Err(not_in_statement());
            }
            let is_first = movement.cause == "withdrawal" && movement.memo.starts_with(first);
            if matches!(movement.cause.as_str(), "withdrawal" | "withdrawal_refund") {
                found.push(movement);
            }
            if is_first {
                found.reverse();
                return Ok(found);
            }
        }
        // A request for the transactions before 0 would return the newest ones again.
        if before == 0 {
            break;
        }
    }
    Err(not_in_statement())
}

/// Returns the ids of the first `parts` withdrawals, because the ledger burns the parts of one
/// withdrawal consecutively.
fn part_ids(movements: &[v1::Movement], parts: u32) -> BTreeSet<String> {
    let burns = movements.iter().filter(|movement| movement.cause == "withdrawal");
    burns.take(parts as usize).map(|burn| part_id(burn).to_owned()).collect()
}

/// Returns the id from a memo of the form "ID to RECEIVER".
fn part_id(movement: &v1::Movement) -> &str {
    movement.memo.split(' ').next().unwrap_or_default()
}

/// Returns the refunds of closed parts. It fails if the statement lacks a part,
/// because a part that a restore has lost is neither open nor refunded, just like a paid one.
fn refunds(movements: &[v1::Movement], ids: &BTreeSet<String>) -> Result<WithdrawalRefunds> {
    let (burns, refunds): (Vec<&v1::Movement>, Vec<&v1::Movement>) = (movements.iter())
        .filter(|movement| ids.contains(part_id(movement)))
        .partition(|movement| movement.cause == "withdrawal");
    if burns.len() < ids.len() {
        return Err(not_in_statement());
    }
    let mut total = WithdrawalRefunds::default();
    for refund in refunds {
        let burn = burns.iter().find(|burn| part_id(burn) == part_id(refund));
        let charged = burn.map_or(0, |burn| units(burn.balance_change.trim_start_matches('-')));
        let refunded = units(&refund.balance_change);
        total.refunded = total.refunded.saturating_add(refunded);
        total.fees_kept = total.fees_kept.saturating_add(charged.saturating_sub(refunded));
    }
    Ok(total)
}

fn not_in_statement() -> Error {
    Error::refused(
        "the coordinator's statement of the account is incomplete, as can happen after a restore \
         from a backup",
    )
}

/// Describes the status of a part, with the time of its next step if that is known.
fn status_text(part: &v1::Withdrawal, reserve: &v1::GetReserveReply) -> String {
    let status = withdrawal_status_text(part, reserve);
    match part.status.as_str() {
        "queued" => format!("{status}, until {} UTC", format_utc(part.release_ms)),
        "requested" if !is_due(part, reserve) => {
            format!("{status}, due {} UTC", format_utc(part.due_s.saturating_mul(1_000)))
        }
        _ => status,
    }
}

pub(super) async fn list(context: &CliContext, account: Option<String>) -> Result<()> {
    let (client, account) = select_account(context, account).await?;
    let backing = client.require_backing().await?;
    let (open, reserve) = tokio::try_join!(client.withdrawals(&account), client.reserve())?;
    let mut value = views::withdrawals(&open, &backing);
    value["halts"] = json!(reserve.halts);
    output::show(context.format, &value, || {
        let row = |part: &v1::Withdrawal| {
            let terms = part.terms.clone().unwrap_or_default();
            let amount = tokens_as_mai(&backing, terms.amount_tokens);
            let status = status_text(part, &reserve);
            vec![short_id(&terms.id), amount, evm_address(&terms.receiver), status]
        };
        let rows: Vec<_> = open.withdrawals.iter().map(row).collect();
        let mut lines = vec![match rows.is_empty() {
            true => "No withdrawal is open.".to_owned(),
            false => output::table(&["withdrawal", "MAI", "receiver", "status"], &rows)
                .trim_end()
                .to_owned(),
        }];
        lines.extend(automatic_text(&open).map(|rule| format!("Automatic withdrawals: {rule}.")));
        lines.extend(reserve.halts.iter().map(|halt| halt_text(halt).to_owned()));
        lines.join("\n")
    });
    Ok(())
}

/// Returns the lines of `account show` about open and automatic withdrawals.
pub(super) fn account_lines(backing: &v1::Backing, open: &v1::ListWithdrawalsReply) -> String {
    let amounts = open.withdrawals.iter().filter_map(|part| part.terms.as_ref());
    let tokens = amounts.fold(0_u64, |sum, terms| sum.saturating_add(terms.amount_tokens));
    let mut text = match open.withdrawals.len() {
        0 => "outgoing no withdrawal is open".to_owned(),
        parts => format!(
            "outgoing {} MAI in {}",
            tokens_as_mai(backing, tokens),
            count(parts as u64, "open withdrawal")
        ),
    };
    text.extend(automatic_text(open).map(|rule| format!("\nauto     {rule}")));
    text
}

fn automatic_text(open: &v1::ListWithdrawalsReply) -> Option<String> {
    let rule = open.automatic.as_ref().filter(|rule| !rule.receiver.is_empty())?;
    Some(format!(
        "amounts of at least {} MAI go to {}, and {} MAI stay",
        wire_mai(&rule.threshold),
        evm_address(&rule.receiver),
        wire_mai(&rule.keep)
    ))
}

pub(super) async fn set_automatic(context: &CliContext, args: AutoWithdrawArgs) -> Result<()> {
    let (Some(address), Some(threshold)) = (&args.address, &args.threshold) else {
        let off = Kind::SetAutoWithdrawal(v1::SetAutoWithdrawal::default());
        return context.submit(off, "automatic withdrawals are off").await;
    };
    let spec = AutoWithdrawalSpec {
        receiver: Receiver::parse(address, args.allow_no_checksum)?,
        threshold: parse_mai(threshold)?,
        keep: parse_mai(&args.keep)?,
    };
    let (client, signer) = (context.client().await?, context.signer()?);
    let (rule, summary) = client.plan_auto_withdrawal(&signer, spec).await?;
    confirm::announce(&summary, args.yes)?;
    context.submit(Kind::SetAutoWithdrawal(rule), "automatic withdrawals are on").await
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_counts_the_refunds_of_its_own_parts_and_notices_a_lost_part() {
        let movements = [
            ("withdrawal", "aa", "-8"),
            ("withdrawal", "bb", "-8"),
            ("withdrawal", "cc", "-5"),
            ("withdrawal_refund", "cc", "5"),
            ("withdrawal_refund", "bb", "7"),
        ]
        .map(|(cause, id, change)| v1::Movement {
            cause: cause.to_owned(),
            memo: format!("{id} to 0x11"),
            balance_change: change.to_owned(),
            ..Default::default()
        });
        let ids = part_ids(&movements, 2);
        assert_eq!(ids, BTreeSet::from(["aa", "bb"].map(str::to_owned)));
        let voided = WithdrawalRefunds { refunded: 7, fees_kept: 1 };
        assert_eq!(refunds(&movements, &ids).unwrap(), voided);
        assert_eq!(refunds(&movements[..4], &ids).unwrap(), WithdrawalRefunds::default());
        assert!(refunds(&movements[..1], &ids).is_err());
    }

    #[test]
    fn a_kept_fee_reveals_the_cause_of_a_refund() {
        assert!(voided_error("aa", 1, 1).message().contains("You need another address"));
        assert!(voided_error("aa", 0, 1).message().starts_with("the guardians have cancelled"));
        assert!(voided_error("aa", 0, 0).message().contains(", or the guardians"));
    }

    #[test]
    fn only_an_overdue_request_gets_a_hint_and_it_shows_no_past_time() {
        let part =
            v1::Withdrawal { status: "requested".to_owned(), due_s: 10, ..Default::default() };
        let at = |now_ms| v1::GetReserveReply { now_ms, ..Default::default() };
        assert!(delay_hint(&part, &at(9_000)).is_none());
        assert!(delay_hint(&part, &at(10_000)).is_some());
        assert!(status_text(&part, &at(9_000)).contains(", due 1970"));
        assert!(status_text(&part, &at(10_000)).ends_with("midnight UTC"));
    }
}
