//! Accounts: open, show, transfer, pay many, statement.

mod faucet;
mod holds;
mod keys;
mod pay;
pub(crate) mod statement;
mod whose;

pub(crate) use faucet::faucet;

use super::{Desk, ids::Of, lists};
use crate::{
    args::AccountVerb,
    error::Result,
    money::{parse_mai, units, wire_mai},
    output, question,
};
use matrixai_coordinator::views;
use matrixai_proto::v1::{self, command::Kind};
use serde_json::json;

pub(crate) async fn run(desk: &Desk, verb: AccountVerb) -> Result<()> {
    match verb {
        AccountVerb::New { recovery_key } => new(desk, recovery_key).await,
        AccountVerb::Rotate { next, yes } => keys::rotate(desk, &next, yes).await,
        AccountVerb::Recover { account, next, recovery_key, yes } => {
            keys::recover(desk, &account, (&next, recovery_key.as_deref()), yes).await
        }
        AccountVerb::Payout { to } => keys::payout(desk, to).await,
        AccountVerb::Key => {
            let key = hex::encode(crate::keys::read_or_create(&desk.key)?.public_key());
            output::show(desk.format, &json!({ "key": key, "file": desk.key }), || key.clone());
            Ok(())
        }
        AccountVerb::Backup { file } => keys::backup(desk, &file),
        AccountVerb::Show { account } => show(desk, account).await,
        AccountVerb::Transfer { to, amount, memo, open } => {
            let amount = parse_mai(&amount)?.to_string();
            let transfer = v1::Transfer { to: desk.id(Of::Account, &to).await?, amount, memo, open };
            desk.submit(Kind::Transfer(transfer), "transferred").await
        }
        AccountVerb::Burn { amount, yes } => {
            let burn = v1::BurnFunds { amount: parse_mai(&amount)?.to_string() };
            if question::is_due(yes) {
                question::ask(&format!("This unmakes {} MAI of the account, for good.", wire_mai(&burn.amount)))?;
            }
            desk.submit(Kind::BurnFunds(burn), "burned").await
        }
        AccountVerb::Pay { file, open } => pay::run(desk, &file, open).await,
        AccountVerb::Hold { to, amount, duration_s, memo } => holds::place(desk, &to, &amount, duration_s, memo).await,
        AccountVerb::Post { hold, amount } => holds::post(desk, &hold, amount).await,
        AccountVerb::Void { hold } => holds::void(desk, &hold).await,
        AccountVerb::Holds { account } => holds::list(desk, account).await,
        AccountVerb::Statement(args) => statement::run(desk, args).await,
        AccountVerb::List => list(desk).await,
    }
}

async fn new(desk: &Desk, recovery_key: Option<String>) -> Result<()> {
    let recovery_key = keys::recovery(recovery_key.as_deref())?;
    let client = desk.client().await?;
    let signer = crate::keys::read_or_create(&desk.key)?;
    let id = client.submit_one(&signer, Kind::CreateAccount(v1::CreateAccount { recovery_key })).await?;
    let value = json!({ "account": hex::encode(&id), "key": hex::encode(signer.public_key()), "file": desk.key });
    output::show(desk.format, &value, || format!("account {} (key file {})", hex::encode(&id), desk.key.display()));
    Ok(())
}

async fn show(desk: &Desk, account: Option<String>) -> Result<()> {
    let (client, account) = whose::wanted(desk, account).await?;
    let account = keys::shown(&client, account).await?;
    output::show(desk.format, &views::account(&account), || {
        let or = |bytes: &[u8], none: &str| if bytes.is_empty() { none.to_owned() } else { hex::encode(bytes) };
        format!(
            "account  {}\nrole     {}\nbalance  {} MAI\nheld     {} MAI for orders, deposits and what is locked\nlocked   {} MAI that its machines have earned, paid once the time for disputes is over\nkey      {}\nrecovery {}\nearnings {}",
            hex::encode(&account.id),
            account.role,
            wire_mai(&account.balance),
            wire_mai(&account.held),
            wire_mai(&account.locked),
            or(&account.key, "none"),
            or(&account.recovery_key, "no key"),
            or(&account.payout, "to itself")
        )
    });
    Ok(())
}

async fn list(desk: &Desk) -> Result<()> {
    let client = desk.client().await?;
    let reply = lists::accounts(&client).await?;
    let sum: u128 = reply.accounts.iter().map(|account| units(&account.balance) + units(&account.held)).sum();
    let minted = units(&reply.minted).saturating_sub(units(&reply.burned));
    let value = json!({
        "accounts": reply.accounts.iter().map(views::account).collect::<Vec<_>>(),
        "minted": wire_mai(&reply.minted),
        "burned": wire_mai(&reply.burned),
        "conserved": sum == minted,
    });
    output::show(desk.format, &value, || {
        let row = |account: &v1::Account| {
            vec![hex::encode(&account.id), account.role.clone(), wire_mai(&account.balance), wire_mai(&account.held)]
        };
        let rows: Vec<Vec<String>> = reply.accounts.iter().map(row).collect();
        let table = output::table(&["account", "role", "balance MAI", "held MAI"], &rows);
        let verdict = if sum == minted { "equal" } else { "NOT EQUAL" };
        format!("{table}\nminted − burned = {} MAI, sum of accounts: {verdict}", crate::money::mai(minted))
    });
    Ok(())
}
