//! Two-phase transfers: money is reserved for another account, which then collects or declines it.

use super::selection::select_account;
use crate::{commands::CliContext, output};
use matrixai_client::{
    Result,
    ids::IdKind,
    money::{parse_mai, wire_mai},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::calendar;
use serde_json::{Value, json};

pub(super) async fn place(
    context: &CliContext,
    to: &str,
    amount: &str,
    duration_s: u64,
    memo: String,
) -> Result<()> {
    let amount = parse_mai(amount)?.to_string();
    let hold = v1::HoldFunds {
        to: context.resolve_id(IdKind::Account, to).await?,
        amount,
        duration_s,
        memo,
    };
    context.submit(Kind::HoldFunds(hold), "held").await
}

pub(super) async fn post(context: &CliContext, hold: &str, amount: Option<String>) -> Result<()> {
    let amount =
        amount.map(|amount| parse_mai(&amount)).transpose()?.map(|units| units.to_string());
    let post = v1::PostHold {
        hold: context.resolve_id(IdKind::Hold, hold).await?,
        amount: amount.unwrap_or_default(),
    };
    context.submit(Kind::PostHold(post), "posted").await
}

pub(super) async fn void(context: &CliContext, hold: &str) -> Result<()> {
    context
        .submit(
            Kind::VoidHold(v1::VoidHold { hold: context.resolve_id(IdKind::Hold, hold).await? }),
            "voided",
        )
        .await
}

pub(super) async fn list(context: &CliContext, account: Option<String>) -> Result<()> {
    let (client, account) = select_account(context, account).await?;
    let holds = client.list_holds(account).await?;
    let values: Vec<Value> = holds.iter().map(value).collect();
    output::show(context.format, &Value::Array(values), || {
        let rows: Vec<Vec<String>> = holds.iter().map(row).collect();
        output::table(&["hold", "payer", "for", "MAI", "until (UTC)", "memo"], &rows)
    });
    Ok(())
}

fn value(hold: &v1::Hold) -> Value {
    json!({
        "hold": hex::encode(&hold.id),
        "payer": hex::encode(&hold.payer),
        "to": hex::encode(&hold.to),
        "amount": wire_mai(&hold.amount),
        "expires_ms": hold.expires_ms,
        "memo": hold.memo,
    })
}

fn row(hold: &v1::Hold) -> Vec<String> {
    vec![
        hex::encode(&hold.id),
        hex::encode(&hold.payer),
        hex::encode(&hold.to),
        wire_mai(&hold.amount),
        calendar::format_utc(hold.expires_ms),
        hold.memo.clone(),
    ]
}
