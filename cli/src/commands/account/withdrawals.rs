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
    Client, Error, Result,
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
use std::collections::BTreeSet;

/// The most pages of a statement that `--wait` searches for the start of its withdrawal.
const STATEMENT_PAGES_MAX: usize = 1_000;

pub(super) async fn withdraw(context: &CliContext, args: WithdrawArgs) -> Result<()> {
    let amount = WithdrawalAmount::parse(&args.amount)?;
    let receiver = Receiver::parse(&args.address, args.allow_no_checksum)?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let plan = client.plan_withdrawal(&signer, amount, receiver).await?;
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
    let refunded = match wait_until_closed(&client, &plan, &id).await {
        Ok(refunded) => refunded,
        Err(error) => {
            let error = Error::refused(format!(
                "withdrawal {name} has started, but its status cannot be confirmed: {error}"
            ))
            .with_hint(". Do not repeat it: `matrixai account withdrawals` shows its status")
            .named("withdrawal_unconfirmed");
            return context.print_result(value, Err(error), String::new);
        }
    };
    value["refunded"] = json!(mai(refunded));
    if refunded > 0 {
        let error = Error::refused(format!(
            "the token has refused the receiver, or the guardians have cancelled withdrawal {name}"
        ));
        return context.print_result(value, Err(error.named("withdrawal_voided")), || {
            format!("{} MAI have been refunded", mai(refunded))
        });
    }
    output::show(context.format, &value, || {
        format!("{} {} paid to {}", mai(plan.received()), plan.backing.symbol, plan.receiver)
    });
    Ok(())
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
        "paused": plan.is_paused,
    })
}

/// Waits until every part is paid or voided, and returns the refunds in minor units.
async fn wait_until_closed(client: &Client, plan: &WithdrawalPlan, first: &[u8]) -> Result<u128> {
    // A stale reply that lacks the parts would look as if they had been paid.
    let client = &client.clone().with_consistency("linearizable")?;
    let (account, first) = (&plan.account, &hex::encode(first));
    // The list of open withdrawals cannot name the parts, because some may have closed already.
    let ids = part_ids(&movements_since(client, account, first).await?, plan.parts);
    let is_part = |part: &&v1::Withdrawal| {
        part.terms.as_ref().is_some_and(|terms| ids.contains(&hex::encode(&terms.id)))
    };
    let (mut reported, mut halts) = (String::new(), Vec::new());
    loop {
        let open = client.withdrawals(account).await?.withdrawals;
        let Some(part) = open.iter().find(is_part) else { break };
        let status = status_text(part);
        if status != reported {
            output::note(&status);
            reported = status;
        }
        note_new_halts(client, &mut halts, |_| true).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    refunds(&movements_since(client, account, first).await?, &ids)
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

/// Returns the refunds of closed parts in minor units. It fails if the statement lacks a part,
/// because a part that a restore has lost is neither open nor refunded, just like a paid one.
fn refunds(movements: &[v1::Movement], ids: &BTreeSet<String>) -> Result<u128> {
    let (burns, refunds): (Vec<&v1::Movement>, Vec<&v1::Movement>) = (movements.iter())
        .filter(|movement| ids.contains(part_id(movement)))
        .partition(|movement| movement.cause == "withdrawal");
    if burns.len() < ids.len() {
        return Err(not_in_statement());
    }
    Ok(refunds.iter().map(|refund| units(&refund.balance_change)).fold(0, u128::saturating_add))
}

fn not_in_statement() -> Error {
    Error::refused(
        "the coordinator's statement of the account is incomplete, as can happen after a restore \
         from a backup",
    )
}

/// Describes the status of a part, with the time of its next step if that is known.
fn status_text(part: &v1::Withdrawal) -> String {
    let status = withdrawal_status_text(part);
    match part.status.as_str() {
        "queued" => format!("{status}, until {} UTC", format_utc(part.release_ms)),
        "requested" => {
            format!("{status}, due {} UTC", format_utc(part.due_s.saturating_mul(1_000)))
        }
        _ => status.to_owned(),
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
            vec![short_id(&terms.id), amount, evm_address(&terms.receiver), status_text(part)]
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
        assert_eq!(refunds(&movements, &ids).unwrap(), 7);
        assert_eq!(refunds(&movements[..4], &ids).unwrap(), 0);
        assert!(refunds(&movements[..1], &ids).is_err());
    }
}
