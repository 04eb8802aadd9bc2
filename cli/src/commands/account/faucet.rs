//! The `faucet` subcommand, which requests test money and explains the daily limit.

use super::statement;
use crate::{commands::CliContext, output};
use matrixai_client::{
    Client, Result, ask,
    money::{mai, parse_mai, units, wire_mai},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::calendar::DAY_MS;
use prost::Message as _;
use serde_json::json;

/// The name of the refusal that the cluster gives when an account exceeds the faucet's daily limit
/// of test money.
const DAILY_LIMIT_REFUSAL: &str = "faucet_daily";
/// The number of recent transactions that are searched for earlier faucet payments.
const MOVEMENTS: u64 = 1_000;

pub(crate) async fn faucet(context: &CliContext, amount: &str) -> Result<()> {
    let units = parse_mai(amount)?;
    let (client, signer) = (context.client().await?, context.signer()?);
    let drawn = client
        .submit_one(&signer, Kind::FaucetDraw(v1::FaucetDraw { amount: units.to_string() }))
        .await;
    let account = client.own_account(&signer).await?;
    if let Err(error) = drawn {
        if error.name() == DAILY_LIMIT_REFUSAL
            && let Ok(limit_text) = describe_limit(&client, &account).await
        {
            return Err(error.with_detail(format!(": {limit_text}")));
        }
        if error.name() == "no_faucet" && client.backing().await.is_ok_and(|of| of.is_some()) {
            return Err(error.with_hint(": a token backs its money, so run `account pay-in`"));
        }
        return Err(error);
    }
    // The payment has succeeded, so a failure to read the balance is not an error.
    let balance = client.account(&account).await.ok().map(|account| wire_mai(&account.balance));
    output::show(
        context.format,
        &json!({ "result": "done", "id": "", "balance": balance }),
        || {
            let balance = balance
                .as_ref()
                .map(|balance| format!("; the balance is {balance} MAI"))
                .unwrap_or_default();
            format!("{} MAI received{balance}", mai(units))
        },
    );
    Ok(())
}

/// Describes the daily faucet limit and how much of it the account has used.
async fn describe_limit(client: &Client, account: &[u8]) -> Result<String> {
    let reply = ask!(client, cluster_client::ClusterClient.get_genesis, v1::GetGenesisRequest {})?;
    let daily = v1::Genesis::decode(reply.genesis.as_slice()).unwrap_or_default().faucet_daily;
    let since_ms = client.ledger_ms().await?.saturating_sub(DAY_MS);
    let drawn = drawn(&statement::fetch(client, account, MOVEMENTS).await?, since_ms);
    Ok(format!(
        "an account may receive {} MAI within 24 hours, and this one has had {}",
        wire_mai(&daily),
        mai(drawn)
    ))
}

fn drawn(movements: &[v1::Movement], since_ms: u64) -> u128 {
    let recent = movements
        .iter()
        .filter(|movement| movement.cause == "faucet" && movement.now_ms > since_ms);
    recent.map(|movement| units(&movement.balance_change)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_faucet_payments_count() {
        let movement = |cause: &str, now_ms, change: &str| v1::Movement {
            cause: cause.to_owned(),
            now_ms,
            balance_change: change.to_owned(),
            ..v1::Movement::default()
        };
        let movements =
            [movement("faucet", 9, "5"), movement("transfer", 9, "7"), movement("faucet", 3, "11")];
        assert_eq!(drawn(&movements, 5), 5);
    }
}
